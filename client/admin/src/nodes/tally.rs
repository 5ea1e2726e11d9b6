//! The counters of a *workload*, an I/O stress test on filesystem nodes: for one task, one node or the cluster.

use serde::{Deserialize, Serialize};

use super::latencies::Latencies;

/// How many errors are described in full. The rest are only counted.
const DESCRIBED_MAX: usize = 5;

/// Errors of one kind: how many, and what the first few were.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Errors {
    pub count: u64,
    /// The first few, a line each.
    pub first: Vec<String>,
}

impl Errors {
    /// Records an error.
    pub fn note(&mut self, describe: impl FnOnce() -> String) {
        self.count += 1;
        if self.first.len() < DESCRIBED_MAX {
            self.first.push(describe());
        }
    }

    /// Adds the errors of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.count += other.count;
        let room = DESCRIBED_MAX - self.first.len().min(DESCRIBED_MAX);
        self.first.extend(other.first.iter().take(room).cloned());
    }
}

/// The counters of one run. An operation is one direct I/O (in the `same-file` workload, also a buffered one) whose
/// buffer is a mapped file. The memory writes, checks and preparatory I/O around it are neither counted nor timed, but
/// their errors are counted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    /// Successful operations.
    pub ops: u64,
    /// Their latencies, in microseconds.
    pub latency_us: Latencies,
    /// How many times an I/O was restarted from its current position.
    pub retries: u64,
    pub trylock_failed: u64,
    /// The number of *lock cycles*, in which a task drops its locks and takes them again in order.
    pub lock_cycles: u64,
    /// The highest number of lock cycles in one operation.
    pub lock_cycles_max: u32,
    /// Operations that used a bounce buffer.
    pub bounced: u64,
    /// Operations that reached a limit of their locking policy, such as on retries, and finished on a fallback path.
    pub fallbacks: u64,
    /// Operations that were interrupted.
    pub interrupted: u64,
    /// Pages with wrong contents.
    pub data_errors: Errors,
    /// I/O that failed or was short, and operations that exceeded their policy's limit.
    pub io_errors: Errors,
    /// Lock operations sent and callbacks received by the whole node during the run.
    pub lock_messages: u64,
    /// How long it ran, in microseconds.
    pub elapsed_us: u64,
    /// The most consecutive retries of one operation that transferred no data, if the policy does not limit them.
    pub retries_in_a_row: u64,
}

impl Tally {
    /// Adds the counters of another task or node that ran concurrently.
    pub fn merge(&mut self, other: &Self) {
        self.ops += other.ops;
        self.latency_us.merge(&other.latency_us);
        self.retries += other.retries;
        self.trylock_failed += other.trylock_failed;
        self.lock_cycles += other.lock_cycles;
        self.lock_cycles_max = self.lock_cycles_max.max(other.lock_cycles_max);
        self.bounced += other.bounced;
        self.fallbacks += other.fallbacks;
        self.interrupted += other.interrupted;
        self.data_errors.merge(&other.data_errors);
        self.io_errors.merge(&other.io_errors);
        self.lock_messages += other.lock_messages;
        self.retries_in_a_row = self.retries_in_a_row.max(other.retries_in_a_row);
        self.elapsed_us = self.elapsed_us.max(other.elapsed_us);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_errors_are_counted_and_the_first_few_described() {
        let mut log = Errors::default();
        for i in 0..7 {
            log.note(|| format!("error {i}"));
        }
        let mut sum = Errors {
            count: 1,
            first: vec!["before".into()],
        };
        sum.merge(&log);
        assert_eq!(sum.count, 8);
        assert_eq!(
            sum.first,
            ["before", "error 0", "error 1", "error 2", "error 3"]
        );
    }

    #[test]
    fn merging_adds_the_counts_and_keeps_the_larger_maxima() {
        let one = Tally {
            ops: 3,
            lock_cycles: 4,
            lock_cycles_max: 2,
            elapsed_us: 9,
            ..Tally::default()
        };
        let mut sum = Tally {
            ops: 1,
            lock_cycles: 1,
            lock_cycles_max: 3,
            ..Tally::default()
        };
        sum.merge(&one);
        assert_eq!(
            (
                sum.ops,
                sum.lock_cycles,
                sum.lock_cycles_max,
                sum.elapsed_us
            ),
            (4, 5, 3, 9)
        );
    }
}
