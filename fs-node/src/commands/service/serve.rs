//! Runs the daemon of `fs-node run` and `fs-node mount` from startup to shutdown. The daemon joins the cluster, mounts
//! the volume if asked to, and serves *node commands*: gRPC requests for its status, workloads and quotas.
//!
//! A *node* is one cluster session with its locks and journal. If the node fails, a mount may *rejoin* the cluster with
//! a new node.

use std::net::SocketAddr;
use std::pin::pin;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::anyhow;
use dlm_admin::internal::{OLD_COPY, OLD_COPY_REMEDY};
use dlm_admin::nodes::NodeService;
use dlm_locks::Tls;
use fs_node::node::{Sharing, old_copy};
use fs_node::{Node, NodeConfig, OnWithdraw};
use fs_node_laboratory::nodes::page_faults;
use fs_node_laboratory::program::EXIT_INTERRUPTED;
use fs_node_laboratory::service::{self, Runs, health, withdraw};
use glockwork_common::signals::{Signal, Signals};
use glockwork_common::terminal::Stderr;
use tokio::sync::watch::Sender;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::http::Http;
use super::member::{Member, ServiceConfig, or_never};
use super::mounted::Mounted;
use super::{failed, hindrances, watch};

/// How long a failed node may take to stop. Its threads may hang in the volume.
const STOPPING_MAX: Duration = Duration::from_secs(5);

/// The pause between two attempts to listen again.
const RETRY: Duration = Duration::from_millis(500);

/// Joins the cluster and serves node commands until SIGINT, SIGTERM, an unmount or the end of the session.
pub(crate) fn serve(mut config: ServiceConfig) -> anyhow::Result<ExitCode> {
    health::end_on_panic();
    let record = config.mount.as_ref().map(|mount| mount.record);
    if let Some(record) = record {
        record.belongs_to(&config.node.servers);
    }
    // A node *withdraws* (gives up the volume) if it cannot write dirty pages back. Without a mount, the process then
    // exits at once. With a mount it must not, because the kernel's cached pages have to be invalidated first.
    if config.mount.is_none() {
        config.node.on_withdraw = OnWithdraw::new(|why| withdraw(why, None));
    }
    let runtime = service::runtime()?;
    let ended = runtime.block_on(until_end(&mut config));
    // Abandon calls that still wait for a task or a lock.
    runtime.shutdown_background();
    if let Some(record) = record {
        record.ended(ended.as_ref().err());
    }
    ended
}

fn advertised(config: &ServiceConfig, bound: SocketAddr) -> String {
    let Some(given) = &config.advertise else {
        return glockwork_net::address::text(bound);
    };
    let host = given.strip_suffix(":0");
    host.map_or_else(|| given.clone(), |host| format!("{host}:{}", bound.port()))
}

async fn until_end(config: &mut ServiceConfig) -> anyhow::Result<ExitCode> {
    let mut stop_signal = pin!(stop_signal()?);
    glockwork_net::log::redirect(|line| Stderr::line(line));
    // Do this also without TLS, so that SIGHUP does not end the node.
    tokio::spawn(Tls::renew_on_hangup(config.tls.as_ref())?);
    let listener = match &config.mount {
        // Without lock servers, no client could find the node, and the node could not check a caller's permissions.
        Some(mount) if mount.sharing != Sharing::Cluster => None,
        _ => Some(NodeService::bind(config.listen).await?),
    };
    let http = match config.http_listen {
        Some(addr) => Some(Http::bind(addr).await?),
        None => None,
    };
    let address = listener.as_ref().map(|it| advertised(config, it.addr()));
    let patience = config
        .mount
        .as_ref()
        .map_or(Duration::ZERO, |mount| mount.patience);
    let member =
        match Member::join(config, address.as_deref(), None, patience, &mut stop_signal).await? {
            Ok(member) => member,
            Err(code) => return Ok(code),
        };
    let is_quiet = config.mount.iter().any(|mount| mount.caller.is_some());
    let mut mounted = None;
    if let Some(mount) = &mut config.mount {
        match Mounted::start(&member.node, mount).await {
            Ok(started) => mounted = Some(started),
            Err(error) => return member.leave().await.and(Err(error)),
        }
    }
    if let Some(address) = address.as_ref().filter(|_| !is_quiet) {
        let NodeConfig { name, servers, .. } = &config.node;
        Stderr::line(format_args!(
            "{name} has joined the cluster at {servers} and accepts commands at {address}; press Ctrl-C to stop"
        ));
    }
    let current_node = Sender::new(member.node.clone());
    if let Some(http) = http {
        Stderr::line(format_args!(
            "metrics are at http://{}/metrics",
            http.addr()
        ));
        let mount = mounted.as_ref().map(|mounted| mounted.mount.clone());
        tokio::spawn(http.serve(current_node.subscribe(), mount, config.tls.clone()));
    }
    if !config.mount.as_ref().is_some_and(|it| it.is_dedicated) {
        Stderr::line(format_args!(
            "page faults are handled with {}",
            page_faults()
        ));
    }
    if let (Some(mounted), Some(mount)) = (&mounted, &mut config.mount)
        && let Err(error) = mount.report_ready(&mounted.mount)
    {
        let _ = mounted.unmount().await;
        return member.leave().await.and(Err(error));
    }
    let service = Service {
        config,
        mounted: mounted.as_ref(),
        listen: listener.as_ref().map(NodeService::addr),
        address: address.as_deref(),
        current_node,
    };
    let ended = service.work(member, listener, stop_signal).await;
    mounted.inspect(|mounted| mounted.mount.close());
    ended.map(|()| ExitCode::SUCCESS)
}

/// The state that survives when a mount rejoins with a new node.
struct Service<'a> {
    config: &'a ServiceConfig,
    mounted: Option<&'a Mounted>,
    listen: Option<SocketAddr>,
    address: Option<&'a str>,
    /// The node that the HTTP port reports on.
    current_node: Sender<Node>,
}

impl Service<'_> {
    /// Serves node commands until a signal or an unmount, and then stops the workload, the mount and the node. If the
    /// node fails, a mount of `fs-node mount` stays in place and may rejoin, which starts the loop's next iteration.
    async fn work(
        &self,
        mut member: Member,
        mut listener: Option<NodeService>,
        mut stop_signal: impl Future + Unpin,
    ) -> anyhow::Result<()> {
        let mount = self.mounted.map(|mounted| &mounted.mount);
        loop {
            let node = member.node.clone();
            let runs = Runs::new(node.clone(), self.mounted.map(Mounted::for_commands));
            let orders = self.take_orders(listener.take(), runs.clone());
            // `ending` serves the node commands, and keeps running after a failure. The cluster lists a failed node
            // until it is fenced, so clients may still ask for its status.
            let mut ending = pin!(async {
                tokio::select! {
                    _ = &mut stop_signal => Ok(()),
                    _ = async { or_never(self.mounted).await.unmounted().await } => Ok(()),
                    broken = orders => broken,
                }
            });
            let why = tokio::select! {
                ended = &mut ending => return self.end(member, runs).await.and(ended),
                why = watch::until_lost(&node, mount, self.config.mount.as_ref()) => why,
                never = hindrances::announce(mount.zip(self.config.mount.as_ref())) => match never {},
            };
            let Some(mounted) = self.mounted else {
                return self.after_loss(None, &why).await;
            };
            mounted.fail(&why).await;
            let mut old = Some(member);
            if self.is_dedicated()
                && let Some(new) =
                    failed::stay(self.config, self.address, mounted, &mut old, &why, ending).await
            {
                self.current_node.send_replace(new.node.clone());
                member = new;
                continue;
            }
            mounted.detach().await;
            return self.after_loss(old, &why).await;
        }
    }

    /// Returns whether the node exists only for its mount, as with `fs-node mount`.
    fn is_dedicated(&self) -> bool {
        self.config.mount.iter().any(|mount| mount.is_dedicated)
    }

    /// Serves node commands. Without a `listener`, it listens on the previous node's address.
    async fn take_orders(&self, listener: Option<NodeService>, runs: Runs) -> anyhow::Result<()> {
        let (config, listen) = (&self.config.node, or_never(self.listen).await);
        let listener = match listener {
            Some(listener) => listener,
            None => listen_again(listen).await,
        };
        let tls = self.config.tls.as_ref();
        service::serve(listener, config, tls, runs, self.is_dedicated()).await
    }

    async fn end(&self, member: Member, runs: Runs) -> anyhow::Result<()> {
        spawn_blocking(move || runs.end()).await?;
        let Some(mounted) = self.mounted else {
            return member.leave().await;
        };
        let unmounted = mounted.unmount().await;
        match watch::failure(&member.node, Some(&mounted.mount)) {
            Some(why) => self.after_loss(Some(member), &why).await,
            None => member.leave().await.and(unmounted),
        }
    }

    /// Returns the daemon's result after its node has failed, which makes its cached data stale. The result is an
    /// error, unless the daemon is `fs-node mount` and has flushed all changes.
    async fn after_loss(&self, member: Option<Member>, why: &str) -> anyhow::Result<()> {
        let Some(mounted) = self.mounted.filter(|_| self.is_dedicated()) else {
            return Err(anyhow!(
                "{why}; this node's mappings and caches are invalid, so start it again"
            ));
        };
        if let Some(member) = member {
            // This records that the node has stopped writing, so that its host needs no fence after a restart.
            let _ = timeout(STOPPING_MAX, member.leave()).await;
        }
        if old_copy::is_known(&mounted.mount.node()) {
            return Err(anyhow!(
                "the mount had failed: {OLD_COPY}; {OLD_COPY_REMEDY}"
            ));
        }
        if mounted.mount.has_left_whole() {
            Stderr::line(format_args!(
                "fs-node: {why}; all changes are flushed, and the next node replays its journal"
            ));
            return Ok(());
        }
        Err(anyhow!(
            "the mount had failed: {why}; changes that were not synced are lost"
        ))
    }
}

async fn listen_again(listen: SocketAddr) -> NodeService {
    loop {
        match NodeService::bind(listen).await {
            Ok(listener) => return listener,
            Err(error) => tracing::warn!(%error, "the node cannot accept commands yet"),
        }
        sleep(RETRY).await;
    }
}

/// Catches SIGINT and SIGTERM from now on. The future returns the exit code to use if the signal interrupts the
/// startup.
fn stop_signal() -> std::io::Result<impl Future<Output = ExitCode>> {
    let mut signals = Signals::listen_even_if_ignored(&[Signal::INT, Signal::TERM])?;
    Ok(async move {
        match signals.next().await {
            Signal::INT => EXIT_INTERRUPTED.into(),
            _ => ExitCode::SUCCESS,
        }
    })
}
