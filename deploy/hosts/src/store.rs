//! The files that `dlm cluster` keeps on a host, under `/etc/glockwork`.
//!
//! Only two files hold primary state: the host's own certificate authority, and its *membership*, which contains the
//! member list and the unused invitations. The certificates and settings files that other programs read are derived
//! from these two files, so they can be generated again after any change.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail, ensure};
use dlm_admin::machine::{self, Readers, put};
use dlm_locks::{DEFAULT_PORT, Servers, Tls};
use glockwork_net::TrustedCluster;
use nix::unistd::Group;
use rcgen::KeyPair;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use crate::keys::{Authority, HOST_ROLE, RENEWAL_SECONDS, new_key};
use crate::member_list::{Host, MemberList, Membership};
use crate::server_file;
use crate::standing::Standing;
use crate::system::System;

const AUTHORITY: &str = "authority.key";
const MEMBERSHIP: &str = "hosts.json";
/// A copy of the membership for users other than root.
const PUBLIC: &str = "public.json";
const AUTHORITIES: &str = "authorities.pem";
const KEY: &str = "host.key";
const CERTIFICATE: &str = "host.pem";

const SERVER_DATA: &str = "/var/lib/glockwork";
const SERVER_HEADER: &str = "# dlm cluster has written this file, and keeps peer and join up to date. You may add settings.";
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Stored {
    format: u32,
    #[serde(flatten)]
    membership: Membership,
}

/// A host's files and its operating system.
#[derive(Clone)]
pub struct Store {
    root: PathBuf,
    pub(crate) system: Arc<dyn System>,
}

impl Store {
    /// Opens the host whose `/etc`, `/run` and `/var` are in `root`.
    pub fn new(root: impl Into<PathBuf>, system: Arc<dyn System>) -> Self {
        Self {
            root: root.into(),
            system,
        }
    }

    /// Maps an absolute path to its location under the host's root directory.
    pub(crate) fn place(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    /// Undoes [`Self::place`].
    pub(crate) fn name_of(&self, place: &Path) -> String {
        format!(
            "/{}",
            place.strip_prefix(&self.root).unwrap_or(place).display()
        )
    }

    /// Returns the name of the device from which a volume is mounted on `directory`.
    pub(crate) fn mounted_on(&self, directory: &str) -> Option<String> {
        let source = self.system.mounted_on(&self.place(directory))?;
        Some(self.name_of(&source))
    }

    pub(crate) fn directory(&self) -> PathBuf {
        self.place(machine::DIRECTORY)
    }

    pub(crate) fn server_data(&self) -> PathBuf {
        self.place(SERVER_DATA)
    }

    fn data_line(&self) -> String {
        format!("data = {:?}", self.server_data())
    }

    pub(crate) fn own_directory(&self) -> PathBuf {
        self.directory().join("cluster")
    }

    pub(crate) fn client_settings(&self) -> PathBuf {
        self.directory().join(machine::SETTINGS_NAME)
    }

    pub(crate) fn server_settings(&self) -> PathBuf {
        self.directory().join("dlm-server.toml")
    }

    fn path(&self, name: &str) -> PathBuf {
        self.own_directory().join(name)
    }

    /// Locks the files against other commands and the service, until the result is dropped.
    fn lock(&self) -> Result<File> {
        let locked = File::open(self.directory()).and_then(|directory| {
            flock(&directory, FlockOperation::LockExclusive)?;
            Ok(directory)
        });
        locked.with_context(|| format!("cannot lock {}", self.directory().display()))
    }

    /// Creates the host's authority, unless an interrupted command has done that.
    pub(crate) fn create_authority(&self) -> Result<Authority> {
        for directory in [&self.directory(), &self.own_directory()] {
            if !directory.exists() {
                // The lock server's user needs its key, whatever the umask is.
                fs::create_dir_all(directory)
                    .and_then(|()| fs::set_permissions(directory, PermissionsExt::from_mode(0o755)))
                    .with_context(|| format!("cannot make {}", directory.display()))?;
            }
        }
        let _lock = self.lock()?;
        let path = self.path(AUTHORITY);
        if read(&path)?.is_none() {
            put(&path, &Authority::generate()?, Readers::Owner)?;
        }
        self.authority()
    }

    pub(crate) fn authority(&self) -> Result<Authority> {
        let path = self.path(AUTHORITY);
        let text = read(&path)?.unwrap_or_default();
        Authority::parse(&text).map_err(|why| damaged(&path, &why))
    }

    /// Returns `None` if the host belongs to no cluster.
    pub(crate) fn find(&self) -> Result<Option<Membership>> {
        let path = self.path(MEMBERSHIP);
        let Some(text) = read(&path)? else {
            return Ok(None);
        };
        let stored: Stored = serde_json::from_str(&text).map_err(|why| damaged(&path, &why))?;
        ensure!(
            stored.format == FORMAT,
            "{} was written by a later version; upgrade dlm",
            path.display()
        );
        Ok(Some(stored.membership))
    }

    pub(crate) fn membership(&self) -> Result<Membership> {
        self.find()?.context(
            "dlm cluster has not set this host up; run dlm cluster init, or dlm cluster join with a token",
        )
    }

    /// Stores the host's first membership.
    pub(crate) fn begin(&self, membership: Membership) -> Result<()> {
        let _lock = self.lock()?;
        ensure!(
            self.find()?.is_none(),
            "another command has just set this host up; see dlm cluster list"
        );
        self.save(membership)
    }

    /// Changes the membership, and makes that durable before it returns.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut Membership) -> T) -> Result<T> {
        let _lock = self.lock()?;
        let mut membership = self.membership()?;
        let result = change(&mut membership);
        self.save(membership)?;
        Ok(result)
    }

    fn save(&self, membership: Membership) -> Result<()> {
        Ok(put(
            &self.path(MEMBERSHIP),
            &json(membership)?,
            Readers::Owner,
        )?)
    }

    /// Returns the membership as any user can read it.
    pub(crate) fn public(&self) -> Option<Membership> {
        let copy = || serde_json::from_slice::<Stored>(&fs::read(self.path(PUBLIC)).ok()?).ok();
        self.find().unwrap_or_else(|_| Some(copy()?.membership))
    }

    pub(crate) fn standing(&self, all: &Membership) -> Standing {
        Standing::of(all, &self.system.machine(), |address| {
            self.system.has_address(address)
        })
    }

    /// Returns the membership, if this computer may act as the host and the other hosts can reach it.
    pub(crate) fn member(&self) -> Result<Membership> {
        let all = self.membership()?;
        ensure!(
            !all.is_removed(),
            "this host was removed from its cluster; run dlm cluster reset, and join again"
        );
        match self.standing(&all).problem(&all.own) {
            Some(why) => bail!(why),
            None => Ok(all),
        }
    }

    pub(crate) fn has_certificate(&self) -> bool {
        self.path(CERTIFICATE).exists()
    }

    /// Updates the files that programs read. Returns whether it has renewed the certificate.
    pub(crate) fn publish(&self, now: u64) -> Result<bool> {
        let _lock = self.lock()?;
        let all = self.membership()?;
        put(
            &self.path(PUBLIC),
            &json(all.clone().without_invitations())?,
            Readers::All,
        )?;
        if self.standing(&all).is_barred() {
            // Without the certificate, no server, mount or command of any version can connect.
            machine::delete(&self.path(CERTIFICATE))?;
            return Ok(false);
        }
        let Membership {
            own,
            member_list,
            may_found,
            ..
        } = all;
        let id = member_list
            .cluster
            .as_ref()
            .and_then(|one| u128::from_str_radix(&one.id, 16).ok());
        let trusted = match id {
            Some(id) => TrustedCluster::Only(id),
            None if may_found && member_list.hosts.len() == 1 => TrustedCluster::Any,
            None => TrustedCluster::Existing,
        };
        let mut authorities = trusted.line();
        authorities.extend(member_list.hosts.values().map(|host| &*host.authority));
        put(&self.path(AUTHORITIES), &authorities, Readers::All)?;
        let key = match read(&self.path(KEY))? {
            Some(key) if KeyPair::from_pem(&key).is_ok() => key,
            _ => new_key()?.serialize_pem(),
        };
        let group = Group::from_name("glockwork").context("cannot look up the group glockwork")?;
        let readers = group.map_or(Readers::Owner, |group| Readers::Group(group.gid.as_raw()));
        put(&self.path(KEY), &key, readers)?;
        let expiry = self.tls().ok().and_then(|tls| tls.expires_at());
        let note = format!("# {} at {}\n", own.name, own.address);
        let is_due = expiry.is_none_or(|at| at < (now + RENEWAL_SECONDS).cast_signed())
            || !own.former_addresses.is_empty()
                && !read(&self.path(CERTIFICATE))?.is_some_and(|old| old.ends_with(&note));
        if is_due {
            let certificate = self.authority()?.issue(&own, &key, now)? + &note;
            put(&self.path(CERTIFICATE), &certificate, Readers::All)?;
        }
        let text = self.client_text(&own, &member_list);
        put(&self.client_settings(), &text, Readers::All)?;
        Ok(is_due)
    }

    fn client_text(&self, own: &Host, member_list: &MemberList) -> String {
        let directory = self.own_directory();
        let directory = directory.display();
        format!(
            "# The defaults of dlm and fs-node. glockwork-host.service keeps this file, and undoes other changes.\n\
             GLOCKWORK_ENDPOINTS={}\n\
             GLOCKWORK_TLS_CA={directory}/{AUTHORITIES}\n\
             GLOCKWORK_TLS_CERT={directory}/{CERTIFICATE}\n\
             GLOCKWORK_TLS_KEY={directory}/{KEY}\n\
             GLOCKWORK_NODE_LISTEN={}:0\n\
             GLOCKWORK_NODE_ADVERTISE={}\n",
            endpoints(member_list),
            own.any_address(),
            own.endpoint(0),
        )
    }

    fn tls(&self) -> Result<Tls> {
        let identity = (&*self.path(CERTIFICATE), &*self.path(KEY));
        Ok(Tls::read(&self.path(AUTHORITIES), Some(identity))?)
    }

    /// Returns the hosts' lock servers, with this host's certificate.
    pub fn servers(&self) -> Result<Servers> {
        self.servers_of(&self.membership()?.member_list)
    }

    pub(crate) fn servers_of(&self, member_list: &MemberList) -> Result<Servers> {
        Ok(Servers::parse(&endpoints(member_list))?.with_tls(self.tls()?))
    }

    /// Returns whether the server's settings file has settings beyond those that the package installs.
    pub(crate) fn has_server_settings(&self) -> Result<bool> {
        let text = read(&self.server_settings())?.unwrap_or_default();
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
        let mut settings = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        Ok(settings.any(|line| line != self.data_line()))
    }

    /// Returns whether `dlm cluster` has written the server's settings file.
    pub(crate) fn runs_server(&self) -> Result<bool> {
        let text = read(&self.server_settings())?.unwrap_or_default();
        Ok(text.contains(&*self.path(KEY).to_string_lossy()))
    }

    /// Writes the server's settings, unless it already has settings. `shared` is the part that is copied from another
    /// host's server.
    pub(crate) fn write_server_settings(&self, number: u64, shared: Option<&str>) -> Result<()> {
        if self.has_server_settings()? {
            return Ok(());
        }
        let all = self.membership()?;
        let shared = match shared {
            Some(text) => server_file::shared_part(text)?,
            None => format!(
                "servers = [\"{HOST_ROLE}\"]\n\n\
                 # Other settings go above this line, and further tables below the rule.\n\
                 [[access]]\n\
                 name = \"{HOST_ROLE}\"\n\
                 lockspaces = [\"*\"]\n\
                 admin = true\n"
            ),
        };
        let peer =
            |(number, host): (u64, &Host)| format!("{number}={}", host.endpoint(DEFAULT_PORT));
        let peers = Vec::from_iter(all.member_list.servers().into_iter().map(peer));
        let directory = self.own_directory();
        let directory = directory.display();
        let text = format!(
            "{SERVER_HEADER}\n\
             id = {number}\n\
             listen = \"{}:{DEFAULT_PORT}\"\n\
             peer = {peers:?}\n\
             join = {}\n\
             {}\n\
             http-listen = \"127.0.0.1:9170\"\n\
             tls-ca = \"{directory}/{AUTHORITIES}\"\n\
             tls-cert = \"{directory}/{CERTIFICATE}\"\n\
             tls-key = \"{directory}/{KEY}\"\n\
             {}",
            all.own.any_address(),
            number > 1,
            self.data_line(),
            shared.trim_start_matches(SERVER_HEADER),
        );
        let path = self.server_settings();
        server_file::create(&path, &text)
            .with_context(|| format!("cannot write {}", path.display()))
    }

    /// Hides fence passwords from other users, including those in the copy of the file that a former membership has
    /// left.
    pub(crate) fn hide_server_settings(&self) -> Result<()> {
        let path = self.server_settings();
        let old = path.with_extension("toml.old");
        for path in self
            .membership()?
            .own
            .server
            .map(|_| path)
            .into_iter()
            .chain([old])
        {
            server_file::make_private(&path)
                .with_context(|| format!("cannot make {} private", path.display()))?;
        }
        Ok(())
    }

    /// Lists the hosts' servers as peers in the settings of this host's server. Returns whether this host's server has
    /// to restart.
    pub(crate) fn update_server_peers(&self) -> Result<bool> {
        let _lock = self.lock()?;
        let (all, path) = (self.membership()?, self.server_settings());
        if all.own.server.is_none() || all.is_removed() || !path.exists() {
            return Ok(false);
        }
        server_file::follow(&path, &all.own, &all.member_list.servers())
            .with_context(|| format!("cannot update {}", path.display()))
    }

    /// Restores the package's settings file for the server. Keeps the old file, which may have the operator's
    /// additions.
    pub(crate) fn reset_server_settings(&self) -> Result<()> {
        let path = self.server_settings();
        if self.has_server_settings()? {
            let kept = fs::rename(&path, path.with_extension("toml.old"));
            kept.with_context(|| format!("cannot rename {}", path.display()))?;
        }
        Ok(put(&path, &(self.data_line() + "\n"), Readers::All)?)
    }

    /// Deletes the host's keys and membership. The membership is deleted first, so that a retry does not find a
    /// membership without keys.
    pub(crate) fn delete_membership(&self) -> Result<()> {
        let _lock = self.lock()?;
        machine::delete(&self.client_settings())?;
        machine::delete(&self.path(MEMBERSHIP))?;
        Ok(machine::delete(&self.own_directory())?)
    }
}

fn endpoints(member_list: &MemberList) -> String {
    let servers = member_list.servers().into_iter();
    Vec::from_iter(servers.map(|(_, host)| host.endpoint(DEFAULT_PORT))).join(",")
}

fn json(membership: Membership) -> Result<String> {
    let format = FORMAT;
    Ok(serde_json::to_string_pretty(&Stored { format, membership })? + "\n")
}

pub(crate) fn read(path: &Path) -> Result<Option<String>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => (read.map(Some)).with_context(|| format!("cannot read {}", path.display())),
    }
}

fn damaged(path: &Path, why: &dyn std::fmt::Display) -> anyhow::Error {
    anyhow!(
        "{} is damaged ({why}); run dlm cluster remove for this host on another host, run dlm cluster reset here, and \
         join again",
        path.display()
    )
}
