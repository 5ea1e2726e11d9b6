//! The results of one run of the experiment or of the demo's stress test, as `--json` prints them.

use dlm_admin::nodes::{HoldRule, Policy};
use glockwork_runs::outcome::RunOutcome;
use glockwork_runs::{Run, ratio, rounded};
use serde::Serialize;

use super::deadlock::{Deadlock, EdgeReport};
use crate::link_delay::LinkDelay;

/// The results of one workload under one policy.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Figures {
    pub policy: Policy,
    pub deadlocked: bool,
    /// The deadlock: each edge's holder is the next one's waiter.
    pub cycle: Vec<EdgeReport>,
    /// The operations that completed within the run's duration.
    pub ops: u64,
    /// Operations per second, over all nodes.
    pub ops_per_s: f64,
    /// The median latency in microseconds.
    pub p50_us: u64,
    /// The 99th percentile of the latency.
    pub p99_us: u64,
    /// The maximum latency.
    pub max_us: u64,
    /// How many times an operation restarted from its current position.
    pub retries: u64,
    pub trylock_failed: u64,
    /// The number of *lock cycles*, in which a task drops its locks and takes them again in order.
    pub lock_cycles_total: u64,
    /// The maximum number of lock cycles in one operation.
    pub lock_cycles_max: u32,
    /// Operations that copied their data through a private bounce buffer.
    pub bounced: u64,
    /// Operations that reached their policy's limit of retries, and gave up direct I/O.
    pub fallbacks: u64,
    /// All lock operations sent and callbacks received during the run, divided by `ops`.
    pub lock_messages_per_op: f64,
    /// The smallest and the largest fraction of all operations that one node did.
    pub node_share_min_max: [f64; 2],
    /// Pages with wrong contents, found during the run or on the volume afterwards.
    pub data_errors: u64,
    /// Operations that failed, were short, or exceeded their policy's limit.
    pub io_errors: u64,
    /// A sentence for each rule that the run has broken.
    pub errors: Vec<String>,
    pub outcome: RunOutcome,
    /// The total length of the periods of at least a second in which no node completed an operation.
    pub stalled_us: u64,
    /// The highest number of consecutive retries of one operation that transferred no data, if the policy does not
    /// limit retries.
    pub retries_in_a_row: u64,
    /// The rule that the nodes reported during the run. `None` if they did not all have the same.
    pub hold_rule: Option<HoldRule>,
    #[serde(rename = "delay_ms")]
    pub delay: LinkDelay,
    /// The operations that each node completed.
    pub node_ops: Vec<u64>,
    /// The fewest operations of a node divided by the most.
    pub share: f64,
    /// Whether the data was verified, and the run broke no rule. `errors` has the broken rules.
    pub clean: bool,
    #[serde(skip)]
    pub has_reads: bool,
    #[serde(skip)]
    pub deadlock: Option<Deadlock>,
}

impl Figures {
    pub(super) fn of(run: &Run, deadlock: Option<Deadlock>) -> Self {
        let total = &run.total;
        let (observed, node_ops) = (run.observed(), run.ops_in_time());
        let ops = node_ops.iter().sum();
        let is_in_force = |rule: &HoldRule| {
            let mut reported = run.conditions.nodes.values().map(|it| it.get("hold-rule"));
            reported.all(|name| name.is_some_and(|name| name == rule.name()))
        };
        Self {
            policy: run.config.policy,
            deadlocked: run.deadlock.is_some(),
            cycle: deadlock.iter().flat_map(|it| it.edges.clone()).collect(),
            ops,
            ops_per_s: rounded(ratio(ops as f64, observed.length.as_secs_f64()), 1),
            p50_us: total.p50_us,
            p99_us: total.p99_us,
            max_us: total.max_us,
            retries: total.retries,
            trylock_failed: total.trylock_failed,
            lock_cycles_total: total.lock_cycles,
            lock_cycles_max: total.lock_cycles_max,
            bounced: total.bounced,
            fallbacks: total.fallbacks,
            lock_messages_per_op: total.lock_messages_per_op,
            node_share_min_max: shares(&node_ops),
            data_errors: run.data_errors(),
            io_errors: total.io_errors.count,
            errors: run
                .verdict
                .faults
                .iter()
                .map(|it| it.text.clone())
                .collect(),
            outcome: run.outcome(),
            stalled_us: observed.stalled.as_micros() as u64,
            retries_in_a_row: observed.retries_in_a_row,
            hold_rule: HoldRule::ALL.iter().copied().find(is_in_force),
            delay: LinkDelay {
                us: run.config.delay_us.unwrap_or(0),
            },
            node_ops,
            share: rounded(observed.share, 3),
            clean: run.verdict.clean,
            has_reads: run.config.reads_percent > 0,
            deadlock,
        }
    }
}

fn shares(node_ops: &[u64]) -> [f64; 2] {
    let total: u64 = node_ops.iter().sum();
    let share = |ops: Option<&u64>| ratio(ops.copied().unwrap_or(0) as f64, total as f64);
    [node_ops.iter().min(), node_ops.iter().max()].map(|ops| rounded(share(ops), 3))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_fractions_of_all_operations() {
        assert_eq!(shares(&[1, 2, 5]), [0.125, 0.625]);
        assert_eq!(shares(&[0, 0]), [0.0, 0.0]);
    }
}
