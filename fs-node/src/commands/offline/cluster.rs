//! Asks the lock servers whether other hosts use a volume, before a command such as `mkfs` or `replay` accesses it.
//!
//! A command that writes also *reserves* the volume: it opens a session with a special *writer* name, and no node
//! mounts the volume while that session exists. `store/exclusion.rs` implements the nodes' side.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io::{self, Write};
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};
use std::process;
use std::time::Duration;

use anyhow::{bail, ensure};
use dlm_admin::inspect::{self, ClusterSession, InspectError};
use dlm_admin::nodes::{NODE_NAMED, nodes_lockspace};
use dlm_locks::{
    Client, ConnectOptions, DEFAULT_ENDPOINT, GlockName, GlockType, Mode, Servers, SessionId,
};
use fs_node::gfs2::disk::LogFlags;
use fs_node::gfs2::journal::{self, Head, Journal};
use fs_node::store::{
    LeaseTimer, Permit, Silence, is_copy, is_lone_session, live_owner_asking, writer_name,
};
use fs_node_laboratory::program::EXIT_INTERRUPTED;
use glockwork_common::signals::{INTERRUPTS, Signals};
use glockwork_common::terminal::Stderr;
use glockwork_volume::{Access, Device};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{sleep, timeout};

use crate::commands::cli::ClusterArgs;
use crate::commands::config;

/// How long a command that only reads waits for the lock servers.
const QUERY_WAIT_MAX: Duration = Duration::from_secs(2);

/// How often a command that writes checks its lease.
const LEASE_POLL: Duration = Duration::from_millis(50);

/// The servers to query about a volume, and how to recognize its users.
pub(super) struct UserQuery {
    path: PathBuf,
    servers: Servers,
    lockspace: String,
    writer: String,
    /// Journal numbers by owning session, live or dead.
    journals: BTreeMap<u64, u64>,
    runtime: Runtime,
}

/// The session that keeps nodes from mounting. If its lease runs out, nodes may mount, so the process must not write
/// any more. It exits, or a kernel timer kills it, which works even if the process is suspended.
pub(crate) struct Reservation {
    permit: Option<Permit>,
    client: Client,
    watch: tokio::task::JoinHandle<()>,
    runtime: Runtime,
}

impl UserQuery {
    /// Returns `None` if no query is needed: the check is off, `path` has no volume, or nothing points to a cluster.
    pub(super) fn new(path: &Path, args: &ClusterArgs) -> anyhow::Result<Option<Self>> {
        let Some(device) = find_volume(path).filter(|_| !args.no_cluster_check) else {
            return Ok(None);
        };
        let journals = owned_journals(&device);
        let servers = match &args.endpoints {
            Some(servers) => servers.clone(),
            None if journals.is_empty() => return Ok(None),
            None => Servers::parse(DEFAULT_ENDPOINT)?,
        };
        let superblock = device.superblock();
        Ok(Some(Self {
            path: path.into(),
            servers: config::secure(servers, &args.tls)?,
            lockspace: fs_node::node::lockspace_name(args.lockspace.as_deref(), superblock),
            writer: writer_name(superblock),
            journals,
            runtime: session_runtime()?,
        }))
    }

    /// Describes the volume's users, if the servers reply quickly.
    pub(super) fn describe_users(self) -> Option<String> {
        let query = async { timeout(QUERY_WAIT_MAX, self.users(None)).await };
        let users = self.runtime.block_on(query);
        self.runtime.shutdown_background();
        users.ok()?.ok()?
    }

    /// Checks that the volume is unused, and reserves it. If no server can be reached, warns and returns `None`. With
    /// `is_strict`, that case is an error instead if a dirty journal shows that a node has mounted the volume.
    pub(super) fn reserve(self, is_strict: bool) -> anyhow::Result<Option<Reservation>> {
        let reached = self.runtime.block_on(inspect::cluster(&self.servers));
        if let Err(InspectError::Connect(error)) = reached {
            ensure!(
                !is_strict || self.journals.is_empty(),
                "{}: a cluster node has it mounted or has crashed, and no lock server responds at {}; give the \
                 cluster's --endpoints, or --no-cluster-check if you know that all its nodes are down",
                self.path.display(),
                self.servers
            );
            let what =
                format!("continuing without knowing whether another host has it mounted: {error}");
            warn(path_error(&self.path, what));
            return Ok(None);
        }
        reached.map_err(|error| self.query_error(&error.into()))?;
        let client = self.join()?;
        let timer = LeaseTimer::start(&client)?;
        let permit = Some(timer.permit()?);
        let (watched, path) = (client.clone(), self.path);
        let watch = self.runtime.spawn(async move {
            // Exit with an error message, before the timer kills the process without a message.
            while !timer.is_ending() {
                sleep(LEASE_POLL).await;
            }
            let why = match watched.lease() {
                Ok(_) => path_error(&path, "the lock servers are not renewing this command's lease"),
                Err(lost) => path_error(&path, lost),
            };
            let _ = writeln!(
                io::stderr(),
                "fs-node: {why}; stopped because nodes may now mount the volume; run this command again"
            );
            process::exit(1);
        });
        Ok(Some(Reservation {
            permit,
            client,
            watch,
            runtime: self.runtime,
        }))
    }

    /// Opens the writer's session, and only then checks that no other session uses the volume.
    fn join(&self) -> anyhow::Result<Client> {
        let (servers, name) = (self.servers.clone(), self.writer.clone());
        let client = self
            .runtime
            .block_on(Client::connect(ConnectOptions { servers, name }));
        let client = client.map_err(|error| self.query_error(&error.into()))?;
        // If this fails, an unresponsive node counts as a user below.
        let _ = self.runtime.block_on(self.end_silent_nodes(&client));
        let Some(users) = self
            .runtime
            .block_on(self.users(Some(client.id())))
            .transpose()
        else {
            return Ok(client);
        };
        self.runtime.block_on(client.close());
        let who = users.map_err(|error| self.query_error(&error))?;
        let advice = match is_copy(&self.path, &self.servers, &self.lockspace) {
            Ok(true) => {
                "their disk heartbeats go to another device, so this is a copy: add --no-cluster-check"
            }
            _ => "stop them first (a node that crashed counts until it is fenced)",
        };
        Err(path_error(&self.path, format!("{who}; {advice}")))
    }

    /// Requests the lock on the name of each unresponsive node of the volume. The waiting request gives the cluster a
    /// reason to fence that node.
    async fn end_silent_nodes(&self, client: &Client) -> anyhow::Result<()> {
        for node in inspect::cluster(&self.servers).await?.sessions {
            if node.is_silent() && node.lockspaces.contains(&self.lockspace) {
                let nodes = client.lockspace(&nodes_lockspace(&self.lockspace)).await?;
                let name = format!("{NODE_NAMED}{}", node.name);
                drop(timeout(QUERY_WAIT_MAX, nodes.lock(name, Mode::Ex)).await);
            }
        }
        Ok(())
    }

    fn query_error(&self, error: &anyhow::Error) -> anyhow::Error {
        let advice = "if you know that it is not mounted, add --no-cluster-check";
        path_error(
            &self.path,
            format!("cannot ask the lock servers who has it mounted ({error}); {advice}"),
        )
    }

    async fn users(&self, own: Option<SessionId>) -> anyhow::Result<Option<String>> {
        let cluster = inspect::cluster(&self.servers).await?;
        ensure!(cluster.leader == Some(cluster.server), "no leader responds");
        let mut names = Vec::new();
        for session in &cluster.sessions {
            if Some(SessionId(session.session)) != own && self.is_user(session).await? {
                names.push(session.name.as_str());
            }
        }
        let (names, servers) = (names.join(", "), &self.servers);
        let who = format!("it is mounted or written by {names} in the cluster at {servers}");
        Ok((!names.is_empty()).then_some(who))
    }

    async fn is_user(&self, session: &ClusterSession) -> Result<bool, InspectError> {
        if session.name == self.writer {
            return Ok(session.is_live());
        }
        // A dead node may still write until it is fenced.
        if session.is_fenced() {
            return Ok(false);
        }
        if session.lockspaces.contains(&self.lockspace) {
            return Ok(true);
        }
        // A node with another lockspace is recognized by its session number in a journal. Other clusters use the same
        // session numbers, so the session must also hold that journal's glock.
        let Some(&number) = self.journals.get(&session.session) else {
            return Ok(false);
        };
        let kind = GlockType::Journal;
        let glock = GlockName { kind, number }.resource();
        let is_held = |resource: &inspect::Resource| {
            let mut locks = resource.locks.iter();
            resource.object.name == glock && locks.any(|lock| lock.session == session.session)
        };
        for lockspace in &session.lockspaces {
            let held = inspect::search(&self.servers, lockspace, is_held).await?;
            if !held.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Refuses a volume on which the nodes of any cluster write disk heartbeats ([`fs_core::tenure`]), or may write again.
/// If a journal shows a node, this check runs even with --no-cluster-check, because the operator may be mistaken.
pub(super) fn refuse_if_owned(path: &Path, args: &ClusterArgs) -> anyhow::Result<()> {
    let Some(device) = find_volume(path) else {
        return Ok(());
    };
    let is_frozen = heads(&device).any(|(head, _)| head.flags.contains(LogFlags::FREEZE));
    let has_endpoints = args.endpoints.is_some() && !args.no_cluster_check;
    if !has_endpoints && !is_frozen && owned_journals(&device).is_empty() {
        return Ok(());
    }
    drop(device);
    let tls = config::tls(&args.tls)?;
    let servers = args.endpoints.clone();
    let silence = Silence {
        servers: servers.map(|one| tls.clone().into_iter().fold(one, Servers::with_tls)),
        must_answer: false,
        tls,
        is_vouched_for: args.no_cluster_check,
    };
    match live_owner_asking(path, &silence) {
        Ok(Some(owner)) => bail!(
            "{}: {owner} has it mounted; unmount it there first",
            path.display()
        ),
        Err(why) if why.kind() == io::ErrorKind::ResourceBusy => Err(path_error(path, why)),
        // The command itself reports a device that cannot be opened.
        Ok(None) | Err(_) => Ok(()),
    }
}

fn find_volume(path: &Path) -> Option<Device> {
    let is_pipe = path.metadata().is_ok_and(|file| file.file_type().is_fifo());
    (!is_pipe).then(|| Device::find(path, Access::Read).ok())?
}

/// Reads the newest header of each journal, with its number. Ignores damage: the command itself reports or overwrites
/// it.
fn heads(device: &Device) -> impl Iterator<Item = (Head, u64)> {
    let journals = device.system().map(|system| system.journals);
    let journals = journals.into_iter().flatten().zip(0..);
    journals.filter_map(|(files, number)| {
        Some((
            journal::look(device, &Journal::find(device, files).ok()?).ok()?,
            number,
        ))
    })
}

/// Finds the dirty journals that name a session.
fn owned_journals(device: &Device) -> BTreeMap<u64, u64> {
    let owned = heads(device).filter_map(|(head, number)| {
        let names_node = head.session != 0 && !is_lone_session(head.session);
        (!head.is_clean() && names_node).then_some((head.session, number))
    });
    owned.collect()
}

impl Reservation {
    /// Lets the command finish after the first signal, and terminates it at the second signal. The session must not end
    /// before the writes have ended, and an abandoned session would be fenced.
    pub(super) fn defer_first_signal(&self) -> io::Result<()> {
        let _entered = self.runtime.enter();
        for signal in INTERRUPTS {
            let mut signals = Signals::listen_even_if_ignored(&[signal])?;
            self.runtime.spawn(async move {
                signals.next().await;
                warn(
                    "finishing the current operation first; send the signal again to stop at once",
                );
                signals.next().await;
                process::exit(EXIT_INTERRUPTED.into());
            });
        }
        Ok(())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.watch.abort();
        self.permit = None;
        self.runtime.block_on(self.client.clone().close());
    }
}

/// Builds a runtime with one thread of its own, which renews a session's lease while the command works.
pub(crate) fn session_runtime() -> io::Result<Runtime> {
    Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
}

pub(super) fn path_error(path: &Path, what: impl Display) -> anyhow::Error {
    anyhow::anyhow!("{}: {what}", path.display())
}

pub(crate) fn warn(what: impl Display) {
    Stderr::line(format_args!("fs-node: warning: {what}"));
}
