//! The records in the lock servers' replicated state: servers, slots (shards of the lock table), sessions with their
//! fences and replays, and lockspaces. The commands that change them are in the files named after them.

use alloc::collections::{BTreeMap, BTreeSet};
use core::fmt;

use super::text::{Endpoint, Name, Reason};
use crate::ids::{Epoch, Incarnation, LockspaceId, LogIndex, ServerId, SessionId};
use crate::message::LockspaceOptions;

/// A member of the Raft group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Server {
    /// The address for other servers.
    pub peer_endpoint: Endpoint,
    pub role: Role,
    /// The protocol versions that it supported at its last start. They count even while the server is down, because it
    /// must understand the log when it returns.
    pub versions: Option<Versions>,
    pub life: Life,
}

/// A server's role in the Raft group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// It receives the log but does not vote. It may master slots.
    Learner,
    /// It votes.
    Voter,
    /// It is about to be removed, so its slots move away. Only the removal ends this role.
    Leaving,
}

/// A server's process, as far as the cluster knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Life {
    /// The server never started, or its process was lost.
    Down,
    /// The process has not been declared lost, so it may hold a lease.
    Running(Process),
}

/// A server's running process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// The entry that announced it.
    pub incarnation: Incarnation,
    /// Chosen by the process; makes its announcement idempotent.
    pub nonce: u128,
    /// The address for clients.
    pub endpoint: Endpoint,
}

/// The inclusive range of protocol versions that a client or server supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Versions {
    pub min: u32,
    pub max: u32,
}

impl Server {
    /// Returns the server's process, if it is running.
    #[must_use]
    pub const fn process(&self) -> Option<&Process> {
        match &self.life {
            Life::Running(process) => Some(process),
            Life::Down => None,
        }
    }
}

/// A server's process, as the master of slots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Master {
    pub server: ServerId,
    pub incarnation: Incarnation,
}

/// The source of a new master's table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Origin {
    /// The master rebuilds it from the clients' claims.
    Lost,
    /// The previous master sends it. That is the same process if only the epoch changes.
    Planned { from: Master },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Slot {
    pub master: Option<Master>,
    /// Grows with every reassignment.
    pub epoch: Epoch,
    /// The entry that began the epoch. In a recovery, sessions that joined earlier must send claims.
    pub since: LogIndex,
    pub origin: Origin,
    /// Whether the master has the complete table and serves requests.
    pub serving: bool,
}

impl Slot {
    /// A slot before the cluster's first server.
    pub const NEW: Self = Self {
        master: None,
        epoch: Epoch(0),
        since: LogIndex(0),
        origin: Origin::Lost,
        serving: false,
    };

    /// Returns whether the slot's table is in transit between two servers.
    #[must_use]
    pub fn is_moving(&self) -> bool {
        match self.origin {
            Origin::Planned { from } => !self.serving && Some(from) != self.master,
            Origin::Lost => false,
        }
    }
}

/// A client of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// Chosen by the client; makes joining idempotent.
    pub nonce: u128,
    /// A display name, not necessarily unique.
    pub name: Name,
    /// The log entry that created it.
    pub joined: LogIndex,
    /// The negotiated protocol version.
    pub version: u32,
    pub phase: SessionPhase,
}

/// A session's life cycle. It only moves forward, and ends with the session's removal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionPhase {
    /// It renews its lease.
    Live,
    /// It is declared dead but may still be active, so it is being fenced.
    Dead {
        /// The entry that declared it dead.
        at: LogIndex,
        why: Death,
        /// The failed attempts so far.
        fence: Fence,
    },
    /// It is fenced, and its journals await replay.
    Fenced {
        /// The entry that declared it dead.
        at: LogIndex,
        why: Death,
        /// How it was fenced.
        fenced: Fenced,
        /// The pending replays. The session is in no other lockspace.
        replays: Replays,
    },
}

/// Why a session is dead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Death {
    /// It did not renew its lease.
    LeaseRanOut,
    /// An operator evicted it.
    Evicted,
    /// It did not report ("claim") its locks in time to a server that was rebuilding a lost part of the lock table.
    NotReasserted,
    /// It did not respond to blocking callbacks in time.
    NotAnswering,
    /// It sent an invalid claim, or one that conflicts with a newer grant.
    Contradicted,
    /// It did not replay a journal assigned to it.
    ReplayFailed,
    /// Its client declared it ended.
    Attested,
    /// It was live when an operator recovered the cluster from the loss of a majority, and a lost log entry may have
    /// ended it.
    Forced,
}

impl fmt::Display for Death {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LeaseRanOut => "it did not renew its lease in time",
            Self::Evicted => "an operator evicted it",
            Self::NotReasserted => "it did not report its locks in a recovering slot in time",
            Self::NotAnswering => "it did not respond to blocking callbacks in time",
            Self::Contradicted => "it claimed locks that it cannot have",
            Self::ReplayFailed => "it did not replay a journal that was assigned to it",
            Self::Attested => "its client declared it ended",
            Self::Forced => "it was live when all slots were forced into new epochs, for example by force-single",
        })
    }
}

impl Session {
    #[must_use]
    pub fn is_live(&self) -> bool {
        self.phase == SessionPhase::Live
    }
}

/// The length of a session's lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionLease {
    pub us: u64,
    /// Whether the length is assumed because the log lacks it. The client's actual lease may then be shorter.
    pub is_assumed: bool,
}

/// The failed attempts to fence a dead session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fence {
    pub failures: u32,
    /// The reason for the last failure.
    pub failure: Option<Reason>,
}

/// How a fence ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FenceOutcome {
    /// The session has stopped all activity.
    Done(Fenced),
    /// The session may still be active. The leader retries.
    Failed(Reason),
}

/// The evidence that a dead session has stopped all activity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Fenced {
    /// The configured command succeeded.
    Command,
    /// The session's lease expired, which the session notices before the cluster does. No command is required or
    /// configured.
    Lease,
    /// An operator confirmed it.
    Operator,
    /// The client confirmed it when it rejoined.
    Attested,
}

/// The lockspaces with a journal to replay, each with the assigned session, if one is available.
pub type Replays = BTreeMap<LockspaceId, Option<SessionId>>;

/// A replay under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Replay {
    /// The journal's owner.
    pub dead: SessionId,
    pub lockspace: LockspaceId,
    /// The assigned session; `None` if no session is available.
    pub by: Option<SessionId>,
}

/// The command to replay a journal, as sent to the session that was assigned the replay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplayOrder {
    /// The journal's owner.
    pub dead: SessionId,
    /// The dead session's name.
    pub name: Name,
    pub lockspace: LockspaceId,
}

/// How a dead session has to be fenced.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FenceNeed {
    /// It has no lockspace open, so lease expiry is enough.
    Lease,
    /// By the fence command. If none is configured, lease expiry is enough.
    Configured,
    /// It has a [`fenced`](super::ClusterOptions::fenced) lockspace open. That requires the fence command or a
    /// confirmation by the operator or client, even if no command is configured.
    Command,
}

/// All options of a lockspace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ClusterOptions {
    /// The options for the lock table.
    pub locks: LockspaceOptions,
    /// If true, a dead session's locks are released only after the fence command succeeds, or after an operator or the
    /// client confirms that the session has stopped. This applies even if no fence command is configured. If false and
    /// there is no fence command, lease expiry is the only fence. Lease expiry is enough for clients that check fencing
    /// tokens, or that write nothing that other clients read.
    pub fenced: bool,
    /// Whether a dead session's locks are released only after another session has replayed its journal.
    pub replayed: bool,
}

impl From<LockspaceOptions> for ClusterOptions {
    /// Uses the given lock table options and leaves the others off.
    fn from(locks: LockspaceOptions) -> Self {
        Self {
            locks,
            ..Self::default()
        }
    }
}

/// A lockspace that at least one session has open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lockspace {
    /// Its unique name.
    pub name: Name,
    pub options: ClusterOptions,
    /// The sessions that have it open: live ones, and dead ones until their locks in it are purged.
    pub sessions: BTreeSet<SessionId>,
}
