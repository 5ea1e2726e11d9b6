//! The inputs and outputs of the state machine of a session, which is a client's membership in a cluster of lock
//! servers. The session makes *calls* to the leader, and sends lock operations on a *stream* to each master.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::fmt;

use dlm_core::cluster::{
    Attest, ClusterOptions, CommandRefusal, Endpoint, Name, ReplayOrder, Timing, Versions,
};
use dlm_core::{LockId, LockspaceId, LogIndex, Mode, Owner, SessionId, Status, StatusFlags};
use dlm_core::{Token, ValueBlock};

use super::call::{Call, CallAnswer, CallId};
use super::link::{BulkOperation, FromServer, Hello, OperationKind, ToServer};

pub use super::compat::{Input, Output, Ticket};

/// The settings of a new session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The name in listings and logs.
    pub name: Name,
    /// Chosen at random for this session.
    pub nonce: u128,
    /// The protocol versions that the client supports.
    pub versions: Versions,
    /// An attestation for an earlier session of this boot, which the client ended itself and which has stopped writing.
    pub attests: Option<Attest>,
    /// At least one server.
    pub endpoints: Vec<Endpoint>,
    /// The timeouts and periods. The lease that the cluster grants on joining replaces the one given here.
    pub timing: Timing,
    /// Randomizes retry pauses, so that clients do not all retry at once.
    pub seed: u64,
}

/// Identifies a stream within a session and is never reused. It also serves as the stream's generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

/// The caller's own data for a request, like fs/dlm's `astarg`. The session returns it with the reply, so the caller
/// needs no table of operations or locks.
pub trait Tag {
    /// The part that stays with a granted lock and comes back with each [`LockNotice`].
    type Listener: Clone;

    /// Returns the listener for the lock that this request has created or adopted.
    fn listener(&self) -> Option<Self::Listener>;
}

/// A request of the caller. Any of them may end with [`Outcome::Failed`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    /// Operates on one lock. Ends with [`Outcome::Lock`].
    Lock(OperationKind),
    /// Removes many locks. Ends with [`Outcome::Purged`]. To leave a lockspace, the session removes its locks first and
    /// then calls the cluster.
    Bulk(BulkOperation),
    /// Opens a lockspace, which must have `options` if they are given. Ends with [`Outcome::Opened`].
    Open {
        name: Name,
        options: Option<ClusterOptions>,
    },
    /// Reports that the journal of `dead` is replayed and the result is visible to other nodes. Ends with
    /// [`Outcome::Replayed`].
    Replayed {
        lockspace: LockspaceId,
        dead: SessionId,
    },
}

/// An input that is not a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Incoming {
    /// Time has passed; due at [`SessionMachine::wake_at`](super::SessionMachine::wake_at).
    Clock,
    /// The reply to a call.
    Answered { call: CallId, answer: CallAnswer },
    Received {
        stream: StreamId,
        message: FromServer,
    },
    /// A stream could not be opened, or is broken.
    Closed { stream: StreamId },
    /// The caller closes the session. Pending requests fail.
    Goodbye,
}

/// An output of the session, which the caller executes in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action<T: Tag> {
    /// Make a call. The session applies its own timeout.
    Call {
        /// Identifies the reply.
        call: CallId,
        endpoint: Endpoint,
        request: Box<Call>,
    },
    /// Open a stream, with `hello` as its first message.
    Open {
        stream: StreamId,
        endpoint: Endpoint,
        hello: Hello,
    },
    /// Send a message.
    Send { stream: StreamId, message: ToServer },
    /// Close a stream and discard its unsent messages.
    Close { stream: StreamId },
    /// The session has begun.
    Joined {
        session: SessionId,
        /// The log entry that created the session.
        joined: LogIndex,
    },
    /// A request has ended. Each tag comes back exactly once.
    Answer { tag: T, answer: Outcome },
    /// Something happened to a lock. The lock has no listener before its grant is reported, or while it is an orphan.
    Notify {
        listener: Option<T::Listener>,
        lock: LockId,
        notice: LockNotice,
    },
    /// The locks of these listeners were removed with their task, their lockspace or the session.
    Gone(Vec<T::Listener>),
    /// Replay the journal of a dead, fenced session. Its locks in that lockspace are released only after
    /// [`Request::Replayed`]. Each replay request is emitted once, including those listed when the lockspace was
    /// opened. It remains in effect until the replay is reported or this session ends.
    ReplayWanted(ReplayOrder),
    /// The session and all its locks are lost. Emitted once, after all requests have failed. Later requests fail with
    /// [`Failure::Over`].
    Lost { why: Loss },
    /// Like [`Action::Lost`], but the caller ended the session.
    Ended,
}

/// An event of a lock that is not the reply to a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockNotice {
    /// The lock blocks a request for this mode. The notice may be repeated, and may race with an unlock.
    Blocking(Mode),
    /// The lock has outlived this owner. It is the listener's last notice.
    Orphaned(Owner),
    /// The master was lost during a conversion. Until the reply arrives, only this weaker mode is certainly held.
    Weakened(Mode),
}

/// The result of a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The end of an operation on a lock.
    Lock(Completion),
    /// A bulk operation has ended.
    Purged {
        /// The removed locks as the servers counted them, without counts that were lost with a server.
        locks: u64,
    },
    /// The lockspace is open.
    Opened {
        lockspace: LockspaceId,
        options: ClusterOptions,
        /// The dead sessions whose journals are to be replayed before any lock is taken there.
        replays: Vec<SessionId>,
    },
    /// The cluster knows that the journal is replayed, and releases the dead session's locks.
    Replayed,
    /// The request was not executed, or its result is unknown.
    Failed(Failure),
}

/// The end of an operation on a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Completion {
    /// An adopted orphan keeps its original id.
    pub lock: LockId,
    /// How it ended.
    pub status: Status,
    /// The mode held afterwards. After the loss of a master, a failed conversion may leave a weaker mode than before.
    pub mode: Option<Mode>,
    pub token: Token,
    pub flags: StatusFlags,
    /// The resource's value, if it was read.
    pub value: Option<ValueBlock>,
}

/// Why a request ended without a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The session has not begun yet.
    NotJoined,
    /// Too many requests of this kind are in progress.
    Operations,
    /// The session was lost, or is ending.
    Over,
    /// The cluster refused.
    Refused(CommandRefusal),
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotJoined => f.write_str("the session has not begun yet; wait until it has"),
            Self::Operations => f.write_str(
                "the session has too many operations in progress; wait for some to complete",
            ),
            Self::Over => f.write_str("the session is over; join again"),
            Self::Refused(why) => why.fmt(f),
        }
    }
}

impl core::error::Error for Failure {}

/// Why a session was lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Loss {
    /// Its lease expired: the cluster did not reply in time, or this host was stalled.
    Lease,
    /// The cluster has declared it dead.
    Dead,
    /// The cluster refused to let it join, or to continue with its nonce.
    Join(CommandRefusal),
    /// A server's message numbers disagree with the client's: another process uses the session, or one side has a bug.
    Numbers,
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Lease => f.write_str("the lease ran out; look for a stalled host or network"),
            Self::Dead => f.write_str("the cluster declared the session dead; see its log"),
            Self::Join(why) => write!(f, "the cluster refused it: {why}"),
            Self::Numbers => f.write_str(
                "a server and the client disagree on sequence numbers; this is a bug, report it",
            ),
        }
    }
}

impl core::error::Error for Loss {}
