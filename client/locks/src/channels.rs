//! Connections to the servers, and the calls and keepalives that use them.
//!
//! A session has one connection per server. It connects on first use and again after a failure. Calls use gRPC. The
//! stream of lock operations prefers a *plain link*, a lighter connection that carries its frames without gRPC.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::{env, io};

use dlm_core::Tick;
use dlm_core::cluster::Endpoint;
use glock_core::session::call::{Call, CallAnswer};
use glockwork_net::{Dialer, Io};
use glockwork_proto::cluster::CallOutcome;
use glockwork_proto::internal::carriers::keys::PAUSES_KEY;
use glockwork_proto::internal::relay;
use glockwork_proto::wire::call_asked::Kind;
use glockwork_proto::wire::cluster_client::ClusterClient;
use glockwork_proto::wire::lease_client::LeaseClient;
use glockwork_proto::wire::{KeepAliveReply, KeepAliveRequest};
use glockwork_proto::{WireError, convert, render};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Uri};
use tonic::{Request, Response, Status, Streaming};

use crate::cluster_id::{check_cluster, cluster_id, keeps_id_secret, names_cluster};
use crate::endpoints;
use crate::error::{ConnectError, denial, rpc_failure};
use crate::limits::{CHANNELS_MAX, SESSION_SILENCE_MAX};
use crate::session_cluster::SessionCluster;
use crate::tls::Tls;

/// A connection that has worked is replaced if all its calls time out for this long. TCP probes do not detect a proxy
/// that has stopped forwarding.
const LATE_US_MAX: u64 = 1_000_000;

#[derive(Clone, Copy)]
enum Health {
    Untried,
    /// The last call got a reply.
    Healthy,
    /// All calls have timed out since this time.
    LateSince(Tick),
}

pub(crate) struct Connection {
    endpoint: Endpoint,
    pub(crate) channel: Channel,
    /// How many times the channel has connected, and that number when the server's cluster was last checked.
    connects: Arc<AtomicU64>,
    checked: AtomicU64,
    keepalives: Keepalives,
    dialer: Dialer,
    tls: Option<Tls>,
    /// The number of attempts to open a plain link since the server last accepted or refused one.
    silent_links: AtomicU32,
    joiner: Arc<Joiner>,
}

/// What the transport tells the servers about a session.
#[derive(Default)]
pub(crate) struct Joiner {
    pub(crate) name: String,
    /// The lease to ask for, or 0 for the default.
    pub(crate) lease_us: u64,
    pub(crate) pauses: bool,
    pub(crate) cluster: Arc<SessionCluster>,
}

/// After this many attempts to open a plain link without a response, the next stream tries gRPC, because a proxy may be
/// discarding the link's preface.
const SILENT_LINKS_MAX: u32 = 2;

/// Set this environment variable to `grpc` to use no plain link.
const LINK_VARIABLE: &str = "GLOCKWORK_LINK";

/// The value of `Connection::checked` before the first check.
const UNCHECKED: u64 = u64::MAX;

impl Connection {
    /// Asks the server for its cluster, and fails unless the session may use that cluster.
    pub(crate) async fn check(&self) -> Result<(), Status> {
        // The CA file of a host follows the cluster to a new id.
        if names_cluster(self.tls.as_ref()) {
            return check_cluster(&self.channel, self.tls.as_ref()).await;
        }
        match cluster_id(self.channel.clone()).await {
            Ok(theirs) => self.joiner.cluster.admit(&self.endpoint, theirs),
            Err(status) if keeps_id_secret(&status) => Ok(()),
            Err(status) => Err(status),
        }
    }

    /// Checks the server's cluster once for each connection of the channel, and returns that connection's number.
    async fn check_once(&self) -> Result<u64, Status> {
        let connects = self.connects.load(Ordering::SeqCst);
        if self.checked.load(Ordering::SeqCst) == connects {
            return Ok(connects);
        }
        // Boxed, so that the calls stay small.
        Box::pin(self.check()).await?;
        let connects = self.connects.load(Ordering::SeqCst);
        self.checked.store(connects, Ordering::SeqCst);
        Ok(connects)
    }

    /// Returns the origin URI for gRPC requests. If `target` is another server, this server relays the requests to the
    /// target.
    pub(crate) fn origin(&self, target: Option<&Endpoint>) -> Uri {
        target.map_or_else(Uri::default, |target| {
            relay::origin(target, &self.joiner.name)
        })
    }

    /// Opens a plain link to the server. Returns `None` if the stream has to use gRPC.
    pub(crate) async fn link(&self) -> io::Result<Option<impl Io>> {
        if env::var_os(LINK_VARIABLE).is_some_and(|link| link.eq_ignore_ascii_case("grpc")) {
            return Ok(None);
        }
        // The session drops this future if it takes too long.
        if self.silent_links.fetch_add(1, Ordering::Relaxed) >= SILENT_LINKS_MAX {
            self.silent_links.store(0, Ordering::Relaxed);
            return Ok(None);
        }
        let opened = self.dialer.link().await;
        if !matches!(&opened, Err(error) if error.kind() == io::ErrorKind::TimedOut) {
            self.silent_links.store(0, Ordering::Relaxed);
        }
        opened
    }
}

pub(crate) struct Channels {
    tls: Option<Tls>,
    joiner: Arc<Joiner>,
    connections: HashMap<Endpoint, (Arc<Connection>, Health)>,
}

impl Channels {
    pub(crate) fn new(tls: Option<Tls>, joiner: Joiner) -> Self {
        Self {
            tls,
            joiner: Arc::new(joiner),
            connections: HashMap::new(),
        }
    }

    /// Returns the connection to a server. An unreachable server is detected only when the connection is used.
    ///
    /// # Errors
    /// [`ConnectError::Endpoint`] if a server has named an invalid address.
    pub(crate) fn to(&mut self, endpoint: &Endpoint) -> Result<Arc<Connection>, ConnectError> {
        if let Some((connection, _)) = self.connections.get(endpoint) {
            return Ok(Arc::clone(connection));
        }
        let dialer = endpoints::transport(endpoint, self.tls.as_ref())?;
        let dialer = dialer.probed_by_tcp(SESSION_SILENCE_MAX);
        let connects = Arc::<AtomicU64>::default();
        let connection = Arc::new(Connection {
            endpoint: endpoint.clone(),
            channel: dialer.clone().counted(Arc::clone(&connects)).connect_lazy(),
            connects,
            checked: AtomicU64::new(UNCHECKED),
            keepalives: Keepalives::default(),
            dialer,
            tls: self.tls.clone(),
            silent_links: AtomicU32::new(0),
            joiner: Arc::clone(&self.joiner),
        });
        if self.connections.len() >= CHANNELS_MAX {
            // Streams and calls in progress keep their connections alive.
            self.connections.clear();
        }
        self.connections
            .insert(endpoint.clone(), (Arc::clone(&connection), Health::Untried));
        Ok(connection)
    }

    pub(crate) fn cluster(&self) -> &SessionCluster {
        &self.joiner.cluster
    }

    /// Records a call's result, and drops a connection that has become unresponsive.
    pub(crate) fn record_result<T>(
        &mut self,
        now: Tick,
        endpoint: &Endpoint,
        answer: &Result<T, CallFailure>,
    ) {
        let Some((_, health)) = self.connections.get_mut(endpoint) else {
            return;
        };
        match (answer, *health) {
            (Ok(_), _) => *health = Health::Healthy,
            (Err(CallFailure::Late), Health::Healthy) => *health = Health::LateSince(now),
            (Err(CallFailure::Late), Health::LateSince(since)) => {
                if now.since(since) >= LATE_US_MAX {
                    self.connections.remove(endpoint);
                }
            }
            (Err(_), _) => *health = Health::Untried,
        }
    }
}

/// Why a call has no reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CallFailure {
    /// The call timed out.
    Late,
    /// The transport failed, or the reply was invalid.
    Failed(String),
    /// The certificate lacks a permission. All servers have the same access rules, so no other server is asked.
    Denied(String),
}

impl From<Status> for CallFailure {
    fn from(status: Status) -> Self {
        denial(&status).map_or_else(|| Self::Failed(rpc_failure(&status)), Self::Denied)
    }
}

/// Makes one call to the cluster. With a `target`, the server `to` only relays it.
///
/// The caller applies the timeout.
pub(crate) async fn call(
    to: &Connection,
    target: Option<&Endpoint>,
    call: Call,
) -> Result<CallAnswer, CallFailure> {
    loop {
        let checked = to.check_once().await?;
        let answer = call_unchecked(to, target, call.clone()).await?;
        // After a reconnect, the reply may come from another process. Every call may be repeated.
        if to.connects.load(Ordering::SeqCst) == checked {
            return Ok(answer);
        }
    }
}

async fn call_unchecked(
    to: &Connection,
    target: Option<&Endpoint>,
    call: Call,
) -> Result<CallAnswer, CallFailure> {
    let mut client = ClusterClient::with_origin(to.channel.clone(), to.origin(target));
    match render::call(call) {
        Kind::Join(mut request) => {
            request.lease_us = to.joiner.lease_us;
            let mut request = Request::new(request);
            if to.joiner.pauses {
                request
                    .metadata_mut()
                    .insert(PAUSES_KEY, MetadataValue::from_static("1"));
            }
            decode_reply(client.join(request).await, convert::join_reply)
        }
        Kind::KeepAlive(request) if target.is_some() => {
            decode_reply(client.keep_alive(request).await, convert::keepalive_reply)
        }
        Kind::KeepAlive(request) => decode_reply(
            to.keepalives.send(to, request).await,
            convert::keepalive_reply,
        ),
        Kind::Goodbye(request) => decode_reply(client.goodbye(request).await, convert::plain_reply),
        Kind::OpenLockspace(request) => {
            let reply = client.open_lockspace(request).await;
            decode_reply(reply, convert::open_lockspace_reply)
        }
        Kind::LeaveLockspace(request) => {
            decode_reply(client.leave_lockspace(request).await, convert::plain_reply)
        }
        Kind::Replayed(request) => {
            decode_reply(client.replayed(request).await, convert::plain_reply)
        }
        Kind::Map(request) => decode_reply(client.map(request).await, convert::map_reply),
        Kind::Evict(_) | Kind::ConfirmFence(_) | Kind::AddServer(_) | Kind::RemoveServer(_) => Err(
            CallFailure::Failed("the call is not a session call".to_owned()),
        ),
    }
}

fn decode_reply<W, T>(
    reply: Result<Response<W>, Status>,
    read: impl FnOnce(W) -> Result<CallOutcome<T>, WireError>,
) -> Result<CallAnswer, CallFailure>
where
    CallAnswer: From<CallOutcome<T>>,
{
    let answer =
        read(reply?.into_inner()).map_err(|error| CallFailure::Failed(error.to_string()))?;
    Ok(answer.into())
}

type KeepaliveStream = (mpsc::Sender<KeepAliveRequest>, Streaming<KeepAliveReply>);

/// Sends keepalives over a stream that stays open.
#[derive(Default)]
struct Keepalives {
    /// A stream on which every request has got its reply. A keepalive takes the stream out, and puts it back only after
    /// its own reply, so **no keepalive gets the reply to an earlier keepalive**, which would make the lease too long.
    idle: Mutex<Option<Box<KeepaliveStream>>>,
}

impl Keepalives {
    async fn send(
        &self,
        to: &Connection,
        request: KeepAliveRequest,
    ) -> Result<Response<KeepAliveReply>, Status> {
        let idle = self.idle.lock().take();
        if let Some(stream) = idle
            && stream.0.try_send(request.clone()).is_ok()
            && let Ok(reply) = self.reply(stream).await
        {
            return Ok(reply);
        }
        // Boxed, because it is large and rarely needed.
        Box::pin(self.send_anew(to, request)).await
    }

    async fn send_anew(
        &self,
        to: &Connection,
        request: KeepAliveRequest,
    ) -> Result<Response<KeepAliveReply>, Status> {
        let (requests, queue) = mpsc::channel(1);
        requests
            .try_send(request)
            .expect("a new channel has room for one");
        let mut client = LeaseClient::new(to.channel.clone());
        let replies = client.keep_alive(ReceiverStream::new(queue)).await?;
        self.reply(Box::new((requests, replies.into_inner()))).await
    }

    async fn reply(
        &self,
        mut stream: Box<KeepaliveStream>,
    ) -> Result<Response<KeepAliveReply>, Status> {
        let reply = stream.1.message().await?;
        let reply = reply.ok_or_else(|| Status::unavailable("the lock server is stopping"))?;
        *self.idle.lock() = Some(stream);
        Ok(Response::new(reply))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unresponsive_connection_is_replaced_once() {
        let (mut channels, endpoint) = (
            Channels::new(None, Joiner::default()),
            Endpoint::lossy("127.0.0.1:1"),
        );
        let mut last = channels.to(&endpoint).unwrap();
        channels.record_result(Tick(0), &endpoint, &Ok(()));
        for late in 0..9 {
            channels.record_result::<()>(
                Tick(late * LATE_US_MAX / 2),
                &endpoint,
                &Err(CallFailure::Late),
            );
            let next = channels.to(&endpoint).unwrap();
            assert_eq!(Arc::ptr_eq(&last, &next), late != 2);
            last = next;
        }
    }

    #[tokio::test]
    async fn kept_connections_are_limited() {
        let mut channels = Channels::new(None, Joiner::default());
        for port in 1..=3 * CHANNELS_MAX {
            let endpoint = Endpoint::lossy(&format!("127.0.0.1:{port}"));
            assert!(channels.to(&endpoint).is_ok());
            assert!(channels.to(&endpoint).is_ok());
            assert!(channels.connections.len() <= CHANNELS_MAX);
        }
        let error = channels.to(&Endpoint::lossy("nowhere")).err().unwrap();
        assert!(error.to_string().contains("nowhere"), "{error}");
    }
}
