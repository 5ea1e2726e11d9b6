//! Summary statistics of the I/O operations in a run of `dlm workload`: rates, latencies, locking costs and errors.

use dlm_admin::nodes::{Errors, Tally};
use serde::{Deserialize, Serialize};

/// The statistics of one node or of all nodes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    /// Successful operations.
    pub ops: u64,
    /// The operations in `ops` whose node was lost before it reported their statistics. The fields below exclude them,
    /// except for `ops_per_s`.
    pub ops_untold: u64,
    /// All of `ops`, per second of the run.
    pub ops_per_s: f64,
    /// The median latency in microseconds.
    pub p50_us: u64,
    /// The 90th percentile.
    pub p90_us: u64,
    /// The 99th percentile.
    pub p99_us: u64,
    /// The 99.9th percentile.
    pub p999_us: u64,
    pub max_us: u64,
    /// Times an operation restarted from its current position.
    pub retries: u64,
    /// The most consecutive retries of one operation that transferred no data, if the policy does not limit them.
    #[serde(default)]
    pub retries_in_a_row: u64,
    pub trylock_failed: u64,
    /// Times locks were dropped and taken again in order.
    pub lock_cycles: u64,
    /// The highest number of lock cycles in one operation.
    pub lock_cycles_max: u32,
    /// Operations that used a bounce buffer.
    pub bounced: u64,
    /// Operations that reached a limit of their locking policy, such as on retries, and finished on a fallback path.
    pub fallbacks: u64,
    pub interrupted: u64,
    /// Lock operations sent and callbacks received by all tasks, per operation.
    pub lock_messages_per_op: f64,
    /// Pages found with wrong contents during the run.
    pub data_errors: Errors,
    /// Operations that failed, were short, or broke their policy's bound.
    pub io_errors: Errors,
    /// The cumulative distribution: a latency in microseconds, and the number of operations at or below it.
    pub latency_us: Vec<(u64, u64)>,
}

impl Summary {
    /// Summarizes the counters that nodes reported. `ops_untold` counts further operations that have no statistics.
    #[must_use]
    pub fn of(tally: &Tally, ops_untold: u64, elapsed_us: u64) -> Self {
        let latency = &tally.latency_us;
        let ops = tally.ops + ops_untold;
        Self {
            ops,
            ops_untold,
            ops_per_s: rounded(ratio(ops as f64 * 1e6, elapsed_us as f64), 1),
            p50_us: latency.percentile(50.0),
            p90_us: latency.percentile(90.0),
            p99_us: latency.percentile(99.0),
            p999_us: latency.percentile(99.9),
            max_us: latency.max(),
            retries: tally.retries,
            retries_in_a_row: tally.retries_in_a_row,
            trylock_failed: tally.trylock_failed,
            lock_cycles: tally.lock_cycles,
            lock_cycles_max: tally.lock_cycles_max,
            bounced: tally.bounced,
            fallbacks: tally.fallbacks,
            interrupted: tally.interrupted,
            lock_messages_per_op: rounded(ratio(tally.lock_messages as f64, tally.ops as f64), 2),
            data_errors: tally.data_errors.clone(),
            io_errors: tally.io_errors.clone(),
            latency_us: latency.cumulative().collect(),
        }
    }
}

/// Returns `of / to`, or 0 if `to` is not positive.
#[must_use]
pub fn ratio(of: f64, to: f64) -> f64 {
    if to > 0.0 { of / to } else { 0.0 }
}

/// Rounds to `digits` decimal places, to keep noise out of the saved JSON.
#[must_use]
pub fn rounded(value: f64, digits: i32) -> f64 {
    let scale = 10_f64.powi(digits);
    (value * scale).round() / scale
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operations_without_statistics_count_only_in_the_total_and_the_rate() {
        let mut tally = Tally {
            ops: 4,
            lock_messages: 10,
            ..Tally::default()
        };
        for us in [10, 20, 30, 4000] {
            tally.latency_us.record(us);
        }
        let summary = Summary::of(&tally, 6, 2_000_000);
        assert_eq!((summary.ops, summary.ops_untold), (10, 6));
        assert!((summary.ops_per_s - 5.0).abs() < 1e-9);
        assert!((summary.lock_messages_per_op - 2.5).abs() < 1e-9);
        assert_eq!((summary.p50_us, summary.max_us), (20, 4000));
        assert_eq!(summary.latency_us.last(), Some(&(4000, 4)));
        assert_eq!(Summary::of(&Tally::default(), 0, 0), Summary::default());
    }
}
