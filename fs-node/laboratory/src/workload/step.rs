//! What a task's steps have in common: the kind of call, the clock that times them, and the ways in which they can fail.

use std::time::{Duration, Instant};

use dlm_admin::nodes::Latencies;
use fs_node_filesystem::BusError;

/// Why a worker's operation ended early.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Abort {
    /// The node has interrupted all waits for locks, to end the run.
    Interrupted,
    /// The operation failed; the tally has the reason.
    Failed,
    /// A load or store could not get its page, because the volume failed or the session was lost.
    NoPage,
}

impl From<BusError> for Abort {
    fn from(_: BusError) -> Self {
        Self::NoPage
    }
}

/// The direction of an I/O, and whether it bypasses the page cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Call {
    DirectRead,
    DirectWrite,
    Read,
    Write,
}

/// Divides all of a task's time among its operations. A task also waits for glocks while it prepares a buffer or checks
/// data, and those waits can be the longest. So an operation's latency counts from the end of the previous operation.
#[derive(Debug)]
pub(super) struct Stopwatch {
    last_end: Instant,
    /// The latency of the latest operation. It is not recorded yet, because it may turn out to be the last.
    latest: Option<Duration>,
}

impl Stopwatch {
    pub(super) fn start() -> Self {
        Self {
            last_end: Instant::now(),
            latest: None,
        }
    }

    pub(super) fn lap(&mut self, latencies: &mut Latencies) {
        let began = std::mem::replace(&mut self.last_end, Instant::now());
        if let Some(earlier) = self.latest.replace(self.last_end - began) {
            latencies.record(micros(earlier));
        }
    }

    /// Records the last operation, together with the time after it.
    pub(super) fn stop(&mut self, latencies: &mut Latencies) {
        let last = self.latest.take().unwrap_or_default();
        latencies.record(micros(last + self.last_end.elapsed()));
    }
}

/// Rounds to the nearest microsecond, so that many short operations add up to their time.
fn micros(time: Duration) -> u64 {
    ((time.as_nanos() + 500) / 1000) as u64
}
