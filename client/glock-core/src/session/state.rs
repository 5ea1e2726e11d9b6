//! The fields of a session's state machine, and its records of the requests in progress. The other files of this module
//! have the methods that change them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dlm_core::cluster::Timing;
use dlm_core::{
    Epoch, LockspaceId, LogIndex, Mode, OpId, RequestFlags, ServerId, SessionId, SlotId, Tick,
    ValueLength,
};

use super::by_slot::BySlot;
use super::calls::{Calls, Job};
use super::event::{Action, Config, Failure, Outcome, Tag};
use super::lease::Lease;
use super::link::{BulkOperation, OperationKind};
use super::locks::Book;
use super::map::Map;
use super::streams::Stream;
use crate::numbered::IdMap;

/// The stage of a session's life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionPhase {
    Joining,
    Live,
    /// The session has sent its `Goodbye`, and is waiting for the reply.
    Leaving,
    /// The session was closed or lost.
    Over,
}

/// A lockspace that is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Space {
    pub(super) value_length: ValueLength,
    /// New locks are refused while the session leaves the lockspace.
    pub(super) leaving: bool,
}

/// A session. Each request carries a *tag* of type `T`, which the caller chooses and gets back with the reply.
#[derive(Clone, Debug)]
pub struct SessionMachine<T: Tag> {
    pub(super) config: Config,
    pub(super) timing: Timing,
    pub(super) phase: SessionPhase,
    pub(super) id: SessionId,
    /// No `Join` was sent before this time.
    pub(super) join_started: Tick,
    /// The log entry of the join, while the session waits for the keepalive that confirms it.
    pub(super) unconfirmed: Option<LogIndex>,
    pub(super) lease: Option<Lease>,
    /// How long the session may stay paused after its lease has expired.
    pub(super) pause_us_max: u64,
    /// When the next keepalive is due.
    pub(super) keepalive_at: Tick,
    pub(super) calls: Calls,
    /// The tags of the calls that serve a request.
    pub(super) callers: BTreeMap<Job, T>,
    pub(super) next_job: u64,
    pub(super) map: Map,
    pub(super) streams: BTreeMap<ServerId, Stream>,
    /// The lockspaces that are open.
    pub(super) spaces: BTreeMap<LockspaceId, Space>,
    pub(super) book: Book<T::Listener>,
    pub(super) ops: Ops<T>,
    pub(super) op_counts: OpCounts,
    pub(super) by_slot: BySlot<OpId>,
    /// Operations that must still be sent to their slot's current master.
    pub(super) unsent: BTreeSet<(SlotId, OpId)>,
    pub(super) bulk: BTreeMap<OpId, BulkOp<T>>,
    pub(super) replays: Replays,
    pub(super) next_op: u64,
    pub(super) next_stream: u64,
    /// Something has changed that may unblock claims or unsent operations.
    pub(super) retry_pending: bool,
    /// When the timers were last checked.
    pub(super) advanced_at: Option<Tick>,
}

/// The operations that await their reply.
pub(super) type Ops<T> = IdMap<OpId, Op<T>>;

/// The maximum number of operations in progress, those that wait for a lock included. A node has one operation for each
/// glock that it waits for, and has a few thousand tasks.
pub const OPERATIONS_MAX: usize = 1 << 17;

/// An operation that awaits its reply.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Op<T> {
    pub(super) tag: T,
    pub(super) kind: OperationKind,
    pub(super) slot: SlotId,
    /// Whether a master may have applied it or received it in a claim.
    pub(super) sent: bool,
    /// How many times it was sent, to any master.
    pub(super) send_count: u32,
    /// The number of the message in which it was sent last.
    pub(super) number: u64,
    /// Its position in the resource's queue, if the master has reported one.
    pub(super) serial: Option<u64>,
    /// Whether it was under way when the slot's table moved.
    pub(super) moved: bool,
    /// A blocking callback that arrived after the move, and must be repeated after the reply.
    pub(super) blocking: Option<Mode>,
}

/// How many of the pending operations are cancels and unlocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct OpCounts {
    pub(super) cancels: usize,
    pub(super) unlocks: usize,
}

impl OpCounts {
    #[inline]
    pub(super) const fn add(&mut self, kind: &OperationKind, by: isize) {
        if is_cancel(kind) {
            self.cancels = self.cancels.wrapping_add_signed(by);
        } else if matches!(kind, OperationKind::Unlock { .. }) {
            self.unlocks = self.unlocks.wrapping_add_signed(by);
        }
    }
}

#[inline]
pub(super) const fn is_cancel(kind: &OperationKind) -> bool {
    match kind {
        OperationKind::Cancel { .. } => true,
        OperationKind::Unlock { flags, .. } => flags.contains(RequestFlags::CANCEL),
        _ => false,
    }
}

/// The maximum number of bulk operations in progress. Each ends a task or a lockspace.
pub const EVERYWHERE_MAX: usize = 4096;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BulkOp<T> {
    pub(super) tag: T,
    pub(super) kind: BulkOperation,
    /// Slots that are not known to have applied the operation.
    pub(super) missing: BTreeSet<SlotId>,
    /// The servers whose reply is outstanding, with the slots and epochs that the reply will cover.
    pub(super) under_way: BTreeMap<ServerId, Vec<(SlotId, Epoch)>>,
    /// Slots that may have applied the operation.
    pub(super) sent: BTreeSet<SlotId>,
    /// The number of locks removed so far.
    pub(super) locks: u64,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Replays {
    /// The replay requests that the caller has received, and has not yet reported as done.
    pub(super) owed: BTreeSet<(LockspaceId, SessionId)>,
    /// The reply to the keepalive in progress may be stale.
    pub(super) outdated: bool,
}

pub(super) fn fail<T: Tag>(tag: T, failure: Failure, out: &mut Vec<Action<T>>) {
    let answer = Outcome::Failed(failure);
    out.push(Action::Answer { tag, answer });
}

pub(super) fn report_gone<T: Tag>(
    listeners: impl IntoIterator<Item = T::Listener>,
    out: &mut Vec<Action<T>>,
) {
    let listeners = Vec::from_iter(listeners);
    if !listeners.is_empty() {
        out.push(Action::Gone(listeners));
    }
}
