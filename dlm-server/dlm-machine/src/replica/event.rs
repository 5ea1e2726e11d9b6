//! The inputs of a lock server's Raft replica, which is a state machine without I/O.

use dlm_core::{LogIndex, ServerId};

use super::Context;
use crate::members::MemberChange;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// Time passed. One tick every [`tick_us`](super::Config::tick_us) is enough.
    Tick,
    /// Another server's message arrived.
    Message {
        /// The sender, as identified by the connection.
        from: ServerId,
        /// The bytes from its [`Action::Send`](super::Action::Send).
        bytes: Vec<u8>,
    },
    /// All writes up to this one are written, and synced if they required it.
    Persisted {
        /// The last write's [`number`](crate::storage::Write::number).
        number: u64,
    },
    /// Proposes a log entry. The result is [`Apply`](super::Action::Apply) with its context, or
    /// [`ProposalDropped`](super::Action::ProposalDropped). There is no result while there is no majority.
    Propose {
        /// Returned with the result.
        context: Context,
        /// The entry; not empty.
        bytes: Vec<u8>,
    },
    /// Starts a new quorum round to confirm that this server still leads. The result is
    /// [`ReadReady`](super::Action::ReadReady) or [`ReadDropped`](super::Action::ReadDropped). Without a majority, the
    /// result takes at most an election timeout.
    Read {
        /// Returned with the result.
        context: Context,
    },
    /// Changes the membership. The result is [`MembershipChanged`](super::Action::MembershipChanged) or
    /// [`ProposalDropped`](super::Action::ProposalDropped).
    Change {
        /// Returned with the result.
        context: Context,
        change: MemberChange,
    },
    /// Transfers leadership to this voter. The leader tries for one election timeout, and only a role change shows
    /// success.
    TransferLeader { to: ServerId },
    /// A snapshot of the state after entry `index`, which comes from an [`Apply`](super::Action::Apply) or from
    /// [`Replica::applied`](super::Replica::applied). Ignored unless it is newer than the latest snapshot.
    SnapshotMade { index: LogIndex, bytes: Vec<u8> },
}
