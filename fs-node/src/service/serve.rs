//! Runs the service from startup to shutdown.

use std::net::SocketAddr;
use std::pin::pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use dlm_admin::nodes::{Door, Name};
use dlm_admin::terminal::Stderr;
use dlm_locks::Tls;
use fs_node::node::Cancel;
use fs_node::{Node, NodeConfig, OnWithdraw, Presence};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use super::http::Http;
use super::orders::{OrderHandler, withdraw};
use super::runs::Runs;
use super::watch;

/// How long shutdown waits for running tasks.
const TASKS_END_MAX: Duration = Duration::from_secs(5);

/// How long a node waits for its name before it logs the wait.
const QUIET_MAX: Duration = Duration::from_secs(1);

/// How long a cancelled start may take to leave the cluster. It may be finishing a replay or waiting for the volume.
const LEAVING_MAX: Duration = Duration::from_secs(10);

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
}

/// Joins the cluster and takes orders until SIGINT, SIGTERM or the end of the session.
pub(crate) fn serve(mut config: ServiceConfig) -> anyhow::Result<ExitCode> {
    watch::end_on_panic();
    config.node.on_withdraw = OnWithdraw::new(|why| withdraw(why, None));
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name("orders")
        .enable_all()
        .build()?;
    let ended = runtime.block_on(until_end(config));
    // Abandon calls that still wait for a task or a lock.
    runtime.shutdown_background();
    ended
}

async fn until_end(config: ServiceConfig) -> anyhow::Result<ExitCode> {
    let mut told_to_end = pin!(told_to_end()?);
    glockwork_net::log::redirect(|line| Stderr::line(line));
    // Also without TLS, so that a hang-up does not end the node.
    tokio::spawn(Tls::renew_on_hangup(config.tls.as_ref())?);
    let door = Door::bind(config.listen).await?;
    let http = match config.http_listen {
        Some(addr) => Some(Http::bind(addr).await?),
        None => None,
    };
    let address = config
        .advertise
        .unwrap_or_else(|| glockwork_net::address::text(door.addr()));
    let (name, servers) = (config.node.name.clone(), config.node.servers.clone());
    let volume = config.node.volume.display().to_string();

    let cancel = Cancel::default();
    let mut joining = pin!(join(config.node, address.clone(), cancel.clone()));
    let (node, presence) = tokio::select! {
        joined = &mut joining => joined?,
        code = &mut told_to_end => {
            cancel.cancel();
            return give_up(joining).await.map(|()| code);
        }
    };
    Stderr::line(format_args!(
        "{name} has joined the cluster at {servers} and takes orders at {address}; Ctrl-C ends it"
    ));
    if let Some(http) = &http {
        Stderr::line(format_args!(
            "metrics are at http://{}/metrics",
            http.addr()
        ));
    }
    let looked_at = node.clone();
    let http = async {
        match http {
            Some(http) => http.serve(looked_at).await,
            None => std::future::pending().await,
        }
    };
    let door = door.guarded_by(&servers, node.lockspace());
    let runs = Runs::new(node.clone());
    let orders = OrderHandler::new(node.clone(), runs.clone(), Name::lossy(&name), volume);
    let ended = tokio::select! {
        _ = told_to_end => Ok(ExitCode::SUCCESS),
        never = http => match never {},
        why = watch::until_lost(&node) => {
            // Data cached under the locks is stale, and tasks get errors. Only a new process can recover.
            anyhow::bail!("{why}; this node's mappings and caches are void, start it again");
        }
        broken = door.serve(Arc::new(orders), config.tls.as_ref()) => match broken {
            Ok(()) => Err(anyhow::anyhow!("nobody can give orders any more")),
            Err(error) => Err(error.into()),
        },
    };
    spawn_blocking(move || {
        runs.end(TASKS_END_MAX);
        drop(presence);
        node.stop()
    })
    .await??;
    ended
}

/// Catches SIGINT and SIGTERM from now on. The future gives the exit code of a start that the signal cuts short.
fn told_to_end() -> std::io::Result<impl Future<Output = ExitCode>> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    Ok(async move {
        tokio::select! {
            _ = interrupt.recv() => ExitCode::from(crate::EXIT_INTERRUPTED),
            _ = terminate.recv() => ExitCode::SUCCESS,
        }
    })
}

/// Starts the node and announces it. After an error it has left the cluster.
async fn join(
    config: NodeConfig,
    address: String,
    cancel: Cancel,
) -> anyhow::Result<(Node, Presence)> {
    let (name, starting) = (config.name.clone(), cancel.clone());
    // A node's calls block their thread.
    let node = spawn_blocking(move || Node::start_unless(config, &starting)).await??;
    let (announcing, called) = (node.clone(), name.clone());
    let mut announced =
        spawn_blocking(move || announcing.announce_unless(&called, &address, &cancel));
    let announced = match timeout(QUIET_MAX, &mut announced).await {
        Ok(announced) => announced?,
        Err(_) => {
            Stderr::line(format_args!(
                "waiting for the end of another session called {name}: a predecessor's lease, and its fence"
            ));
            announced.await?
        }
    };
    match announced {
        Ok(presence) => Ok((node, presence)),
        Err(error) => {
            spawn_blocking(move || node.stop()).await??;
            Err(error.into())
        }
    }
}

/// Waits until a start that was cancelled has left the cluster.
async fn give_up(
    joining: impl Future<Output = anyhow::Result<(Node, Presence)>>,
) -> anyhow::Result<()> {
    let leaving = async {
        // The start may have been past its last wait.
        if let Ok((node, presence)) = joining.await {
            drop(presence);
            spawn_blocking(move || node.stop()).await??;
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
