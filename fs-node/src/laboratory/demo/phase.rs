//! Prepares, starts, monitors and stops one *phase* of `fs-node demo`: all nodes run one direct I/O workload (a
//! *group*) under one locking *policy*. The policy `block` is expected to deadlock. Under gfs2's hold rule,
//! `nofault` is expected to livelock on a slow link.

use std::time::{Duration, Instant};

use dlm_locks::internal::HoldRule;
use fs_node::Policy;
use tokio::time::{MissedTickBehavior, interval};

use super::DemoError;
use super::cluster::Cluster;
use super::deadlock::{self, Deadlock};
use super::progress::Display;
use super::protocol::{Event, NodeProgress, Order};
use crate::laboratory::link_delay::LinkDelay;
use crate::laboratory::outcome::{self, Observed, RunOutcome, Stalls};
use crate::laboratory::workload::expected::ExpectedContents;
use crate::laboratory::workload::layout::Layout;
use crate::laboratory::workload::{Group, Plan};
use dlm_admin::nodes::{Errors, Tally};

/// A run is aborted if no operation completes or retries for this long. No lock is held for even a tenth of this time.
const STALL_MAX: Duration = Duration::from_secs(20);
/// The demo checks for deadlocks if no operation completes for this long.
const STALL_SUSPICIOUS: Duration = Duration::from_secs(2);
/// How often the demo checks the lock graph for cycles.
const GRAPH_CHECK_EVERY: Duration = Duration::from_millis(300);
/// The demo waits up to this many times the phase's length for `block` to deadlock.
const DEADLOCK_WAIT_FACTOR: u32 = 10;
/// The demo waits up to this many times the phase's length for an expected livelock. On a busy host, a node may be
/// descheduled briefly, which lets the other node make progress for one hold time.
const LIVELOCK_WAIT_FACTOR: u32 = 2;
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
    /// The hold rule with which the nodes were started.
    pub(crate) rule: HoldRule,
    /// The one-way link delay while the tasks run.
    pub(crate) delay: LinkDelay,
    /// See [`Plan::crosswise`].
    pub(crate) crosswise: bool,
}

#[derive(Debug, Default)]
pub(crate) struct PhaseResult {
    /// The sum over the nodes.
    pub(crate) tally: Tally,
    /// Each node's operation count. After a livelock, this excludes operations that completed only because the phase
    /// ended.
    pub(crate) node_ops: Vec<u64>,
    /// The contents that each task wrote.
    pub(crate) ledgers: Vec<ExpectedContents>,
    /// The deadlock that ended the phase.
    pub(crate) deadlock: Option<Deadlock>,
    /// Data errors left by the previous phase.
    pub(crate) found: Errors,
    pub(crate) outcome: RunOutcome,
    /// The phase's length, stalls and retries at the moment when its time was up.
    pub(crate) observed: Observed,
}

/// A running phase.
struct RunningPhase<'a> {
    phase: PhasePlan,
    cluster: &'a mut Cluster,
    display: &'a mut Display,
    started: Instant,
    nodes: Vec<NodeProgress>,
    stalls: Stalls,
    /// The observations and each node's operations at the moment when the time was up.
    at_deadline: Option<(Observed, Vec<u64>)>,
    last_progress: Instant,
    last_retry: Instant,
    last_graph_check: Instant,
    /// The nodes have been told to stop.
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
        if !self.delay.is_none() {
            self.delay.apply(cluster.endpoint()).await?;
        }
        cluster.order(|_| Order::Start).await?;
        let now = Instant::now();
        let running = RunningPhase {
            phase: self,
            cluster,
            display,
            started: now,
            nodes: vec![NodeProgress::default(); self.layout.nodes],
            stalls: Stalls::default(),
            at_deadline: None,
            last_retry: now,
            last_progress: now,
            last_graph_check: now,
            ending: false,
            extended: false,
            deadlock: None,
            results: vec![None; self.layout.nodes],
        };
        let mut result = running.run().await?;
        result.found = found;
        if !self.delay.is_none() {
            LinkDelay::NONE.apply(cluster.endpoint()).await?;
        }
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
            crosswise: self.crosswise,
        }
    }

    /// Returns whether this phase is meant to deadlock.
    fn expects_deadlock(&self) -> bool {
        self.policy == Policy::Block && self.group == Group::Cross
    }

    /// Returns whether this phase is meant to livelock.
    fn expects_livelock(&self) -> bool {
        let is_todays_gfs2 = self.policy == Policy::Nofault && self.rule == HoldRule::Gfs2;
        is_todays_gfs2 && self.crosswise && !self.delay.is_none()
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
        let known = self.nodes[node];
        let progress = match event {
            Event::Progress(progress) => progress,
            Event::Result { tally, ledgers } => {
                self.last_progress = Instant::now();
                let ops = tally.ops;
                self.results[node] = Some((tally, ledgers));
                NodeProgress { ops, ..known }
            }
            // Late replies from the previous phase.
            Event::Ready | Event::Prepared { .. } => return,
        };
        if progress.ops > known.ops {
            self.last_progress = Instant::now();
            self.stalls.operation_completed(self.started.elapsed());
        }
        if progress.retries > known.retries {
            self.last_retry = Instant::now();
        }
        self.nodes[node] = progress;
    }

    fn node_ops(&self) -> Vec<u64> {
        self.nodes.iter().map(|node| node.ops).collect()
    }

    /// Returns what has been observed so far. The latencies are not known until the nodes send their results.
    fn observed(&self, elapsed: Duration) -> Observed {
        let retries_in_a_row = self.nodes.iter().map(|node| node.retries_in_a_row).max();
        Observed {
            length: elapsed,
            stalled: self.stalls.total(elapsed),
            retries_in_a_row: retries_in_a_row.unwrap_or(0),
            ..Observed::default()
        }
    }

    async fn tick(&mut self) -> Result<(), DemoError> {
        let (elapsed, stalled) = (self.started.elapsed(), self.last_progress.elapsed());
        self.display.show_progress(&self.progress_line(elapsed));
        if self.deadlock.is_none() && self.is_graph_check_due(stalled) {
            self.check_for_deadlock().await?;
        }
        if stalled > STALL_MAX && self.last_retry.elapsed() > STALL_MAX {
            return Err(self.stall_error().await);
        }
        if !self.ending && self.is_over(elapsed) {
            self.ending = true;
            self.at_deadline = Some((self.observed(elapsed), self.node_ops()));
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

    /// Returns whether the phase's time is up. Extends the phase if an expected deadlock or livelock has not occurred
    /// yet.
    fn is_over(&mut self, elapsed: Duration) -> bool {
        let PhasePlan { policy, length, .. } = self.phase;
        if elapsed < length {
            return false;
        }
        if self.phase.expects_livelock() {
            let has_livelocked = self.observed(elapsed).outcome() == RunOutcome::Livelock;
            return has_livelocked || elapsed >= length * LIVELOCK_WAIT_FACTOR;
        }
        if !self.phase.expects_deadlock() {
            return true;
        }
        let patience = length * DEADLOCK_WAIT_FACTOR;
        if !self.extended {
            self.extended = true;
            self.display.print_line(&format!(
                "{policy}: no deadlock within {} s; continuing for up to {} s",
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
        let node_ops = self.node_ops();
        let ops: u64 = node_ops.iter().sum();
        let retries: u64 = self.nodes.iter().map(|node| node.retries).sum();
        let shown = node_ops.iter().take(NODES_SHOWN_MAX);
        let mut each: Vec<String> = shown.map(u64::to_string).collect();
        each.extend((node_ops.len() > NODES_SHOWN_MAX).then(|| "…".into()));
        let state = if self.ending { ", ending" } else { "" };
        format!(
            "{} {}: {:.1} s, {ops} operations ({}), {retries} retries{state}",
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
        let (observed, ops_in_time) = self.at_deadline.unwrap_or_default();
        result.observed = Observed {
            share: outcome::share(&result.node_ops),
            longest_operation: Duration::from_micros(result.tally.latency_us.max()),
            ..observed
        };
        result.outcome = match result.deadlock {
            Some(_) => RunOutcome::Deadlock,
            None => result.observed.outcome(),
        };
        if result.outcome == RunOutcome::Livelock {
            result.tally.ops = ops_in_time.iter().sum();
            result.node_ops = ops_in_time;
        }
        result
    }
}
