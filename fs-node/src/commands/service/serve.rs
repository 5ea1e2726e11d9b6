//! Runs the service from startup to shutdown.

use std::cell::Cell;
use std::convert::Infallible;
use std::future::pending;
use std::net::SocketAddr;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dlm_admin::inspect::{self, Blocked, ClusterSession};
use dlm_admin::nodes::{Door, Name};
use dlm_admin::terminal::Stderr;
use dlm_locks::{ConnectError, Tls};
use fs_node::node::{Cancel, Sharing};
use fs_node::store::VolumeError;
use fs_node::{Node, NodeConfig, NodeError, OnWithdraw, Presence};
use glockwork_net::systemd::notify;
use glockwork_volume::{Access, Device};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::http::Http;
use super::mounted::{MountConfig, Mounted};
use super::orders::{OrderHandler, withdraw};
use super::runs::Runs;
use super::watch;

/// How long shutdown waits for running tasks.
const TASKS_END_MAX: Duration = Duration::from_secs(5);

/// How often a node that has yet to join looks what it waits for.
const EXPLAIN_EVERY: Duration = Duration::from_secs(2);

/// How long a node waits for its name before it logs the wait.
const QUIET_MAX: Duration = Duration::from_secs(1);

/// How long a cancelled start may take to leave the cluster. It may be finishing a replay or waiting for the volume.
const LEAVING_MAX: Duration = Duration::from_secs(10);

/// The pause between two attempts to reach the lock servers.
const RETRY: Duration = Duration::from_millis(500);

/// The settings of a node that takes orders.
pub(crate) struct ServiceConfig {
    pub(crate) node: NodeConfig,
    /// The gRPC address.
    pub(crate) listen: SocketAddr,
    /// The address to announce. `None` selects the bound address.
    pub(crate) advertise: Option<String>,
    /// The address for metrics and health, if any.
    pub(crate) http_listen: Option<SocketAddr>,
    /// `None` means plain text.
    pub(crate) tls: Option<Tls>,
    pub(crate) mount: Option<MountConfig>,
}

/// Joins the cluster and takes orders until SIGINT, SIGTERM, an unmount or the end of the session.
pub(crate) fn serve(mut config: ServiceConfig) -> anyhow::Result<ExitCode> {
    watch::end_on_panic();
    let record = config.mount.as_ref().map(|mount| mount.record);
    if let Some(record) = record {
        record.belongs_to(&config.node.servers);
    }
    // A mount has to take the kernel's pages back before the process ends.
    if config.mount.is_none() {
        config.node.on_withdraw = OnWithdraw::new(|why| withdraw(why, None));
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("orders")
        .enable_all()
        .build()?;
    let ended = runtime.block_on(until_end(&mut config));
    // Abandon calls that still wait for a task or a lock.
    runtime.shutdown_background();
    if let Some(record) = record {
        record.ended(ended.as_ref().err());
    }
    ended
}

async fn until_end(config: &mut ServiceConfig) -> anyhow::Result<ExitCode> {
    let mut told_to_end = pin!(told_to_end()?);
    glockwork_net::log::redirect(|line| Stderr::line(line));
    // Also without TLS, so that a hang-up does not end the node.
    tokio::spawn(Tls::renew_on_hangup(config.tls.as_ref())?);
    let door = match &config.mount {
        // Without lock servers, nobody could find the node or check a caller's rights.
        Some(mount) if mount.sharing != Sharing::Cluster => None,
        _ => Some(Door::bind(config.listen).await?),
    };
    let http = match config.http_listen {
        Some(addr) => Some(Http::bind(addr).await?),
        None => None,
    };
    let address = door.as_ref().map(|door| {
        let bound = || glockwork_net::address::text(door.addr());
        config.advertise.clone().unwrap_or_else(bound)
    });
    let (node, presence) = {
        let (cancel, gave_up) = (Cancel::default(), Cell::new(false));
        let mut joining = pin!(join(config, address.clone(), cancel.clone(), &gave_up));
        tokio::select! {
            joined = &mut joining => joined?,
            never = explain_wait(config) => match never {},
            code = &mut told_to_end => {
                cancel.cancel();
                gave_up.set(true);
                return give_up(joining).await.map(|()| code);
            }
        }
    };
    let is_quiet = config
        .mount
        .as_ref()
        .is_some_and(|mount| mount.caller.is_some());
    let mounted = match config.mount.take() {
        Some(mount) => match Mounted::start(&node, mount).await {
            Ok(mounted) => Some(mounted),
            Err(error) => return leave(node, presence).await.and(Err(error)),
        },
        None => None,
    };
    if let Some(address) = address.filter(|_| !is_quiet) {
        let NodeConfig { name, servers, .. } = &config.node;
        Stderr::line(format_args!(
            "{name} has joined the cluster at {servers} and takes orders at {address}; Ctrl-C ends it"
        ));
    }
    if let Some(http) = http {
        Stderr::line(format_args!(
            "metrics are at http://{}/metrics",
            http.addr()
        ));
        let mount = mounted.as_ref().map(|mounted| mounted.mount.clone());
        tokio::spawn(http.serve(node.clone(), mount));
    }
    let ended = work(config, &node, mounted, door, told_to_end).await?;
    leave(node, presence).await?;
    ended.map(|()| ExitCode::SUCCESS)
}

/// Serves, and then ends the workload and the mount. After an outer error the node is lost and must not write.
async fn work(
    config: &ServiceConfig,
    node: &Node,
    mut mounted: Option<Mounted>,
    door: Option<Door>,
    mut told_to_end: impl Future + Unpin,
) -> anyhow::Result<anyhow::Result<()>> {
    let ready = mounted.as_mut().map_or(Ok(()), Mounted::report_ready);
    let mounted = mounted.as_ref();
    let mount = mounted.map(|mounted| &mounted.mount);
    let runs = Runs::new(node.clone(), mount.cloned());
    let (name, volume) = (
        Name::lossy(&config.node.name),
        config.node.volume.display().to_string(),
    );
    let orders = OrderHandler::new(node.clone(), mounted, runs.clone(), name, volume);
    let taking_orders = async {
        ready?;
        let door = or_never(door)
            .await
            .guarded_by(&config.node.servers, node.lockspace());
        door.serve(Arc::new(orders), config.tls.as_ref()).await?;
        anyhow::bail!("the node's gRPC server has stopped; start the node again")
    };
    // Data cached under the locks is stale, and tasks get errors. Only a new process can recover.
    let lost = |why| match mounted {
        Some(mounted) if mounted.config.is_dedicated => {
            anyhow::anyhow!("the mount had failed: {why}; changes that were not synced are lost")
        }
        _ => {
            anyhow::anyhow!("{why}; this node's mappings and caches are invalid, so start it again")
        }
    };
    let mut taking_orders = pin!(taking_orders);
    let ended = tokio::select! {
        _ = &mut told_to_end => Ok(()),
        _ = async { or_never(mounted).await.unmounted().await } => Ok(()),
        broken = &mut taking_orders => broken,
        why = watch::until_lost(node, mount) => {
            if let Some(mounted) = mounted {
                // The node is listed until it is fenced, so it goes on giving its status.
                let ending = async {
                    tokio::select! {
                        _ = told_to_end => {}
                        _ = taking_orders => {}
                    }
                };
                mounted.fail(&why, &config.node, ending).await;
            }
            return Err(lost(why));
        }
    };
    spawn_blocking(move || runs.end(TASKS_END_MAX)).await?;
    let Some(mounted) = mounted else {
        return Ok(ended);
    };
    let unmounted = mounted.unmount().await;
    match watch::failure(node, mount) {
        Some(why) => Err(lost(why)),
        None => Ok(ended.and(unmounted)),
    }
}

async fn or_never<T>(value: Option<T>) -> T {
    match value {
        Some(value) => value,
        None => pending().await,
    }
}

async fn leave(node: Node, presence: Option<Presence>) -> anyhow::Result<()> {
    drop(presence);
    Ok(spawn_blocking(move || node.stop()).await??)
}

/// Catches SIGINT and SIGTERM from now on. The future gives the exit code of a start that the signal cuts short.
fn told_to_end() -> std::io::Result<impl Future<Output = ExitCode>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => ExitCode::from(crate::commands::EXIT_INTERRUPTED),
            _ = terminate.recv() => ExitCode::SUCCESS,
        }
    })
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
    struct Status;
    impl Drop for Status {
        fn drop(&mut self) {
            notify("STATUS=");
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
    Stderr::line(format_args!("fs-node: waiting: {why}"));
    notify(&format!("STATUS=waiting: {}", why.replace('\n', " ")));
    let _shown = Status;
    pending().await
}

/// Starts the node. While `is_patient`, it tries again if no lock server answers or no journal is free.
async fn start(
    config: &ServiceConfig,
    cancel: &Cancel,
    is_patient: &impl Fn() -> bool,
) -> anyhow::Result<Node> {
    let mount = config.mount.as_ref();
    // Workloads need a userfaultfd, which only `start_unless` insists on.
    let sharing = mount
        .filter(|mount| mount.is_dedicated)
        .map(|mount| mount.sharing);
    let mut is_first = true;
    loop {
        let (config, cancel) = (config.node.clone(), cancel.clone());
        // A node's calls block their thread.
        let starting = spawn_blocking(move || match sharing {
            Some(sharing) => Node::start_for_mount(config, sharing, &cancel),
            None => Node::start_unless(config, &cancel),
        });
        match starting.await? {
            Err(NodeError::Connect(
                error @ (ConnectError::Unreachable { .. } | ConnectError::Silent { .. }),
            )) if is_patient() => {
                if std::mem::take(&mut is_first) {
                    Stderr::line(format_args!(
                        "fs-node: waiting for the lock servers: {error}"
                    ));
                }
                sleep(RETRY).await;
            }
            // It has waited for a minute, and said so.
            Err(NodeError::Volume(VolumeError::Journals { .. })) if is_patient() => {}
            started => return Ok(started?),
        }
    }
}

/// Starts the node, and announces it if it has an address. After an error it has left the cluster.
async fn join(
    config: &ServiceConfig,
    address: Option<String>,
    cancel: Cancel,
    gave_up: &Cell<bool>,
) -> anyhow::Result<(Node, Option<Presence>)> {
    let patience = config.mount.as_ref().map(|mount| mount.patience);
    let until = Instant::now() + patience.unwrap_or_default();
    let is_patient = || Instant::now() < until && !gave_up.get();
    let node = start(config, &cancel, &is_patient).await?;
    let Some(address) = address else {
        return Ok((node, None));
    };
    let name = &config.node.name;
    let mut is_first = true;
    let error = loop {
        let (node_now, called, at, cancel) =
            (node.clone(), name.clone(), address.clone(), cancel.clone());
        let mut announced = spawn_blocking(move || node_now.announce_unless(&called, &at, &cancel));
        let announced = match timeout(QUIET_MAX, &mut announced).await {
            Ok(announced) => announced?,
            Err(_) => {
                if std::mem::take(&mut is_first) {
                    Stderr::line(format_args!(
                        "waiting for the end of another session called {name}: a predecessor's lease, and its fence"
                    ));
                }
                announced.await?
            }
        };
        match announced {
            Ok(presence) => return Ok((node, Some(presence))),
            // Another name would not help against a dead predecessor, whose locks stay in the way.
            Err(taken @ NodeError::Claimed(_)) => {
                match awaited_fence(&config.node, |one| one.name == *name).await {
                    Some(_) if is_patient() => {}
                    Some(why) => break anyhow::anyhow!("{why}"),
                    None => break taken.into(),
                }
            }
            Err(error) => break error.into(),
        }
    };
    leave(node, None).await.and(Err(error))
}

/// Waits until a start that was cancelled has left the cluster.
async fn give_up(
    joining: impl Future<Output = anyhow::Result<(Node, Option<Presence>)>>,
) -> anyhow::Result<()> {
    let leaving = async {
        // The start may have been past its last wait.
        if let Ok((node, presence)) = joining.await {
            leave(node, presence).await?;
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
