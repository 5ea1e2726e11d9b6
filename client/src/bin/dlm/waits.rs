//! Fetches the deadlocks and the waits of the lock graph, for commands whose main output is something else.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use dlm_admin::graph::part::LeftOut;
use dlm_admin::graph::{Cycle, Edge, GraphSnapshot, text};
use dlm_admin::inspect::{GraphQuery, InspectError, graph_part};
use dlm_locks::Servers;
use serde::Serialize;
use tokio::time::timeout;

use crate::warning;

/// How long a command waits for the graph. That is enough for two snapshots, even if a server and a session do not
/// reply.
const GRAPH_WAIT_MAX: Duration = Duration::from_secs(4);

/// The maximum number of deadlocks, and of other waits, in `dlm status`.
const STATUS_WAITS_MAX: usize = 10;

/// Shorter waits are not shown. A healthy cluster has many of them, and they are over before the user reads the output.
const WAITED_US_MIN: u64 = 100_000;

/// Fetches the resources that match `pattern`, or else those with a waiter. Warns if that fails.
pub(crate) async fn graph(
    servers: &Servers,
    lockspace: Option<String>,
    pattern: Option<String>,
) -> (GraphSnapshot, LeftOut) {
    let mut query = GraphQuery::default();
    (query.summary, query.waited_for) = (true, pattern.is_none());
    (query.lockspace, query.resource) = (lockspace, pattern);
    let (graph, why) = match timeout(GRAPH_WAIT_MAX, graph_part(servers, &query)).await {
        Ok(Ok(part @ (_, LeftOut::Unsearched))) => (part, LeftOut::Unsearched.complaint()),
        Ok(Ok(part)) => (part, None),
        Ok(Err(InspectError::NotFound { .. } | InspectError::Connect(_))) => Default::default(),
        _ => (
            Default::default(),
            Some("the servers did not send the lock graph; try dlm graph"),
        ),
    };
    if let Some(why) = why {
        warning::say(format_args!("the output is incomplete: {why}"));
    }
    graph
}

/// The part of `dlm status` that says who waits for whom.
#[derive(Default, Serialize)]
pub(crate) struct Waits {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    deadlocks: Vec<Deadlock>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    longest_waits: Vec<Edge>,
    #[serde(skip)]
    has_more: bool,
}

#[derive(Serialize)]
struct Deadlock {
    suspected: bool,
    #[serde(flatten)]
    cycle: Cycle,
}

impl Waits {
    pub(crate) fn of(graph: &GraphSnapshot) -> Self {
        let proven = BTreeSet::from_iter(graph.proven());
        let deadlock = |(at, cycle)| Deadlock {
            suspected: !proven.contains(&at),
            cycle,
        };
        let in_cycles = graph.cycles.iter().flatten().map(|&at| &graph.edges[at]);
        let mut shown = BTreeSet::from_iter(in_cycles.map(|it| (&it.waiter, &it.object)));
        let mut waits = Vec::from_iter(&graph.edges);
        waits.retain(|&it| it.waited_us >= WAITED_US_MIN && shown.insert((&it.waiter, &it.object)));
        waits.sort_by_key(|it| Reverse(it.waited_us));
        Self {
            has_more: waits.len().max(graph.cycles.len()) > STATUS_WAITS_MAX,
            deadlocks: graph
                .rings()
                .enumerate()
                .map(deadlock)
                .take(STATUS_WAITS_MAX)
                .collect(),
            longest_waits: waits.into_iter().take(STATUS_WAITS_MAX).cloned().collect(),
        }
    }

    pub(crate) fn has_deadlock(&self) -> bool {
        self.deadlocks.iter().any(|one| !one.suspected)
    }

    pub(crate) fn text(&self) -> String {
        let cycles = self
            .deadlocks
            .iter()
            .map(|it| (text::title(&it.cycle, it.suspected), &it.cycle.edges));
        let sections = cycles.chain([("longest waits:".into(), &self.longest_waits)]);
        let mut text = String::new();
        for (title, edges) in sections.filter(|(_, edges)| !edges.is_empty()) {
            text += &format!("\n{title}\n");
            text.extend(edges.iter().map(|edge| format!("  {edge}\n")));
        }
        text + if self.has_more {
            "  dlm graph shows more\n"
        } else {
            ""
        }
    }
}
