//! Counts the benchmark's lock operations and records their latencies.

use std::time::{Duration, Instant};

/// The operations of one or more clients in one timed run.
#[derive(Clone, Debug, Default)]
pub struct Tally {
    /// The number of lock and unlock pairs. The `handoff` scenario counts a grant only if the previous holder was
    /// another client.
    pub(crate) done: u64,
    /// In microseconds. Empty for cached locks.
    pub(crate) latencies: Vec<u32>,
    /// The count of each client.
    pub(crate) shares: Vec<u64>,
}

impl Tally {
    pub fn record(&mut self, since: Instant) {
        self.record_until(since, Instant::now());
    }

    pub fn record_until(&mut self, since: Instant, now: Instant) {
        self.done += 1;
        let us = now.duration_since(since).as_micros();
        self.latencies.push(us.try_into().unwrap_or(u32::MAX));
    }

    pub fn add(&mut self, one: Self) {
        self.done += one.done;
        self.latencies.extend(one.latencies);
        self.shares.push(one.done);
    }

    pub(crate) fn longest(&self) -> Duration {
        let longest = self.latencies.iter().max().copied().unwrap_or_default();
        Duration::from_micros(longest.into())
    }

    /// Returns the median latency in microseconds.
    pub(crate) fn median(&self) -> Option<u32> {
        let mut latencies = self.latencies.clone();
        let middle = latencies.len() / 2;
        (!latencies.is_empty()).then(|| *latencies.select_nth_unstable(middle).1)
    }
}
