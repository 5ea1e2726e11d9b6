//! Searches the cluster's wait-for graph for cycles (deadlocks) periodically, to report them to *watchers*: clients
//! that stream live events with `Inspect.Watch`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use glockwork_proto::{render, wire};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::sleep;
use tonic::Status;
use tracing::debug;

use super::Look;
use super::graph::{Scope, confirmed};
use super::processes::mark_doubted;
use super::search::somebody_waits_somewhere;
use crate::limits::{CYCLES_EVERY, REPORT_WAIT_MAX, SEARCH_PAUSE_FACTOR, SECOND_LOOK_AFTER};

/// Gives a watcher the cycles that the latest search found.
pub(super) type CycleReceiver = watch::Receiver<Arc<Vec<wire::Cycle>>>;

/// The longest pause between two searches.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// A search shared by all of a server's watchers. It runs only while there is a watcher.
#[derive(Debug, Default)]
pub(super) struct Cycles {
    latest: watch::Sender<Arc<Vec<wire::Cycle>>>,
    is_running: Mutex<bool>,
}

impl Cycles {
    /// Subscribes a watcher, and starts the search if necessary.
    pub(super) fn watch<L: Look>(self: &Arc<Self>, look: &L) -> CycleReceiver {
        let mut is_running = self.is_running.lock();
        let latest = self.latest.subscribe();
        if !*is_running {
            *is_running = true;
            tokio::spawn(Arc::clone(self).search(look.clone()));
        }
        latest
    }

    /// Searches repeatedly, with a longer pause after a more expensive search.
    async fn search<L: Look>(self: Arc<Self>, look: L) {
        loop {
            let started = Instant::now();
            match cycles(&look).await {
                Ok(cycles) => {
                    let changed = |latest: &mut Arc<Vec<wire::Cycle>>| {
                        let differs = !same_cycles(latest, &cycles);
                        if differs {
                            *latest = Arc::new(cycles);
                        }
                        differs
                    };
                    self.latest.send_if_modified(changed);
                }
                Err(why) => debug!(%why, "cannot take a snapshot of the locks"),
            }
            let waited = SECOND_LOOK_AFTER + 2 * REPORT_WAIT_MAX;
            let cost = started.elapsed().saturating_sub(waited);
            sleep(CYCLES_EVERY.max(cost * SEARCH_PAUSE_FACTOR).min(PAUSE_MAX)).await;
            let mut is_running = self.is_running.lock();
            if self.latest.receiver_count() == 0 {
                *is_running = false;
                self.latest.send_replace(Arc::default());
                return;
            }
        }
    }
}

async fn cycles<L: Look>(look: &L) -> Result<Vec<wire::Cycle>, Status> {
    if !somebody_waits_somewhere(look, CYCLES_EVERY, true).await? {
        return Ok(Vec::new());
    }
    let found = confirmed(look, &Scope::waits("")).await?;
    let mut cycles = render::cycles(&found.graph, &found.reports, &found.names);
    for cycle in &mut cycles {
        mark_doubted(&mut cycle.edges, &found.doubted);
    }
    Ok(cycles)
}

/// A task's session and owner.
type TaskId = (u64, u64);

/// Identifies a cycle regardless of its age and of which edge is listed first: each edge's waiter, holder, lockspace
/// and resource, sorted.
type Identity = Vec<(TaskId, TaskId, String, Vec<u8>)>;

fn identity(cycle: &wire::Cycle) -> Identity {
    let task = |task: &Option<wire::GraphTask>| {
        let task = task.as_ref();
        task.map_or((0, 0), |task| (task.session, task.owner))
    };
    let edges = cycle.edges.iter().map(|edge| {
        let (waiter, holder) = (task(&edge.waiter), task(&edge.holder));
        (waiter, holder, edge.lockspace.clone(), edge.name.to_vec())
    });
    let mut identity: Identity = edges.collect();
    identity.sort_unstable();
    identity
}

fn same_cycles(a: &[wire::Cycle], b: &[wire::Cycle]) -> bool {
    a.len() == b.len() && missing(a, b).is_empty()
}

/// Returns the cycles in `all` that are not in `others`.
pub(super) fn missing(all: &[wire::Cycle], others: &[wire::Cycle]) -> Vec<wire::Cycle> {
    let others: BTreeSet<Identity> = others.iter().map(identity).collect();
    let missing = all
        .iter()
        .filter(|cycle| !others.contains(&identity(cycle)));
    missing.cloned().collect()
}

#[cfg(test)]
mod tests {
    use std::slice::from_ref;

    use super::*;

    fn edge(waiter: u64, holder: u64, waited_us: u64) -> wire::GraphEdge {
        let task = |session| {
            Some(wire::GraphTask {
                session,
                ..wire::GraphTask::default()
            })
        };
        wire::GraphEdge {
            waiter: task(waiter),
            holder: task(holder),
            waited_us,
            ..wire::GraphEdge::default()
        }
    }

    fn cycle(edges: &[(u64, u64, u64)]) -> wire::Cycle {
        let edges = edges.iter();
        let edges = edges.map(|&(waiter, holder, us)| edge(waiter, holder, us));
        wire::Cycle {
            edges: edges.collect(),
        }
    }

    #[test]
    fn cycle_identity_ignores_first_edge_and_age() {
        let now = cycle(&[(1, 2, 100), (2, 1, 90)]);
        let later = cycle(&[(2, 1, 190), (1, 2, 200)]);
        let other = cycle(&[(1, 3, 100), (3, 1, 90)]);
        assert!(same_cycles(from_ref(&now), from_ref(&later)));
        assert!(!same_cycles(from_ref(&now), from_ref(&other)));
        assert_eq!(missing(&[later, other.clone()], &[now]), [other]);
    }
}
