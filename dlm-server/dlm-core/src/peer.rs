//! The messages between the lock servers of a cluster, which share a Raft log.
//!
//! Resources are hashed to *slots*. One server, the *master*, has a slot's lock table, and each assignment to a master
//! starts a new *epoch*. In a planned move, the old master sends a copy of the table (an *image*) to the new master. An
//! *incarnation* is one run of a server's process.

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
    /// To the leader: a server process renews its lease, without which it may not serve slots.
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
        /// Echoed in the reply.
        call: CallId,
        asked: Call,
    },
    /// The reply to a relayed call.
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
    /// The server's process has started.
    Started(ServerStarted),
    /// The server's process now serves these slots.
    Serving {
        by: Incarnation,
        slots: Vec<(SlotId, Epoch)>,
    },
    /// A session is to be evicted.
    Evict { session: SessionId, why: Death },
    /// A slot is running out of fencing tokens, so it needs a new epoch.
    EpochExhausted { slot: SlotId, epoch: Epoch },
    /// A slot's table did not arrive whole, so it must be rebuilt from the clients' records of their locks.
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

/// A slot's reply cache, as it is sent to the slot's next master. The reply cache keeps a resent operation from being
/// applied twice.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HandedLedger {
    /// Only sessions that have entries.
    pub sessions: Vec<HandedSession>,
}

/// One session's part of the reply cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandedSession {
    pub session: SessionId,
    /// Completed operations and their replies.
    pub answered: Vec<(OpId, Event)>,
    /// Operations that wait in the table, each with its lock and queue position.
    pub waiting: Vec<(OpId, LockId, u64)>,
    /// Other unacknowledged events: blocking callbacks and orphan notices.
    pub notices: Vec<Event>,
}
