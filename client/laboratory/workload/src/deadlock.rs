//! Detects a deadlock among the I/O tasks that `dlm workload` runs on the nodes, and breaks it by interrupting them.

use std::sync::Arc;
use std::time::Duration;

use dlm_admin::graph::text;
use dlm_admin::inspect;
use glockwork_runs::{Deadlock, Event, EventKind};
use tokio::time::{sleep, timeout};

use crate::shared::{ANSWER_MAX, Shared};

/// The interval between checks of the lock graph.
const POLL_EVERY: Duration = Duration::from_millis(300);
/// Only the direct I/O policy `Block` is expected to deadlock. Under other policies, the lock graph is checked only
/// after no operation has completed for this long.
const SUSPICIOUS: Duration = Duration::from_secs(2);

/// Waits for a deadlock, then tells all nodes to interrupt their tasks.
pub(crate) async fn watch(shared: Arc<Shared>, keeps: bool) {
    find(&shared, keeps).await;
    stop(&shared).await;
}

/// Waits for a deadlock, and records it. Never returns if `keeps` is set, which leaves the deadlock in place for
/// inspection.
pub(crate) async fn find(shared: &Shared, keeps: bool) {
    loop {
        sleep(POLL_EVERY).await;
        let idle = shared.state().last_progress.elapsed();
        if !shared.config.policy.may_deadlock() && idle < SUSPICIOUS {
            continue;
        }
        let asking = inspect::graph_of(&shared.servers, &shared.lockspace);
        let Ok(Ok(graph)) = timeout(ANSWER_MAX, asking).await else {
            // Some scenarios stop the servers on purpose.
            continue;
        };
        let Some(cycle) = graph.proven().next() else {
            continue;
        };
        let (at_us, edges) = (shared.now_us(), text::cycle(&graph, cycle));
        let waits = edges.len();
        shared.state().deadlock = Some(Deadlock { at_us, edges });
        shared.state().graph = Some(graph);
        let fate = if keeps {
            "is kept until Ctrl-C; dlm graph shows it"
        } else {
            "is broken up"
        };
        let said = format!("a cycle of {waits} waits, which {fate}");
        shared.record(Event::of_all(at_us, EventKind::Deadlock, said));
        if keeps {
            std::future::pending::<()>().await;
        }
        return;
    }
}

/// Tells all nodes to stop, and their tasks to give up waiting for locks. An unreachable node is skipped: it has
/// died, or will stop by itself when the run's time is up.
pub(crate) async fn stop(shared: &Shared) {
    let handles = shared.state().handles.clone();
    for (handle, _) in handles {
        if let Err(error) = handle.stop(shared.run, true).await {
            tracing::debug!(target: "dlm_client::workload::deadlock", %error, "cannot stop a node's workload");
        }
    }
}
