//! The inputs and the result of deadlock detection: the lock table's views, the nodes' reports, and the wait-for graph.

use alloc::string::String;
use alloc::vec::Vec;

use crate::flags::RequestFlags;
use crate::ids::{LockId, LockspaceId, Owner, ResourceName, SessionId, Tick};
use crate::mode::Mode;

/// An agent, which holds locks on behalf of programs, gives each `Hold` call an [`Owner`] of its own. Owners whose
/// reported names are equal and contain this text count as one task.
pub(super) const TASK_MARK: &str = " task ";

/// Which of its resource's three queues a lock is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Queue {
    /// Granted, nothing in progress.
    Granted,
    /// Granted in one mode, waiting for another.
    Converting,
    /// Waiting for its first grant.
    Waiting,
}

/// The lock table's view of one lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockView {
    pub session: SessionId,
    /// Its number in that session.
    pub lock: LockId,
    /// The task that asked for it.
    pub owner: Owner,
    pub queue: Queue,
    /// The mode it has; `None` while it waits for its first grant.
    pub granted: Option<Mode>,
    /// The mode it waits for, if it waits.
    pub requested: Option<Mode>,
    /// When it entered its queue.
    pub since: Tick,
    /// A number that changes whenever the lock starts to wait or is granted. Two views of the same wait, or of the same
    /// grant, have equal serials.
    pub serial: u64,
    pub flags: RequestFlags,
}

/// The lock table's view of one resource. Its locks are ordered granted, converting, waiting, each in queue order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResourceView {
    pub lockspace: LockspaceId,
    pub name: ResourceName,
    pub locks: Vec<LockView>,
}

/// The purpose of a glock holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
    /// Held for an operation on the object itself, such as a direct I/O's target.
    Operation,
    /// Held because pages that the glock protects are pinned for an I/O in flight. Pinning a page counts as holding a
    /// lock.
    Pin,
    /// Held or wanted to serve a page fault.
    Fault,
}

/// One local holder of, or waiter for, a glock on a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HolderReport {
    /// Unique among all holders during this node's lifetime.
    pub serial: u64,
    /// The task.
    pub owner: Owner,
    /// The mode it holds or wants.
    pub mode: Mode,
    /// False while it waits.
    pub granted: bool,
    pub role: Role,
    /// How many pages it has pinned.
    pub pins: u32,
    /// How long it has held or waited, in microseconds of the node's own clock.
    pub age_us: u64,
}

/// A node's glock that has holders or waiters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GlockReport {
    pub lockspace: LockspaceId,
    pub name: ResourceName,
    /// Granted holders first, then waiters in the order of the queue.
    pub holders: Vec<HolderReport>,
}

/// A session's report on its tasks. A session without a report counts as one task for each [`Owner`] of its locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeReport {
    pub session: SessionId,
    /// The names of its tasks.
    pub tasks: Vec<(Owner, String)>,
    /// Its glocks in use.
    pub glocks: Vec<GlockReport>,
}

/// A vertex: one task of one session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Task {
    pub session: SessionId,
    /// The task in it; 0 is the session as a whole.
    pub owner: Owner,
}

/// Why one task waits for another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Reason {
    /// The other task holds the resource in a conflicting mode.
    Holds,
    /// The other task is ahead in a FIFO queue. Alternatively, the other task holds the glock and so delays a pending
    /// demotion, which must complete before the waiter is served.
    Queued,
}

/// An edge: `waiter` is blocked until `holder` acts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Edge {
    pub waiter: Task,
    pub holder: Task,
    pub lockspace: LockspaceId,
    pub name: ResourceName,
    /// The requested mode.
    pub wants: Mode,
    /// The blocking mode. Across nodes this is the mode of the other node's lock, which that node cannot give up while
    /// `holder` holds the glock. If `holder` is ahead in the queue, it is the mode that `holder` requested.
    pub holds: Mode,
    pub reason: Reason,
    /// The holder's purpose.
    pub role: Role,
    /// How many pages the holder has pinned.
    pub pins: u32,
    /// How long the waiter has waited, in microseconds.
    pub waited_us: u64,
    /// Serial of the wait. Together with `holder_serial`, it identifies the edge across graphs.
    pub waiter_serial: u64,
    /// Serial of the hold.
    pub holder_serial: u64,
}

/// The joined graph at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Graph {
    /// All edges, ordered by waiter, resource, holder.
    pub edges: Vec<Edge>,
    /// The cycles that were found. Each cycle is a list of indexes into `edges`, in order: the holder of each edge is
    /// the waiter of the next edge, and the holder of the last edge is the waiter of the first.
    pub cycles: Vec<Vec<usize>>,
}
