//! Decoded replies of the lock servers' cluster service, through which clients start sessions and open lockspaces.

use dlm_core::cluster::{ClusterOptions, CommandRefusal, Endpoint, ReplayOrder};
use dlm_core::{LockspaceId, LogIndex, SessionId};

/// How a call ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallOutcome<T> {
    Done(T),
    /// The server is not the leader. Retry at this address, or later if it knows of no leader.
    Leader(Option<Endpoint>),
    /// The call was refused, and nothing changed.
    Refused(CommandRefusal),
}

/// A client's new session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Joined {
    pub session: SessionId,
    /// The log entry that created the session.
    pub joined: LogIndex,
    /// The negotiated protocol version.
    pub version: u32,
    /// How long this session's lease is, in microseconds.
    pub lease_us: u64,
}

/// The reply to a live session's keepalive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Alive {
    /// The log index of the cluster's current slot map, which assigns resources to lock servers.
    pub map_index: LogIndex,
    /// The journals that the session has to replay.
    pub replays: Vec<ReplayOrder>,
}

/// A lockspace that was opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opened {
    pub lockspace: LockspaceId,
    pub options: ClusterOptions,
    /// The dead sessions whose journals must be replayed before any lock is taken.
    pub replays: Vec<SessionId>,
}
