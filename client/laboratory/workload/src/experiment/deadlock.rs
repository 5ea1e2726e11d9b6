//! Describes a deadlock in the lock servers' wait-for graph, for the output of the experiment.

use std::collections::BTreeSet;

use dlm_admin::graph::{Edge, GraphSnapshot, svg, text};
use dlm_locks::Role;
use serde::Serialize;

/// One edge of a deadlock cycle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct EdgeReport {
    /// The task that waits.
    pub waiter: String,
    /// The task that blocks it.
    pub holder: String,
    pub resource: String,
    /// The mode the waiter wants.
    pub wants: String,
    /// The mode the holder has.
    pub holds: String,
    /// The purpose of the hold: `operation`, `pin` or `fault`.
    pub role: &'static str,
    /// How many pages the holder has pinned in memory under the lock.
    pub pins: u32,
    /// How long the waiter has waited, in microseconds.
    pub waited_us: u64,
}

/// A deadlock whose edges were the same in two samples.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Deadlock {
    /// The edges of the cycle. Each edge's holder is the next edge's waiter.
    pub edges: Vec<EdgeReport>,
    /// The cycle as readable text.
    pub text: String,
    /// The whole graph as a picture.
    pub svg: String,
}

impl Deadlock {
    /// Returns the graph's deadlock that spans the most nodes.
    pub(super) fn widest(graph: &GraphSnapshot) -> Option<Self> {
        let sessions = |&cycle: &usize| {
            let sessions = graph.cycle(cycle).map(|edge| edge.waiter.session);
            BTreeSet::from_iter(sessions).len()
        };
        let cycle = graph.proven().max_by_key(sessions)?;
        let mut lines = text::explain(graph, cycle);
        if lines.is_empty() {
            lines = text::cycle(graph, cycle);
        }
        let lines: Vec<String> = lines.iter().map(|line| format!("     {line}")).collect();
        Some(Self {
            edges: graph.cycle(cycle).map(report).collect(),
            text: lines.join("\n"),
            svg: svg::render(graph),
        })
    }
}

fn report(edge: &Edge) -> EdgeReport {
    EdgeReport {
        waiter: edge.waiter.to_string(),
        holder: edge.holder.to_string(),
        resource: edge.object.to_string(),
        wants: edge.wants.to_string(),
        holds: edge.holds.to_string(),
        role: match edge.role {
            Role::Operation => "operation",
            Role::Pin => "pin",
            Role::Fault => "fault",
        },
        pins: edge.pins,
        waited_us: edge.waited_us,
    }
}
