//! The inputs and outputs of a slot's master: the state machine that owns the lock table of one shard of the resources.
//! Each assignment of the slot to a server is a new *epoch*. A new master rebuilds the table from *claims* (the
//! sessions' records of their locks), or receives it as an *image* from the previous master. A dead session keeps its
//! locks until the cluster *purges* it.

use alloc::vec::Vec;

use super::claim::Claim;
use super::conflicts::EvictReason;
use super::image::{ImageChunk, StreamPart};
use crate::ids::{Epoch, LockId, LockspaceId, OpId, Owner, SessionId};
use crate::limits::Limits;
use crate::message::{Input, LockspaceOptions, Output};
use crate::outputs::Outputs;
use crate::slot::SlotId;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// The limits of the slot's table.
    pub limits: Limits,
    /// The hash seed for [`LockTable::new`](crate::LockTable::new).
    pub seed: u64,
    /// How long a live session may take to send its claims, in microseconds.
    pub reassert_us_max: u64,
    /// How many operations of one session may wait for the slot to be served.
    pub waiting_per_session_max: usize,
}

/// The cluster's state at the log entry that gave the slot to this master.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Begin {
    pub slot: SlotId,
    /// The epoch that begins.
    pub epoch: Epoch,
    pub lockspaces: Vec<(LockspaceId, LockspaceOptions)>,
    /// All sessions that are not purged.
    pub members: Vec<Member>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    pub session: SessionId,
    /// The lockspaces that it has open.
    pub lockspaces: Vec<LockspaceId>,
    pub standing: Standing,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    Live,
    /// The session cannot claim its locks, so any that it has in the slot are unknown.
    Dead,
}

/// An input of a master. Events of sessions come in the order of the cluster's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotInput {
    /// A session claims its locks in the slot.
    Claims {
        session: SessionId,
        epoch: Epoch,
        /// A batch of locks, in request order.
        claims: Vec<Claim>,
        /// Whether this is the last batch.
        done: bool,
    },
    /// A session's operation. The master queues it until the slot is served.
    Operation {
        epoch: Epoch,
        /// A request, conversion, unlock or cancel, the end of an owner, a purge of orphans, or
        /// [`Input::LeaveLockspace`]. Other inputs have their own `SlotInput` variants and are ignored here.
        operation: Input,
    },
    /// The deadlock search chose a victim; as [`Input::EndWait`].
    EndWait {
        session: SessionId,
        lock: LockId,
        serial: u64,
    },
    /// An operator's [`Input::PurgeOrphans`]. The reply has [`OpId`] 0. It is ignored if the slot is not served, or if
    /// the session is dead, because a dead session's locks stay until the session is purged.
    PurgeOrphans {
        session: SessionId,
        lockspace: LockspaceId,
        /// If set, only the orphans that this owner left.
        owner: Option<Owner>,
    },
    Joined {
        session: SessionId,
    },
    /// A session is dead; its locks stay until it is purged.
    Died {
        session: SessionId,
    },
    /// The cluster has removed a session, so its locks are released.
    Purged {
        session: SessionId,
        /// Whether the value blocks that it held for writing may be half written, and so become invalid.
        dirty: bool,
    },
    LockspaceOpened {
        session: SessionId,
        lockspace: LockspaceId,
        options: LockspaceOptions,
    },
    /// A session left a lockspace. Its locks there are removed.
    LockspaceLeft {
        session: SessionId,
        lockspace: LockspaceId,
    },
    /// No session has the lockspace open.
    LockspaceEnded {
        lockspace: LockspaceId,
    },
    /// Time has passed.
    Clock,
    /// A planned move to another master begins. This master stops permanently.
    Leave {
        /// The sessions' stream state, passed on to the next master unread.
        streams: Vec<StreamPart>,
    },
    /// The next master wants this piece of the image, again or for the first time.
    ImageWanted {
        chunk: u32,
    },
    /// A piece of the previous master's image.
    Image(ImageChunk),
}

/// Why a master refuses an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotRefusal {
    /// The session has too many operations waiting for the slot to be served. Retry later.
    Waiting,
}

/// The results of one call of a master. Apply `table` first, and drain both before the next call.
#[derive(Clone, Debug, Default)]
pub struct MasterOutputs {
    pub table: Outputs,
    /// Never holds a [`SlotOutput::Table`].
    pub slot: Vec<SlotOutput>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SlotOutput {
    Table(Output),
    /// The input names another epoch, or this master has stopped serving.
    NotMaster {
        session: SessionId,
        /// `None` if this is the reply to a batch of claims.
        op: Option<OpId>,
        /// This master's epoch.
        epoch: Epoch,
    },
    Refused {
        session: SessionId,
        op: OpId,
        why: SlotRefusal,
    },
    /// The session must be evicted, with a warning in the log.
    Evict {
        session: SessionId,
        why: EvictReason,
    },
    /// The slot is served from now on.
    Serving,
    /// The epoch is running out of fencing tokens, so the slot needs a new epoch. Reported once.
    TokensLow,
    /// A piece of the image, for the next master.
    Image(ImageChunk),
    /// Asks the previous master for a piece of its image.
    ImageWanted {
        chunk: u32,
    },
    /// The image is complete; this carries its stream state. [`SlotOutput::Serving`] follows.
    HandedOver {
        /// As in [`SlotInput::Leave`].
        streams: Vec<StreamPart>,
    },
    /// The image is inconsistent. The slot must be recovered as if its master were lost.
    ImageBroken,
}

// Keep `SlotOutput` small: `SlotMaster::step` creates and moves one for every event.
const _: () = assert!(size_of::<SlotOutput>() <= 96);
