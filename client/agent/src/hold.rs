//! The `Hold` stream, through which a client holds one lock, over gRPC or as lines of JSON.
//!
//! The stream lets programs in any language take a lock without libdlm or a session of their own. Each stream is a task
//! that calls the [agent's state machine](crate::agent_state) as a libdlm program would: it opens the lockspace, takes
//! the lock, and finally closes the lockspace's handle.
//!
//! A restart of the agent breaks all streams, but must not release their locks. The client therefore gets a *ticket*,
//! which consists of the handle's number and secret. It presents the ticket on a new stream to reclaim its lock.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use dlm_core::{Mode, RequestFlags, ResourceName, StatusFlags};
use dlm_locks::Client;
use dlm_socket::{Addresses, Call, Event, Kind, Reply};
use glockwork_proto::wire::agent_server::Agent;
use glockwork_proto::wire::{HoldReply, HoldRequest};
use rustix::io::Errno;
use tokio::net::unix::UCred;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{MissedTickBehavior, interval, sleep};
use tokio_stream::wrappers::ReceiverStream;
use tokio_stream::{Stream, StreamExt};
use tonic::{Request, Response, Status, Streaming};

use crate::callers::{self, Quota};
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

pub(crate) const DEADLOCK: &str =
    "the request was chosen to break a deadlock; release other locks first";

pub(crate) type Requests = Pin<Box<dyn Stream<Item = Result<HoldRequest, Status>> + Send>>;
pub(crate) type Replies = ReceiverStream<Result<HoldReply, Status>>;

/// The other end of a connection.
#[derive(Clone)]
pub(crate) struct Peer {
    pub(crate) credentials: UCred,
    /// Whether the peer connected to the socket for containers.
    pub(crate) is_contained: bool,
    /// How many times the peer has called gRPC reflection.
    pub(crate) reflections: Arc<AtomicUsize>,
}

/// A call from a stream to the agent state.
pub(crate) struct HoldCall {
    pub(crate) call: Call,
    pub(crate) peer: Peer,
    pub(crate) task: u64,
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
    /// The lockspace and the name of the stream's lock. A client with a ticket need not give them.
    pub(crate) resource: Option<(String, ResourceName)>,
}

#[derive(Clone)]
pub(crate) struct Service {
    agent_state: mpsc::Sender<HoldCall>,
    streams: Quota,
    waiters: Arc<Waiters>,
}

impl Service {
    pub(crate) fn new(agent_state: mpsc::Sender<HoldCall>) -> Self {
        Self {
            agent_state,
            streams: Quota::of_streams(),
            waiters: Arc::default(),
        }
    }

    /// Starts a stream. `task` is the peer's thread or task that takes the lock, or 0 if that is unknown.
    pub(crate) fn start(
        &self,
        peer: Peer,
        task: u64,
        requests: Requests,
    ) -> Result<Replies, Status> {
        let account = callers::account(peer.credentials.uid(), peer.is_contained);
        let permit = self.streams.take(account).ok_or_else(|| {
            Status::resource_exhausted(
                "this user or all ordinary users have too many Hold streams; see docs/limits.md",
            )
        })?;
        let (replies, stream) = mpsc::channel(2);
        let mut hold = Hold {
            agent_state: self.agent_state.clone(),
            peer,
            began: Duration::from_micros(glockwork_clock::boot_us()),
            task,
            requests,
            replies,
            opened: Reply::default(),
            state: HoldReply::default(),
            sent: None,
            value: None,
            waiters: Arc::clone(&self.waiters),
            held: None,
            strongest_callback: 0,
            waiters_query: None,
        };
        tokio::spawn(async move {
            let _permit = permit;
            let ended = hold.run().await;
            let replies = hold.replies.clone();
            let is_lost = ended.as_ref().is_err_and(|status| status.message() == LOST);
            let reporting = async {
                if let Err(status) = ended {
                    let _ = replies.send(Err(status)).await;
                }
            };
            if is_lost {
                // The close blocks while the session is paused, so send the error without waiting for it.
                tokio::join!(reporting, hold.close_after(STOPPING_MAX));
            } else {
                hold.close_after(Duration::ZERO).await;
                reporting.await;
            }
        });
        Ok(ReceiverStream::new(stream))
    }
}

#[tonic::async_trait]
impl Agent for Service {
    type HoldStream = Replies;

    async fn hold(
        &self,
        request: Request<Streaming<HoldRequest>>,
    ) -> Result<Response<Replies>, Status> {
        let peer = request.extensions().get::<Peer>().cloned();
        let peer = peer.ok_or_else(|| Status::unauthenticated("the caller's user is unknown"))?;
        self.start(peer, 0, Box::pin(request.into_inner()))
            .map(Response::new)
    }
}

/// A pending call of [`Waiters::query`].
type WaitersQuery = Pin<Box<dyn Future<Output = (Option<i32>, Duration)> + Send>>;

struct Hold {
    agent_state: mpsc::Sender<HoldCall>,
    peer: Peer,
    /// When the stream began, in boot time. The stream reports the lease's end as a duration since then. The client
    /// adds that duration to the start of its call, which was earlier, so it stops using the lock in time.
    began: Duration,
    task: u64,
    requests: Requests,
    replies: mpsc::Sender<Result<HoldReply, Status>>,
    /// The handle, and the lock's number once it has one.
    opened: Reply,
    /// The lock's state for the client. `sent` is the last version that the client was sent.
    state: HoldReply,
    sent: Option<HoldReply>,
    value: Option<prost::bytes::Bytes>,
    waiters: Arc<Waiters>,
    held: Option<HeldLock>,
    /// The strongest mode in any blocking callback. The stream reports it as wanted if the query for waiters fails.
    strongest_callback: i32,
    waiters_query: Option<WaitersQuery>,
}

const LOST: &str = "the agent has lost its session, and the lock with it";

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
        let (reply, replied) = oneshot::channel();
        let call = HoldCall {
            call: Call {
                handle: self.opened.handle,
                secret: self.opened.secret,
                lock: self.opened.lock,
                ..call
            },
            peer: self.peer.clone(),
            task: self.task,
            caller: HoldCaller {
                handle: self.opened.handle,
                reply,
                events,
            },
        };
        let stopping = || Status::unavailable("the agent is stopping");
        self.agent_state.send(call).await.map_err(|_| stopping())?;
        let Answer {
            reply,
            why,
            session,
            resource,
        } = replied.await.map_err(|_| stopping())?;
        if let (Some(session), Some((lockspace, name))) = (session.clone(), resource) {
            let owner = self.opened.handle;
            self.held = Some(HeldLock {
                session,
                lockspace,
                name,
                owner,
            });
        }
        match reply.errno {
            0 => Ok((reply, session)),
            errno => Err(refusal(errno, why)),
        }
    }

    async fn close_after(&mut self, wait: Duration) {
        if self.state.granted && !wait.is_zero() {
            sleep(wait).await;
        }
        if self.opened.handle != 0 {
            let _ = self.call(Call::of(Kind::Close), None).await;
        }
    }

    async fn run(&mut self) -> Result<(), Status> {
        let Some(first) = self.requests.next().await.transpose()? else {
            return Err(Status::invalid_argument(
                "the first message must name a lock",
            ));
        };
        let (session, events) = self.open(&first).await?;
        tokio::select! {
            biased;
            () = lease_end(&session) => Err(lost()),
            ended = self.hold_lock(&first, &session, events) => ended,
        }
    }

    /// Takes the lock, and keeps it until the client ends the stream.
    async fn hold_lock(
        &mut self,
        first: &HoldRequest,
        session: &Client,
        mut events: mpsc::UnboundedReceiver<Event>,
    ) -> Result<(), Status> {
        self.value.clone_from(&first.value);
        // Whether a blocking request must still be sent if the trylock fails.
        let mut waits = first.limit_ms != Some(0);
        if self.state.granted {
            // Any blocking callbacks went to the earlier agent, so query the waiters.
            self.query_waiters_after(Duration::ZERO);
        } else {
            // Start with a trylock, because only its failure shows that the request will have to wait.
            self.request(first, RequestFlags::NOQUEUE).await?;
        }
        let mut renewals = interval(RENEWAL_PERIOD);
        renewals.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // The client gets no state before the first completion has shown whether it has the lock or must wait.
        let mut is_known = self.state.granted;
        loop {
            if is_known {
                self.send_state(session)?;
            }
            tokio::select! {
                biased;
                message = self.requests.next() => match message.transpose()? {
                    Some(message) => self.value = message.value.or_else(|| self.value.take()),
                    None => return self.release().await,
                },
                () = self.replies.closed() => return Ok(()),
                event = events.recv() => {
                    let event = event.ok_or_else(lost)?;
                    if event.status == Errno::AGAIN.raw_os_error() && !self.state.granted && std::mem::take(&mut waits) {
                        self.request(first, RequestFlags::TIMEOUT).await?;
                    } else {
                        self.handle_event(event)?;
                    }
                    is_known = true;
                }
                Some((wanted, pause)) = async { Some(self.waiters_query.as_mut()?.await) } => {
                    self.state.wanted = wanted.unwrap_or(self.strongest_callback);
                    self.strongest_callback = self.strongest_callback.max(self.state.wanted);
                    self.query_waiters_after(pause);
                }
                _ = renewals.tick(), if self.state.granted || self.sent.is_none() => {}
            }
        }
    }

    async fn open(
        &mut self,
        first: &HoldRequest,
    ) -> Result<(Client, mpsc::UnboundedReceiver<Event>), Status> {
        if let Ok(ticket) = <[u8; 16]>::try_from(&first.ticket[..]) {
            let ticket = u128::from_le_bytes(ticket);
            (self.opened.handle, self.opened.secret) = (ticket as u64, (ticket >> 64) as u64);
        } else if !first.ticket.is_empty() {
            return Err(Status::invalid_argument(
                "the ticket was not issued by this agent",
            ));
        } else if !(1..=64).contains(&first.name.len()) {
            return Err(Status::invalid_argument(
                "the lock needs a name of 1 to 64 bytes",
            ));
        } else if !(1..=Mode::ALL.len() as i32).contains(&first.mode) {
            return Err(Status::invalid_argument(
                "the lock needs a mode, such as EX or PR",
            ));
        }
        let name = if first.lockspace.is_empty() {
            "default"
        } else {
            &first.lockspace
        };
        let opening = Call {
            name: name.into(),
            ..Call::of(Kind::Open)
        };
        let (sender, events) = mpsc::unbounded_channel();
        let opened = self.call(opening, Some(sender)).await;
        // If the call failed, the stream must not close the handle that the ticket named.
        self.opened = Reply::default();
        let (opened, session) = opened?;
        self.opened = opened.clone();
        let ticket = u128::from(opened.secret) << 64 | u128::from(opened.handle);
        self.state.ticket = ticket.to_le_bytes().to_vec().into();
        if let Some(grant) = opened.completion {
            self.opened.lock = grant.lock;
            (self.state.granted, self.state.token) = (true, grant.token);
        }
        Ok((session.ok_or_else(lost)?, events))
    }

    /// Schedules the next query for the lock's waiters. Drops a pending query, whose response would be out of date.
    fn query_waiters_after(&mut self, pause: Duration) {
        let waiters = Arc::clone(&self.waiters);
        self.waiters_query = self.held.clone().map(|lock| -> WaitersQuery {
            Box::pin(async move {
                sleep(pause).await;
                waiters.query(&lock).await
            })
        });
    }

    async fn request(&mut self, first: &HoldRequest, flags: RequestFlags) -> Result<(), Status> {
        let call = Call {
            name: first.name.to_vec(),
            mode: first.mode.unsigned_abs() - 1,
            flags: (flags | RequestFlags::VALBLK).bits(),
            // For a request, the agent state only checks the value's length.
            value: self.value.as_deref().map(<[u8]>::to_vec),
            timeout_ms: first.limit_ms.unwrap_or(0),
            addresses: ADDRESSES,
            ..Call::of(Kind::Lock)
        };
        self.opened.lock = self.call(call, None).await?.0.lock;
        Ok(())
    }

    /// Applies a blocking callback or the request's completion to `state`. Fails if the lock was refused.
    fn handle_event(&mut self, event: Event) -> Result<(), Status> {
        if let Some(mode) = event.blocked_mode {
            let mode = mode.cast_signed() + 1;
            self.state.wanted = self.state.wanted.max(mode);
            self.strongest_callback = self.strongest_callback.max(mode);
            self.query_waiters_after(PAUSE_MIN);
            return Ok(());
        }
        if self.state.granted {
            return Ok(());
        }
        match event.status {
            0 => {}
            errno if errno == Errno::TIMEDOUT.raw_os_error() => {
                return Err(status(Errno::AGAIN.raw_os_error()));
            }
            errno @ 1..4096 => return Err(status(errno)),
            _ => return Err(lost()),
        }
        (self.state.granted, self.state.token) = (true, event.token);
        self.state.value = event.value.unwrap_or_default().into();
        self.state.value_valid = event.flags & u32::from(StatusFlags::VALNOTVALID.bits()) == 0;
        Ok(())
    }

    /// Sends the state if it has changed. A client that does not read gets the newest one later.
    fn send_state(&mut self, session: &Client) -> Result<(), Status> {
        if self.state.granted {
            let lease = session.lease().map_err(|_| lost())?;
            let left = lease.ends.saturating_sub(self.began);
            self.state.believe_ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
        }
        if self.sent.as_ref() != Some(&self.state)
            && self.replies.try_send(Ok(self.state.clone())).is_ok()
        {
            self.sent = Some(self.state.clone());
        }
        Ok(())
    }

    /// Releases the lock if it was granted, and stores the client's last value in the lock's value block.
    async fn release(&mut self) -> Result<(), Status> {
        if !self.state.granted {
            return Ok(());
        }
        let unlock = Call {
            value: self.value.as_deref().map(<[u8]>::to_vec),
            waits: true,
            // An older agent may have converted the lock, which clears the VALBLK flag of the original request.
            flags: RequestFlags::VALBLK.bits(),
            ..Call::of(Kind::Unlock)
        };
        let completion = self.call(unlock, None).await?.0.completion;
        let is_unlocked = completion.is_some_and(|it| it.status == dlm_socket::EUNLOCK);
        is_unlocked.then_some(()).ok_or_else(lost)
    }
}
