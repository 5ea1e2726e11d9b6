//! Deadlock detection: the wait-for graph of tasks, and its cycles.
//!
//! The server's lock table knows only sessions. A node, which is a client with one session, caches its locks as glocks
//! and reports which of its tasks hold or await each glock. This module joins both views. The graph is built from plain
//! values, so that the server, tests and the model checker can all use it.
//!
//! [`build`] computes the edges (`deadlock/edges.rs` has the rules) and finds cycles (`deadlock/cycles.rs`). Nodes
//! report at slightly different moments, so a cycle in one graph may be a phantom. Only a real deadlock is stable, so
//! [`confirm`] keeps the cycles whose edges all appear in two graphs.
//!
//! The lock manager always reports deadlocks. If a lockspace sets
//! [`LockspaceOptions::breaks_deadlocks`](crate::LockspaceOptions), the server also picks the [`victim`] of a confirmed
//! cycle and ends its wait with [`Input::EndWait`](crate::Input::EndWait).

mod cycles;
mod edges;
mod ends;
mod model;
#[cfg(test)]
mod tests;
mod victims;

use alloc::collections::BTreeSet;

use crate::ids::{LockspaceId, ResourceName, SessionId, Tick};

pub use edges::QUEUED_EDGES_PER_WAIT_MAX;
pub use model::{
    Edge, GlockReport, Graph, HolderReport, LockView, NodeReport, Queue, Reason, ResourceView,
    Role, Task,
};
pub use victims::{Victim, victim};

/// An edge's identity: waiter, holder, resource and both serials. The waiting time and the pin count may change.
type Identity<'a> = (Task, Task, LockspaceId, &'a ResourceName, u64, u64);

impl Graph {
    /// Removes the waits of dead sessions. They keep their locks until they are fenced, but a fence never waits for a
    /// lock that the dead session requested.
    #[must_use]
    pub fn without_waits_of(mut self, dead: &BTreeSet<SessionId>) -> Self {
        let known = self.edges.len();
        self.edges
            .retain(|edge| !dead.contains(&edge.waiter.session));
        if self.edges.len() < known {
            self.cycles = cycles::cycles(&self.edges, |_| true);
        }
        self
    }
}

impl Edge {
    fn identity(&self) -> Identity<'_> {
        (
            self.waiter,
            self.holder,
            self.lockspace,
            &self.name,
            self.waiter_serial,
            self.holder_serial,
        )
    }
}

/// Works like [`build_at`], for when the time of the views is unknown. For sessions without a report, waiting times are
/// measured up to the latest change in the views, so they may be too short but never too long.
#[must_use]
pub fn build(resources: &[ResourceView], reports: &[NodeReport]) -> Graph {
    let times = resources
        .iter()
        .flat_map(|resource| &resource.locks)
        .map(|lock| lock.since);
    build_at(times.max().unwrap_or_default(), resources, reports)
}

/// Joins the lock table's view, taken at `now`, with the nodes' reports. Skips glocks whose resource is not in the
/// view.
#[must_use]
pub fn build_at(now: Tick, resources: &[ResourceView], reports: &[NodeReport]) -> Graph {
    build_within(now, resources, reports, usize::MAX).0
}

/// Builds like [`build_at`], but stops at about `edges_max` edges, and also returns whether the graph is complete.
/// Resources with few locks come first, so that one crowded resource cannot hide a deadlock elsewhere.
#[must_use]
pub fn build_within(
    now: Tick,
    resources: &[ResourceView],
    reports: &[NodeReport],
    edges_max: usize,
) -> (Graph, bool) {
    let (edges, is_whole) = edges::edges(now, resources, reports, edges_max);
    let cycles = cycles::cycles(&edges, |_| true);
    (Graph { edges, cycles }, is_whole)
}

/// Returns `second` with only those cycles whose edges are all in `first` too, with the same tasks, wait and hold.
///
/// The cycle search runs again on the common edges. So it finds a lasting deadlock even if each graph alone showed a
/// different, transient cycle through its tasks.
#[must_use]
pub fn confirm(first: &Graph, second: &Graph) -> Graph {
    let before: BTreeSet<Identity<'_>> = first.edges.iter().map(Edge::identity).collect();
    let cycles = cycles::cycles(&second.edges, |edge| before.contains(&edge.identity()));
    Graph {
        edges: second.edges.clone(),
        cycles,
    }
}
