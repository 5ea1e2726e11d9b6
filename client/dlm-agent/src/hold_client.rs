//! The client of a `Hold` stream, through which a program holds one lock, and what happens when that stream breaks.
//!
//! The agent tells the client until when it may rely on its lock. A broken stream does not show that the client has
//! stopped: its call may have reached a deadline, or its connection may have failed, while another of its threads is
//! still writing. The lock therefore stays held until the promised time, unless the client's process has exited.
//! Meanwhile a new stream can take the lock over by presenting its *ticket*.
//!
//! The agent sees a process's exit only within its own PID namespace. A proxy that starts a process for each connection
//! would make the agent mistake the exit of that process for the exit of the client.

use std::collections::HashMap;
use std::pin::{Pin, pin};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use glockwork_proto::wire::{HoldReply, HoldRequest};
use parking_lot::Mutex;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use tokio::net::unix::UCred;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout_at};
use tokio_stream::Stream;
use tonic::Status;

use crate::callers::{self, Account, Permit, Program};
use crate::hold_outbox::{Lines, now};
use crate::waiters::HeldLock;

/// The longest pause between two checks whether a client's process has exited.
const EXIT_CHECK_EVERY_MAX: Duration = Duration::from_millis(100);

/// How long a stream with a ticket waits for the agent to notice that the ticket's earlier stream has broken.
const BREAK_NOTICED_WITHIN: Duration = Duration::from_secs(1);

pub(crate) type Requests = Pin<Box<dyn Stream<Item = Result<HoldRequest, Status>> + Send>>;

/// The other end of a connection.
#[derive(Clone)]
pub(crate) struct Peer {
    pub(crate) credentials: UCred,
    /// Whether the peer connected to the socket for containers.
    pub(crate) is_contained: bool,
    /// Read once for each connection, because that takes as long as a lock.
    pub(crate) program: Arc<OnceLock<Program>>,
    /// How many times the peer has called gRPC reflection.
    pub(crate) reflections: Arc<AtomicUsize>,
    /// Becomes true when the peer closes the connection, but not when the agent does.
    pub(crate) has_closed: watch::Sender<bool>,
}

impl Peer {
    /// Waits until the peer has closed its connection and its process has exited. The exit alone proves nothing,
    /// because a child process may have inherited the connection.
    pub(crate) async fn exit(&self) {
        let _ = self.has_closed.subscribe().wait_for(|&it| it).await;
        let mut pause = Duration::from_millis(1);
        while !self.has_exited() {
            sleep(pause).await;
            pause = (2 * pause).min(EXIT_CHECK_EVERY_MAX);
        }
    }

    /// Returns false if the process is outside the agent's PID namespace. Keeps no descriptor open, because no quota
    /// would count it.
    fn has_exited(&self) -> bool {
        let Some(process) = self.credentials.pid().and_then(Pid::from_raw) else {
            return false;
        };
        match pidfd_open(process, PidfdFlags::empty()) {
            // The descriptor of a zombie is readable.
            Ok(pidfd) => {
                let mut polled = [PollFd::new(&pidfd, PollFlags::IN)];
                poll(&mut polled, Some(&Timespec::default())) == Ok(1)
            }
            Err(errno) => errno == Errno::SRCH,
        }
    }

    pub(crate) fn account(&self) -> Account {
        callers::account(self.credentials.uid(), self.is_contained)
    }

    /// Describes the peer for the log.
    pub(crate) fn name(&self) -> String {
        let (process, user) = (self.credentials.pid(), self.credentials.uid());
        format!("process {} of user {user}", process.unwrap_or(0))
    }
}

/// Where a stream's replies go.
pub(crate) enum Replies {
    /// Dropping the sender ends the call.
    Grpc(mpsc::Sender<Result<HoldReply, Status>>),
    Lines(Lines),
    Ended,
}

impl Replies {
    /// Sends a lock's state. Returns false if the client has yet to read earlier replies.
    pub(crate) fn send(&mut self, state: &HoldReply, lock: Option<&HeldLock>) -> bool {
        match self {
            Self::Grpc(sender) => sender.try_send(Ok(state.clone())).is_ok(),
            Self::Lines(lines) => lines.send_state(state, lock),
            Self::Ended => false,
        }
    }

    pub(crate) fn end(&mut self, result: Result<(), Status>) {
        match (std::mem::replace(self, Self::Ended), result) {
            (Self::Grpc(sender), Err(status)) => {
                tokio::spawn(async move { sender.send(Err(status)).await });
            }
            (Self::Lines(lines), result) => lines.end(&result),
            _ => {}
        }
    }

    /// Waits until a gRPC client has disconnected. Other clients' requests end with an error instead.
    pub(crate) async fn closed(&self) {
        match self {
            Self::Grpc(sender) => sender.closed().await,
            _ => std::future::pending().await,
        }
    }

    /// Returns whether the client asks for the lease by itself, once for all its streams.
    pub(crate) const fn pings(&self) -> bool {
        matches!(self, Self::Lines(lines) if lines.is_multiplexed())
    }
}

/// One call of `Hold`.
pub(crate) struct HoldClient {
    pub(crate) peer: Peer,
    /// When the stream began, in boot time. The stream reports the lease's end as a duration since then. The client
    /// adds that duration to the start of its call, which was earlier, so it stops using the lock in time.
    pub(crate) began: Duration,
    pub(crate) requests: Requests,
    pub(crate) replies: Replies,
    /// The last state that the client was sent.
    pub(crate) sent: Option<HoldReply>,
    _permit: Permit,
}

impl HoldClient {
    pub(crate) fn new(peer: Peer, requests: Requests, replies: Replies, permit: Permit) -> Self {
        Self {
            peer,
            began: now(),
            requests,
            replies,
            sent: None,
            _permit: permit,
        }
    }
}

/// The tickets of this agent's streams. If a stream has broken, its entry is the channel on which its task awaits a new
/// client.
#[derive(Default)]
pub(crate) struct Tickets {
    all: Mutex<HashMap<u128, Option<oneshot::Sender<HoldClient>>>>,
    changed: Notify,
}

/// Keeps a ticket in [`Tickets`] until it is dropped.
pub(crate) struct IssuedTicket(Arc<Tickets>, u128);

impl Tickets {
    pub(crate) fn issue(self: &Arc<Self>, ticket: u128) -> IssuedTicket {
        self.all.lock().insert(ticket, None);
        IssuedTicket(Arc::clone(self), ticket)
    }

    /// Passes a client to the task that keeps the ticket's lock. Returns the client if no broken stream has the ticket.
    pub(crate) async fn take_over(&self, ticket: u128, client: HoldClient) -> Option<HoldClient> {
        let deadline = Instant::now() + BREAK_NOTICED_WITHIN;
        loop {
            let mut changed = pin!(self.changed.notified());
            changed.as_mut().enable();
            let entry = self.all.lock().get_mut(&ticket).map(Option::take);
            match entry {
                Some(Some(task)) => return task.send(client).err(),
                Some(None) if timeout_at(deadline, changed).await.is_ok() => {}
                Some(None) | None => return Some(client),
            }
        }
    }
}

impl IssuedTicket {
    /// Offers the lock to the next stream that presents the ticket.
    pub(crate) fn offer(&self) -> oneshot::Receiver<HoldClient> {
        let (sender, next) = oneshot::channel();
        self.0.all.lock().insert(self.1, Some(sender));
        self.0.changed.notify_waiters();
        next
    }
}

impl Drop for IssuedTicket {
    fn drop(&mut self) {
        self.0.all.lock().remove(&self.1);
        self.0.changed.notify_waiters();
    }
}
