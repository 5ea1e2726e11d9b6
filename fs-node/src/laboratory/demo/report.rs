//! The results of one run of `fs-node demo`: a [`Record`] for one locking policy on one workload *group*. In the group
//! `cross`, the buffers of direct I/O map other files. In `same-file`, they map the file itself or are private.

use fs_node::Policy;
use serde::Serialize;

use super::deadlock::EdgeReport;
use super::phase::PhaseResult;
use crate::laboratory::outcome::RunOutcome;
use dlm_admin::nodes::Errors;

/// The results of one workload under one policy.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(crate) struct Record {
    pub(crate) policy: &'static str,
    pub(crate) deadlocked: bool,
    /// The deadlock: each edge's holder is the next one's waiter.
    pub(crate) cycle: Vec<EdgeReport>,
    pub(crate) ops: u64,
    /// Operations per second, over all nodes.
    pub(crate) ops_per_s: f64,
    /// The median latency in microseconds.
    pub(crate) p50_us: u64,
    /// The 99th percentile of the latency.
    pub(crate) p99_us: u64,
    /// The maximum latency.
    pub(crate) max_us: u64,
    /// How many times an operation restarted from its current position.
    pub(crate) retries: u64,
    pub(crate) trylock_failed: u64,
    /// The number of *lock cycles*, in which a task drops its locks and takes them again in order.
    pub(crate) lock_cycles_total: u64,
    /// The maximum number of lock cycles in one operation.
    pub(crate) lock_cycles_max: u32,
    /// Operations that copied their data through a private bounce buffer.
    pub(crate) bounced: u64,
    /// Operations that reached their policy's limit of retries, and gave up direct I/O.
    pub(crate) fallbacks: u64,
    /// All lock operations sent and callbacks received during the run, divided by `ops`.
    pub(crate) lock_messages_per_op: f64,
    /// The smallest and the largest fraction of all operations that one node did.
    pub(crate) node_share_min_max: [f64; 2],
    /// Pages with wrong contents, found during the run or on the volume afterwards.
    pub(crate) data_errors: u64,
    /// Operations that failed, were short, or exceeded their policy's limit.
    pub(crate) io_errors: u64,
    /// Descriptions of the first few data and I/O errors.
    pub(crate) errors: Vec<String>,
    pub(crate) outcome: RunOutcome,
    /// The total length of the periods of at least a second in which no node completed an operation.
    pub(crate) stalled_us: u64,
    /// The highest number of consecutive retries of one operation that transferred no data, if the policy does not
    /// limit retries.
    pub(crate) retries_in_a_row: u64,
}

impl Record {
    pub(crate) fn new(policy: Policy, result: &PhaseResult) -> Self {
        let tally = &result.tally;
        let seconds = tally.elapsed_us as f64 / 1e6;
        let deadlock = result.deadlock.as_ref();
        let mut record = Self {
            policy: policy.name(),
            deadlocked: deadlock.is_some(),
            cycle: deadlock.map_or_else(Vec::new, |found| found.edges.clone()),
            ops: tally.ops,
            ops_per_s: rounded(ratio(tally.ops as f64, seconds), 1),
            p50_us: tally.latency_us.percentile(50.0),
            p99_us: tally.latency_us.percentile(99.0),
            max_us: tally.latency_us.max(),
            retries: tally.retries,
            trylock_failed: tally.trylock_failed,
            lock_cycles_total: tally.lock_cycles,
            lock_cycles_max: tally.lock_cycles_max,
            bounced: tally.bounced,
            fallbacks: tally.fallbacks,
            lock_messages_per_op: rounded(ratio(tally.lock_messages as f64, tally.ops as f64), 2),
            node_share_min_max: shares(&result.node_ops),
            data_errors: 0,
            io_errors: tally.io_errors.count,
            errors: tally.io_errors.first.clone(),
            outcome: result.outcome,
            stalled_us: result.observed.stalled.as_micros() as u64,
            retries_in_a_row: result.observed.retries_in_a_row,
        };
        record.add_data_errors(&tally.data_errors);
        record
    }

    /// Adds data errors, such as those found after the run.
    pub(crate) fn add_data_errors(&mut self, errors: &Errors) {
        self.data_errors += errors.count;
        self.errors.extend(errors.first.iter().cloned());
    }

    pub(super) fn failed(&self) -> bool {
        let harmless = self.policy == Policy::Block.name();
        self.data_errors > 0 || self.io_errors > 0 || (self.deadlocked && !harmless)
    }
}

/// Summarizes a policy's stress test.
pub(super) fn sentence(record: &Record) -> String {
    let policy = record.policy;
    let operations = counted(record.ops, "operation");
    if record.deadlocked {
        let waits = counted(record.cycle.len() as u64, "wait");
        return format!("{policy}: deadlocked after {operations}, in a cycle of {waits}.");
    }
    if record.outcome == RunOutcome::Livelock {
        let (stalled, retries) = (record.stalled_us as f64 / 1e6, record.retries);
        return format!(
            "{policy}: livelock for {stalled:.1} s; {operations} and {retries} retries."
        );
    }
    if policy == Policy::Block.name() {
        return format!("{policy}: did not deadlock this time; give it more --seconds.");
    }
    let longest = record.max_us as f64 / 1e6;
    let [least, most] = record.node_share_min_max.map(|share| share * 100.0);
    format!(
        "{policy}: {operations}, {} (at most {} in one), {}; each node did {least:.0} to {most:.0} % of the \
         operations; the slowest operation took {longest:.1} s.",
        counted(record.lock_cycles_total, "lock cycle"),
        record.lock_cycles_max,
        counted(record.fallbacks, "fallback"),
    )
}

pub(super) fn counted(count: u64, noun: &str) -> String {
    if count == 1 {
        format!("1 {noun}")
    } else {
        format!("{count} {noun}s")
    }
}

fn ratio(of: f64, to: f64) -> f64 {
    if to > 0.0 { of / to } else { 0.0 }
}

fn rounded(value: f64, digits: i32) -> f64 {
    let scale = 10_f64.powi(digits);
    (value * scale).round() / scale
}

fn shares(node_ops: &[u64]) -> [f64; 2] {
    let total: u64 = node_ops.iter().sum();
    let share = |ops: Option<&u64>| ratio(ops.copied().unwrap_or(0) as f64, total as f64);
    [node_ops.iter().min(), node_ops.iter().max()].map(|ops| rounded(share(ops), 3))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(policy: Policy) -> Record {
        Record {
            policy: policy.name(),
            ops: 10,
            ..Record::default()
        }
    }

    #[test]
    fn every_policy_that_ends_is_summarized_by_cycles_fallbacks_and_shares() {
        for policy in [Policy::Nofault, Policy::TryCycle, Policy::Ordered] {
            let said = sentence(&Record {
                lock_cycles_total: 5,
                lock_cycles_max: 2,
                fallbacks: 1,
                max_us: 310_000,
                node_share_min_max: [0.25, 0.5],
                ..record(policy)
            });
            let rest = "5 lock cycles (at most 2 in one), 1 fallback; each node did 25 to 50 % of the operations; the \
                 slowest operation took 0.3 s.";
            assert_eq!(said, format!("{policy}: 10 operations, {rest}"));
        }
    }

    #[test]
    fn shares_are_fractions_of_all_operations() {
        assert_eq!(shares(&[1, 2, 5]), [0.125, 0.625]);
        assert_eq!(shares(&[0, 0]), [0.0, 0.0]);
    }
}
