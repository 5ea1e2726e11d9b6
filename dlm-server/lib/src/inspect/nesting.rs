//! Adds the waits of nested `dlm lock` commands to a wait-for graph. In `dlm lock a -- dlm lock b -- …`, each command
//! has its own session, and the *outer* command holds `a` while the *inner* command waits for `b`. The outer command in
//! effect waits for the inner command, but no lock shows this wait, so a deadlock through both would not appear as a
//! cycle.
//!
//! The outer command may also have started the inner command in the background, without waiting for it. So these edges
//! are only for display, and no request is ever failed because of them.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::deadlock::{self, Edge, Graph, NodeReport, Reason, Task};
use dlm_core::{Owner, SessionId};
use glockwork_proto::Name;
use glockwork_proto::render::Names;
use glockwork_views::graph::nesting;

/// Adds an edge from each outer session to each of its waiting inner sessions, and searches for cycles again.
pub(super) fn add(graph: &mut Graph, reports: &[NodeReport], names: &Names) {
    let outers = BTreeMap::from_iter(reports.iter().filter_map(|it| outer_of(it, names)));
    let (mut added, mut linked) = (Vec::new(), BTreeSet::new());
    for wait in &graph.edges {
        let mut inner = wait.waiter.session;
        while let Some(&outer) = outers.get(&inner)
            && linked.insert(inner)
        {
            let owner = Owner(0);
            let [waiter, holder] = [outer, inner].map(|session| Task { session, owner });
            added.push(Edge {
                waiter,
                holder,
                holds: wait.wants,
                reason: Reason::Queued,
                pins: 0,
                holder_serial: wait.waiter_serial,
                ..wait.clone()
            });
            inner = outer;
        }
    }
    if !added.is_empty() {
        graph.edges.append(&mut added);
        graph.edges.sort_by_key(|edge| edge.waiter);
        // Comparing the graph with itself keeps all edges, and finds the cycles anew.
        *graph = deadlock::confirm(graph, graph);
    }
}

/// Returns the reporting session and its outer session, if it has one. An inner session reports a single task, whose
/// name contains the outer session's id and name. The outer command may use another cluster, where ids mean something
/// else, so the name must match too.
fn outer_of(report: &NodeReport, names: &Names) -> Option<(SessionId, SessionId)> {
    let [(Owner(0), task_name)] = &report.tasks[..] else {
        return None;
    };
    let outer = SessionId(nesting::outer(task_name)?);
    let expected = nesting::within(outer.0, names.sessions.get(&outer)?.as_str());
    (Name::lossy(&expected).as_str() == task_name).then_some((report.session, outer))
}
