//! Tracks the progress of the tasks that run a stress workload on one node: operations per tenth of a second, and the
//! longest stall. Also stops the tasks, and interrupts their waits for locks to break a deadlock.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use dlm_admin::nodes::{self, INTERVAL_US};
use fs_node_filesystem::Node;
use parking_lot::Mutex;

/// How long an interrupt lasts: enough to reach every waiting task.
const INTERRUPT_FOR: Duration = Duration::from_millis(10);
/// The pause between interrupts: several times the minimum time for which a node keeps a lock.
const INTERRUPT_PAUSE: Duration = Duration::from_millis(100);

/// The state that a node's running tasks share.
#[derive(Debug, Default)]
pub(crate) struct Progress {
    counts: Mutex<Counts>,
    stopping: AtomicBool,
}

/// The longest time without an operation, and when it began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stall {
    pub(crate) length: Duration,
    pub(crate) at: Duration,
}

#[derive(Debug, Default)]
struct Counts {
    started: Option<Instant>,
    /// The run's duration, once it has ended.
    ran: Option<Duration>,
    intervals: Vec<u32>,
    /// When the last operation ended, counted from the start.
    last: Duration,
    stall: Stall,
}

impl Counts {
    fn elapsed(&self) -> Duration {
        let running = || self.started.map_or(Duration::ZERO, |at| at.elapsed());
        self.ran.unwrap_or_else(running)
    }

    fn end_gap(&mut self, now: Duration) {
        let length = now.saturating_sub(self.last);
        if length > self.stall.length {
            self.stall = Stall {
                length,
                at: self.last,
            };
        }
        self.last = now;
    }

    fn count(&mut self, now: Duration) {
        self.end_gap(now);
        let interval = interval(now);
        if self.intervals.len() <= interval {
            self.intervals.resize(interval + 1, 0);
        }
        self.intervals[interval] += 1;
    }

    /// Returns the counts of at most `max` completed intervals, starting at `from`.
    fn intervals(&self, from: u64, max: usize, now: Duration) -> Vec<u32> {
        let over = interval(now) + usize::from(self.ran.is_some());
        let from = usize::try_from(from).unwrap_or(usize::MAX).min(over);
        let to = over.min(from.saturating_add(max));
        let of = |at: usize| self.intervals.get(at).copied().unwrap_or(0);
        (from..to).map(of).collect()
    }
}

fn interval(now: Duration) -> usize {
    (now.as_micros() / u128::from(INTERVAL_US)) as usize
}

impl Progress {
    /// Records the start of the run.
    pub(super) fn start(&self) {
        self.counts.lock().started = Some(Instant::now());
    }

    pub(super) fn count_operation(&self) {
        let mut counts = self.counts.lock();
        let now = counts.elapsed();
        counts.count(now);
    }

    /// Records that all tasks have ended.
    pub(super) fn end(&self) {
        let mut counts = self.counts.lock();
        let now = counts.elapsed();
        counts.end_gap(now);
        counts.ran = Some(now);
    }

    pub(super) fn stopping(&self) -> bool {
        self.stopping.load(Ordering::Acquire)
    }

    /// Returns the longest time without an operation.
    pub(crate) fn stall(&self) -> Stall {
        self.counts.lock().stall
    }

    /// Reports at most `intervals_max` completed intervals, starting at `from`.
    pub(crate) fn report(&self, from: u64, intervals_max: usize) -> nodes::Progress {
        let counts = self.counts.lock();
        let now = counts.elapsed();
        nodes::Progress {
            first: from,
            ops: counts.intervals(from, intervals_max, now),
            elapsed_us: now.as_micros() as u64,
        }
    }

    /// Returns whether all tasks have ended.
    pub(crate) fn ended(&self) -> bool {
        self.counts.lock().ran.is_some()
    }

    /// Makes each task stop after its current operation.
    pub(crate) fn stop(&self) {
        self.stopping.store(true, Ordering::Release);
    }
}

/// Stops the tasks and interrupts their waits, from a thread that exits when they have ended.
///
/// The interrupt repeats, because a task that is between two I/Os may run into the next deadlock. Loads and stores must
/// not be interrupted, so the pauses between interrupts let them get their locks.
pub(crate) fn break_up(node: &Node, progress: &Arc<Progress>) -> JoinHandle<()> {
    progress.stop();
    let (node, progress) = (node.clone(), Arc::clone(progress));
    thread::spawn(move || {
        while !progress.ended() {
            node.interrupt(true);
            thread::sleep(INTERRUPT_FOR);
            node.interrupt(false);
            thread::sleep(INTERRUPT_PAUSE);
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn interval_is_reported_once_it_or_the_run_has_ended() {
        let mut counts = Counts::default();
        for at in [10, 20, 150, 420] {
            counts.count(ms(at));
        }
        assert_eq!(counts.intervals(0, 100, ms(420)), [2, 1, 0, 0]);
        assert_eq!(counts.intervals(1, 2, ms(420)), [1, 0]);
        assert!(counts.intervals(4, 100, ms(420)).is_empty());
        assert!(counts.intervals(9, 100, ms(420)).is_empty());
        counts.ran = Some(ms(430));
        assert_eq!(counts.intervals(3, 100, ms(430)), [0, 1]);
        assert!(counts.intervals(5, 100, ms(430)).is_empty());
    }

    #[test]
    fn longest_stall_is_recorded_with_its_start() {
        let mut counts = Counts::default();
        for at in [10, 20, 150, 160] {
            counts.count(ms(at));
        }
        let found = |length, at| Stall {
            length: ms(length),
            at: ms(at),
        };
        assert_eq!(counts.stall, found(130, 20));
        counts.end_gap(ms(400));
        assert_eq!(
            counts.stall,
            found(240, 160),
            "the stall lasts until the end of the run"
        );
    }
}
