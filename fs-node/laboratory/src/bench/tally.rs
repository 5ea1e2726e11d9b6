//! Counts and times the operations of `fs-node bench`. A [`Trial`] is one timed measurement of a benchmark case. It has
//! a [`Tally`] of timings for each filesystem node, and may have another for the baseline (`floor`).

use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use glockwork_workload::runs::outcome::RunOutcome;

use super::BenchError;

/// A benchmark case, measured in trials.
pub(super) struct Case {
    /// The case's label within its scenario.
    pub(super) what: String,
    /// Runs the case for the given time.
    pub(super) trial: Box<dyn FnMut(Duration) -> Result<Trial, BenchError>>,
}

impl Case {
    /// Runs a warm-up trial, which caches the pages and takes the lock.
    pub(super) fn warmed_up(mut self) -> Result<Self, BenchError> {
        (self.trial)(Duration::ZERO)?;
        Ok(self)
    }
}

/// The timings of one node's operations, or of the baseline's.
#[derive(Clone, Debug, Default)]
pub(super) struct Tally {
    /// The total time spent in operations.
    pub(super) took: Duration,
    /// How long each operation took, in nanoseconds. The values saturate at 4.3 s.
    pub(super) latencies: Vec<u32>,
    /// The exact time of the slowest operation.
    pub(super) longest: Duration,
}

impl Tally {
    /// Runs `operation` `count` times in sequence, and times each run.
    pub(super) fn time(
        &mut self,
        count: usize,
        mut operation: impl FnMut(usize) -> Result<(), BenchError>,
    ) -> Result<(), BenchError> {
        let began = Instant::now();
        let mut before = began;
        for number in 0..count {
            operation(number)?;
            let now = Instant::now();
            let took = now - before;
            self.longest = self.longest.max(took);
            let ns = took.as_nanos();
            self.latencies.push(ns.try_into().unwrap_or(u32::MAX));
            before = now;
        }
        self.took += before - began;
        Ok(())
    }

    /// Returns the operations per second.
    pub(super) fn rate(&self) -> f64 {
        self.latencies.len() as f64 / self.took.as_secs_f64().max(f64::EPSILON)
    }

    /// Returns the median latency in microseconds.
    pub(super) fn median_us(&self) -> f64 {
        let mut latencies = self.latencies.clone();
        let middle = latencies.len() / 2;
        match latencies.is_empty() {
            true => 0.0,
            false => f64::from(*latencies.select_nth_unstable(middle).1) / 1000.0,
        }
    }
}

/// One trial of a case.
#[derive(Debug, Default)]
pub(super) struct Trial {
    /// The timings of each node.
    pub(super) nodes: Vec<Tally>,
    /// The baseline: the same work without a node, or by a single node.
    pub(super) floor: Option<Tally>,
    /// How many operations fell back from direct I/O to avoid a deadlock, if the case counts them.
    pub(super) fallbacks: Option<u64>,
    /// Lock requests and callbacks of all nodes, if the case counts them.
    pub(super) lock_messages: Option<u64>,
    /// The most lock cycles in one operation, if the case counts them.
    pub(super) lock_cycles_max: Option<u32>,
    pub(super) deadlocked: bool,
    /// Set if two nodes contended for each other's glocks.
    pub(super) contention: Option<Contention>,
}

/// The result of a trial in which two nodes contended for each other's glocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Contention {
    pub(super) outcome: RunOutcome,
    /// The retries of both nodes.
    pub(super) retries: u64,
    /// The mean time for which a page fault that read from the volume held its glock, if the policy took any.
    pub(super) page_fault_time: Option<Duration>,
}

impl Trial {
    /// Runs a node and its baseline alternately in short batches, so that other load on the host affects both.
    pub(super) fn with_baseline(
        duration: Duration,
        mut floor: impl FnMut(&mut Tally) -> Result<(), BenchError>,
        mut node: impl FnMut(&mut Tally) -> Result<(), BenchError>,
    ) -> Result<Self, BenchError> {
        let (mut baseline, mut node_tally) = (Tally::default(), Tally::default());
        let began = Instant::now();
        loop {
            floor(&mut baseline)?;
            node(&mut node_tally)?;
            if began.elapsed() >= duration {
                break;
            }
        }
        Ok(Self {
            nodes: vec![node_tally],
            floor: Some(baseline),
            ..Self::default()
        })
    }

    pub(super) fn outcome(&self) -> Option<RunOutcome> {
        if self.deadlocked {
            return Some(RunOutcome::Deadlock);
        }
        self.contention.map(|contention| contention.outcome)
    }

    /// Returns the operations per second of all nodes together.
    pub(super) fn rate(&self) -> f64 {
        self.nodes.iter().map(Tally::rate).sum()
    }

    /// Returns the time per operation as a multiple of the baseline's.
    pub(super) fn times_floor(&self) -> Option<f64> {
        let floor = self.floor.as_ref()?;
        Some(match &self.nodes[..] {
            // Compare medians, because other load on the host makes a few operations take a hundred times as long.
            [one] => one.median_us() / floor.median_us().max(f64::EPSILON),
            _ if self.rate() == 0.0 => return None,
            _ => floor.rate() / self.rate(),
        })
    }

    /// Returns the slowest node's operation count as a fraction of the fastest's, if there are several nodes.
    pub(super) fn share(&self) -> Option<f64> {
        let done = || self.nodes.iter().map(|one| one.latencies.len());
        let share = done().min()? as f64 / done().max()?.max(1) as f64;
        (self.nodes.len() > 1).then_some(share)
    }

    /// Returns the fallbacks as a percentage of the nodes' operations.
    pub(super) fn fallbacks_percent(&self) -> Option<f64> {
        self.per_operation(self.fallbacks).map(|part| 100.0 * part)
    }

    pub(super) fn per_operation(&self, count: Option<u64>) -> Option<f64> {
        let done: usize = self.nodes.iter().map(|one| one.latencies.len()).sum();
        Some(count? as f64 / done.max(1) as f64)
    }
}

/// Runs `count` threads concurrently, each repeating one operation for `duration`. Each thread calls `make_operation`
/// with its index to build the operation. The operation's argument is the number of its earlier runs.
pub(super) fn run_concurrently<Work>(
    count: usize,
    duration: Duration,
    make_operation: impl Fn(usize) -> Result<Work, BenchError> + Sync,
) -> Result<Vec<Tally>, BenchError>
where
    Work: FnMut(usize) -> Result<(), BenchError>,
{
    run_concurrently_then(count, duration, make_operation, || (), || ())
}

/// Works like [`run_concurrently`], and calls `at_start` once all operations are built. Calls `at_deadline` before it
/// waits for the threads' last operations.
pub(super) fn run_concurrently_then<Work>(
    count: usize,
    duration: Duration,
    make_operation: impl Fn(usize) -> Result<Work, BenchError> + Sync,
    at_start: impl FnOnce(),
    at_deadline: impl FnOnce(),
) -> Result<Vec<Tally>, BenchError>
where
    Work: FnMut(usize) -> Result<(), BenchError>,
{
    let (stop, ready) = (AtomicBool::new(false), Barrier::new(count + 1));
    let run_thread = |number| {
        let work = make_operation(number);
        ready.wait();
        let mut work = work?;
        let mut tally = Tally::default();
        for done in 0.. {
            tally.time(1, |_| work(done))?;
            // Check after the operation, so that each thread runs it at least once, however late it is scheduled.
            if stop.load(Ordering::Relaxed) {
                break;
            }
        }
        Ok(tally)
    };
    scope(|threads| {
        let spawn = |number| threads.spawn(move || run_thread(number));
        let workers: Vec<_> = (0..count).map(spawn).collect();
        ready.wait();
        at_start();
        sleep(duration);
        stop.store(true, Ordering::Relaxed);
        at_deadline();
        let tallies = workers.into_iter();
        tallies
            .map(|worker| worker.join().unwrap_or(Err(BenchError::Panicked)))
            .collect()
    })
}
