//! Starts and stops a lock server: its socket, its gRPC services, and the event loop behind them.

use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use dlm_core::cluster::Endpoint;
use glockwork_net::{Incoming, address};
use glockwork_proto::frames::link_server::LinkServer;
use glockwork_proto::peer::PeerHello;
use glockwork_proto::wire::cluster_server::ClusterServer;
use glockwork_proto::wire::elections_server::ElectionsServer;
use glockwork_proto::wire::eviction_server::EvictionServer;
use glockwork_proto::wire::failures_server::FailuresServer;
use glockwork_proto::wire::fault_server::FaultServer;
use glockwork_proto::wire::founding_server::FoundingServer;
use glockwork_proto::wire::inspect_server::InspectServer;
use glockwork_proto::wire::lease_server::LeaseServer;
use glockwork_proto::wire::lock_server::LockServer;
use glockwork_proto::wire::peer_server::PeerServer;
use glockwork_proto::wire::replays_server::ReplaysServer;
use glockwork_proto::wire::rights_server::RightsServer;
use glockwork_proto::wire::silence_server::SilenceServer;
use glockwork_proto::wire::volumes_server::VolumesServer;
use glockwork_proto::wire::waits_server::WaitsServer;
use glockwork_proto::{FRAME_BYTES_MAX, PEER_MESSAGE_BYTES_MAX, SERVER_DESCRIPTORS, VersionRange};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{JoinHandle, JoinSet, spawn_blocking};
use tokio::time::timeout;
use tonic::service::Routes;
use tonic::transport::server::Router;
use tonic_health::ServingStatus;
use tonic_health::server::HealthReporter;
use tracing::warn;

use super::channel::Channels;
use super::dial::Dial;
use super::disk::{Disk, OpenedStorage};
use super::handle::Handle;
use super::peers::Peers;
use super::server_loop::{LoopParts, ServerLoop};
use super::spans::Spans;
use super::troubles::TroubleReport;
use super::{clock, http, lease_ends, random};
use crate::aside::{self, Aside};
use crate::backends::Backends;
use crate::config::Config;
use crate::error::ServeError;
use crate::fence::VOLUMES_NEED_A_FENCE;
use crate::gate::{Gated, Gates};
use crate::inspect::{ElectionsService, InspectService, break_deadlocks};
use crate::limits::{PROBE_INTERVAL, PROBE_WAIT_MAX, STOP_WAIT_MAX};
use crate::machine::{MachineConfig, ServerMachine};
use crate::replica::{self, Replica};
use crate::rpc::{
    BackupStreams, ClusterService, FaultService, FoundingService, LeaseService, LinkService,
    LockService, PeerService, RelayService, ReplaysService, RightsService, Running, ServiceContext,
    SilenceService, VolumesService,
};
use crate::settings::Settings;
use crate::storage::Identity;
use crate::tls::Tls;
use crate::vital::Vital;

/// A running lock server. It stops when it is dropped; [`stop`](Self::stop) waits until it has.
#[derive(Debug)]
pub struct Server {
    addr: SocketAddr,
    http_addr: Option<SocketAddr>,
    announced: watch::Receiver<bool>,
    running: watch::Receiver<bool>,
    health: HealthReporter,
    stop: oneshot::Sender<()>,
    finished: JoinHandle<Result<(), ServeError>>,
    /// Ends when the disk's thread, which outlives the loop by its last write, has closed the storage.
    storage_closed: oneshot::Receiver<()>,
}

impl Server {
    /// Starts a server on the caller's tokio runtime, which needs time and I/O enabled. Port 0 picks a free port, which
    /// [`addr`](Self::addr) returns. A server with a data directory or a trace collector needs `backends`.
    ///
    /// A standalone server is serving when this returns. That takes up to a lease if it has no data directory and its
    /// previous run had clients. A server with peers must find them first: see [`announced`](Self::announced).
    pub async fn start(
        settings: &Settings,
        backends: Option<&'static dyn Backends>,
    ) -> Result<Self, ServeError> {
        let listen = settings.listen;
        let failed = |source| ServeError::listen(listen, source);
        let listener = TcpListener::bind(listen).await.map_err(failed)?;
        Self::start_on(listener, settings, backends).await
    }

    /// Starts a server on an existing listener.
    ///
    /// The future is boxed to save compile time: every crate that awaits an `async fn` compiles its code again.
    pub fn start_on<'a>(
        listener: TcpListener,
        settings: &'a Settings,
        backends: Option<&'static dyn Backends>,
    ) -> Pin<Box<dyn Future<Output = Result<Self, ServeError>> + Send + 'a>> {
        Box::pin(Self::assemble(listener, settings, backends))
    }

    /// Builds the services, and spawns the tasks that serve the port and run the server. Waits for a standalone server
    /// to announce itself.
    async fn assemble(
        listener: TcpListener,
        settings: &Settings,
        backends: Option<&'static dyn Backends>,
    ) -> Result<Self, ServeError> {
        settings.check_data()?;
        let failed = |source| ServeError::listen(settings.listen, source);
        let addr = listener.local_addr().map_err(failed)?;
        let config = &Config::new(settings, backends, addr);
        if !addr.ip().is_loopback() && config.settings.tls.is_none() {
            warn!(%addr, "clients are not authenticated: anyone who reaches this address can take locks");
        }
        aside::start().map_err(ServeError::Runtime)?;
        let mut vital = Vital::default();
        let context = service_context(config, &mut vital);
        let links = LinkService::new(Arc::clone(&context));
        let (tracer, flush) = config.export()?.map(|it| (it.tracer, it.flush)).unzip();
        let (announce, announced) = watch::channel(false);
        let (is_running, running) = watch::channel(false);
        let (incoming, mut links_open) =
            incoming(listener, &context, links.clone(), running.clone());
        let (health, router) = router(&context, links, running.clone()).await;
        let (stop, stopped) = oneshot::channel();
        let (storage_open, storage_closed) = oneshot::channel();
        let task = ServerTask {
            bound: addr,
            config: config.clone(),
            context: Arc::clone(&context),
            announce,
            is_running,
            health: health.clone(),
            spans: Spans::new(tracer),
        };
        let (close, closed) = oneshot::channel::<()>();
        let serving = router.serve_with_incoming_shutdown(incoming, async move {
            // Dropping the sender is the signal.
            let _ = closed.await;
        });
        let mut serving = tokio::spawn(serving);
        let http_addr = http::serve(config, &context, &mut vital).await?;
        let finished = tokio::spawn(async move {
            // After a failure, skip the graceful shutdown, so that the other servers take over at once.
            tokio::select! {
                ended = task.run(stopped, storage_open, vital) => ended?,
                ended = &mut serving => {
                    ended.map_err(|_| ServeError::Broken)??;
                    return Err(ServeError::Broken);
                }
            }
            // Connections close when their streams have ended, and those end with the loop.
            drop(close);
            let _ = timeout(STOP_WAIT_MAX, async {
                tokio::join!(serving, links_open.recv())
            })
            .await;
            if let Some(flush) = flush {
                // The flush waits for the exporter's thread, which needs this thread in order to send.
                let _ = spawn_blocking(flush).await;
            }
            Ok(())
        });
        let mut server = Self {
            addr,
            http_addr,
            announced,
            running,
            health,
            stop,
            finished,
            storage_closed,
        };
        if config.settings.peers.is_empty() {
            server.unless_ended(server.announcement()).await?;
        }
        Ok(server)
    }

    /// Waits for a step of the startup, and fails if the server ends first.
    pub async fn unless_ended(&mut self, step: impl Future<Output = ()>) -> Result<(), ServeError> {
        tokio::select! {
            ended = self.ended() => ended.and(Err(ServeError::Broken)),
            () = step => Ok(()),
        }
    }

    /// Returns the address that the server listens on.
    #[must_use]
    pub const fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Returns the address of the web page, if there is one.
    #[must_use]
    pub const fn http_addr(&self) -> Option<SocketAddr> {
        self.http_addr
    }

    /// Waits until the server has announced itself to its cluster, which needs a majority of the servers.
    pub async fn announced(&self) {
        self.announcement().await;
    }

    /// Returns a future like that of `announced`, which does not borrow the server.
    pub(crate) fn announcement(&self) -> impl Future<Output = ()> + Send + 'static {
        once_true(self.announced.clone())
    }

    /// Waits until the server has opened its storage and its loop runs.
    pub fn running(&self) -> impl Future<Output = ()> + Send + 'static {
        once_true(self.running.clone())
    }

    /// Waits until the server ends by itself, and returns the reason.
    pub async fn ended(&mut self) -> Result<(), ServeError> {
        (&mut self.finished).await.map_err(|_| ServeError::Broken)?
    }

    /// Stops the server: streams end, then connections close. A connection that is still open after [`STOP_WAIT_MAX`]
    /// is left to its client. Its slots (shards of the lock table) move to the other servers, if there are any.
    ///
    /// The data directory is then free for the next start, unless a write to it outlasts twice that time.
    pub async fn stop(self) {
        report(&self.health, ServingStatus::NotServing).await;
        // This fails only if the server has already ended.
        let _ = self.stop.send(());
        let _ = timeout(2 * STOP_WAIT_MAX, async {
            // `ended` may have taken the result, and a second poll would panic.
            if !self.finished.is_finished() {
                let _ = self.finished.await;
            }
            self.storage_closed.await
        })
        .await;
    }
}

/// The services whose gRPC health is reported. The empty name stands for the whole server.
const SERVICES: [&str; 4] = [
    "",
    "glockwork.v1.Link",
    "glockwork.v1.Cluster",
    "glockwork.v1.Inspect",
];

async fn report(health: &HealthReporter, status: ServingStatus) {
    for service in SERVICES {
        health.set_service_status(service, status).await;
    }
}

/// Waits until the flag is set, or forever if the server ends first.
async fn once_true(mut flag: watch::Receiver<bool>) {
    if flag.wait_for(|flag| *flag).await.is_err() {
        std::future::pending().await
    }
}

/// Runs the deadlock search only while `wanted` is true, because the search polls.
async fn break_deadlocks_while(mut wanted: watch::Receiver<bool>, context: Arc<ServiceContext>) {
    while wanted.wait_for(|wanted| *wanted).await.is_ok() {
        tokio::select! {
            () = break_deadlocks(Arc::clone(&context)) => return,
            _ = wanted.wait_for(|wanted| !wanted) => {}
        }
    }
}

fn service_context(config: &Config, vital: &mut Vital) -> Arc<ServiceContext> {
    for endpoint in config.settings.peers.values() {
        address::note_zone(endpoint.as_str());
    }
    let gates = if config.settings.faults {
        let (gates, timer) = Gates::with_timer(config.settings.server);
        vital.spawn("ends injected faults", timer);
        gates
    } else {
        Gates::absent()
    };
    let tls = config.settings.tls.clone();
    let channels = Channels { tls, gates };
    Arc::new(ServiceContext::new(
        config.settings.server,
        channels,
        Arc::new(config.settings.access.clone()),
        config.fence.clone(),
    ))
}

/// Returns the port's gRPC connections, and serves its plain links (streams without HTTP/2). The returned
/// channel closes when the last session's link has ended.
fn incoming(
    listener: TcpListener,
    context: &Arc<ServiceContext>,
    links: LinkService,
    running: watch::Receiver<bool>,
) -> (Incoming<Gated<TcpStream>>, mpsc::Receiver<()>) {
    let (open, all_open) = mpsc::channel(1);
    let Channels { tls, gates } = &context.channels;
    let incoming = gates.incoming(listener, tls.as_ref().map(Tls::credentials));
    let incoming = incoming.with_links(move |connection| {
        let (links, open) = (links.clone(), open.clone());
        tokio::spawn(async move {
            links.serve_plain(connection).await;
            drop(open);
        });
    });
    let context = Arc::clone(context);
    let incoming = incoming.with_server_links(move |connection| {
        let (context, mut running) = (Arc::clone(&context), running.clone());
        tokio::spawn(async move {
            tokio::select! {
                () = context.serve_server_link(connection) => {}
                // This fails, and so closes the link, when the server's loop has ended.
                _ = running.wait_for(|_| false) => {}
            }
        });
    });
    (incoming, all_open)
}

async fn router(
    context: &Arc<ServiceContext>,
    links: LinkService,
    running: watch::Receiver<bool>,
) -> (HealthReporter, Router) {
    let lease = LeaseServer::new(LeaseService::new(Arc::clone(context), running));
    let link = LinkServer::new(links).max_decoding_message_size(FRAME_BYTES_MAX);
    let peer = PeerServer::new(PeerService(Arc::clone(context)))
        .max_decoding_message_size(PEER_MESSAGE_BYTES_MAX)
        .max_encoding_message_size(PEER_MESSAGE_BYTES_MAX);
    let cluster = ClusterServer::new(ClusterService::new(Arc::clone(context)));
    let eviction = EvictionServer::new(ClusterService::new(Arc::clone(context)));
    let cluster = Aside::only("/Status", cluster);
    let replays = ReplaysServer::new(ReplaysService(Arc::clone(context)));
    let relay = RelayService {
        context: Arc::clone(context),
        routes: Routes::new(link.clone())
            .add_service(cluster.clone())
            .add_service(eviction.clone())
            .add_service(replays.clone())
            .prepare(),
    };
    let lock = LockServer::new(LockService(Arc::clone(context)));
    let inspect = Arc::new(InspectService::new(Arc::clone(context)));
    let elections = ElectionsService::new(Arc::clone(context));
    let fault = FaultServer::new(FaultService(Arc::clone(context)));
    let founding = FoundingServer::new(FoundingService(Arc::clone(context)));
    let (health, health_service) = tonic_health::server::health_reporter();
    report(&health, ServingStatus::NotServing).await;
    let router = tonic::transport::Server::builder()
        .http2_keepalive_interval(Some(PROBE_INTERVAL))
        .http2_keepalive_timeout(Some(PROBE_WAIT_MAX))
        .add_service(link)
        .add_service(lease)
        .add_service(cluster)
        .add_service(relay)
        .add_service(SilenceServer::new(SilenceService(Arc::clone(context))))
        .add_service(eviction)
        .add_service(replays)
        .add_service(lock)
        .add_service(Aside::all(WaitsServer::from_arc(Arc::clone(&inspect))))
        .add_service(Aside::all(FailuresServer::from_arc(Arc::clone(&inspect))))
        .add_service(Aside::all(InspectServer::from_arc(inspect)))
        .add_service(Aside::all(ElectionsServer::new(elections)))
        .add_service(VolumesServer::new(VolumesService(Arc::clone(context))))
        .add_service(fault)
        .add_service(peer)
        .add_service(founding)
        .add_service(RightsServer::new(RightsService(Arc::clone(context))))
        .add_service(health_service)
        .add_service(reflection().build_v1().expect(DESCRIPTOR_IS_OURS))
        .add_service(reflection().build_v1alpha().expect(DESCRIPTOR_IS_OURS));
    (health, router)
}

const DESCRIPTOR_IS_OURS: &str = "generated descriptors are valid";

fn reflection() -> tonic_reflection::server::Builder<'static> {
    tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(SERVER_DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
}

/// Polls the event loop in a stack frame of its own. If the loop were inlined, it would share the startup code's frame
/// of several pages, and every lock request would touch all of those pages.
#[inline(never)]
fn poll_apart<F: Future>(future: Pin<&mut F>, context: &mut Context<'_>) -> Poll<F::Output> {
    future.poll(context)
}

fn peer_hello(identity: Identity, endpoint: &Endpoint) -> PeerHello {
    PeerHello {
        cluster: identity.cluster.0,
        server: identity.server,
        identity: identity.server_identity.0,
        versions: VersionRange::OURS,
        endpoint: endpoint.clone(),
    }
}

/// The state of the task that runs a server from startup to shutdown.
struct ServerTask {
    config: Config,
    bound: SocketAddr,
    context: Arc<ServiceContext>,
    announce: watch::Sender<bool>,
    is_running: watch::Sender<bool>,
    health: HealthReporter,
    spans: Spans,
}

impl ServerTask {
    /// Opens or creates the storage, starts the background tasks, and runs the event loop. Returns when `stopped`
    /// fires, the loop fails, or one of the `vital` tasks (which must run as long as the server) ends.
    async fn run(
        mut self,
        mut stopped: oneshot::Receiver<()>,
        storage_open: oneshot::Sender<()>,
        mut vital: Vital,
    ) -> Result<(), ServeError> {
        let opened = tokio::select! {
            opened = super::found::open_storage(&self.config, self.bound, &self.context) => opened?,
            failure = vital.failure() => return Err(failure),
            _ = &mut stopped => return Ok(()),
        };
        let (identity, keeps_fences) = (opened.stored.identity, opened.keeps_fences);
        let (handle, receiver) = Handle::new();
        let (searches, wanted) = watch::channel(false);
        let server_loop = self.server_loop(opened, storage_open, handle.clone(), searches)?;
        if let Some(dir) = &self.config.settings.data {
            self.context.load_fencing_servers(dir)?;
            self.context.load_owners(dir);
            if self.config.fence.is_none() {
                let follow = Arc::clone(&self.context).follow_fences(handle.clone(), dir.clone());
                vital.spawn("follows the other servers' fences", aside::run(follow));
            }
        }
        // A server that keeps no state waits only for the default lease after a restart, so it must not grant a longer
        // lease.
        let lease_us_max = if keeps_fences {
            self.config.settings.session_limits.lease_us_max
        } else {
            0
        };
        self.context.set_running(Running {
            identity,
            keeps_fences,
            lease_us_max: lease_us_max.max(self.config.settings.timing.session_lease_us),
            handle: handle.clone(),
        });
        report(&self.health, ServingStatus::Serving).await;
        self.is_running.send_replace(true);
        lease_ends::watch(&handle, &mut vital);
        let search = break_deadlocks_while(wanted, Arc::clone(&self.context));
        vital.spawn("breaks deadlocks", aside::run(search));
        if self.config.settings.tls.is_some() {
            let follow = Arc::clone(&self.context).follow_owners(self.config.settings.data.clone());
            vital.spawn("counts sessions by certificate", follow);
        }
        if !self.config.settings.peers.is_empty() {
            let compare = Arc::clone(&self.context).compare_settings();
            vital.spawn("compares the servers' settings", aside::run(compare));
        }
        vital.spawn(
            "probes links with large packets",
            aside::run(Arc::clone(&self.context).check_packets()),
        );
        if let Some(fencer) = self.context.fencer.clone() {
            vital.spawn(
                "checks the fences",
                aside::run(Arc::clone(&self.context).check_fences(fencer)),
            );
        }
        // Use a separate task, so that the loop does not poll these futures for every lock. Dropping the set aborts it.
        let (fail, mut failed) = oneshot::channel();
        let mut supervisor = JoinSet::new();
        supervisor.spawn(async move {
            tokio::select! {
                // The `Server` was stopped or dropped.
                _ = stopped => {}
                failure = vital.failure() => drop(fail.send(failure)),
            }
            handle.stop().await;
        });
        let mut run = Box::pin(Box::new(server_loop).run(receiver));
        poll_fn(|context| poll_apart(run.as_mut(), context))
            .await
            .map_err(ServeError::of_loop)?;
        failed.try_recv().map_or(Ok(()), Err)
    }

    fn server_loop(
        &mut self,
        opened: OpenedStorage,
        storage_open: oneshot::Sender<()>,
        handle: Handle,
        searches: watch::Sender<bool>,
    ) -> Result<ServerLoop, ServeError> {
        let (config, endpoint, context) = (&self.config, &self.config.endpoint, &self.context);
        let identity = opened.stored.identity;
        let timing = config.settings.timing;
        let dial = Dial {
            ours: peer_hello(identity, endpoint),
            channels: context.channels.clone(),
            timing,
        };
        let now = clock::now();
        let mut actions = Vec::new();
        let seed = random::number() as u64;
        let replica = Replica::new(
            now,
            replica::Config::of(&timing),
            opened.stored,
            seed,
            &mut actions,
        )?;
        let machine_config = MachineConfig {
            server: config.settings.server,
            nonce: random::number(),
            peer_endpoint: endpoint.clone(),
            endpoint: endpoint.clone(),
            timing,
            limits: config.settings.limits,
            fence_command: config.fence.is_some(),
            seed: random::number() as u64,
        };
        let on_written = {
            let handle = handle.clone();
            move |written| handle.written(written)
        };
        let disk =
            Disk::new(opened.storage, storage_open, on_written).map_err(ServeError::Runtime)?;
        let mut first = Vec::new();
        let mut machine = ServerMachine::new(now, machine_config, replica, actions, &mut first);
        if config.settings.data.is_some() && config.fence.is_none() {
            machine.set_fence_rule(VOLUMES_NEED_A_FENCE);
        }
        let serves_from = now.plus(opened.wait_us);
        machine.serve_from(serves_from);
        machine.limit_silence(config.settings.session_limits.silence_us_max);
        let asker = Arc::clone(context);
        let mut backups = BackupStreams::new(Arc::clone(context), identity.cluster.0);
        Ok(ServerLoop::new(LoopParts {
            machine,
            first,
            disk,
            data: config.settings.data.clone(),
            troubles: TroubleReport::new(context.metrics.clone(), self.health.clone()),
            inquire: Box::new(move |to, it| drop(tokio::spawn(Arc::clone(&asker).inquire(to, it)))),
            send_backup: Box::new(move |to, message| backups.send(to, message)),
            peers: Peers::new(dial, config.settings.peers.clone()),
            metrics: context.metrics.clone(),
            spans: std::mem::take(&mut self.spans),
            fence: context
                .fencer
                .clone()
                .zip(Some(Arc::new(Arc::clone(context)) as _)),
            serves_from,
            cluster: identity.cluster.0,
            cell: handle.cell(),
            others: context.others.clone(),
            announced: self.announce.clone(),
            searches,
            alarm: clock::Alarm::new().map_err(ServeError::Runtime)?,
        }))
    }
}
