//! Finds deadlocks in the lock server's wait-for graph, and describes them for the output of `fs-node demo`.

use std::collections::BTreeSet;
use std::time::Duration;

use dlm_admin::graph::{Edge, GraphSnapshot, svg, text};
use dlm_admin::inspect;
use dlm_locks::{Role, Servers};
use serde::Serialize;
use tokio::time::timeout;

/// The timeout for the lock server's reply. The server waits 0.5 s for a slow node, and samples the graph twice.
const ANSWER_WAIT: Duration = Duration::from_secs(5);

/// One edge of a deadlock cycle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct EdgeReport {
    /// The task that waits.
    pub(crate) waiter: String,
    /// The task that blocks it.
    pub(crate) holder: String,
    pub(crate) resource: String,
    /// The mode the waiter wants.
    pub(crate) wants: String,
    /// The mode the holder has.
    pub(crate) holds: String,
    /// The purpose of the hold: `operation`, `pin` or `fault`.
    pub(crate) role: &'static str,
    /// How many pages the holder has pinned in memory under the lock.
    pub(crate) pins: u32,
    /// How long the waiter has waited, in microseconds.
    pub(crate) waited_us: u64,
}

/// A deadlock whose edges were the same in two samples.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Deadlock {
    /// The edges of the cycle. Each edge's holder is the next edge's waiter.
    pub(crate) edges: Vec<EdgeReport>,
    /// The cycle as readable text.
    pub(crate) text: String,
    /// The whole graph as a picture.
    pub(crate) svg: String,
}

/// Looks for a deadlock, preferring the one that spans the most nodes. Fails with a one-line message if the query
/// fails.
pub(crate) async fn find(endpoint: &str) -> Result<Option<Deadlock>, String> {
    Ok(widest_deadlock(&fetch_graph(endpoint).await?))
}

/// Returns the whole graph as text, or an error message.
pub(crate) async fn dump(endpoint: &str) -> String {
    fetch_graph(endpoint)
        .await
        .map_or_else(|error| error, |graph| text::render(&graph))
}

async fn fetch_graph(endpoint: &str) -> Result<GraphSnapshot, String> {
    let servers = Servers::parse(endpoint).map_err(|error| error.to_string())?;
    match timeout(ANSWER_WAIT, inspect::graph(&servers)).await {
        Ok(answer) => answer.map_err(|error| error.to_string()),
        Err(_) => Err(format!("no reply within {} s", ANSWER_WAIT.as_secs())),
    }
}

fn widest_deadlock(graph: &GraphSnapshot) -> Option<Deadlock> {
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
    Some(Deadlock {
        edges: graph.cycle(cycle).map(report).collect(),
        text: lines.join("\n"),
        svg: svg::render(graph),
    })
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
