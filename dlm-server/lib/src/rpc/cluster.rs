//! The lock server's gRPC services for sessions and membership (`Cluster`), for renewing a session's lease (`Lease`),
//! for asking whether a session was evicted (`Eviction`), and for purging orphans, the locks that ended tasks left
//! behind (`Lock`).

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use dlm_core::call::{Call, CallAnswer};
use dlm_core::cluster::Endpoint;
use dlm_core::{ServerId, SessionId};
use glockwork_net::{Paced, Turns};
use glockwork_proto::call::OtherCall;
use glockwork_proto::cluster::{Alive, CallOutcome};
use glockwork_proto::fault_injection::Member;
use glockwork_proto::internal::carriers::keys::{PAUSES_KEY, REBOOTED_KEY};
use glockwork_proto::{Name, WireError, convert, render, wire};
use glockwork_views::protection::{AGENTS_ALONE, AGENTS_KEY};
use tokio::sync::watch;
use tokio::time::timeout;
use tokio_stream::wrappers::WatchStream;
use tokio_stream::{Stream, StreamExt, once};
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status, Streaming};

use super::context::{Running, ServiceContext, invalid_argument};
use crate::access::Caller;
use crate::gate;
use crate::inspect::{note_volumes, purge};
use crate::machine::JoinTerms;
use crate::members::ServerIdentity;
use crate::runtime::introduce;

/// How long a call waits for a majority. Glockwork's own clients try another server sooner.
const CALL_WAIT_MAX: Duration = Duration::from_secs(5);

/// `glockwork.v1.Cluster` and `glockwork.v1.Eviction`.
#[derive(Debug)]
pub(crate) struct ClusterService {
    context: Arc<ServiceContext>,
    /// Wakes the waiting calls a few at a time.
    turns: Turns,
}

impl ClusterService {
    pub(crate) fn new(context: Arc<ServiceContext>) -> Self {
        let turns = Turns::default();
        Self { context, turns }
    }

    async fn call<T>(
        &self,
        caller: &Caller,
        asked: Result<Call, WireError>,
    ) -> Result<CallOutcome<T>, Status>
    where
        CallOutcome<T>: TryFrom<CallAnswer, Error = OtherCall>,
    {
        self.call_on_terms(caller, asked, JoinTerms::default())
            .await
    }

    async fn call_on_terms<T>(
        &self,
        caller: &Caller,
        asked: Result<Call, WireError>,
        terms: JoinTerms,
    ) -> Result<CallOutcome<T>, Status>
    where
        CallOutcome<T>: TryFrom<CallAnswer, Error = OtherCall>,
    {
        let asked = asked.map_err(invalid_argument)?;
        let call = pin!(self.context.call_as(caller, asked, terms));
        let answered = timeout(CALL_WAIT_MAX, self.turns.pace(call)).await;
        let answer = answered.map_err(|_| {
            Status::unavailable("no majority of the servers is available; start more of them")
        })??;
        CallOutcome::try_from(answer).map_err(|error| Status::internal(error.to_string()))
    }

    /// Makes a call that has no result.
    async fn plain_call(
        &self,
        caller: &Caller,
        asked: Result<Call, WireError>,
    ) -> Result<Response<wire::PlainReply>, Status> {
        let answer = self.call(caller, asked).await?;
        Ok(Response::new(render::plain_reply(answer)))
    }

    /// Tells fault injection which session uses this connection.
    async fn identify<T>(&self, request: &Request<T>, session: u64) -> Result<(), Status> {
        let sender = gate::Caller::of(request);
        self.context
            .tie_to_session(&sender, SessionId(session))
            .await
    }

    /// Asks a new server for its storage identity, to which its membership will be bound.
    async fn identity_of(
        &self,
        running: &Running,
        server: ServerId,
        endpoint: &Endpoint,
    ) -> Result<ServerIdentity, Status> {
        let nobody = ServerIdentity(0);
        let ours = running.introduction((server, nobody)).await?;
        let asked = introduce(ours, &self.context.channels, endpoint).await;
        let theirs = asked.map_err(|why| {
            Status::failed_precondition(format!(
                "no server responds at {endpoint} ({why}); start it first, with --id {} --join and a --peer of \
                 this cluster",
                server.0
            ))
        })?;
        if theirs.server != server {
            return Err(Status::failed_precondition(format!(
                "server {} is listening at {endpoint}, not server {}; correct the number or the address",
                theirs.server.0, server.0
            )));
        }
        let other = theirs.cluster.filter(|&of| of != running.identity.cluster);
        if let Some(other) = other {
            return Err(Status::failed_precondition(format!(
                "server {} belongs to cluster {:032x} already; start it with an empty directory",
                server.0, other.0
            )));
        }
        Ok(theirs.identity)
    }
}

/// Removes the output of failed fence commands, which may have echoed a password.
fn hide_fence_failures(reply: &mut wire::ClusterStatusReply) {
    let sessions = reply.state.iter_mut().flat_map(|state| &mut state.sessions);
    let dead = sessions.filter_map(|session| session.dead.as_mut());
    let dead = dead.map(|dead| (dead.fence_failures, &mut dead.fence_failure));
    let blocked = reply
        .blocked
        .iter_mut()
        .map(|one| (one.failures, &mut one.failure));
    for (_, text) in dead.chain(blocked).filter(|(failures, _)| *failures > 0) {
        *text = "(shown with admin = true)".into();
    }
}

#[tonic::async_trait]
impl wire::cluster_server::Cluster for ClusterService {
    async fn join(
        &self,
        request: Request<wire::JoinRequest>,
    ) -> Result<Response<wire::JoinReply>, Status> {
        let caller = self.context.session_caller(&request)?;
        if let Ok(name) = Name::new(request.get_ref().name.as_str()) {
            let sender = gate::Caller::of(&request);
            sender.is(Member::Session(name)).await?;
        }
        let terms = JoinTerms {
            lease_us: request.get_ref().lease_us,
            pauses: request.metadata().contains_key(PAUSES_KEY),
        };
        let asked = convert::call_join(request.into_inner());
        let answer = self.call_on_terms(&caller, asked, terms).await?;
        Ok(Response::new(render::join_reply(answer)))
    }

    async fn keep_alive(
        &self,
        request: Request<wire::KeepAliveRequest>,
    ) -> Result<Response<wire::KeepAliveReply>, Status> {
        let caller = self.context.session_caller(&request)?;
        self.identify(&request, request.get_ref().session).await?;
        let asked = convert::call_keep_alive(request.into_inner());
        let answer = self.call(&caller, asked).await?;
        Ok(Response::new(render::keepalive_reply(answer)))
    }

    async fn goodbye(
        &self,
        request: Request<wire::GoodbyeRequest>,
    ) -> Result<Response<wire::PlainReply>, Status> {
        let caller = self.context.session_caller(&request)?;
        self.identify(&request, request.get_ref().session).await?;
        let asked = convert::call_goodbye(request.into_inner());
        self.plain_call(&caller, asked).await
    }

    async fn open_lockspace(
        &self,
        request: Request<wire::OpenLockspaceRequest>,
    ) -> Result<Response<wire::OpenLockspaceReply>, Status> {
        let mut caller = self.context.caller(&request)?;
        note_volumes(&self.context, &mut caller).await?;
        caller.lockspace(&request.get_ref().name)?;
        self.identify(&request, request.get_ref().session).await?;
        let asked = convert::call_open_lockspace(request.into_inner());
        let answer = self.call(&caller, asked).await?;
        Ok(Response::new(render::open_lockspace_reply(answer)))
    }

    async fn leave_lockspace(
        &self,
        request: Request<wire::LeaveLockspaceRequest>,
    ) -> Result<Response<wire::PlainReply>, Status> {
        let caller = self.context.session_caller(&request)?;
        self.identify(&request, request.get_ref().session).await?;
        let asked = convert::call_leave_lockspace(request.into_inner());
        self.plain_call(&caller, asked).await
    }

    async fn map(
        &self,
        request: Request<wire::MapRequest>,
    ) -> Result<Response<wire::MapReply>, Status> {
        let caller = self.context.caller(&request)?;
        caller.check_look()?;
        let answer = self.call(&caller, Ok(Call::Map)).await?;
        Ok(Response::new(render::map_reply(answer)))
    }

    async fn status(
        &self,
        request: Request<wire::ClusterStatusRequest>,
    ) -> Result<Response<wire::ClusterStatusReply>, Status> {
        let caller = self.context.caller(&request)?;
        caller.check_look()?;
        let request = request.into_inner();
        let mut reply = self.context.status(request).await?;
        if !caller.sees_all() {
            hide_fence_failures(&mut reply);
        }
        let mut response = Response::new(reply);
        let fencer = self.context.fencer.as_ref();
        if let Some(fencer) = fencer.filter(|fencer| fencer.machines().next().is_some()) {
            let value = fencer.command().map_or(AGENTS_ALONE, |_| "beside-command");
            let value = MetadataValue::from_static(value);
            response.metadata_mut().insert(AGENTS_KEY, value);
        }
        self.context.name_fencing_servers(response.metadata_mut());
        Ok(response)
    }

    async fn add_server(
        &self,
        request: Request<wire::AddServerRequest>,
    ) -> Result<Response<wire::PlainReply>, Status> {
        let caller = self.context.caller(&request)?;
        caller.operator("add a server")?;
        let mut request = request.into_inner();
        let at = convert::endpoint("a server's address", request.peer_endpoint.clone());
        let at = at.map_err(invalid_argument)?;
        let running = self.context.running()?;
        let server = ServerId(request.server);
        let identity = self.identity_of(&running, server, &at).await?;
        request.identity = render::identity(identity.0);
        let asked = convert::call_add_server(request);
        self.plain_call(&caller, asked).await
    }

    async fn remove_server(
        &self,
        request: Request<wire::RemoveServerRequest>,
    ) -> Result<Response<wire::PlainReply>, Status> {
        let caller = self.context.caller(&request)?;
        caller.operator("remove a server")?;
        let asked = convert::call_remove_server(request.into_inner());
        self.plain_call(&caller, asked).await
    }

    async fn evict(
        &self,
        request: Request<wire::EvictRequest>,
    ) -> Result<Response<wire::PlainReply>, Status> {
        let caller = self.context.caller(&request)?;
        caller.operator("evict a session")?;
        let asked = Ok(convert::call_evict(request.into_inner()));
        self.plain_call(&caller, asked).await
    }

    async fn replayed(
        &self,
        request: Request<wire::ReplayedRequest>,
    ) -> Result<Response<wire::PlainReply>, Status> {
        let caller = self.context.session_caller(&request)?;
        let asked = convert::call_replayed(request.into_inner());
        self.plain_call(&caller, asked).await
    }

    async fn confirm_fence(
        &self,
        request: Request<wire::ConfirmFenceRequest>,
    ) -> Result<Response<wire::PlainReply>, Status> {
        let caller = self.context.caller(&request)?;
        caller.operator("confirm a fence")?;
        let asked = Ok(convert::call_confirm_fence(request.into_inner()));
        self.plain_call(&caller, asked).await
    }
}

#[tonic::async_trait]
impl wire::eviction_server::Eviction for ClusterService {
    async fn check(
        &self,
        request: Request<wire::CheckEvictionRequest>,
    ) -> Result<Response<wire::CheckEvictionReply>, Status> {
        let caller = self.context.session_caller(&request)?;
        let has_rebooted = request.metadata().contains_key(REBOOTED_KEY);
        // Send a keepalive for session 0, which never exists, as a read barrier: the leader refuses it only after a
        // quorum round, and then knows all earlier evictions.
        let (session, nonce) = (0, request.into_inner().nonce);
        let round = convert::call_keep_alive(wire::KeepAliveRequest { session, nonce });
        let round = round.map_err(invalid_argument)?;
        let Call::KeepAlive { nonce, .. } = caller.of_its_own(round.clone()) else {
            return Err(Status::internal("a keepalive has become another call"));
        };
        // A client asks only about a session that it has abandoned.
        let (handle, context) = (self.context.handle()?, Arc::clone(&self.context));
        let ending = handle.tell(move |machine, now| {
            let mut sessions = machine.state().sessions().iter();
            if let Some((&session, _)) =
                sessions.find(|(_, one)| one.nonce == nonce && one.is_live())
            {
                if has_rebooted {
                    context.reboots.report(session);
                }
                machine.end_silence(now, session);
            }
        });
        ending.await?;
        let answer: CallOutcome<Alive> = self.call(&caller, Ok(round)).await?;
        let is_fresh = matches!(answer, CallOutcome::Refused(_));
        let answer = handle.look(move |machine, _| {
            if is_fresh && machine.replica().knows_all() {
                return (CallOutcome::Done(()), machine.state().was_evicted(nonce));
            }
            (CallOutcome::Leader(machine.leaders_endpoint()), false)
        });
        let (answer, evicted) = answer.await?;
        let head = render::plain_reply(answer).head;
        Ok(Response::new(wire::CheckEvictionReply { head, evicted }))
    }
}

/// `glockwork.v1.Lease`: keepalives over a stream that stays open.
#[derive(Debug)]
pub(crate) struct LeaseService {
    context: Arc<ServiceContext>,
    /// Closed when the server stops. That ends all streams, which would otherwise keep their connections open.
    running: watch::Receiver<bool>,
    /// Wakes the streams a few at a time.
    turns: Turns,
}

impl LeaseService {
    pub(crate) fn new(context: Arc<ServiceContext>, running: watch::Receiver<bool>) -> Self {
        let turns = Turns::default();
        Self {
            context,
            running,
            turns,
        }
    }
}

type Replies = Pin<Box<dyn Stream<Item = Result<wire::KeepAliveReply, Status>> + Send>>;

#[tonic::async_trait]
impl wire::lease_server::Lease for LeaseService {
    type KeepAliveStream = Paced<Replies>;

    async fn keep_alive(
        &self,
        request: Request<Streaming<wire::KeepAliveRequest>>,
    ) -> Result<Response<Paced<Replies>>, Status> {
        let caller = self.context.session_caller(&request)?;
        let (context, sender) = (Arc::clone(&self.context), gate::Caller::of(&request));
        let shared = Arc::new((context, caller, sender));
        let stopped = WatchStream::new(self.running.clone()).filter_map(|_| None);
        let requests = request.into_inner().map(Some).chain(once(None));
        let requests = requests.merge(stopped.chain(once(None)));
        let replies = requests.map_while(|next| next).then(move |request| {
            let shared = Arc::clone(&shared);
            async move {
                let ((context, caller, sender), request) = (&*shared, request?);
                context
                    .tie_to_session(sender, SessionId(request.session))
                    .await?;
                let asked = convert::call_keep_alive(request).map_err(invalid_argument)?;
                let answer = CallOutcome::try_from(
                    context.call_as(caller, asked, JoinTerms::default()).await?,
                );
                let answer =
                    answer.map_err(|error: OtherCall| Status::internal(error.to_string()))?;
                Ok(render::keepalive_reply(answer))
            }
        });
        Ok(Response::new(self.turns.pace(Box::pin(replies))))
    }
}

/// `glockwork.v1.Lock`.
#[derive(Debug)]
pub(crate) struct LockService(pub(crate) Arc<ServiceContext>);

#[tonic::async_trait]
impl wire::lock_server::Lock for LockService {
    async fn purge(
        &self,
        request: Request<wire::PurgeRequest>,
    ) -> Result<Response<wire::PurgeReply>, Status> {
        let (mut caller, request) = (self.0.caller(&request)?, request.into_inner());
        note_volumes(&self.0, &mut caller).await?;
        // A `local` request comes from a server that has already checked the original caller.
        match request.local {
            true => caller.server()?,
            false => caller.lockspace(&request.lockspace)?,
        }
        Ok(Response::new(purge(&self.0, request).await?))
    }
}
