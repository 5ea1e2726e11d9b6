//! Collects one filesystem node's progress reports during a run of `dlm workload`, until the node reports its result.
//! If the node loses its session and restarts, the workload is resumed on it. The part of the run that one session
//! performs is recorded as one *life* of the node.

use std::sync::Arc;
use std::time::Duration;

use dlm_admin::nodes::{FoundNode, NodeCallError, NodeHandle, Report};
use glockwork_runs::{EventKind, Life};
use tokio::time::{sleep, timeout};

use crate::shared::Shared;

/// How long to wait for a missing node after the end of the run. Allows time for a lease to expire, for fencing, and
/// for a process to start.
const GRACE: Duration = Duration::from_secs(25);
/// A node counts as missing after this long without a report. A node normally sends ten reports per second.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// The polling interval for a missing node.
const POLL_EVERY: Duration = Duration::from_millis(200);
/// The minimum running time of a node that returns late.
const LAST_PART_US: u64 = 500_000;

/// Collects a started node's reports until the node finishes, or goes missing and does not return in time.
pub(crate) async fn follow(shared: Arc<Shared>, index: usize) {
    let follower = Follower { shared, index };
    follower.begin_life();
    let mut why = follower.watch().await;
    while let Some(reason) = why {
        if !follower.wait_for_return(&reason).await {
            return;
        }
        why = follower.watch().await;
    }
}

struct Follower {
    shared: Arc<Shared>,
    index: usize,
}

impl Follower {
    /// Records the start of a new life: the part of the run that one session of the node performs.
    fn begin_life(&self) {
        let life = Life::new(self.shared.now_us());
        self.with_lives(|lives| lives.push(life));
    }

    fn with_lives<T>(&self, what: impl FnOnce(&mut Vec<Life>) -> T) -> T {
        what(&mut self.shared.state().nodes[self.index].lives)
    }

    fn with_life<T>(&self, what: impl FnOnce(&mut Life) -> T) -> T {
        self.with_lives(|lives| what(lives.last_mut().expect("a life has begun")))
    }

    fn handle(&self) -> (NodeHandle, u64) {
        self.shared.state().handles[self.index].clone()
    }

    /// Records the node's reports. Returns `None` after its result, or else the reason why the reports stopped.
    async fn watch(&self) -> Option<String> {
        let (handle, _) = self.handle();
        let from = self.with_life(|life| life.next_interval());
        let mut reports = match handle.watch(self.shared.run, from).await {
            Ok(reports) => reports,
            Err(error) => return Some(error.to_string()),
        };
        loop {
            match timeout(SILENCE_MAX, reports.next()).await {
                Ok(Ok(Some(Report::Progress(progress)))) => {
                    if progress.ops.iter().any(|&ops| ops > 0) {
                        self.shared.state().last_progress = std::time::Instant::now();
                    }
                    self.with_life(|life| life.progress(&progress));
                }
                Ok(Ok(Some(Report::Ended(result)))) => {
                    let now_us = self.shared.now_us();
                    let mut state = self.shared.state();
                    state.last_result_us = state.last_result_us.max(now_us);
                    state.ledgers.insert(self.index, result.ledgers.clone());
                    drop(state);
                    self.with_life(|life| life.ended(*result));
                    return None;
                }
                Ok(Ok(None)) => return Some("it stopped before the end of the run".into()),
                Ok(Err(error)) => return Some(error.to_string()),
                Err(_) => return Some("it stopped reporting its progress".into()),
            }
        }
    }

    /// Waits until the same process responds again or a new one resumes the workload. Returns false on timeout.
    async fn wait_for_return(&self, why: &str) -> bool {
        let silent_since_us = self.shared.now_us();
        let until = self
            .shared
            .at(Duration::from_micros(self.shared.config.length_us()) + GRACE);
        let mut reported_gone = false;
        let name = &self.shared.config.nodes[self.index];
        loop {
            let listed = self.shared.live_nodes().await;
            let (handle, session) = self.handle();
            let mut nodes = listed.iter().flatten();
            if listed.is_some() && nodes.clone().all(|it| it.session != session) {
                self.shared.note_session_end(self.index, session);
            }
            match nodes.find(|it| it.name == *name) {
                Some(node) if node.session == session && handle.status().await.is_ok() => {
                    if reported_gone {
                        self.shared
                            .node_event(self.index, EventKind::Back, "it responds again");
                    }
                    return true;
                }
                Some(node) if node.session != session => {
                    self.record_loss(silent_since_us, why);
                    if self.start_again(node).await {
                        return true;
                    }
                }
                _ => {}
            }
            if !reported_gone {
                reported_gone = true;
                self.shared.node_event(self.index, EventKind::Gone, why);
            }
            if tokio::time::Instant::now() >= until {
                self.record_loss(silent_since_us, why);
                return false;
            }
            sleep(POLL_EVERY).await;
        }
    }

    /// Ends the node's current life at the time at which its reports stopped, unless it has already ended.
    fn record_loss(&self, at_us: u64, why: &str) {
        self.with_life(|life| {
            if life.is_open() {
                life.lost(at_us, why);
            }
        });
    }

    /// Starts the rest of the workload on a new process. Returns false if the process is not ready.
    async fn start_again(&self, node: &FoundNode) -> bool {
        let Ok(handle) = NodeHandle::new(&node.name, &node.address, self.shared.servers.tls())
        else {
            return false;
        };
        let run = self.shared.run;
        // Even if the time is up, the node runs briefly to prove that it has recovered.
        let left_us = || self.shared.left_us().max(LAST_PART_US);
        let workload = self.shared.workload(self.index, left_us());
        let started = async {
            let found = handle.prepare(&workload).await?;
            self.shared.trace(&handle).await;
            handle.start(run, Some(left_us())).await?;
            Ok::<_, NodeCallError>(found)
        };
        match started.await {
            Ok(found) => {
                let mut state = self.shared.state();
                state.checked.get_or_insert_default().merge(&found);
                state.handles[self.index] = (handle, node.session);
            }
            Err(error) => {
                tracing::debug!(target: "dlm_client::workload::follow", %error, "the node cannot resume the workload yet");
                return false;
            }
        }
        self.begin_life();
        self.shared.node_event(
            self.index,
            EventKind::Back,
            "a new session resumes the workload",
        );
        true
    }
}
