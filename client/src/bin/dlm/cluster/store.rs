//! The files that `dlm cluster` keeps on a host. Two are primary: the host's own certificate *authority*, and its
//! *membership*, which has the *roster* (the list of all hosts) and the open invitations. The certificates and settings
//! that programs read are derived from those two.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, ensure};
use dlm_admin::machine::{self, Readers, put};
use dlm_locks::{DEFAULT_PORT, Servers, Tls};
use glockwork_net::tls::TrustedCluster;
use nix::unistd::Group;
use rcgen::KeyPair;
use rustix::fs::{FlockOperation, flock};
use serde::{Deserialize, Serialize};

use super::keys::{Authority, HOST_ROLE, RENEWAL_SECONDS};
use super::roster::{Host, Membership, Roster};
use super::server_file;

const AUTHORITY: &str = "authority.key";
const MEMBERSHIP: &str = "hosts.json";
const AUTHORITIES: &str = "authorities.pem";
const KEY: &str = "host.key";
const CERTIFICATE: &str = "host.pem";

pub(super) const SERVER_DATA: &str = "/var/lib/glockwork";
const SERVER_HEADER: &str = "# dlm cluster has written this file, and keeps peer and join up to date. You may add settings.";
const FORMAT: u32 = 1;

#[derive(Serialize, Deserialize)]
struct Stored {
    format: u32,
    #[serde(flatten)]
    membership: Membership,
}

/// The directory with the machine's settings.
#[derive(Clone, Debug)]
pub(super) struct Store(pub(super) PathBuf);

impl Store {
    pub(super) fn own_directory(&self) -> PathBuf {
        self.0.join("cluster")
    }

    pub(super) fn client_settings(&self) -> PathBuf {
        self.0.join(machine::SETTINGS_NAME)
    }

    pub(super) fn server_settings(&self) -> PathBuf {
        self.0.join("dlm-server.toml")
    }

    fn path(&self, name: &str) -> PathBuf {
        self.own_directory().join(name)
    }

    /// Locks the files against other commands and the service, until the result is dropped.
    fn lock(&self) -> Result<File> {
        let locked = File::open(&self.0).and_then(|directory| {
            flock(&directory, FlockOperation::LockExclusive)?;
            Ok(directory)
        });
        locked.with_context(|| format!("cannot lock {}", self.0.display()))
    }

    /// Creates the host's authority, unless an interrupted command has done that.
    pub(super) fn create_authority(&self) -> Result<Authority> {
        for directory in [&self.0, &self.own_directory()] {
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

    pub(super) fn authority(&self) -> Result<Authority> {
        let path = self.path(AUTHORITY);
        let text = read(&path)?.unwrap_or_default();
        Authority::parse(&text).map_err(|why| damaged(&path, &why))
    }

    /// Returns `None` if the host belongs to no cluster.
    pub(super) fn find(&self) -> Result<Option<Membership>> {
        let path = self.path(MEMBERSHIP);
        let Some(text) = read(&path)? else {
            return Ok(None);
        };
        let stored: Stored = serde_json::from_str(&text).map_err(|why| damaged(&path, &why))?;
        ensure!(
            stored.format == FORMAT,
            "{} is of a later version; upgrade dlm",
            path.display()
        );
        Ok(Some(stored.membership))
    }

    pub(super) fn membership(&self) -> Result<Membership> {
        self.find()?.context(
            "dlm cluster has not set this host up; run dlm cluster init, or dlm cluster join with a token",
        )
    }

    /// Stores the host's first membership.
    pub(super) fn begin(&self, membership: Membership) -> Result<()> {
        let _lock = self.lock()?;
        ensure!(
            self.find()?.is_none(),
            "another command has just set this host up; see dlm cluster list"
        );
        self.save(membership)
    }

    /// Changes the membership, and makes that durable before it returns.
    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Membership) -> T) -> Result<T> {
        let _lock = self.lock()?;
        let mut membership = self.membership()?;
        let result = change(&mut membership);
        self.save(membership)?;
        Ok(result)
    }

    fn save(&self, membership: Membership) -> Result<()> {
        let format = FORMAT;
        let text = crate::output::json(&Stored { format, membership });
        Ok(put(&self.path(MEMBERSHIP), &text, Readers::Owner)?)
    }

    /// Updates the files that programs read. Returns whether it has renewed the certificate.
    pub(super) fn publish(&self, now: u64) -> Result<bool> {
        let _lock = self.lock()?;
        let Membership {
            own,
            roster,
            may_found,
            ..
        } = self.membership()?;
        let id = roster
            .cluster
            .as_ref()
            .and_then(|one| u128::from_str_radix(&one.id, 16).ok());
        let trusted = match id {
            Some(id) => TrustedCluster::Only(id),
            None if may_found && roster.hosts.len() == 1 => TrustedCluster::Any,
            None => TrustedCluster::Existing,
        };
        let mut authorities = trusted.line();
        authorities.extend(roster.hosts.values().map(|host| &*host.authority));
        put(&self.path(AUTHORITIES), &authorities, Readers::All)?;
        let key = match read(&self.path(KEY))? {
            Some(key) if KeyPair::from_pem(&key).is_ok() => key,
            _ => KeyPair::generate()?.serialize_pem(),
        };
        let group = Group::from_name("glockwork").context("cannot look up the group glockwork")?;
        let readers = group.map_or(Readers::Owner, |group| Readers::Group(group.gid.as_raw()));
        put(&self.path(KEY), &key, readers)?;
        let expiry = self.tls().ok().and_then(|tls| tls.expires_at());
        let is_due = expiry.is_none_or(|at| at < (now + RENEWAL_SECONDS).cast_signed());
        if is_due {
            let certificate = self.authority()?.issue(&own, &key, now)?;
            put(&self.path(CERTIFICATE), &certificate, Readers::All)?;
        }
        let text = self.client_text(&own, &roster);
        put(&self.client_settings(), &text, Readers::All)?;
        Ok(is_due)
    }

    fn client_text(&self, own: &Host, roster: &Roster) -> String {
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
            endpoints(roster),
            any_address(own),
            own.endpoint(0),
        )
    }

    fn tls(&self) -> Result<Tls> {
        let identity = (&*self.path(CERTIFICATE), &*self.path(KEY));
        Ok(Tls::read(&self.path(AUTHORITIES), Some(identity))?)
    }

    pub(super) fn servers(&self) -> Result<Servers> {
        let servers = Servers::parse(&endpoints(&self.membership()?.roster))?;
        Ok(servers.with_tls(self.tls()?))
    }

    /// Returns whether the server's settings file has settings beyond those that the package installs.
    pub(super) fn has_server_settings(&self) -> Result<bool> {
        let text = read(&self.server_settings())?.unwrap_or_default();
        let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
        let mut settings = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        Ok(settings.any(|line| line != data_line()))
    }

    /// Returns whether `dlm cluster` has written the server's settings file.
    pub(super) fn runs_server(&self) -> Result<bool> {
        let text = read(&self.server_settings())?.unwrap_or_default();
        Ok(text.contains(&*self.path(KEY).to_string_lossy()))
    }

    pub(super) fn write_server_settings(&self, number: u64, all: &Membership) -> Result<()> {
        if self.has_server_settings()? {
            return Ok(());
        }
        let peer =
            |(number, host): (u64, &Host)| format!("{number}={}", host.endpoint(DEFAULT_PORT));
        let peers = Vec::from_iter(all.roster.servers().into_iter().map(peer));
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
             servers = [\"{HOST_ROLE}\"]\n\n\
             # Other settings go above this line, and further tables below the rule.\n\
             [[access]]\n\
             name = \"{HOST_ROLE}\"\n\
             lockspaces = [\"*\"]\n\
             admin = true\n",
            any_address(&all.own),
            number > 1,
            data_line(),
        );
        put(&self.server_settings(), &text, Readers::All)?;
        self.hide_server_settings()
    }

    /// Keeps fences' passwords from other users, also in the copy that a former membership has left.
    pub(super) fn hide_server_settings(&self) -> Result<()> {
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

    /// Names the other hosts' servers in the settings of this host's.
    pub(super) fn update_server_peers(&self) -> Result<()> {
        let _lock = self.lock()?;
        let (all, path) = (self.membership()?, self.server_settings());
        let Some(own) = all.own.server else {
            return Ok(());
        };
        let others = all
            .roster
            .servers()
            .into_iter()
            .filter(|(number, _)| *number != own);
        let others =
            Vec::from_iter(others.map(|(number, host)| (number, host.endpoint(DEFAULT_PORT))));
        server_file::follow(&path, &others)
            .with_context(|| format!("cannot update {}", path.display()))
    }

    /// Restores the package's settings file for the server. Keeps the old file, which may have the operator's
    /// additions.
    pub(super) fn reset_server_settings(&self) -> Result<()> {
        let path = self.server_settings();
        if self.has_server_settings()? {
            let kept = fs::rename(&path, path.with_extension("toml.old"));
            kept.with_context(|| format!("cannot rename {}", path.display()))?;
        }
        Ok(put(&path, &(data_line() + "\n"), Readers::All)?)
    }

    /// Deletes the host's keys and membership. The membership goes first, so that a retry does not find a membership
    /// without keys.
    pub(super) fn delete_membership(&self) -> Result<()> {
        let _lock = self.lock()?;
        machine::delete(&self.client_settings())?;
        machine::delete(&self.path(MEMBERSHIP))?;
        Ok(machine::delete(&self.own_directory())?)
    }
}

fn data_line() -> String {
    format!("data = \"{SERVER_DATA}\"")
}

fn endpoints(roster: &Roster) -> String {
    let servers = roster.servers().into_iter();
    Vec::from_iter(servers.map(|(_, host)| host.endpoint(DEFAULT_PORT))).join(",")
}

/// Returns the wildcard to listen on. A specific address may not be up yet at boot.
pub(super) fn any_address(host: &Host) -> &'static str {
    match host.address.contains(':') {
        true => "[::]",
        false => "0.0.0.0",
    }
}

fn read(path: &Path) -> Result<Option<String>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => (read.map(Some)).with_context(|| format!("cannot read {}", path.display())),
    }
}

fn damaged(path: &Path, why: &dyn std::fmt::Display) -> anyhow::Error {
    anyhow!(
        "{} is damaged ({why}); remove this host on another one, run dlm cluster reset here, and join again",
        path.display()
    )
}
