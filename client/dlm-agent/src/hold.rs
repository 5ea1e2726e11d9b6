//! The `Hold` stream, through which a client holds one lock, over gRPC or as lines of JSON.
//!
//! The stream lets programs in any language take a lock without libdlm or a session of their own. Each stream is a task
//! that calls the [agent's state machine](crate::agent_state) as a libdlm program would: it opens the lockspace, takes
//! the lock, and finally closes the lockspace's handle.
//!
//! A restart of the agent breaks all streams, but must not release their locks. The client therefore gets a *ticket*,
//! which consists of the handle's number and secret. It presents the ticket on a new stream to reclaim its lock. The
//! same works after [any other break of the stream](crate::hold_client).
//!
//! Only the agent offers `Hold`, and the lock servers do not. A lock survives the death of its master because the
//! client's session has a second copy. If a server kept the session of a remote client, that server's death could lose
//! both copies. The fence for that session would also stop the server's host, instead of the host that is writing. And
//! a server cannot tell a client that has exited from a client that is cut off.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use dlm_core::{RequestFlags, StatusFlags};
use dlm_locks::{Client, Servers};
use dlm_socket::{Addresses, Call, Event, Kind, Reply};
use glockwork_proto::convert;
use glockwork_proto::wire::{HoldReply, HoldRequest};
use rustix::io::Errno;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;
use tokio_stream::StreamExt;
use tonic::Status;

use crate::callers::{Permit, Quota};
use crate::hold_client::{HoldClient, IssuedTicket, Peer, Tickets};
use crate::hold_outbox::{DEADLOCK, now};
use crate::hold_waiting::{Next, Waiting};
use crate::waiters::{HeldLock, PAUSE_MIN, Waiters};

/// How often a stream checks whether the lease was renewed.
const RENEWAL_PERIOD: Duration = Duration::from_millis(100);

/// How long the agent keeps a stream's lock after the lease has ended, in case the session resumes. The client needs
/// this time to stop its work. It is longer than the cluster's own margin between the end of a lease and the release of
/// its locks.
const STOPPING_MAX: Duration = Duration::from_secs(1);

/// Dummy callback addresses. The agent state sends completions and blocking callbacks for any nonzero address.
const ADDRESSES: Addresses = Addresses {
    status_block: 0,
    completion: 1,
    completion_argument: 0,
    blocking: 1,
    blocking_argument: 0,
};

/// The message of the error with which a cancelled gRPC call ends its requests.
pub(crate) const CANCELLED: &str = "the client has cancelled the call";

/// What a JSON client can add to its request.
#[derive(Default)]
pub(crate) struct Purpose {
    /// The peer's thread or task that takes the lock, or 0 if that is unknown.
    pub(crate) task: u64,
    /// The value with which the client campaigns, if the lock is an election's.
    pub(crate) candidate: Option<Vec<u8>>,
}

/// A call from a stream to the agent state.
pub(crate) struct HoldCall {
    pub(crate) call: Call,
    pub(crate) peer: Peer,
    pub(crate) task: u64,
    pub(crate) is_candidate: bool,
    pub(crate) caller: HoldCaller,
}

pub(crate) struct HoldCaller {
    pub(crate) handle: u64,
    pub(crate) reply: oneshot::Sender<Answer>,
    /// Receives the events of the handle that the call opens. The agent's event loop drops this sender when that handle
    /// is gone.
    pub(crate) events: Option<mpsc::UnboundedSender<Event>>,
}

/// The agent state's last reply to a call.
pub(crate) struct Answer {
    pub(crate) reply: Reply,
    /// The cause of a refusal.
    pub(crate) why: String,
    pub(crate) session: Option<Client>,
    /// The lock of the call's handle.
    pub(crate) lock: Option<HeldLock>,
}

#[derive(Clone)]
pub(crate) struct Service {
    agent_state: mpsc::Sender<HoldCall>,
    pub(crate) servers: Arc<Servers>,
    pub(crate) descriptors: Quota,
    streams: Quota,
    waiters: Arc<Waiters>,
    tickets: Arc<Tickets>,
}

impl Service {
    pub(crate) fn new(
        agent_state: mpsc::Sender<HoldCall>,
        servers: Servers,
        descriptors: Quota,
    ) -> Self {
        Self {
            agent_state,
            servers: Arc::new(servers),
            descriptors,
            streams: Quota::of_streams(),
            waiters: Arc::default(),
            tickets: Arc::default(),
        }
    }

    /// Counts a new stream against its user's limit.
    pub(crate) fn admit(&self, peer: &Peer) -> Result<Permit, Status> {
        self.streams.take(peer.account()).ok_or_else(|| {
            Status::resource_exhausted(
                "this user or all ordinary users have too many Hold streams; see docs/limits.md",
            )
        })
    }

    pub(crate) fn start(&self, client: HoldClient, purpose: Purpose) {
        let hold = Hold {
            service: self.clone(),
            client,
            purpose,
            opened: Reply::default(),
            state: HoldReply::default(),
            promised_until: None,
            value: None,
            held: None,
            strongest_callback: 0,
            waiters_query: None,
        };
        tokio::spawn(hold.serve());
    }

    /// Makes a call to the agent state, and waits for its last reply.
    async fn call(
        &self,
        call: Call,
        (peer, purpose): (&Peer, &Purpose),
        events: Option<mpsc::UnboundedSender<Event>>,
    ) -> Result<Answer, Status> {
        let (reply, replied) = oneshot::channel();
        let call = HoldCall {
            caller: HoldCaller {
                handle: call.handle,
                reply,
                events,
            },
            call,
            peer: peer.clone(),
            task: purpose.task,
            is_candidate: purpose.candidate.is_some(),
        };
        let stopping = || Status::unavailable("the agent is stopping");
        self.agent_state.send(call).await.map_err(|_| stopping())?;
        let answer = replied.await.map_err(|_| stopping())?;
        match answer.reply.errno {
            0 => Ok(answer),
            errno => Err(refusal(errno, answer.why)),
        }
    }

    /// Fails unless the peer's user may take locks in the lockspace.
    pub(crate) async fn check_access(&self, peer: &Peer, lockspace: &str) -> Result<(), Status> {
        let call = Call {
            name: lockspace.into(),
            ..Call::of(Kind::Ping)
        };
        let asking = self.call(call, (peer, &Purpose::default()), None).await;
        asking.map(drop)
    }
}

fn lockspace_in(request: &HoldRequest) -> &str {
    match &*request.lockspace {
        "" => "default",
        name => name,
    }
}

/// Returns whether a request with a ticket asks for the ticket's lock. It may leave out the name and the mode.
/// A candidate asks for EX, but holds the leader's mode once it has won.
fn asks_for(request: &HoldRequest, purpose: &Purpose, lock: &HeldLock) -> bool {
    let is_unnamed = request.name.is_empty();
    let is_same_lockspace =
        (is_unnamed && request.lockspace.is_empty()) || lockspace_in(request) == lock.lockspace;
    let asked = match purpose.candidate {
        Some(_) => Ok(dlm_locks::election::LEADER_MODE),
        None => convert::mode(request.mode),
    };
    let is_strong_enough = |asked| lock.mode.is_some_and(|held| held.is_down_to(asked));
    is_same_lockspace
        && (is_unnamed || request.name == lock.name.as_bytes())
        && (request.mode == 0 || asked.is_ok_and(is_strong_enough))
}

fn ticket_in(request: &HoldRequest) -> Option<u128> {
    let bytes = <[u8; 16]>::try_from(&request.ticket[..]);
    bytes.ok().map(u128::from_le_bytes)
}

/// How a client's stream has ended.
enum StreamEnd {
    /// The client has closed its side, and so has given up the lock.
    Released,
    /// The client may still rely on the lock.
    Broken(Status),
}

/// A pending call of [`Waiters::query`].
type WaitersQuery = Pin<Box<dyn Future<Output = (Option<i32>, Duration)> + Send>>;

struct Hold {
    service: Service,
    client: HoldClient,
    purpose: Purpose,
    /// The handle, and the lock's number once it has one.
    opened: Reply,
    /// The lock's state for the client.
    state: HoldReply,
    /// The boot time until which a client was told that it may rely on the lock.
    promised_until: Option<Duration>,
    value: Option<prost::bytes::Bytes>,
    held: Option<HeldLock>,
    /// The strongest mode in any blocking callback. The stream reports it as wanted if the query for waiters fails.
    strongest_callback: i32,
    waiters_query: Option<WaitersQuery>,
}

const LOST: &str = "the agent has lost its session, and the lock with it";

const RECOVERING: &str = "the lock servers are recovering from a failure, and do not know yet whether the lock is \
    free; try again later, or see dlm status";

/// Reads a client's messages until its stream ends, and keeps the last value that they contain. The future can be
/// dropped without losing a message.
async fn read_to_end(
    client: &mut HoldClient,
    value: &mut Option<prost::bytes::Bytes>,
) -> StreamEnd {
    loop {
        tokio::select! {
            biased;
            message = client.requests.next() => match message {
                Some(Ok(message)) => *value = message.value.or_else(|| value.take()),
                Some(Err(status)) => return StreamEnd::Broken(status),
                None => return StreamEnd::Released,
            },
            () = client.replies.closed() => {
                return StreamEnd::Broken(Status::cancelled("the client has disconnected"));
            }
        }
    }
}

fn lost() -> Status {
    Status::aborted(LOST)
}

/// Waits until the lease ends. The session may resume later, but the client must stop using its lock now.
async fn lease_end(session: &Client) {
    while let Ok(left) = session.lease().map(|lease| lease.left())
        && !left.is_zero()
    {
        sleep(left).await;
    }
}

/// Converts an errno to a gRPC status, with the agent state's explanation if there is one.
fn refusal(errno: i32, why: String) -> Status {
    match status(errno) {
        status if why.is_empty() => status,
        status => Status::new(status.code(), why),
    }
}

fn status(errno: i32) -> Status {
    match Errno::from_raw_os_error(errno) {
        Errno::AGAIN => {
            Status::already_exists("the lock is held by others; try again later, or wait longer")
        }
        Errno::TIMEDOUT => {
            Status::unavailable("no lock server has responded to the agent; see dlm status")
        }
        Errno::DEADLK => Status::aborted(DEADLOCK),
        Errno::STALE => Status::aborted("the lock is lost: the agent has no lock with this ticket"),
        Errno::NOTCONN | Errno::NOENT => lost(),
        Errno::ACCESS | Errno::PERM => Status::permission_denied(
            "this user may not use the lockspace; start the agent with --allow USER=LOCKSPACE",
        ),
        Errno::INVAL => Status::invalid_argument(
            "the lockspace needs a name of 1 to 64 bytes that no volume uses, and the value must fit its value blocks",
        ),
        _ => Status::resource_exhausted(
            "the servers have reached their limit of resources, of this host's locks, or of this lock's waiters; see \
             docs/limits.md",
        ),
    }
}

impl Hold {
    async fn call(
        &mut self,
        call: Call,
        events: Option<mpsc::UnboundedSender<Event>>,
    ) -> Result<(Reply, Option<Client>), Status> {
        let call = Call {
            handle: self.opened.handle,
            secret: self.opened.secret,
            lock: self.opened.lock,
            ..call
        };
        let caller = (&self.client.peer, &self.purpose);
        let answer = self.service.call(call, caller, events).await?;
        self.held = answer.lock.or_else(|| self.held.take());
        Ok((answer.reply, answer.session))
    }

    async fn close(&mut self) {
        if self.opened.handle != 0 {
            let _ = self.call(Call::of(Kind::Close), None).await;
        }
    }

    /// Reads the client's first message. Passes the client to the task of a broken stream, or else takes its lock.
    async fn serve(mut self) {
        let first = match self.read_first().await {
            Ok(first) => first,
            Err(status) => return self.client.replies.end(Err(status)),
        };
        if let Some(ticket) = ticket_in(&first) {
            // The task that takes the client over reads the first message again, for its value.
            let again = tokio_stream::once(Ok(first.clone()));
            self.client.requests = Box::pin(again.chain(self.client.requests));
            match self.service.tickets.take_over(ticket, self.client).await {
                Some(unwanted) => self.client = unwanted,
                None => return,
            }
        }
        self.value.clone_from(&first.value);
        self.run(first).await;
    }

    /// Reads and checks the client's first message.
    async fn read_first(&mut self) -> Result<HoldRequest, Status> {
        let invalid = |why| Err(Status::invalid_argument(why));
        let Some(first) = self.client.requests.next().await.transpose()? else {
            return invalid("the first message must name a lock");
        };
        if let Some(ticket) = ticket_in(&first) {
            (self.opened.handle, self.opened.secret) = (ticket as u64, (ticket >> 64) as u64);
            self.call(Call::of(Kind::Ping), None).await?;
            match &self.held {
                None => return Err(status(Errno::STALE.raw_os_error())),
                Some(lock) if asks_for(&first, &self.purpose, lock) => {}
                Some(_) => {
                    return invalid(
                        "the ticket belongs to another lock, or to a weaker mode; repeat the first call's request",
                    );
                }
            }
        } else if !first.ticket.is_empty() {
            return invalid("the ticket was not issued by this agent");
        } else if !(1..=64).contains(&first.name.len()) {
            return invalid("the lock needs a name of 1 to 64 bytes");
        } else if convert::mode(first.mode).is_err() {
            return invalid("the lock needs a mode, such as EX or PR");
        }
        Ok(first)
    }

    /// Serves the lock from its request until its handle is closed.
    async fn run(mut self, first: HoldRequest) {
        let ended = match self.open(&first).await {
            Ok((session, events)) => tokio::select! {
                biased;
                () = lease_end(&session) => Err(lost()),
                ended = self.hold_lock(&first, &session, events) => ended,
            },
            Err(status) => Err(status),
        };
        if ended.as_ref().is_err_and(|status| status.message() == LOST) {
            // The close blocks while the session is paused, so send the error first.
            self.client.replies.end(ended);
            if self.state.granted {
                sleep(STOPPING_MAX).await;
            }
            self.close().await;
        } else if ended.is_ok() && self.state.granted && self.client.replies.pings() {
            // The lock is released, so a client that takes many locks need not wait for the close.
            self.client.replies.end(ended);
            self.close().await;
        } else {
            self.close().await;
            self.client.replies.end(ended);
        }
    }

    /// Takes the lock, and keeps it until a client releases it, or until no client can be relying on it.
    async fn hold_lock(
        &mut self,
        first: &HoldRequest,
        session: &Client,
        mut events: mpsc::UnboundedReceiver<Event>,
    ) -> Result<(), Status> {
        let ticket = u128::from(self.opened.secret) << 64 | u128::from(self.opened.handle);
        self.state.ticket = ticket.to_le_bytes().to_vec().into();
        let ticket = self.service.tickets.issue(ticket);
        if self.state.granted {
            // The earlier agent made no promise beyond the lease. Any blocking callbacks went to that agent too.
            self.promised_until = Some(session.lease().map_err(|_| lost())?.ends);
            self.query_waiters_after(Duration::ZERO);
        } else if !self.acquire(first, session, &mut events).await? {
            return Ok(());
        }
        loop {
            let status = match self.keep(session, &mut events).await? {
                StreamEnd::Released => return self.release().await,
                StreamEnd::Broken(status) => status,
            };
            if self.client.replies.pings() {
                // The last ping may have promised the whole lease, and the client then needs time to stop its work.
                self.promised_until =
                    Some(session.lease().map_err(|_| lost())?.ends + STOPPING_MAX);
            }
            let is_cancelled = status.message() == CANCELLED;
            match self.await_takeover(status, &ticket).await {
                Some(next) => self.client = next,
                // Cancelling is one of the documented ways to end the call, so it keeps the value block valid.
                None if is_cancelled => return self.release().await,
                None => return Ok(()),
            }
        }
    }

    /// Requests the lock, and waits for its grant. Returns false if the client has ended its stream first.
    async fn acquire(
        &mut self,
        first: &HoldRequest,
        session: &Client,
        events: &mut mpsc::UnboundedReceiver<Event>,
    ) -> Result<bool, Status> {
        let mut waiting = Waiting::new(now(), first.limit_ms.map(Duration::from_millis));
        // Start with a trylock, because only its failure shows that the request will have to wait.
        self.request(first, RequestFlags::NOQUEUE, None).await?;
        loop {
            let event = tokio::select! {
                biased;
                end = read_to_end(&mut self.client, &mut self.value) => match end {
                    StreamEnd::Released => return Ok(false),
                    StreamEnd::Broken(status) => return Err(status),
                },
                event = events.recv() => event.ok_or_else(lost)?,
            };
            if let Some(mode) = event.blocked_mode {
                self.note_waiter(mode);
                continue;
            }
            let is_recovering = event.flags & u32::from(StatusFlags::RECOVERING.bits()) != 0;
            let next = match event.status {
                0 => {
                    self.note_grant(event);
                    self.publish().await?;
                    self.state.granted = true;
                    return Ok(true);
                }
                errno if errno == Errno::AGAIN.raw_os_error() => {
                    waiting.trylock_failed(now(), is_recovering)
                }
                errno if errno == Errno::TIMEDOUT.raw_os_error() => waiting.timed_out(),
                errno @ 1..4096 => return Err(status(errno)),
                _ => return Err(lost()),
            };
            match next {
                Next::TryAfter(pause) => {
                    sleep(pause).await;
                    self.request(first, RequestFlags::NOQUEUE, None).await?;
                }
                Next::Queue { limit, tell_client } => {
                    self.request(first, RequestFlags::TIMEOUT, limit).await?;
                    if tell_client {
                        self.send_state(session)?;
                    }
                }
                Next::FailAsBusy => return Err(status(Errno::AGAIN.raw_os_error())),
                Next::FailAsRecovering => return Err(Status::unavailable(RECOVERING)),
            }
        }
    }

    /// Shows a candidate's value to the election's observers, by storing it with a conversion from EX to PW.
    async fn publish(&mut self) -> Result<(), Status> {
        let Some(value) = self.purpose.candidate.clone() else {
            return Ok(());
        };
        let conversion = Call {
            mode: dlm_locks::election::LEADER_MODE as u32,
            flags: (RequestFlags::CONVERT | RequestFlags::VALBLK).bits(),
            value: Some(value),
            waits: true,
            addresses: ADDRESSES,
            ..Call::of(Kind::Lock)
        };
        let completion = self.call(conversion, None).await?.0.completion;
        let grant = completion.filter(|it| it.status == 0);
        self.state.token = grant.ok_or_else(lost)?.token;
        Ok(())
    }

    /// Keeps the client informed about its granted lock, until its stream ends.
    async fn keep(
        &mut self,
        session: &Client,
        events: &mut mpsc::UnboundedReceiver<Event>,
    ) -> Result<StreamEnd, Status> {
        let pings = self.client.replies.pings();
        loop {
            self.send_state(session)?;
            tokio::select! {
                biased;
                end = read_to_end(&mut self.client, &mut self.value) => return Ok(end),
                event = events.recv() => {
                    if let Some(mode) = event.ok_or_else(lost)?.blocked_mode {
                        self.note_waiter(mode);
                    }
                }
                Some((wanted, pause)) = async { Some(self.waiters_query.as_mut()?.await) } => {
                    self.state.wanted = wanted.unwrap_or(self.strongest_callback);
                    self.strongest_callback = self.strongest_callback.max(self.state.wanted);
                    self.query_waiters_after(pause);
                }
                () = sleep(RENEWAL_PERIOD), if !pings => {}
            }
        }
    }

    /// Ends a broken stream with `status`, and waits while its client may rely on the lock. Returns the client of a new
    /// stream that has presented the ticket in that time.
    async fn await_takeover(
        &mut self,
        status: Status,
        ticket: &IssuedTicket,
    ) -> Option<HoldClient> {
        // A pending query would keep the other streams from querying.
        self.waiters_query = None;
        let mut next = ticket.offer();
        self.client.replies.end(Err(status));
        let left = self.promised_until?.saturating_sub(now());
        let peer = self.client.peer.clone();
        let next = tokio::select! {
            biased;
            next = &mut next => next.ok(),
            () = sleep(left) => None,
            () = peer.exit() => None,
        };
        if next.is_some() && self.strongest_callback != 0 {
            self.query_waiters_after(Duration::ZERO);
        }
        next
    }

    async fn open(
        &mut self,
        first: &HoldRequest,
    ) -> Result<(Client, mpsc::UnboundedReceiver<Event>), Status> {
        let opening = Call {
            name: lockspace_in(first).into(),
            ..Call::of(Kind::Open)
        };
        let (sender, events) = mpsc::unbounded_channel();
        let opened = self.call(opening, Some(sender)).await;
        // If the call failed, the stream must not close the handle that the ticket named.
        self.opened = Reply::default();
        let (opened, session) = opened?;
        self.opened = opened.clone();
        if let Some(grant) = opened.completion {
            self.opened.lock = grant.lock;
            (self.state.granted, self.state.token) = (true, grant.token);
        }
        Ok((session.ok_or_else(lost)?, events))
    }

    /// Schedules the next query for the lock's waiters. Drops a pending query, whose response would be out of date.
    fn query_waiters_after(&mut self, pause: Duration) {
        let waiters = Arc::clone(&self.service.waiters);
        self.waiters_query = self.held.clone().map(|lock| -> WaitersQuery {
            Box::pin(async move {
                sleep(pause).await;
                waiters.query(&lock).await
            })
        });
    }

    async fn request(
        &mut self,
        first: &HoldRequest,
        flags: RequestFlags,
        limit: Option<Duration>,
    ) -> Result<(), Status> {
        let limit_ms = limit.map_or(0, |limit| limit.as_millis().max(1));
        let call = Call {
            name: first.name.to_vec(),
            mode: first.mode.unsigned_abs() - 1,
            flags: (flags | RequestFlags::VALBLK).bits(),
            // For a request, the agent state only checks the value's length.
            value: self.value.as_deref().map(<[u8]>::to_vec),
            timeout_ms: u64::try_from(limit_ms).unwrap_or(u64::MAX),
            addresses: ADDRESSES,
            ..Call::of(Kind::Lock)
        };
        self.opened.lock = self.call(call, None).await?.0.lock;
        Ok(())
    }

    /// Applies a blocking callback for `mode`.
    fn note_waiter(&mut self, mode: u32) {
        let mode = mode.cast_signed() + 1;
        self.state.wanted = self.state.wanted.max(mode);
        self.strongest_callback = self.strongest_callback.max(mode);
        self.query_waiters_after(PAUSE_MIN);
    }

    fn note_grant(&mut self, event: Event) {
        self.state.token = event.token;
        self.state.value = event.value.unwrap_or_default().into();
        self.state.value_valid = event.flags & u32::from(StatusFlags::VALNOTVALID.bits()) == 0;
    }

    /// Sends the state if it has changed. A client that does not read gets the newest one later.
    fn send_state(&mut self, session: &Client) -> Result<(), Status> {
        let (client, mut promise) = (&mut self.client, None);
        if self.state.granted {
            let lease = session.lease().map_err(|_| lost())?;
            let left = lease.ends.saturating_sub(client.began);
            self.state.believe_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
            promise = Some(lease.ends);
        }
        if client.sent.as_ref() != Some(&self.state)
            && client.replies.send(&self.state, self.held.as_ref())
        {
            client.sent = Some(self.state.clone());
            self.promised_until = self.promised_until.max(promise);
        }
        Ok(())
    }

    /// Releases the lock, and stores the client's last value in the lock's value block.
    async fn release(&mut self) -> Result<(), Status> {
        let unlock = Call {
            value: self.value.as_deref().map(<[u8]>::to_vec),
            waits: true,
            flags: RequestFlags::VALBLK.bits(),
            ..Call::of(Kind::Unlock)
        };
        let completion = self.call(unlock, None).await?.0.completion;
        let is_unlocked = completion.is_some_and(|it| it.status == dlm_socket::EUNLOCK);
        is_unlocked.then_some(()).ok_or_else(lost)
    }
}
