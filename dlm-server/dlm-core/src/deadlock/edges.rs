//! Computes the edges of the wait-for graph for deadlock detection: which task waits for which. A node is a client with
//! one session. It caches each lock from the server as a glock, which its tasks hold or await in a local queue. A node
//! *reports* if it sends these queues to the server.
//!
//! *On a node that reports*, a task that waits for a glock waits for
//!
//! - every local holder with a conflicting mode;
//! - earlier local waiters with a conflicting mode (the queue is served in order);
//! - everything that blocks the node's lock, if that lock is queued at the server and no earlier local waiter
//!   conflicts;
//! - every local holder, if the node's lock is not queued and no local task conflicts. The waiter is then blocked by a
//!   pending demotion, which precedes later arrivals and waits for all holders.
//!
//! If the node holds its lock and has no local holder, the waiter is not blocked: the node is about to grant the glock
//! or to send a request.
//!
//! *At the server*, a queued lock waits for
//!
//! - every lock that holds a conflicting mode (a converting lock holds its old mode);
//! - its predecessor in the grant order (conversions, then new requests, each FIFO), and other earlier locks that
//!   request a conflicting mode.
//!
//! An edge to another session's lock leads to that session's tasks. If the session reports, these are all its local
//! holders, because a node gives up a mode only when the glock has no holder in any state (an EX lock with an SH holder
//! blocks readers on other nodes). Without holders the node releases the lock by itself, so there is no edge. The
//! exception is a converting lock: the node can release nothing until the conversion ends, so the edge leads to its
//! first local waiter. A session without a report counts as one task per lock owner, and its locks conflict with each
//! other like any others.

use alloc::vec::Vec;

use super::ends::{Blocker, ByNode, LocalQueue, Reported, Waiter};
use super::{Edge, HolderReport, LockView, NodeReport, Queue, Reason, ResourceView, Task};
use crate::ids::{SessionId, Tick};
use crate::mode::Mode;
use crate::resource::queue::ModeSet;

/// The maximum number of edges from one waiter to the waiters ahead of it in the queue. The edges to the nearest
/// waiters are kept. With an edge for every pair, a queue of 1,000 waiters would have half a million edges. No cycle is
/// lost, because each waiter keeps the edge to its nearest predecessor, which has edges to its own predecessors.
pub const QUEUED_EDGES_PER_WAIT_MAX: usize = 8;

/// Returns the edges, ordered by waiter, resource, holder and reason, and whether `max` was enough for all.
pub(super) fn edges(
    now: Tick,
    resources: &[ResourceView],
    reports: &[NodeReport],
    max: usize,
) -> (Vec<Edge>, bool) {
    let mut resources: Vec<&ResourceView> = resources.iter().collect();
    resources.sort_by_key(|resource| resource.locks.len());
    let reported = Reported::new(reports);
    let mut edges = Vec::new();
    for resource in resources {
        let context = ResourceContext {
            now,
            resource,
            reported: &reported,
            max,
        };
        context.local_edges(&mut edges);
        context.server_edges(&mut edges);
    }
    for edge in &mut edges {
        for task in [&mut edge.waiter, &mut edge.holder] {
            task.owner = *reported.firsts.get(task).unwrap_or(&task.owner);
        }
    }
    let is_whole = edges.len() <= max;
    let order = |e: &Edge| {
        (
            e.waiter,
            e.lockspace,
            e.holder,
            e.reason,
            e.waiter_serial,
            e.holder_serial,
        )
    };
    edges.sort_by(|a, b| {
        let by_waiter = (a.waiter, a.lockspace, &a.name).cmp(&(b.waiter, b.lockspace, &b.name));
        by_waiter.then_with(|| order(a).cmp(&order(b)))
    });
    edges.dedup_by(|a, b| a.name == b.name && order(a) == order(b));
    (edges, is_whole)
}

/// The inputs for computing one resource's edges.
struct ResourceContext<'a> {
    now: Tick,
    resource: &'a ResourceView,
    reported: &'a Reported<'a>,
    /// Further waits are skipped once there are more edges than this.
    max: usize,
}

/// For each mode, the ascending indexes of the locks that conflict with it. This makes the cost of a wait proportional
/// to its edges, however long the queues are.
#[derive(Default)]
struct Conflicts {
    holding: [Vec<usize>; Mode::ALL.len()],
    /// Only locks queued ahead of the current one.
    wanting: [Vec<(usize, Blocker)>; Mode::ALL.len()],
    /// All locks queued ahead of the current one.
    before: Vec<(usize, Blocker)>,
}

fn excluded_by(mode: Mode) -> impl Iterator<Item = usize> {
    let excluded = Mode::ALL
        .into_iter()
        .filter(move |&other| !mode.compatible(other));
    excluded.map(|other| other as usize)
}

impl<'a> ResourceContext<'a> {
    fn edge(&self, waiter: Waiter, blocker: Blocker, reason: Reason) -> Edge {
        Edge {
            waiter: waiter.task,
            holder: blocker.task,
            lockspace: self.resource.lockspace,
            name: self.resource.name.clone(),
            wants: waiter.wants,
            holds: blocker.holds,
            reason,
            role: blocker.role,
            pins: blocker.pins,
            waited_us: waiter.waited_us,
            waiter_serial: waiter.serial,
            holder_serial: blocker.serial,
        }
    }

    /// Returns the local queues of this resource's glock, by node.
    fn nodes(&self) -> Option<&'a ByNode<'a>> {
        self.reported
            .queues
            .get(&(self.resource.lockspace, &self.resource.name))
    }

    /// Returns a session's local queue, or `None` if the session has no report.
    fn local_queue(&self, session: SessionId) -> Option<&'a LocalQueue<'a>> {
        const NOBODY: &LocalQueue<'_> = &LocalQueue {
            granted: Vec::new(),
            waiting: Vec::new(),
        };
        let reports = self.reported.sessions.contains(&session);
        reports.then(|| {
            self.nodes()
                .and_then(|nodes| nodes.get(&session))
                .unwrap_or(NOBODY)
        })
    }

    /// Adds the edges between tasks of the same node.
    fn local_edges(&self, edges: &mut Vec<Edge>) {
        for (&session, queue) in self.nodes().into_iter().flatten() {
            for (index, waiting) in queue.waiting.iter().enumerate() {
                if edges.len() > self.max {
                    return;
                }
                let excludes = |other: &&&HolderReport| !other.mode.compatible(waiting.mode);
                let waiter = Waiter::local(session, waiting);
                let before = queue.waiting[..index].iter().rev().filter(excludes);
                let holders = queue.granted.iter().filter(excludes);
                let known = edges.len();
                edges.extend(holders.map(|holder| {
                    self.edge(waiter, Blocker::local(session, holder), Reason::Holds)
                }));
                edges.extend(before.take(QUEUED_EDGES_PER_WAIT_MAX).map(|other| {
                    self.edge(waiter, Blocker::local(session, other), Reason::Queued)
                }));
                if edges.len() == known && self.is_settled(session) {
                    edges.extend(queue.granted.iter().map(|holder| {
                        self.edge(waiter, Blocker::local(session, holder), Reason::Queued)
                    }));
                }
            }
        }
    }

    /// Returns whether the session has a granted lock here that is not converting.
    fn is_settled(&self, session: SessionId) -> bool {
        let mut own = self
            .resource
            .locks
            .iter()
            .filter(|lock| lock.session == session);
        own.next().is_some_and(|lock| lock.queue == Queue::Granted)
    }

    /// Adds the edges of the tasks whose locks are queued at the server.
    fn server_edges(&self, edges: &mut Vec<Edge>) {
        let locks = &self.resource.locks;
        if locks.iter().all(|lock| lock.requested.is_none()) {
            return;
        }
        let mut conflicts = Conflicts::default();
        for (index, lock) in locks.iter().enumerate() {
            for mode in lock.granted.into_iter().flat_map(excluded_by) {
                conflicts.holding[mode].push(index);
            }
        }
        for (index, lock) in locks.iter().enumerate() {
            let Some(wants) = lock.requested else {
                continue;
            };
            let mut blockers = None;
            for waiter in self.tasks_that_wait(lock, wants) {
                if edges.len() > self.max {
                    return;
                }
                let blockers =
                    blockers.get_or_insert_with(|| self.blockers(index, wants, &conflicts));
                edges.extend(
                    blockers
                        .iter()
                        .map(|&(blocker, reason)| self.edge(waiter, blocker, reason)),
                );
            }
            if let Some(blocker) = self.first_waiter_behind(lock, wants) {
                conflicts.before.push((index, blocker));
                excluded_by(wants).for_each(|mode| conflicts.wanting[mode].push((index, blocker)));
            }
        }
    }

    /// Returns the tasks that granting this lock would unblock.
    fn tasks_that_wait(&self, lock: &LockView, wants: Mode) -> Vec<Waiter> {
        let Some(queue) = self.local_queue(lock.session) else {
            let task = Task {
                session: lock.session,
                owner: lock.owner,
            };
            let waited_us = self.now.since(lock.since);
            return Vec::from([Waiter {
                task,
                serial: lock.serial,
                waited_us,
                wants,
            }]);
        };
        let mut before = ModeSet::default();
        let mut waiters = Vec::new();
        for waiting in &queue.waiting {
            if before.admit(waiting.mode) {
                waiters.push(Waiter {
                    wants,
                    ..Waiter::local(lock.session, waiting)
                });
            }
            before.insert(waiting.mode);
        }
        waiters
    }

    /// Returns the blockers of the lock at `index`, which is queued for `wants`.
    fn blockers(&self, index: usize, wants: Mode, conflicts: &Conflicts) -> Vec<(Blocker, Reason)> {
        let locks = &self.resource.locks;
        let counts =
            |other: usize| other != index && !self.is_same_node(&locks[index], &locks[other]);
        let mut blockers = Vec::new();
        for &other in &conflicts.holding[wants as usize] {
            if let Some(held) = locks[other].granted.filter(|_| counts(other)) {
                self.holders_behind(&locks[other], held, &mut blockers);
            }
        }
        if let Some(nearest) = conflicts.before.iter().rfind(|(other, _)| counts(*other)) {
            let further = conflicts.wanting[wants as usize].iter().rev();
            let further = further.filter(|(other, _)| *other < nearest.0 && counts(*other));
            let queued = [nearest]
                .into_iter()
                .chain(further)
                .take(QUEUED_EDGES_PER_WAIT_MAX);
            blockers.extend(queued.map(|&(_, blocker)| (blocker, Reason::Queued)));
        }
        blockers
    }

    /// Appends the tasks that keep a blocking lock in mode `held`.
    fn holders_behind(&self, lock: &LockView, held: Mode, blockers: &mut Vec<(Blocker, Reason)>) {
        let Some(queue) = self.local_queue(lock.session) else {
            blockers.push((Blocker::of_lock(lock, held), Reason::Holds));
            return;
        };
        let blocker = |task: &&HolderReport| {
            let mut blocker = Blocker::local(lock.session, task);
            blocker.holds = held;
            (blocker, Reason::Holds)
        };
        blockers.extend(queue.granted.iter().map(blocker));
        if queue.granted.is_empty() && lock.queue == Queue::Converting {
            blockers.extend(queue.waiting.first().map(blocker));
        }
    }

    /// Returns the first task that granting this queued lock would unblock, or `None` if its node reports no waiter.
    fn first_waiter_behind(&self, lock: &LockView, wanted: Mode) -> Option<Blocker> {
        match self.local_queue(lock.session) {
            None => Some(Blocker::of_lock(lock, wanted)),
            Some(queue) => {
                let first = queue.waiting.first()?;
                Some(Blocker {
                    holds: wanted,
                    ..Blocker::local(lock.session, first)
                })
            }
        }
    }

    /// Returns whether both locks belong to one reporting node. Its local queue then determines the edges.
    fn is_same_node(&self, lock: &LockView, other: &LockView) -> bool {
        lock.session == other.session && self.reported.sessions.contains(&lock.session)
    }
}
