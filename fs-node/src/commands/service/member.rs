//! Makes a node join and leave its cluster. A join retries temporary failures, and reports what it waits for. A node
//! with a gRPC service also *announces* itself: it takes locks that reserve its name and publish its address.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::pending;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dlm_admin::inspect::{self, Blocked, ClusterSession};
use dlm_locks::internal::HoldRule;
use dlm_locks::internal::is_expired;
use dlm_locks::{ConnectError, Tls};
use fs_node::internal::set_hold_rule;
use fs_node::node::{Cancel, Fence, Sharing};
use fs_node::store::{VolumeError, is_temporary};
use fs_node::{Node, NodeConfig, NodeError, Presence};
use glockwork_common::terminal::Stderr;
use glockwork_hosts::volumes::{Candidate, RecordError};
use glockwork_volume::mkfs::Uuid;
use glockwork_volume::{Access, Device};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::mounted::{MountConfig, report_state};
use super::recorded::{self, Raiser, Recorded};

/// How often a node that has yet to join checks why it is waiting.
const EXPLAIN_EVERY: Duration = Duration::from_secs(2);

/// How long a node waits for an older session to give up its name, before it logs the wait.
const QUIET_MAX: Duration = Duration::from_secs(1);

/// How long a cancelled start may take to leave the cluster. It may be finishing a replay or waiting for the volume.
const LEAVING_MAX: Duration = Duration::from_secs(10);

/// The pause between two attempts to reach the lock servers.
const RETRY: Duration = Duration::from_millis(500);

/// The settings of a node that accepts commands over gRPC.
pub(crate) struct ServiceConfig {
    pub(crate) node: NodeConfig,
    pub(crate) fence: Fence,
    /// The gRPC address.
    pub(crate) listen: SocketAddr,
    /// The address to announce. `None` selects the bound address.
    pub(crate) advertise: Option<String>,
    /// The address for metrics and health, if any.
    pub(crate) http_listen: Option<SocketAddr>,
    /// `None` means that TLS is off.
    pub(crate) tls: Option<Tls>,
    pub(crate) mount: Option<MountConfig>,
    pub(crate) hold_rule: HoldRule,
}

/// A node in its cluster.
pub(super) struct Member {
    pub(super) node: Node,
    presence: Option<Presence>,
    raiser: Option<Raiser>,
}

impl Member {
    /// Joins, and announces the node if it has an address. Retries temporary failures for the time `patience`. If the
    /// future `ending` completes first, leaves again and returns that future's output as the inner `Err`. For a rejoin,
    /// `predecessor` is the mount's stopped node.
    pub(super) async fn join<T>(
        config: &ServiceConfig,
        address: Option<&str>,
        predecessor: Option<&Node>,
        patience: Duration,
        ending: impl Future<Output = T>,
    ) -> anyhow::Result<Result<Self, T>> {
        let (cancel, gave_up) = (Cancel::default(), Cell::new(false));
        let until = Instant::now() + patience;
        let may_retry = || Instant::now() < until && !gave_up.get();
        let has_reported = Cell::new(false);
        let report = |line: String| {
            if !has_reported.replace(true) {
                report_state(config.mount.as_ref(), Some(&line));
            }
        };
        let mut joining = pin!(async {
            loop {
                let joined = join(config, address, predecessor, &cancel, may_retry, report).await;
                if let Some(joined) = joined.transpose() {
                    break joined;
                }
            }
        });
        let joined = tokio::select! {
            joined = &mut joining => joined.map(Ok),
            never = explain_wait(config) => match never {},
            ended = ending => {
                cancel.cancel();
                gave_up.set(true);
                give_up(joining).await.map(|()| Err(ended))
            }
        };
        if has_reported.get() {
            report_state(config.mount.as_ref(), None);
        }
        joined
    }

    pub(super) async fn leave(self) -> anyhow::Result<()> {
        if let Some(raiser) = self.raiser {
            raiser.finish().await;
        }
        drop(self.presence);
        Ok(spawn_blocking(move || self.node.stop()).await??)
    }
}

pub(super) async fn or_never<T>(value: Option<T>) -> T {
    match value {
        Some(value) => value,
        None => pending().await,
    }
}

/// Describes the fence of a dead session, if that takes a command or an operator.
async fn awaited_fence(
    node: &NodeConfig,
    is_wanted: impl Fn(&ClusterSession) -> bool,
) -> Option<String> {
    let cluster = inspect::cluster(&node.servers).await.ok()?;
    let mut wanted = cluster.sessions.iter().filter(|one| is_wanted(one));
    wanted.find_map(|dead| {
        let is_its_fence = |one: &&Blocked| {
            matches!(one, Blocked::Fence { session, command: true, .. } if session.number == dead.session)
        };
        cluster.blocked.iter().find(is_its_fence).map(ToString::to_string)
    })
}

/// Tells the log and systemd if a dead node of the volume awaits its fence, until the future is dropped.
async fn explain_wait(config: &ServiceConfig) -> Infallible {
    struct ClearState<'a>(Option<&'a MountConfig>);
    impl Drop for ClearState<'_> {
        fn drop(&mut self) {
            report_state(self.0, None);
        }
    }
    if config
        .mount
        .as_ref()
        .is_some_and(|mount| mount.sharing != Sharing::Cluster)
    {
        return pending().await;
    }
    sleep(EXPLAIN_EVERY).await;
    let node = config.node.clone();
    let reading = spawn_blocking(move || {
        let device = Device::find(&node.volume, Access::Read).ok()?;
        Some(node.lockspace_of(device.superblock()))
    });
    let lockspace = or_never(reading.await.ok().flatten()).await;
    let why = loop {
        match awaited_fence(&config.node, |one| one.lockspaces.contains(&lockspace)).await {
            Some(why) => break why,
            None => sleep(EXPLAIN_EVERY).await,
        }
    };
    report_state(config.mount.as_ref(), Some(&format!("waiting: {why}")));
    let _clear_on_drop = ClearState(config.mount.as_ref());
    pending().await
}

/// Starts the node. While `may_retry` returns true, retries if no lock server responds, the session expires, no journal
/// is free, or the disk is failing over or still has the reservation key of this host's former node.
async fn start(
    config: &ServiceConfig,
    predecessor: Option<&Node>,
    cancel: &Cancel,
    may_retry: &impl Fn() -> bool,
    report: impl Fn(String),
) -> anyhow::Result<(Node, Option<Candidate>)> {
    let mount = config.mount.as_ref();
    let (fence, hold_rule) = (config.fence, config.hold_rule);
    // Any other node runs workloads, which map files.
    let dedicated = mount.filter(|mount| mount.is_dedicated);
    let dedicated = dedicated.map(|mount| (mount.sharing, mount.terms));
    loop {
        // Each attempt reopens the device, and the device's name may refer to another disk by now.
        if let Some(uuid) = mount.and_then(|mount| mount.uuid) {
            let device = config.node.volume.clone();
            spawn_blocking(move || check_uuid(&device, uuid)).await??;
        }
        let (mut config, cancel, mut candidate) = (config.node.clone(), cancel.clone(), None);
        if let Some((directory, claim)) = mount.and_then(|mount| mount.recorded.as_ref()) {
            match cancel
                .or(recorded::check(&mut config, directory, *claim))
                .await?
            {
                Err(error @ (RecordError::Servers(_) | RecordError::Disk(_))) if may_retry() => {
                    let what = if matches!(error, RecordError::Disk(_)) {
                        "disk"
                    } else {
                        "lock servers"
                    };
                    report(format!("waiting for the {what}: {error}"));
                    sleep(RETRY).await;
                    continue;
                }
                checked => candidate = Some(checked?),
            }
        }
        let predecessor = predecessor.cloned();
        // A node's calls block their thread.
        let starting = spawn_blocking(move || {
            Node::try_start(config, fence, dedicated, predecessor.as_ref(), &cancel)
        });
        let started = match starting.await? {
            Err(failed) if failed.is_expired && may_retry() => continue,
            started => started.map_err(|failed| failed.error),
        };
        match started {
            Err(NodeError::Connect(
                error @ (ConnectError::Unreachable { .. } | ConnectError::Silent { .. }),
            )) if may_retry() => {
                report(format!("waiting for the lock servers: {error}"));
                sleep(RETRY).await;
            }
            Err(NodeError::Volume(VolumeError::Open { source, .. }))
                if may_retry() && is_temporary(&source) =>
            {
                report(format!("waiting for the disk: {source}"));
                sleep(RETRY).await;
            }
            // The node has already waited for a minute and logged that, so retry at once.
            Err(NodeError::Volume(VolumeError::Journals { .. })) if may_retry() => {}
            started => {
                return Ok((
                    started.inspect(|node| set_hold_rule(node, hold_rule))?,
                    candidate,
                ));
            }
        }
    }
}

/// Fails if the device has another volume. The node reports a device that cannot be read.
fn check_uuid(path: &Path, wanted: Uuid) -> anyhow::Result<()> {
    match Device::find(path, Access::Read).map(|device| Uuid(device.superblock().uuid)) {
        Ok(found) if found != wanted => anyhow::bail!(
            "{} contains the volume {found} instead of {wanted}; lsblk -f shows the right device",
            path.display()
        ),
        _ => Ok(()),
    }
}

/// Starts the node, and announces it if it has an address. After an error it has left the cluster. Returns
/// `None` if an outage has cost the node its session, and it may retry.
async fn join(
    config: &ServiceConfig,
    address: Option<&str>,
    predecessor: Option<&Node>,
    cancel: &Cancel,
    may_retry: impl Fn() -> bool,
    report: impl Fn(String),
) -> anyhow::Result<Option<Member>> {
    let (node, candidate) = start(config, predecessor, cancel, &may_retry, report).await?;
    let mut member = Member {
        node,
        presence: None,
        raiser: None,
    };
    let settling = async {
        if let Some(address) = address {
            member.presence =
                Some(announce(config, &member.node, address, cancel, &may_retry).await?);
        }
        if let Some(candidate) = candidate.filter(|_| member.node.sharing() == Sharing::Cluster) {
            let (node, servers) = (member.node.clone(), config.node.servers.clone());
            let recorded = Arc::new(Recorded {
                node,
                servers,
                candidate,
            });
            member.raiser = loop {
                match cancel.or(Raiser::start(&recorded)).await? {
                    Err(RecordError::Servers(_)) if may_retry() => sleep(RETRY).await,
                    started => break Some(started?),
                }
            };
        }
        anyhow::Ok(())
    };
    let Err(error) = settling.await else {
        return Ok(Some(member));
    };
    let client = member.node.client().clone();
    let left = member.leave().await;
    // A dead session does not need to leave the cluster.
    match is_expired(&client) {
        true if may_retry() => Ok(None),
        true => Err(error),
        false => left.and(Err(error)),
    }
}

async fn announce(
    config: &ServiceConfig,
    node: &Node,
    address: &str,
    cancel: &Cancel,
    may_retry: &impl Fn() -> bool,
) -> anyhow::Result<Presence> {
    let name = &config.node.name;
    let mut is_first = true;
    let error = loop {
        let (node_now, called, at, cancel) = (
            node.clone(),
            name.clone(),
            address.to_owned(),
            cancel.clone(),
        );
        let mut announced = spawn_blocking(move || node_now.announce_unless(&called, &at, &cancel));
        let announced = match timeout(QUIET_MAX, &mut announced).await {
            Ok(announced) => announced?,
            Err(_) => {
                if std::mem::take(&mut is_first) {
                    Stderr::line(format_args!(
                        "waiting for the end of another session called {name}; if that node has died, its lease must \
                         expire and it must be fenced first"
                    ));
                }
                announced.await?
            }
        };
        match announced {
            Ok(presence) => return Ok(presence),
            // The error suggests choosing another name. That advice is useless if the name's holder is dead and awaits
            // its fence, because the holder's other locks block this node too. So keep waiting, or report the fence
            // instead.
            Err(taken @ NodeError::Claimed(_)) => {
                match awaited_fence(&config.node, |one| one.name == *name).await {
                    Some(_) if may_retry() => {}
                    Some(why) => break anyhow::anyhow!("{why}"),
                    None => break taken.into(),
                }
            }
            Err(error) => break error.into(),
        }
    };
    Err(error)
}

/// Waits until a start that was cancelled has left the cluster.
async fn give_up(joining: impl Future<Output = anyhow::Result<Member>>) -> anyhow::Result<()> {
    let leaving = async {
        // The start may have succeeded anyway, if it was cancelled after its last wait.
        if let Ok(member) = joining.await {
            member.leave().await?;
        }
        Ok(())
    };
    timeout(LEAVING_MAX, leaving).await.unwrap_or_else(|_| {
        anyhow::bail!(
            "the node could not leave within {} s, so the cluster fences its session; check the volume",
            LEAVING_MAX.as_secs()
        )
    })
}
