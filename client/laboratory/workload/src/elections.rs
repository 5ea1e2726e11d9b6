//! Adds the lock servers' elections and losses to a run's timeline. Both pause the nodes, so without them a report
//! shows pauses that have no cause. The coordinator polls the cluster's status, and records when it noticed a change.

use std::collections::BTreeMap;
use std::time::Duration;

use dlm_admin::inspect::{self, ClusterStatus};
use glockwork_runs::{Event, EventKind};
use tokio::time::{sleep, timeout};

use crate::shared::{ANSWER_MAX, FAILURES_EVERY, Shared};

const POLL_EVERY: Duration = Duration::from_millis(500);

/// What the last leader has reported.
#[derive(Debug, Default)]
struct Seen {
    /// The Raft term. Every election starts a new one, even if the same server wins again.
    term: Option<u64>,
    /// Each server's process, or `None` if the cluster has declared it lost.
    processes: BTreeMap<u64, Option<u64>>,
}

impl Seen {
    /// Returns the changes since the previous status, each with its server.
    fn update(&mut self, status: &ClusterStatus) -> Vec<(u64, String)> {
        let mut changes = Vec::new();
        for server in &status.servers {
            let (number, process) = (server.server, server.incarnation);
            let report = server.report.as_ref().filter(|_| number == status.server);
            if let Some(term) = report.map(|it| it.term)
                && self.term.replace(term).is_some_and(|known| known < term)
            {
                changes.push((number, format!("it has won the election of term {term}")));
            }
            let known = self.processes.insert(number, process);
            if let Some(known) = known.filter(|&known| known != process) {
                changes.extend(known.map(|_| (number, "the cluster has lost it".into())));
                changes.extend(process.map(|_| (number, "it serves again".into())));
            }
        }
        changes
    }
}

/// Records the changes until the future is dropped.
pub(crate) async fn watch(shared: &Shared) {
    let mut seen = Seen::default();
    loop {
        let status = timeout(ANSWER_MAX, inspect::cluster(&shared.servers)).await;
        // A server that is cut off from the leader knows only the past.
        if let Ok(Ok(status)) = status
            && status.leader == Some(status.server)
        {
            for (server, text) in seen.update(&status) {
                let at_us = shared.now_us();
                shared.record(Event::of_server(at_us, EventKind::Note, server, text));
            }
        }
        sleep(POLL_EVERY).await;
    }
}

impl Shared {
    /// Keeps asking the servers for the sessions that have died, for their leader and for lost servers.
    pub(crate) async fn watch_failures(&self) {
        let sessions = async {
            loop {
                sleep(FAILURES_EVERY).await;
                self.fetch_failures().await;
            }
        };
        tokio::join!(sessions, watch(self));
    }
}
