//! The actions that a lock server's Raft replica emits. The replica does no I/O, so its caller carries them out, in
//! order. A *read* is Raft's read-index check, in which a quorum confirms that this server still leads.

use dlm_core::{LogIndex, ServerId};
use thiserror::Error;

use crate::members::{ChangeRefusal, Members};
use crate::storage::Write;

use super::config::PROPOSAL_BYTES_MAX;

/// The caller's id for a proposal or a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Context(pub u64);

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Pass this to the [`Storage`](crate::storage::Storage), and report [`Persisted`](super::Event::Persisted) when it
    /// is written. Later actions need not wait for it.
    Persist(Write),
    /// Send these bytes to the server `to`. The message may be lost, delayed or duplicated.
    Send { to: ServerId, bytes: Vec<u8> },
    /// Apply a committed entry. Entries come in index order, with gaps for Raft's own entries.
    Apply {
        index: LogIndex,
        /// The proposed data.
        bytes: Vec<u8>,
        /// Set if this process proposed the entry.
        context: Option<Context>,
    },
    /// This server was the leader at some moment after the read was requested, and all entries committed by then have
    /// been emitted.
    ReadReady {
        context: Context,
        /// The last entry that had been committed.
        index: LogIndex,
    },
    /// The read failed: this server is not the leader, is not yet confirmed as one, or has too many pending reads.
    ReadDropped { context: Context },
    /// Replace the state with this snapshot.
    Restore {
        /// The last entry it contains.
        index: LogIndex,
        /// The bytes from [`SnapshotMade`](super::Event::SnapshotMade), or empty for a cluster's initial state.
        bytes: Vec<u8>,
    },
    /// The role, the term or the known leader changed.
    RoleChanged {
        role: Role,
        term: u64,
        /// The leader, if known.
        leader: Option<ServerId>,
    },
    /// A proposal will not be applied under its context.
    ProposalDropped {
        context: Context,
        /// The reason, which also shows whether it may have been applied anyway.
        why: Dropped,
    },
    /// From this entry (or snapshot) on, these are the members.
    MembershipChanged {
        index: LogIndex,
        members: Members,
        /// Set if this process proposed the change.
        context: Option<Context>,
    },
    /// The log is long, or another server needs a snapshot: make one of the state after this entry or a
    /// later one.
    SnapshotWanted {
        /// The last entry that was emitted.
        index: LogIndex,
    },
    /// A message was rejected. The caller should log this.
    MessageRefused { from: ServerId, why: MessageRefusal },
}

/// A server's Raft role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Follower,
    /// Includes the pre-vote phase.
    Candidate,
    Leader,
}

/// Why a proposal was dropped. Except for `Overwritten` and `Unknown`, it never entered the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Dropped {
    /// Only the leader accepts proposals.
    #[error("this server is not the leader")]
    NotLeader {
        /// The leader, if known.
        leader: Option<ServerId>,
    },
    /// Too many entries or bytes are uncommitted.
    #[error("too many entries are waiting to be committed; propose it again later")]
    Full,
    /// The proposal is empty or too long.
    #[error("an entry has 1 to {PROPOSAL_BYTES_MAX} bytes")]
    Size,
    /// A leadership transfer is in progress.
    #[error("the leader is handing over to another server; propose it there")]
    HandingOver,
    /// An earlier membership change may still be pending.
    #[error("another membership change is in progress; propose it again later")]
    ChangeUnderWay,
    /// The membership change is invalid.
    #[error(transparent)]
    Change(#[from] ChangeRefusal),
    #[error("the leader cannot remove itself; transfer the leadership to another server first")]
    Leader,
    /// Another leader's entry replaced it. It was not applied and never will be.
    #[error("another leader took over before it was committed")]
    Overwritten,
    /// A snapshot replaced its entry. Only the state shows whether it was applied.
    #[error("a snapshot replaced its entry")]
    Unknown,
}

/// Why a message was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum MessageRefusal {
    #[error("the message is too long")]
    Length,
    #[error("the message does not parse; is the server's program another version?")]
    Garbled,
    #[error("the message is from another cluster; check the servers' peer addresses")]
    Cluster,
    /// The message is addressed to another server, or to this server's previous storage.
    #[error("the message was meant for another server, or for another storage of this one")]
    Recipient,
    /// The sender's number is wrong, or its storage identity differs from that member's.
    #[error(
        "the sender's storage does not match the member that it claims to be; restart the leader if that member \
         was added again, and otherwise remove the member and let the server join as a new one"
    )]
    Sender,
    #[error("the message is of a kind that servers do not send")]
    Kind,
}

/// A message to be sent.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Sending {
    pub(super) to: ServerId,
    pub(super) bytes: Vec<u8>,
}

impl From<Sending> for Action {
    fn from(Sending { to, bytes }: Sending) -> Self {
        Self::Send { to, bytes }
    }
}
