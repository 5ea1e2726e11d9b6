//! The RPCs by which clients and operators read or change the lock servers' Raft-replicated state, and their replies.
//! Any server accepts these calls. A slot is a shard of the lock table, and the slot map lists the master server of
//! each slot.

use alloc::vec::Vec;

use crate::cluster::{
    Attest, ClusterOptions, CommandRefusal, Endpoint, Name, NamedReplay, ReplayOrder, Versions,
};
use crate::ids::{LockspaceId, LogIndex, ServerId, SessionId};

use crate::link::SlotMap;

/// Matches a call in progress with its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CallId(pub u64);

/// A request to the cluster. All calls are safe to retry: a repeated call reports the earlier success.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// Starts a session.
    Join {
        /// Chosen by the client. Joining again with the same nonce returns the same session.
        nonce: u128,
        /// A display name.
        name: Name,
        /// The protocol versions that the client supports.
        versions: Versions,
        /// An earlier session of this client that has stopped all activity.
        attests: Option<Attest>,
    },
    /// Renews the session's lease.
    KeepAlive {
        session: SessionId,
        /// The nonce from `Join`. It authenticates the session, here and in the calls below.
        nonce: u128,
    },
    /// Ends a session that has released all its locks.
    Goodbye { session: SessionId, nonce: u128 },
    OpenLockspace {
        session: SessionId,
        nonce: u128,
        name: Name,
        /// The required options, if the caller has any.
        options: Option<ClusterOptions>,
    },
    /// Leaves a lockspace in which the session has released all its locks.
    LeaveLockspace {
        session: SessionId,
        nonce: u128,
        lockspace: LockspaceId,
    },
    /// Reports that a session has replayed a journal assigned to it.
    Replayed {
        replay: NamedReplay,
        /// The nonce of the replaying session.
        nonce: u128,
    },
    /// An operator declares a session dead.
    Evict { session: SessionId },
    /// An operator confirms that a dead session has stopped all activity.
    FenceConfirmed { session: SessionId },
    /// Adds a server. The call completes when the server is a Raft learner. The server becomes a voter once it has
    /// caught up with the log, and is assigned slots once it is running. Refused with [`CommandRefusal::OtherStorage`]
    /// if the member with that id has different storage, and with [`CommandRefusal::Leaving`] while that member is
    /// being removed.
    AddServer {
        /// Must not be 0.
        server: ServerId,
        /// The address for other servers.
        peer_endpoint: Endpoint,
        /// The random id of its storage, as reported by the server itself.
        identity: u128,
    },
    /// Removes a server. The call completes when the server is marked as leaving. Its slots then move away, and it is
    /// removed once it has none and a majority of the remaining voters is running. Refused with
    /// [`CommandRefusal::LastServer`] if no voter would remain. A retry after the removal gets `NoSuchServer`.
    RemoveServer { server: ServerId },
    /// Fetches the slot map.
    Map,
}

impl Call {
    /// Returns the session that the caller claims to be, and the nonce that proves it.
    #[must_use]
    pub const fn says_to_be(&self) -> Option<(SessionId, u128)> {
        match *self {
            Self::KeepAlive { session, nonce }
            | Self::Goodbye { session, nonce }
            | Self::OpenLockspace { session, nonce, .. }
            | Self::LeaveLockspace { session, nonce, .. } => Some((session, nonce)),
            Self::Replayed { replay, nonce } => Some((replay.by, nonce)),
            Self::Join { .. }
            | Self::Evict { .. }
            | Self::FenceConfirmed { .. }
            | Self::AddServer { .. }
            | Self::RemoveServer { .. }
            | Self::Map => None,
        }
    }
}

/// The reply to a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallAnswer {
    /// The session has begun.
    Joined {
        session: SessionId,
        /// The log entry that created the session. Older slot maps do not apply to it.
        joined: LogIndex,
        /// The negotiated protocol version.
        version: u32,
        /// The session's lease, in microseconds.
        lease_us: u64,
    },
    /// The lease is renewed, counting from when the session sent the keepalive.
    Alive {
        /// The log index of the cluster's slot map.
        map_index: LogIndex,
        /// All replays that are assigned to the session and that it has not reported as done.
        replays: Vec<ReplayOrder>,
    },
    /// The lockspace is open.
    Opened {
        lockspace: LockspaceId,
        options: ClusterOptions,
        /// The dead sessions whose journals are to be replayed first.
        replays: Vec<SessionId>,
    },
    Map(SlotMap),
    /// Success, for calls that return no data.
    Done,
    /// The server is not the leader. Carries the leader's address, if known.
    NotLeader(Option<Endpoint>),
    Refused(CommandRefusal),
    /// No reply: the server is unreachable or unresponsive.
    Failed,
}
