//! The two ends of an edge in the wait-for graph for deadlock detection: the waiting task and the blocking task.
//!
//! A node (a client session) may cache a lock, called a glock, and share it among its tasks. The server then cannot see
//! which tasks hold or await the glock, so the node reports them. Without a report, the task is the lock's *owner*: the
//! task number that came with the request, where 0 stands for the whole session.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::model::TASK_MARK;
use super::{HolderReport, LockView, NodeReport, Role, Task};
use crate::ids::{LockspaceId, Owner, ResourceName, SessionId};
use crate::mode::Mode;

/// The local queue of one glock: holders, and waiters in order.
#[derive(Default)]
pub(super) struct LocalQueue<'a> {
    pub(super) granted: Vec<&'a HolderReport>,
    pub(super) waiting: Vec<&'a HolderReport>,
}

pub(super) type ByNode<'a> = BTreeMap<SessionId, LocalQueue<'a>>;

/// All reports, by resource and node.
pub(super) struct Reported<'a> {
    /// The sessions whose tasks are taken from their reports instead of from their locks' owners.
    pub(super) sessions: BTreeSet<SessionId>,
    pub(super) queues: BTreeMap<(LockspaceId, &'a ResourceName), ByNode<'a>>,
    /// The daemon `dlm agent` holds locks for other programs, and gives each `Hold` call an owner number of its own.
    /// Owners count as one task if their names are equal and contain `TASK_MARK`. This maps each such owner to the
    /// first owner with its name.
    pub(super) firsts: BTreeMap<Task, Owner>,
}

impl<'a> Reported<'a> {
    pub(super) fn new(reports: &'a [NodeReport]) -> Self {
        let mut reported = Self {
            sessions: BTreeSet::new(),
            queues: BTreeMap::new(),
            firsts: BTreeMap::new(),
        };
        for report in reports {
            // Only an agent reports a name for owner 0. An agent caches no locks, so each of its locks is held by that
            // lock's owner. For any other session, the report says which tasks hold the lock.
            if report.tasks.iter().all(|(owner, _)| owner.0 != 0) {
                reported.sessions.insert(report.session);
            } else {
                let (session, mut firsts) = (report.session, BTreeMap::new());
                for (owner, name) in report.tasks.iter().filter(|it| it.1.contains(TASK_MARK)) {
                    let (owner, first) = (*owner, *firsts.entry(name).or_insert(*owner));
                    reported.firsts.insert(Task { session, owner }, first);
                }
            }
            for glock in &report.glocks {
                let nodes = reported
                    .queues
                    .entry((glock.lockspace, &glock.name))
                    .or_default();
                let queue = nodes.entry(report.session).or_default();
                for holder in &glock.holders {
                    let part = if holder.granted {
                        &mut queue.granted
                    } else {
                        &mut queue.waiting
                    };
                    part.push(holder);
                }
            }
        }
        reported
    }
}

/// The waiting end of an edge. Its `serial` identifies this wait, so that a later graph can recognize the edge.
#[derive(Clone, Copy)]
pub(super) struct Waiter {
    pub(super) task: Task,
    pub(super) serial: u64,
    pub(super) waited_us: u64,
    pub(super) wants: Mode,
}

/// The blocking end of an edge. `role` is why the task holds the lock, and `pins` counts the pages that it has pinned.
#[derive(Clone, Copy)]
pub(super) struct Blocker {
    pub(super) task: Task,
    pub(super) serial: u64,
    pub(super) holds: Mode,
    pub(super) role: Role,
    pub(super) pins: u32,
}

impl Waiter {
    pub(super) fn local(session: SessionId, holder: &HolderReport) -> Self {
        Self {
            task: Task {
                session,
                owner: holder.owner,
            },
            serial: holder.serial,
            waited_us: holder.age_us,
            wants: holder.mode,
        }
    }
}

impl Blocker {
    pub(super) fn local(session: SessionId, holder: &HolderReport) -> Self {
        Self {
            task: Task {
                session,
                owner: holder.owner,
            },
            serial: holder.serial,
            holds: holder.mode,
            role: holder.role,
            pins: holder.pins,
        }
    }

    /// Derives the blocker from the lock alone, for a session that does not report.
    pub(super) fn of_lock(lock: &LockView, holds: Mode) -> Self {
        Self {
            task: Task {
                session: lock.session,
                owner: lock.owner,
            },
            serial: lock.serial,
            holds,
            role: Role::Operation,
            pins: 0,
        }
    }
}
