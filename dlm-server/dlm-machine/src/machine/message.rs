//! The inputs and outputs of a lock server's state machine, and the notices that it logs.
//!
//! A *slot* is a shard of the resources, and its *epoch* increases whenever the slot is reassigned. An *incarnation* is
//! the number under which the cluster knows a server process. Names that contain `Order` refer to an administrative
//! request, which comes from an operator or from the deadlock search.

use dlm_core::call::{Call, CallAnswer, CallId};
use dlm_core::cluster::{Death, Endpoint, FenceOutcome, Name};
use dlm_core::deadlock::Victim;
use dlm_core::link::{FromServer, Hello, StreamRefusal, ToServer};
pub use dlm_core::peer::{PeerMessage, Proposal};
use dlm_core::recovery::EvictReason;
use dlm_core::{Epoch, Incarnation, LockspaceId, LogIndex, Owner, ServerId, SessionId, SlotId};
use thiserror::Error;

use super::ages::SessionAge;
use crate::replica::MessageRefusal;
use crate::storage::Write;

/// Identifies a client's stream. The transport assigns it and never reuses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub u64);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// Time passed. Due every [`Timing::tick_us`](dlm_core::cluster::Timing::tick_us).
    Tick,
    /// Another server's message arrived.
    Peer {
        /// The sender, as identified by the connection.
        from: ServerId,
        message: Box<PeerMessage>,
    },
    /// A client's call. The reply is [`Output::Answer`]. There is no reply while the cluster has no quorum.
    Call {
        /// Echoed in the reply.
        call: CallId,
        asked: Call,
    },
    /// A client opened a stream. The server either replies with a welcome message or ends the stream.
    StreamOpened { stream: StreamId, hello: Hello },
    /// A message came over a stream.
    StreamMessage { stream: StreamId, message: ToServer },
    /// Either side closed a stream.
    StreamClosed { stream: StreamId },
    /// All writes up to this one are done; see [`Event::Persisted`](crate::replica::Event::Persisted).
    Persisted { number: u64 },
    /// The fence command ended.
    FenceEnded {
        session: SessionId,
        outcome: FenceOutcome,
    },
    /// The deadlock search chose a victim, whose lock is in this slot in this epoch. The server replies immediately
    /// with [`Output::Ordered`].
    EndWait {
        /// Echoed in the reply.
        order: OrderId,
        slot: SlotId,
        /// The epoch in which the wait was seen.
        epoch: Epoch,
        victim: Victim,
    },
    /// An operator purges a session's orphans in all slots that this server serves. The server replies with
    /// [`Output::Ordered`] when the orphans are gone.
    PurgeOrphans {
        /// Echoed in the reply.
        order: OrderId,
        session: SessionId,
        lockspace: LockspaceId,
        /// If set, purge only this owner's orphans.
        owner: Option<Owner>,
    },
}

/// An action for the caller. Outputs must be carried out in order.
#[derive(Clone, Debug, PartialEq)]
pub enum Output {
    /// As [`Action::Persist`](crate::replica::Action::Persist).
    Persist(Box<Write>),
    /// Send a message to another server. The message may be lost, delayed or duplicated.
    Send {
        to: ServerId,
        message: Box<PeerMessage>,
    },
    /// The reply to a call.
    Answer { call: CallId, answer: CallAnswer },
    /// Send a message over a stream. The message may be lost if the stream breaks.
    StreamSend {
        stream: StreamId,
        message: FromServer,
    },
    /// End a stream with this reason. Later messages from it are ignored.
    StreamEnd {
        stream: StreamId,
        why: StreamRefusal,
    },
    /// Run the fence command, and report [`Input::FenceEnded`].
    Fence {
        session: SessionId,
        name: Name,
        age: SessionAge,
    },
    /// The result of [`Input::EndWait`] or [`Input::PurgeOrphans`].
    Ordered { order: OrderId, outcome: Ordered },
    /// Write this to the operator's log.
    Log(Notice),
}

// Above 128 bytes, moves become `memcpy` calls.
const _: () = assert!(size_of::<Input>() <= 128 && size_of::<Output>() <= 128);

/// Identifies an administrative request in progress. The caller assigns the id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OrderId(pub u64);

/// The result of an administrative request (`Input::EndWait` or `Input::PurgeOrphans`).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ordered {
    WaitEnded,
    /// The wait had already ended, and the deadlock with it.
    NoSuchWait,
    Purged {
        locks: u64,
        /// The slots that were searched: those that this server serves.
        slots: Vec<SlotId>,
    },
    /// Nothing was done.
    Refused(OrderRefusal),
}

/// Why an administrative request was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum OrderRefusal {
    #[error("the server currently has no lease and may not serve locks; try again in a second")]
    NoLease,
    /// This server does not serve the slot in that epoch.
    #[error("the server does not serve that slot in that epoch; look up the slot's master")]
    NotMaster,
    #[error("there is no such session (any more)")]
    NoSuchSession,
    /// The session is dead. Its orphans are released together with its other locks.
    #[error("the session is dead; its locks are released when it is fenced")]
    SessionDead,
    #[error("there is no such lockspace (any more)")]
    NoSuchLockspace,
}

/// An event for the operator's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Notice {
    /// This process is known to the cluster.
    Announced {
        incarnation: Incarnation,
        /// The address for clients.
        endpoint: Endpoint,
    },
    /// The cluster declared this process lost. It drops its tables and starts a new incarnation.
    Lost {
        /// The incarnation that ended.
        incarnation: Incarnation,
    },
    /// This server leads from now on.
    Leads {
        term: u64,
    },
    /// This server's lease has expired. The server serves nothing until the lease is renewed.
    LeaseRanOut,
    /// The state was restored from a snapshot.
    Restored {
        /// The last entry in it.
        index: LogIndex,
    },
    Died {
        session: SessionId,
        why: Death,
    },
    /// The fence of a dead session failed.
    FenceFailed {
        session: SessionId,
        /// The number of failures so far.
        failures: u32,
    },
    /// A master evicts a session that reported its locks wrongly, or not at all, while a lost table was rebuilt.
    Evicts {
        session: SessionId,
        slot: SlotId,
        why: EvictReason,
    },
    /// A slot's table did not arrive whole: the slot is recovered from its clients.
    ImageBroken {
        slot: SlotId,
        epoch: Epoch,
    },
    /// This server is no longer a member. It serves nothing and can be shut down.
    Removed,
    /// A message from another server was rejected.
    MessageRefused {
        from: ServerId,
        why: MessageRefusal,
    },
}

impl Notice {
    /// Returns the session that the notice concerns, if any.
    #[must_use]
    pub const fn session(&self) -> Option<SessionId> {
        match self {
            Self::Died { session, .. }
            | Self::FenceFailed { session, .. }
            | Self::Evicts { session, .. } => Some(*session),
            _ => None,
        }
    }

    /// Returns whether it needs an operator's attention.
    #[must_use]
    pub const fn is_bad(&self) -> bool {
        match self {
            Self::Announced { .. } | Self::Leads { .. } | Self::Restored { .. } => false,
            Self::Lost { .. }
            | Self::LeaseRanOut
            | Self::Died { .. }
            | Self::FenceFailed { .. }
            | Self::Evicts { .. }
            | Self::ImageBroken { .. }
            | Self::Removed
            | Self::MessageRefused { .. } => true,
        }
    }
}
