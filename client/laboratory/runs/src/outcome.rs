//! Classifies a run of a workload or of the benchmark: did all nodes make progress, did one starve, or did they livelock?
//!
//! `tests/guest/crosswise` applies the same definitions to the kernel's gfs2.

use std::fmt;
use std::time::Duration;

use dlm_admin::nodes::{LIVELOCK_RETRIES, LIVELOCK_TIME};
use serde::Serialize;

use crate::run::Run;

/// A node counts as starved if its operation count is below this fraction of the fastest node's. gfs2's hold times
/// alone can cause a fraction of 0.2 (40 ms against 200 ms).
const STARVATION_SHARE: f64 = 0.1;

/// A node also counts as starved if its fraction is below this, and an operation has taken at least
/// [`STARVATION_WAIT`].
const STARVATION_SHARE_AFTER_WAIT: f64 = 0.25;

/// Five times gfs2's longest hold time.
const STARVATION_WAIT: Duration = Duration::from_secs(1);

/// The outcomes, from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum RunOutcome {
    #[default]
    Progress,
    /// One node completed almost no operations, while another node made progress.
    Starvation,
    /// For at least half of the run, the nodes kept retrying and none completed an operation.
    Livelock,
    /// The lock graph had a cycle.
    Deadlock,
}

impl fmt::Display for RunOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Progress => "progress",
            Self::Starvation => "starvation",
            Self::Livelock => "livelock",
            Self::Deadlock => "deadlock",
        })
    }
}

/// Adds up a run's *stalls*: periods of at least [`LIVELOCK_TIME`] in which no node completed an operation. All times
/// count from the start of the run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Stalls {
    last_operation: Option<Duration>,
    ended: Duration,
}

impl Stalls {
    pub fn operation_completed(&mut self, now: Duration) {
        self.ended += self.current(now);
        self.last_operation = Some(now);
    }

    /// Returns the total length of the stalls until `now`. A run without any operation is one stall, however short.
    #[must_use]
    pub fn total(&self, now: Duration) -> Duration {
        match self.last_operation {
            None => now,
            Some(_) => self.ended + self.current(now),
        }
    }

    fn current(&self, now: Duration) -> Duration {
        let gap = now.saturating_sub(self.last_operation.unwrap_or_default());
        if gap >= LIVELOCK_TIME {
            gap
        } else {
            Duration::ZERO
        }
    }
}

/// What was observed in a run that did not deadlock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Observed {
    pub length: Duration,
    /// See [`Stalls::total`].
    pub stalled: Duration,
    /// The highest number of consecutive retries of one I/O that transferred no data.
    pub retries_in_a_row: u64,
    /// The slowest node's operations divided by the fastest node's.
    pub share: f64,
    pub longest_operation: Duration,
}

impl Observed {
    #[must_use]
    pub fn outcome(&self) -> RunOutcome {
        let has_waited_long = self.longest_operation >= STARVATION_WAIT;
        let share_needed = if has_waited_long {
            STARVATION_SHARE_AFTER_WAIT
        } else {
            STARVATION_SHARE
        };
        if self.stalled >= self.length / 2 && self.retries_in_a_row >= LIVELOCK_RETRIES {
            RunOutcome::Livelock
        } else if self.share < share_needed {
            RunOutcome::Starvation
        } else {
            RunOutcome::Progress
        }
    }
}

impl Run {
    /// Returns how many of the run's intervals lie within its planned duration. A livelocked or starved operation
    /// succeeds as soon as the time is up, and must not count as progress.
    fn intervals_in_time(&self) -> usize {
        self.config.length_us().div_ceil(self.interval_us.max(1)) as usize
    }

    /// Returns the operations that each node completed within the planned duration.
    #[must_use]
    pub fn ops_in_time(&self) -> Vec<u64> {
        let of = |node: &crate::NodeRun| {
            let intervals = node.ops_per_interval.iter().take(self.intervals_in_time());
            intervals.flatten().copied().map(u64::from).sum()
        };
        self.nodes.iter().map(of).collect()
    }

    #[must_use]
    pub fn observed(&self) -> Observed {
        let length = Duration::from_micros(self.config.length_us().min(self.elapsed_us));
        let mut stalls = Stalls::default();
        for at in 0..self.intervals_in_time() {
            let mut ops = self
                .nodes
                .iter()
                .filter_map(|it| *it.ops_per_interval.get(at)?);
            if ops.any(|ops| ops > 0) {
                stalls.operation_completed(Duration::from_micros(at as u64 * self.interval_us));
            }
        }
        Observed {
            length,
            stalled: stalls.total(length),
            retries_in_a_row: self.total.retries_in_a_row,
            share: share(&self.ops_in_time()),
            longest_operation: Duration::from_micros(self.total.max_us),
        }
    }

    #[must_use]
    pub fn outcome(&self) -> RunOutcome {
        match self.deadlock {
            Some(_) => RunOutcome::Deadlock,
            None => self.observed().outcome(),
        }
    }
}

/// Returns the slowest node's operations divided by the fastest node's, or 0 if there were none.
#[must_use]
pub fn share(node_operations: &[u64]) -> f64 {
    let fewest = node_operations.iter().min().copied().unwrap_or(0);
    let most = node_operations.iter().max().copied().unwrap_or(0);
    fewest as f64 / most.max(1) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn only_long_gaps_are_stalls_unless_nothing_completed() {
        let mut stalls = Stalls::default();
        assert_eq!(stalls.total(ms(300)), ms(300));
        for at in [1200, 1300, 2200, 3700] {
            stalls.operation_completed(ms(at));
        }
        assert_eq!(stalls.total(ms(4000)), ms(1200 + 1500));
        assert_eq!(stalls.total(ms(5000)), ms(1200 + 1500 + 1300));
    }

    #[test]
    fn a_stall_without_retries_is_no_livelock_and_unequal_hold_times_are_no_starvation() {
        for (stalled_ms, retries_in_a_row, share, longest_ms, expected) in [
            (4000, 90, 0.0, 4000, RunOutcome::Livelock),
            (4000, 2, 1.0, 4000, RunOutcome::Progress),
            (1500, 90, 0.9, 1500, RunOutcome::Progress),
            (0, 0, 0.2, 1700, RunOutcome::Starvation),
            (0, 0, 0.01, 400, RunOutcome::Starvation),
            (0, 0, 0.2, 200, RunOutcome::Progress),
        ] {
            let observed = Observed {
                length: ms(8000),
                stalled: ms(stalled_ms),
                retries_in_a_row,
                share,
                longest_operation: ms(longest_ms),
            };
            assert_eq!(observed.outcome(), expected, "{observed:?}");
        }
    }
}
