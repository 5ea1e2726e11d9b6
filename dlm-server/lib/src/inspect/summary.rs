//! Trims a wait-for graph of locks to a *summary* that a person can read: deadlocks first, then the longest waits.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use dlm_core::deadlock::{Graph, ResourceView};

/// The maximum number of edges in a summary, unless a deadlock needs more.
const EDGES_MAX: usize = 2048;

/// A summary keeps resources without an edge if all resources together have at most this many locks.
const LOCKS_MAX: usize = 1 << 16;

/// How many locks a trimmed summary keeps in each of a resource's queues (granted, converting, waiting).
const QUEUE_MAX: usize = 16;

/// Trims the resources and the graph, and returns whether they were too large.
pub(super) fn cut(resources: &mut Vec<ResourceView>, graph: &mut Graph) -> bool {
    let locks: usize = resources.iter().map(|one| one.locks.len()).sum();
    if graph.edges.len() <= EDGES_MAX && locks <= LOCKS_MAX {
        return false;
    }
    let mut kept = BTreeSet::new();
    graph.cycles.retain(|cycle| {
        let has_room = kept.len() < EDGES_MAX;
        kept.extend(cycle.iter().copied().filter(|_| has_room));
        has_room
    });
    let mut others: Vec<usize> = (0..graph.edges.len())
        .filter(|at| !kept.contains(at))
        .collect();
    others.sort_by_key(|&at| Reverse(graph.edges[at].waited_us));
    others.truncate(EDGES_MAX.saturating_sub(kept.len()));
    kept.extend(others);
    graph.edges = kept.iter().map(|&at| graph.edges[at].clone()).collect();
    let moved: BTreeMap<usize, usize> = kept.into_iter().zip(0..).collect();
    for edge in graph.cycles.iter_mut().flatten() {
        *edge = moved[edge];
    }
    let waited: BTreeSet<_> = graph
        .edges
        .iter()
        .map(|edge| (edge.lockspace, &edge.name))
        .collect();
    resources.retain(|one| waited.contains(&(one.lockspace, &one.name)));
    for resource in resources {
        let queues = resource.locks.chunk_by(|a, b| a.queue == b.queue);
        resource.locks = queues
            .flat_map(|queue| queue.iter().take(QUEUE_MAX))
            .cloned()
            .collect();
    }
    true
}
