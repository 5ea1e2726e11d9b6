//! The locks and lockspaces that a lock server lists for inspection tools, in decoded form.

use dlm_core::deadlock::Queue;
use dlm_core::{
    Epoch, LockId, LockspaceId, LockspaceOptions, Mode, Owner, RequestFlags, ResourceName,
    ServerId, SessionId, StatusFlags, Token, ValueBlock,
};

/// A resource with its locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockedResource {
    pub lockspace: String,
    pub name: ResourceName,
    /// `None` if no value was stored.
    pub value: Option<ValueBlock>,
    /// False if the value's last writer died or invalidated it.
    pub value_valid: bool,
    /// The granted locks (newest first), then the converting and the waiting locks in queue order.
    pub locks: Vec<LockedLock>,
    /// The resource's master.
    pub server: ServerId,
    /// The epoch of the resource's slot (its hash partition), which grows when the slot gets a new master.
    pub epoch: Epoch,
}

/// A [`LockDetail`](dlm_core::detail::LockDetail) as a client receives it: with the session's name, and with an age
/// in place of a time on the server's clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockedLock {
    pub session: SessionId,
    pub session_name: String,
    pub lock: LockId,
    /// The task that made the last request.
    pub owner: Owner,
    pub queue: Queue,
    /// `None` before the first grant.
    pub granted: Option<Mode>,
    /// The mode it waits for, if it waits.
    pub requested: Option<Mode>,
    /// The flags of the last request or conversion, and of every unlock and cancel since.
    pub flags: RequestFlags,
    /// The status flags of the last completion.
    pub status: StatusFlags,
    /// The fencing token of the last grant, zero before the first.
    pub token: Token,
    /// The strongest mode in a blocking callback since the last grant.
    pub told: Option<Mode>,
    /// The time spent in the current queue.
    pub age_us: u64,
    /// Whether the lock's task is gone and no other task has adopted it.
    pub orphan: bool,
}

/// A lockspace's options and counters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockspaceListing {
    pub name: String,
    /// Never reused.
    pub id: LockspaceId,
    pub options: LockspaceOptions,
    /// The sessions that have it open, with their names.
    pub sessions: Vec<(SessionId, String)>,
    /// Resources with a lock on them.
    pub resources: u64,
    /// Locks, held or waited for.
    pub locks: u64,
    /// Converting or waiting locks.
    pub waiting: u64,
    /// Locks whose task is gone.
    pub orphans: u64,
}
