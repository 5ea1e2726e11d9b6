//! The messages between the servers of a cluster.

use alloc::vec::Vec;

use crate::call::{Call, CallAnswer, CallId};
use crate::cluster::{Command, Death, ServerStarted};
use crate::ids::{Epoch, Incarnation, LockId, LogIndex, OpId, SessionId, Tick};
use crate::link::Event;
use crate::recovery::ImageChunk;
use crate::slot::SlotId;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerMessage {
    Raft(Vec<u8>),
    /// To the leader: a process renews its lease.
    Renew {
        incarnation: Incarnation,
        /// When it sent this, by its own clock.
        sent: Tick,
    },
    /// The leader has renewed the lease, counting from `sent`.
    Renewed {
        incarnation: Incarnation,
        /// Copied from `Renew`.
        sent: Tick,
        /// The last entry that the leader had applied when it acknowledged the renewal.
        applied: LogIndex,
    },
    /// To the leader: a client's call, forwarded by the server that received it.
    Relay {
        /// Echoed in the answer.
        call: CallId,
        asked: Call,
    },
    /// The answer to a relayed call.
    Relayed {
        call: CallId,
        answer: CallAnswer,
    },
    /// To the leader: a proposal for the log. The server resends it until it is in the log.
    Propose(Proposal),
    /// To the previous master: requests a piece of a slot's table, and acknowledges all earlier pieces.
    ImageWanted {
        slot: SlotId,
        /// The slot's new epoch.
        epoch: Epoch,
        /// The piece's number.
        chunk: u32,
    },
    /// To the next master: a piece of a slot's table.
    Image {
        slot: SlotId,
        /// The slot's new epoch.
        epoch: Epoch,
        chunk: ImageChunk,
        /// With the first piece: the replies and events that the sessions may not have received.
        ledger: Option<HandedLedger>,
    },
}

/// A command that a server asks the leader to propose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Proposal {
    /// Its process started.
    Started(ServerStarted),
    /// Its process serves slots.
    Serving {
        by: Incarnation,
        slots: Vec<(SlotId, Epoch)>,
    },
    /// A session is to be evicted.
    Evict { session: SessionId, why: Death },
    /// A slot's tokens run out.
    EpochExhausted { slot: SlotId, epoch: Epoch },
    /// A slot's table did not arrive whole.
    Recover { slot: SlotId, epoch: Epoch },
}

impl Proposal {
    /// Converts the proposal to a log command.
    #[must_use]
    pub fn command(self) -> Command {
        match self {
            Self::Started(started) => Command::ServerStarted(started),
            Self::Serving { by, slots } => Command::Serving { by, slots },
            Self::Evict { session, why } => Command::Expire { session, why },
            Self::EpochExhausted { slot, epoch } => Command::SlotEpochExhausted { slot, epoch },
            Self::Recover { slot, epoch } => {
                let to = None;
                Command::RecoverSlot { slot, epoch, to }
            }
        }
    }
}

/// A slot's reply cache, in transit to the next master.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HandedLedger {
    /// Only sessions that have entries.
    pub sessions: Vec<HandedSession>,
}

/// One session's part of the reply cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandedSession {
    pub session: SessionId,
    /// Answered operations and their replies.
    pub answered: Vec<(OpId, Event)>,
    /// Operations that wait in the table: lock and position.
    pub waiting: Vec<(OpId, LockId, u64)>,
    /// Other unacknowledged events: blocking callbacks and orphan notices.
    pub notices: Vec<Event>,
}
