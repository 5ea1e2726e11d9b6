//! Counts the retries of a node's direct I/Os while they are still running, and notices livelocks.
//!
//! Under gfs2's hold rule, the policy `nofault` retries without a limit, as the kernel does. An I/O in such a livelock
//! never returns its [`Outcome`](super::Outcome), and no task holds a lock for long, so the lock graph shows nothing
//! either. The I/O therefore reports each retry here, where the laboratory's commands can read it.

use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::filesystem::locked;

/// An I/O counts as livelocked once it has retried for this long without transferring a byte. Shorter series of
/// retries are normal under contention.
pub const LIVELOCK_TIME: Duration = Duration::from_secs(1);

/// The fewest retries in a livelock. A write that ends in our bounded fallback needs two, however slow the link is.
pub const LIVELOCK_RETRIES: u64 = 3;

/// A series of consecutive retries of one I/O, during which the I/O transferred no data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetrySeries {
    pub retries: u64,
    /// The time from the first retry to the last.
    pub length: Duration,
}

impl RetrySeries {
    #[must_use]
    pub fn is_livelock(&self) -> bool {
        self.retries >= LIVELOCK_RETRIES && self.length >= LIVELOCK_TIME
    }
}

impl fmt::Display for RetrySeries {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (retries, seconds) = (self.retries, self.length.as_secs_f64());
        write!(
            f,
            "a direct I/O retried {retries} times in {seconds:.1} s without transferring a byte"
        )
    }
}

/// What a node has counted since the last [`Retries::reset`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RetryCounts {
    /// The retries of all direct I/Os, including I/Os that are still running or were interrupted.
    pub retries: u64,
    /// The series with the most retries, among the I/Os that had no limit on their retries.
    pub longest: RetrySeries,
    /// How many times `nofault` faulted in a page that was not cached.
    pub page_faults: u32,
    /// The total time for which those page faults held their glock.
    pub page_fault_time: Duration,
}

/// The retry counts of one node.
#[derive(Debug, Default)]
pub struct Retries {
    counts: Mutex<RetryCounts>,
    is_limited: AtomicBool,
}

impl Retries {
    #[must_use]
    pub fn counts(&self) -> RetryCounts {
        *locked(&self.counts)
    }

    /// Prepares for a new run: clears the counts, and undoes [`Self::end_livelocks`].
    pub fn reset(&self) {
        *locked(&self.counts) = RetryCounts::default();
        self.is_limited.store(false, Ordering::Relaxed);
    }

    /// Makes each I/O that retries without a limit take the bounded fallback at its next retry. The I/O then completes
    /// normally, so a run can end on time and still verify all of its data.
    pub fn end_livelocks(&self) {
        self.is_limited.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_limited(&self) -> bool {
        self.is_limited.load(Ordering::Relaxed)
    }

    pub(super) fn count_retry(&self) {
        locked(&self.counts).retries += 1;
    }

    pub(super) fn count_page_fault(&self, took: Duration) {
        let mut counts = locked(&self.counts);
        counts.page_faults = counts.page_faults.saturating_add(1);
        counts.page_fault_time += took;
    }
}

/// Follows the current [`RetrySeries`] of an I/O that has no limit on its retries.
#[derive(Debug, Default)]
pub(super) struct LivelockWatch {
    began: Option<Instant>,
    series: RetrySeries,
}

impl LivelockWatch {
    /// Counts a retry, and logs a warning when the series becomes a livelock.
    pub(super) fn retried(&mut self, node: &Retries, inode: u64) {
        let was_livelock = self.series.is_livelock();
        self.series = RetrySeries {
            retries: self.series.retries + 1,
            length: self.began.get_or_insert_with(Instant::now).elapsed(),
        };
        if self.series.is_livelock() && !was_livelock {
            let series = self.series;
            tracing::warn!(
                target: "fs_node::direct_io",
                "livelock on inode {inode:#x}: {series}; under --hold-rule gfs2, it keeps retrying as the kernel does"
            );
        }
        let mut counts = locked(&node.counts);
        if self.series.retries > counts.longest.retries {
            counts.longest = self.series;
        }
    }

    /// Ends the series, because the I/O has transferred bytes.
    pub(super) fn progressed(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_livelock_needs_both_several_retries_and_time() {
        let is_livelock = |retries, ms| {
            let length = Duration::from_millis(ms);
            RetrySeries { retries, length }.is_livelock()
        };
        assert!(is_livelock(3, 1000));
        assert!(!is_livelock(2, 60_000), "that is a slow link");
        assert!(!is_livelock(500, 999), "that is ordinary contention");
    }

    #[test]
    fn progress_ends_a_series_and_the_node_keeps_the_longest() {
        let (node, mut watch) = (Retries::default(), LivelockWatch::default());
        for retries in [2, 5, 3] {
            (0..retries).for_each(|_| watch.retried(&node, 1));
            watch.progressed();
        }
        assert_eq!(node.counts().longest.retries, 5);
        node.end_livelocks();
        node.reset();
        assert_eq!(
            (node.counts(), node.is_limited()),
            (RetryCounts::default(), false)
        );
    }
}
