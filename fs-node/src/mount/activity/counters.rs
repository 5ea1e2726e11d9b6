//! Counts a FUSE mount's requests, invalidations and waits by kind.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use fs_node_filesystem::for_mount::Latencies;
use parking_lot::Mutex;

/// Event counts since the volume was mounted. A kind appears with its first event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MountCounters {
    /// Requests of the kernel, by their FUSE names.
    pub requests: Vec<(&'static str, u64)>,
    /// What the daemon made the kernel drop: `pages`, `repair` (pages outdated by a write), `attributes`, `size` or
    /// `names` (dentries).
    pub invalidations: Vec<(&'static str, u64)>,
    /// Waits and their total time: for the `glock` of a file's pages, and for the kernel's `invalidation` of them.
    pub waits: Vec<(&'static str, u64, Duration)>,
    /// Inodes that the kernel knows now.
    pub inodes: u64,
    /// Direct reads and writes that went to the device without a thread of their own.
    pub submitted: u64,
}

#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) requests: Tally,
    pub(crate) invalidations: Tally,
    pub(crate) waits: Tally,
    pub(crate) submitted: AtomicU64,
    pub(crate) latencies: Latencies,
}

#[derive(Default)]
pub(crate) struct Tally(Mutex<BTreeMap<&'static str, (u64, Duration)>>);

impl Tally {
    pub(crate) fn count(&self, kind: &'static str) {
        self.add(kind, Duration::ZERO);
    }

    pub(crate) fn time<T>(&self, kind: &'static str, wait: impl FnOnce() -> T) -> T {
        let since = Instant::now();
        let result = wait();
        self.add(kind, since.elapsed());
        result
    }

    fn add(&self, kind: &'static str, time: Duration) {
        let mut kinds = self.0.lock();
        let sum = kinds.entry(kind).or_default();
        *sum = (sum.0 + 1, sum.1 + time);
    }

    fn read(&self) -> impl Iterator<Item = (&'static str, u64, Duration)> {
        let kinds = self.0.lock().clone();
        kinds.into_iter().map(|(kind, sum)| (kind, sum.0, sum.1))
    }
}

impl Counters {
    pub(crate) fn read(&self, inodes: usize) -> MountCounters {
        let counts = |tally: &Tally| tally.read().map(|(kind, count, _)| (kind, count)).collect();
        MountCounters {
            requests: counts(&self.requests),
            invalidations: counts(&self.invalidations),
            waits: self.waits.read().collect(),
            inodes: inodes as u64,
            submitted: self.submitted.load(Ordering::Relaxed),
        }
    }
}
