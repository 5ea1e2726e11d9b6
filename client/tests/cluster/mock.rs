//! A mock lock server for the client's tests, which grants every request and records what it receives. A test can make
//! it stop answering, end its streams, or redirect to another leader.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dlm_core::cluster::{CommandRefusal, Endpoint};
use dlm_core::link::{
    BulkOperation, Done, Event, FromServer, MasterPlace, OperationKind, PlaceOrigin, SlotMap,
    SlotPlace, ToServer, Welcome,
};
use dlm_core::{Epoch, Incarnation, LogIndex, ServerId, SlotId};
use dlm_locks::{Client, ConnectError, Mode, Servers, Status, StatusFlags, Token};
use glockwork_proto::cluster::{Alive, CallOutcome, Joined, Opened};
use glockwork_proto::link::FromServerFrame;
use glockwork_proto::wire::cluster_server::{Cluster, ClusterServer};
use glockwork_proto::wire::founding_server::{Founding, FoundingServer};
use glockwork_proto::wire::lease_server::{Lease, LeaseServer};
use glockwork_proto::wire::link_server::{Link, LinkServer};
use glockwork_proto::{convert, render, wire};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio_stream::StreamExt;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::codegen::BoxStream;
use tonic::transport::{Server, ServerTlsConfig};
use tonic::{Request, Response, Status as RpcStatus, Streaming};

use crate::within;

/// The default lease. It is longer than a busy machine may delay a keepalive.
const LEASE_US: u64 = 10_000_000;

/// The Raft log index at which every session joins. It is also the version of the map of masters.
const JOINED: LogIndex = LogIndex(5);
/// The epoch of every slot (shard of the lock table). It is constant, because no master changes.
const EPOCH: Epoch = Epoch(1);

pub(crate) async fn connect(servers: Servers) -> Result<Client, ConnectError> {
    within(crate::connect(servers, "node1")).await
}

/// The server's state, which a test can read and change.
pub(crate) struct MockServer {
    pub(crate) addr: SocketAddr,
    pub(crate) lease_us: AtomicU64,
    /// When the server last answered a join or a keepalive.
    renewed: Mutex<Instant>,
    /// The received calls and messages, in order.
    received: Mutex<Vec<String>>,
    /// If set, the server answers no calls.
    pub(crate) silent: AtomicBool,
    /// If set, the server accepts operations and does not answer them.
    pub(crate) ignores_operations: AtomicBool,
    /// If set, the server redirects calls to this leader. `Some(None)` means that it knows of no leader.
    pub(crate) leader: Mutex<Option<Option<SocketAddr>>>,
    /// If set, the server refuses to open lockspaces for this reason.
    pub(crate) lockspace_refusal: Mutex<Option<CommandRefusal>>,
    /// Ends the streams that are open.
    ends: watch::Sender<u64>,
    /// The number of the last message accepted on any stream.
    last_accepted: AtomicU64,
    /// The number of events sent on all streams.
    sent: AtomicU64,
}

impl MockServer {
    /// Starts a server on a free port.
    pub(crate) async fn start() -> Arc<Self> {
        Self::start_with(None).await
    }

    /// Starts a server on a free port, with TLS if `tls` is given.
    pub(crate) async fn start_with(tls: Option<ServerTlsConfig>) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mock = Arc::new(Self {
            addr: listener.local_addr().unwrap(),
            lease_us: AtomicU64::new(LEASE_US),
            renewed: Mutex::new(Instant::now()),
            received: Mutex::default(),
            silent: AtomicBool::new(false),
            ignores_operations: AtomicBool::new(false),
            leader: Mutex::default(),
            lockspace_refusal: Mutex::default(),
            ends: watch::channel(0).0,
            last_accepted: AtomicU64::new(0),
            sent: AtomicU64::new(0),
        });
        let mut server = Server::builder();
        if let Some(tls) = tls {
            server = server.tls_config(tls).unwrap();
        }
        let serving = server
            .add_service(ClusterServer::new(Service(Arc::clone(&mock))))
            .add_service(FoundingServer::new(Service(Arc::clone(&mock))))
            .add_service(LeaseServer::new(Service(Arc::clone(&mock))))
            .add_service(LinkServer::new(Service(Arc::clone(&mock))))
            .serve_with_incoming(TcpListenerStream::new(listener));
        tokio::spawn(serving);
        mock
    }

    pub(crate) fn servers(&self) -> Servers {
        Servers::parse(&self.addr.to_string()).unwrap()
    }

    fn record(&self, what: String) {
        self.received.lock().unwrap().push(what);
    }

    /// Returns whether a real cluster could have declared the session dead by now.
    pub(crate) fn may_expire(&self) -> bool {
        let lease = Duration::from_micros(self.lease_us.load(Ordering::SeqCst));
        self.renewed.lock().unwrap().elapsed() >= lease
    }

    /// Returns the received calls and messages, without keepalives.
    pub(crate) fn received(&self) -> Vec<String> {
        self.received.lock().unwrap().clone()
    }

    pub(crate) fn end_streams(&self) {
        self.ends.send_modify(|count| *count += 1);
    }

    fn map(&self) -> SlotMap {
        let master = MasterPlace {
            server: ServerId(1),
            incarnation: Incarnation(1),
            endpoint: Endpoint::lossy(&self.addr.to_string()),
        };
        let place = |slot| SlotPlace {
            slot,
            epoch: EPOCH,
            since: LogIndex(3),
            origin: PlaceOrigin::Lost,
            serving: true,
            master: Some(master.clone()),
        };
        SlotMap {
            index: JOINED,
            slots: SlotId::all().map(place).collect(),
        }
    }

    async fn answer<T>(&self, done: T) -> CallOutcome<T> {
        if self.silent.load(Ordering::SeqCst) {
            std::future::pending::<()>().await;
        }
        let leader = *self.leader.lock().unwrap();
        let endpoint = |addr: SocketAddr| Endpoint::lossy(&addr.to_string());
        leader.map_or(CallOutcome::Done(done), |leader| {
            CallOutcome::Leader(leader.map(endpoint))
        })
    }

    /// Accepts a message and returns its answer. Ignores duplicates.
    fn accept(&self, message: ToServer) -> Option<FromServer> {
        let (number, slot, event) = match message {
            ToServer::Operation {
                number,
                op,
                slot,
                epoch,
                kind,
            } => {
                let (mode, status) = match kind {
                    OperationKind::Request { mode, .. } | OperationKind::Convert { mode, .. } => {
                        (Some(mode), Status::Granted)
                    }
                    OperationKind::Unlock { .. } => (None, Status::Unlocked),
                    OperationKind::Cancel { .. } => (Some(Mode::Ex), Status::NothingToCancel),
                };
                let done = Done {
                    op,
                    lock: kind.lock(),
                    status,
                    mode,
                    token: Token(9),
                    flags: StatusFlags::empty(),
                    value: None,
                    value_sequence: 0,
                };
                (number, Some((slot, epoch)), Event::Done(done))
            }
            ToServer::Everywhere { number, op, .. } => {
                (number, None, Event::Purged { op, locks: 0 })
            }
            _ => return None,
        };
        if number <= self.last_accepted.load(Ordering::SeqCst) {
            return None;
        }
        self.last_accepted.store(number, Ordering::SeqCst);
        if self.ignores_operations.load(Ordering::SeqCst) {
            return None;
        }
        let sequence = self.sent.fetch_add(1, Ordering::SeqCst) + 1;
        Some(FromServer::Event {
            sequence,
            slot,
            event,
        })
    }
}

fn name_of(message: &ToServer) -> Option<&'static str> {
    Some(match message {
        ToServer::Operation { kind, .. } => match kind {
            OperationKind::Request { .. } => "request",
            OperationKind::Convert { .. } => "convert",
            OperationKind::Unlock { .. } => "unlock",
            OperationKind::Cancel { .. } => "cancel",
        },
        ToServer::Everywhere { kind, .. } => match kind {
            BulkOperation::OwnerEnded { .. } => "owner ended",
            BulkOperation::PurgeOrphans { .. } => "purge",
            BulkOperation::LeaveLockspace { .. } => "leave",
        },
        _ => return None,
    })
}

struct Service(Arc<MockServer>);

type Reply<T> = Result<Response<T>, RpcStatus>;

#[tonic::async_trait]
impl Cluster for Service {
    async fn join(&self, request: Request<wire::JoinRequest>) -> Reply<wire::JoinReply> {
        let name = request.into_inner().name;
        self.0.record(format!("join {name}"));
        let joined = Joined {
            session: dlm_locks::SessionId(7),
            joined: JOINED,
            version: 1,
            lease_us: self.0.lease_us.load(Ordering::SeqCst),
        };
        let answer = self.0.answer(joined).await;
        *self.0.renewed.lock().unwrap() = Instant::now();
        Ok(Response::new(render::join_reply(answer)))
    }

    async fn keep_alive(&self, _: Request<wire::KeepAliveRequest>) -> Reply<wire::KeepAliveReply> {
        let alive = Alive {
            map_index: JOINED,
            replays: vec![],
        };
        let answer = self.0.answer(alive).await;
        *self.0.renewed.lock().unwrap() = Instant::now();
        Ok(Response::new(render::keepalive_reply(answer)))
    }

    async fn goodbye(&self, _: Request<wire::GoodbyeRequest>) -> Reply<wire::PlainReply> {
        self.0.record("goodbye".into());
        let answer = self.0.answer(()).await;
        Ok(Response::new(render::plain_reply(answer)))
    }

    async fn open_lockspace(
        &self,
        request: Request<wire::OpenLockspaceRequest>,
    ) -> Reply<wire::OpenLockspaceReply> {
        self.0.record(format!("open {}", request.into_inner().name));
        let opened = Opened {
            lockspace: dlm_locks::LockspaceId(3),
            options: dlm_core::cluster::ClusterOptions::default(),
            replays: vec![dlm_locks::SessionId(2)],
        };
        let lockspace_refusal = self.0.lockspace_refusal.lock().unwrap().clone();
        let answer = match lockspace_refusal {
            Some(why) => CallOutcome::Refused(why),
            None => self.0.answer(opened).await,
        };
        Ok(Response::new(render::open_lockspace_reply(answer)))
    }

    async fn leave_lockspace(
        &self,
        _: Request<wire::LeaveLockspaceRequest>,
    ) -> Reply<wire::PlainReply> {
        self.0.record("left".into());
        let answer = self.0.answer(()).await;
        Ok(Response::new(render::plain_reply(answer)))
    }

    async fn map(&self, _: Request<wire::MapRequest>) -> Reply<wire::MapReply> {
        let map = self.0.map();
        let answer = self.0.answer(map).await;
        Ok(Response::new(render::map_reply(answer)))
    }

    async fn status(
        &self,
        _: Request<wire::ClusterStatusRequest>,
    ) -> Reply<wire::ClusterStatusReply> {
        Err(RpcStatus::unimplemented(""))
    }

    async fn replayed(&self, _: Request<wire::ReplayedRequest>) -> Reply<wire::PlainReply> {
        Err(RpcStatus::unimplemented(""))
    }

    async fn confirm_fence(
        &self,
        _: Request<wire::ConfirmFenceRequest>,
    ) -> Reply<wire::PlainReply> {
        Err(RpcStatus::unimplemented(""))
    }

    async fn add_server(&self, _: Request<wire::AddServerRequest>) -> Reply<wire::PlainReply> {
        Err(RpcStatus::unimplemented(""))
    }

    async fn remove_server(
        &self,
        _: Request<wire::RemoveServerRequest>,
    ) -> Reply<wire::PlainReply> {
        Err(RpcStatus::unimplemented(""))
    }

    async fn evict(&self, _: Request<wire::EvictRequest>) -> Reply<wire::PlainReply> {
        Err(RpcStatus::unimplemented(""))
    }
}

#[tonic::async_trait]
impl Founding for Service {
    async fn introduce(&self, _: Request<wire::Introduction>) -> Reply<wire::Introduction> {
        Ok(Response::new(wire::Introduction {
            server: 1,
            identity: render::identity(0),
            cluster: Some(render::identity(1)),
            ..wire::Introduction::default()
        }))
    }
}

#[tonic::async_trait]
impl Lease for Service {
    type KeepAliveStream = BoxStream<wire::KeepAliveReply>;

    async fn keep_alive(
        &self,
        requests: Request<Streaming<wire::KeepAliveRequest>>,
    ) -> Reply<Self::KeepAliveStream> {
        let mock = Arc::clone(&self.0);
        let replies = requests.into_inner().then(move |request| {
            let service = Self(Arc::clone(&mock));
            async move {
                Ok(Cluster::keep_alive(&service, Request::new(request?))
                    .await?
                    .into_inner())
            }
        });
        Ok(Response::new(Box::pin(replies)))
    }
}

type Frame = Result<wire::FromServerFrame, RpcStatus>;
type Frames = ReceiverStream<Frame>;

#[tonic::async_trait]
impl Link for Service {
    type StreamStream = Frames;

    async fn stream(&self, request: Request<Streaming<wire::ToServerFrame>>) -> Reply<Frames> {
        let (sender, frames) = mpsc::channel(4);
        let mock = Arc::clone(&self.0);
        tokio::spawn(async move { serve(mock, request.into_inner(), sender).await });
        Ok(Response::new(ReceiverStream::new(frames)))
    }
}

async fn serve(
    mock: Arc<MockServer>,
    mut frames: Streaming<wire::ToServerFrame>,
    to: mpsc::Sender<Frame>,
) {
    let mut ends = mock.ends.subscribe();
    ends.mark_unchanged();
    loop {
        let frame = tokio::select! {
            frame = frames.next() => frame,
            _ = ends.changed() => return,
        };
        let Some(Ok(frame)) = frame else { return };
        let frame = convert::to_server_frame(frame).unwrap();
        let mut replies = VecDeque::new();
        for message in frame.messages {
            if let ToServer::Hello(hello) = &message {
                mock.record(format!("hello {}", hello.generation));
                replies.push_back(FromServer::Welcome(Welcome {
                    version: 1,
                    incarnation: Incarnation(1),
                    last_number: mock.last_accepted.load(Ordering::SeqCst),
                    map: mock.map(),
                }));
            } else {
                if let Some(name) = name_of(&message) {
                    mock.record(name.into());
                }
                replies.extend(mock.accept(message));
            }
        }
        while !replies.is_empty() {
            let frame = FromServerFrame::of_queue(&mut replies);
            if to.send(Ok(render::from_server_frame(frame))).await.is_err() {
                return;
            }
        }
    }
}
