//! Prepares, starts, monitors and stops one *phase* of `fs-node demo`: all nodes run one direct I/O workload (a
//! *group*) under one locking *policy*. The policy `block` is expected to deadlock.

use std::time::{Duration, Instant};

use fs_node::Policy;
use tokio::time::{MissedTickBehavior, interval};

use super::DemoError;
use super::cluster::Cluster;
use super::deadlock::{self, Deadlock};
use super::progress::Display;
use super::protocol::{Event, Order};
use crate::laboratory::workload::expected::ExpectedContents;
use crate::laboratory::workload::layout::Layout;
use crate::laboratory::workload::{Group, Plan};
use dlm_admin::nodes::{Errors, Tally};

/// A run is aborted if no operation completes for this long. No lock is held for even a hundredth of this time.
const STALL_MAX: Duration = Duration::from_secs(20);
/// The demo checks for deadlocks if no operation completes for this long.
const STALL_SUSPICIOUS: Duration = Duration::from_secs(2);
/// How often the demo checks the lock graph for cycles.
const GRAPH_CHECK_EVERY: Duration = Duration::from_millis(300);
/// The demo waits up to this many times the phase's length for `block` to deadlock.
const DEADLOCK_WAIT_FACTOR: u32 = 10;
/// The display's refresh interval.
const TICK: Duration = Duration::from_millis(100);
/// The number of per-node counts shown. More do not fit on a line.
const NODES_SHOWN_MAX: usize = 6;
const READS_PERCENT: u8 = 50;
/// The timeout for the preparation, in which each task fills its own regions of the files.
const PREPARE_WAIT: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug)]
pub(crate) struct PhasePlan {
    pub(crate) policy: Policy,
    pub(crate) group: Group,
    pub(crate) layout: Layout,
    /// The seed of all random choices.
    pub(crate) seed: u64,
    pub(crate) length: Duration,
}

#[derive(Debug, Default)]
pub(crate) struct PhaseResult {
    /// The sum over the nodes.
    pub(crate) tally: Tally,
    /// Operations of each node.
    pub(crate) node_ops: Vec<u64>,
    /// The contents that each task wrote.
    pub(crate) ledgers: Vec<ExpectedContents>,
    /// The deadlock that ended the phase.
    pub(crate) deadlock: Option<Deadlock>,
    /// Data errors left by the previous phase.
    pub(crate) found: Errors,
}

/// A running phase.
struct RunningPhase<'a> {
    phase: PhasePlan,
    cluster: &'a mut Cluster,
    display: &'a mut Display,
    started: Instant,
    ops: Vec<u64>,
    last_progress: Instant,
    last_graph_check: Instant,
    /// The nodes have been ordered to stop.
    ending: bool,
    /// The phase runs beyond its length, because the expected deadlock has not occurred yet.
    extended: bool,
    deadlock: Option<Deadlock>,
    results: Vec<Option<(Tally, Vec<ExpectedContents>)>>,
}

impl PhasePlan {
    /// Runs the phase on the cluster's nodes. Fails if a process dies or the run stalls.
    pub(crate) async fn run(
        self,
        cluster: &mut Cluster,
        display: &mut Display,
    ) -> Result<PhaseResult, DemoError> {
        display.show_progress(&format!("{} {}: preparing", self.policy, self.group));
        let prepare = |node| Order::Prepare {
            policy: self.policy,
            plan: self.plan(node),
        };
        cluster.order(prepare).await?;
        let prepared = cluster.wait_for_all(PREPARE_WAIT, |event| {
            matches!(event, Event::Prepared { .. })
        });
        let mut found = Errors::default();
        for event in prepared.await? {
            if let Event::Prepared { found: errors } = event {
                found.merge(&errors);
            }
        }
        cluster.order(|_| Order::Start).await?;
        let now = Instant::now();
        let running = RunningPhase {
            phase: self,
            cluster,
            display,
            started: now,
            ops: vec![0; self.layout.nodes],
            last_progress: now,
            last_graph_check: now,
            ending: false,
            extended: false,
            deadlock: None,
            results: vec![None; self.layout.nodes],
        };
        let mut result = running.run().await?;
        result.found = found;
        Ok(result)
    }

    const fn plan(&self, node: usize) -> Plan {
        Plan {
            group: self.group,
            layout: self.layout,
            seed: self.seed,
            node: node as u8,
            reads_percent: READS_PERCENT,
            bounded: Plan::bounds(self.policy),
            turns: None,
        }
    }

    /// Returns whether this phase is meant to deadlock.
    fn expects_deadlock(&self) -> bool {
        self.policy == Policy::Block && self.group == Group::Cross
    }
}

impl RunningPhase<'_> {
    async fn run(mut self) -> Result<PhaseResult, DemoError> {
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while self.results.iter().any(Option::is_none) {
            tokio::select! {
                event = self.cluster.next() => {
                    let (node, event) = event?;
                    self.record_event(node, event);
                }
                _ = ticks.tick() => self.tick().await?,
            }
        }
        self.display.clear();
        Ok(self.into_result())
    }

    fn record_event(&mut self, node: usize, event: Event) {
        let ops = match event {
            Event::Progress { ops } => ops,
            Event::Result { tally, ledgers } => {
                self.last_progress = Instant::now();
                let ops = tally.ops;
                self.results[node] = Some((tally, ledgers));
                ops
            }
            // Late replies from the previous phase.
            Event::Ready | Event::Prepared { .. } => return,
        };
        if ops > self.ops[node] {
            self.ops[node] = ops;
            self.last_progress = Instant::now();
        }
    }

    async fn tick(&mut self) -> Result<(), DemoError> {
        let (elapsed, stalled) = (self.started.elapsed(), self.last_progress.elapsed());
        self.display.show_progress(&self.progress_line(elapsed));
        if self.deadlock.is_none() && self.is_graph_check_due(stalled) {
            self.check_for_deadlock().await?;
        }
        if stalled > STALL_MAX {
            return Err(self.stall_error().await);
        }
        if !self.ending && self.is_over(elapsed) {
            self.ending = true;
            self.cluster.order(|_| Order::Finish).await?;
        }
        Ok(())
    }

    fn is_graph_check_due(&self, stalled: Duration) -> bool {
        let suspicious = self.phase.policy == Policy::Block || stalled > STALL_SUSPICIOUS;
        suspicious && self.last_graph_check.elapsed() > GRAPH_CHECK_EVERY
    }

    /// Fetches the lock graph, and breaks any deadlock at once.
    async fn check_for_deadlock(&mut self) -> Result<(), DemoError> {
        let found = deadlock::find(self.cluster.endpoint()).await;
        self.last_graph_check = Instant::now();
        let Some(found) = found.map_err(DemoError::Graph)? else {
            return Ok(());
        };
        self.deadlock = Some(found);
        self.ending = true;
        self.last_progress = self.last_graph_check;
        self.cluster.order(|_| Order::Interrupt).await
    }

    /// Returns whether the time is up. Extends it for `block` if that has not deadlocked yet.
    fn is_over(&mut self, elapsed: Duration) -> bool {
        let PhasePlan { policy, length, .. } = self.phase;
        if elapsed < length {
            return false;
        }
        if !self.phase.expects_deadlock() {
            return true;
        }
        let patience = length * DEADLOCK_WAIT_FACTOR;
        if !self.extended {
            self.extended = true;
            self.display.print_line(&format!(
                "{policy}: no deadlock within {} s; going on for up to {} s",
                length.as_secs(),
                patience.as_secs()
            ));
        }
        elapsed >= patience
    }

    async fn stall_error(&mut self) -> DemoError {
        let graph = deadlock::dump(self.cluster.endpoint()).await;
        self.display.print_line(&graph);
        DemoError::Stuck {
            policy: self.phase.policy,
            group: self.phase.group,
            seconds: STALL_MAX.as_secs(),
        }
    }

    fn progress_line(&self, elapsed: Duration) -> String {
        let ops: u64 = self.ops.iter().sum();
        let shown = self.ops.iter().take(NODES_SHOWN_MAX);
        let mut each: Vec<String> = shown.map(u64::to_string).collect();
        each.extend((self.ops.len() > NODES_SHOWN_MAX).then(|| "…".into()));
        let state = if self.ending { ", ending" } else { "" };
        format!(
            "{} {}: {:.1} s, {ops} operations ({}){state}",
            self.phase.policy,
            self.phase.group,
            elapsed.as_secs_f64(),
            each.join(", "),
        )
    }

    fn into_result(self) -> PhaseResult {
        let mut result = PhaseResult {
            deadlock: self.deadlock,
            ..PhaseResult::default()
        };
        for (tally, ledgers) in self.results.into_iter().flatten() {
            result.node_ops.push(tally.ops);
            result.tally.merge(&tally);
            result.ledgers.extend(ledgers);
        }
        result
    }
}
