//! Counts the retries of a node's direct I/Os while they are still running, and notices livelocks.
//!
//! Under gfs2's hold rule, the policy `nofault` retries without a limit, as the kernel does. An I/O in such a livelock
//! never returns its [`Outcome`](super::Outcome), and no task holds a lock for long, so the lock graph shows nothing
//! either. The I/O therefore reports each retry here, where the laboratory's commands can read it. A scenario can
//! also set a *trap* here, which pauses tasks at a retry or a lock cycle while a fault is injected.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, Instant};

use dlm_admin::nodes::{IoEvent, LIVELOCK_RETRIES, LIVELOCK_TIME};

use crate::locked;

/// How long a trap lasts unless it is renewed, so that a coordinator's death cannot leave a task paused.
const TRAP_TIME: Duration = Duration::from_millis(500);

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
    trap: Mutex<Trap>,
    trap_changed: Condvar,
}

#[derive(Debug, Default)]
struct Trap {
    /// The event at which tasks pause, and when the trap lapses.
    set: Option<(IoEvent, Instant)>,
    paused_tasks: usize,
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

    /// Sets, renews or removes the trap. Returns whether a task is paused in it.
    pub fn trap(&self, event: Option<IoEvent>) -> bool {
        let mut trap = locked(&self.trap);
        let is_renewal = trap.set.map(|(known, _)| known) == event;
        trap.set = event.map(|event| (event, Instant::now() + TRAP_TIME));
        self.trap_changed.notify_all();
        is_renewal && trap.paused_tasks > 0
    }

    /// Pauses the calling task while there is a trap for `event`.
    pub(super) fn reach(&self, event: IoEvent) {
        let mut trap = locked(&self.trap);
        while let Some((_, until)) = trap.set.filter(|&(wanted, _)| wanted == event)
            && let Some(left) = until.checked_duration_since(Instant::now())
        {
            trap.paused_tasks += 1;
            let waited = self.trap_changed.wait_timeout(trap, left);
            trap = waited.unwrap_or_else(PoisonError::into_inner).0;
            trap.paused_tasks -= 1;
        }
    }

    pub(super) fn count_retry(&self) {
        locked(&self.counts).retries += 1;
        self.reach(IoEvent::Retry);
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
    fn a_trap_pauses_a_task_only_at_its_event_and_lapses_unless_it_is_renewed() {
        let node = Retries::default();
        std::thread::scope(|threads| {
            let task = threads.spawn(|| {
                while !node.is_limited() {
                    node.reach(IoEvent::Retry);
                }
            });
            assert!((0..1000).all(|_| !node.trap(Some(IoEvent::LockCycle))));
            while !node.trap(Some(IoEvent::Retry)) {}
            node.end_livelocks();
            task.join().unwrap();
        });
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
