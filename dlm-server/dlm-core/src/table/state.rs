//! The fields of the lock table: its resources, locks and sessions, and its unfinished jobs. `table.rs` lists the files
//! that change them.

use alloc::collections::{BTreeMap, BTreeSet, VecDeque};

use super::index::Index;
use super::remnants::Remnants;
use crate::ids::{LockspaceId, OpId, Owner, ResourceName, SessionId};
use crate::limits::Limits;
use crate::message::LockspaceOptions;
use crate::mode::Mode;
use crate::resource::lock::{LockKey, Locks, ResourceKey};
use crate::resource::{Callbacks, Counters, Resource};
use crate::slab::Slab;
use crate::value::ValueBlock;

/// The locks of one slot, which is a shard of the cluster's resources.
#[derive(Clone, Debug)]
pub struct LockTable {
    pub(crate) limits: Limits,
    pub(crate) lockspaces: BTreeMap<LockspaceId, LockspaceOptions>,
    pub(crate) sessions: BTreeMap<SessionId, Session>,
    pub(crate) index: Index,
    pub(crate) resources: Slab<ResourceKey, Resource>,
    pub(crate) locks: Locks,
    /// The value blocks that came with queued conversions, which may store them when they are granted.
    pub(crate) unstored: BTreeMap<LockKey, ValueBlock>,
    pub(crate) counters: Counters,
    /// Lockspaces that grant nothing, because a dead session may hold unknown locks in them.
    pub(crate) closed: BTreeSet<LockspaceId>,
    /// The recently freed resources whose value block was invalid.
    pub(super) remnants: Remnants,
    /// Blocking callbacks that were too many to send at once. They take priority over all background jobs.
    pub(super) callbacks: VecDeque<Callbacks>,
    pub(super) background: VecDeque<BackgroundJob>,
}

/// A session's part of the table.
#[derive(Clone, Debug, Default)]
pub(crate) struct Session {
    pub(crate) lockspaces: BTreeSet<LockspaceId>,
    /// The head of its lock list, linked by `newer` and `older`. A lock moves to the tail when it is requested,
    /// orphaned or adopted.
    pub(crate) oldest: Option<LockKey>,
    pub(super) newest: Option<LockKey>,
    pub(crate) locks: usize,
    /// How many bulk removals of its locks are queued or in progress.
    pub(super) sweeps: u32,
}

/// Pending or partly done work.
#[derive(Clone, Debug)]
pub(crate) enum BackgroundJob {
    Sweep(Sweep),
    SetClosed(SetClosed),
    /// Drops a lockspace's options, which its locks need until the earlier sweeps have removed them.
    EndLockspace(LockspaceId),
}

/// Closes or opens every resource of a lockspace.
#[derive(Clone, Debug)]
pub(crate) struct SetClosed {
    pub(super) lockspace: LockspaceId,
    pub(super) closed: bool,
    pub(super) visited: Option<ResourceKey>,
    /// The resources with waiters. They are handled in name order, so that two tables with the same locks behave alike.
    pub(super) contended: BTreeMap<ResourceName, ResourceKey>,
}

/// Which of a session's locks a sweep removes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Scope {
    /// All locks. Waiters are granted only afterwards, so that none of the session's own requests is granted. If
    /// `dirty`, the value blocks of its PW or EX locks may be half written.
    Session { dirty: bool },
    /// A task's locks (fs/dlm's `dlm_clear_proc_locks`).
    Owner(Owner),
    /// Orphans (fs/dlm's `do_purge`).
    Orphans(LockspaceId, Option<Owner>),
    /// All locks in a lockspace, including persistent ones.
    Lockspace(LockspaceId),
}

/// The progress of a sweep.
#[derive(Clone, Debug)]
pub(crate) struct Sweep {
    pub(super) session: SessionId,
    pub(super) scope: Scope,
    /// The operation to reply to when the sweep ends, if any.
    pub(super) op: Option<OpId>,
    /// The next lock. `None` before the scan has begun, and `Some(None)` after the last lock.
    pub(super) next: Option<Option<LockKey>>,
    pub(super) removed: u32,
    /// The last blocking callback that this sweep sent to each lock, to avoid repeats.
    pub(super) called: BTreeMap<LockKey, Mode>,
    /// Resources whose waiters are yet to be reconsidered, in the order of the ended session's first lock on each.
    pub(super) grants_pending: VecDeque<ResourceKey>,
}
