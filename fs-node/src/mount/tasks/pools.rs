//! The daemon's thread pools.
//!
//! The thread that reads a request must not block until another thread can take over the reading
//! (`connection/readers.rs`). All other work runs in separate pools, so that waiting jobs cannot occupy the threads
//! that would wake them.
//!
//! A request can wait for a glock for hours, for example until a dead node is fenced, and keeps its thread meanwhile.
//! So the pools for requests are large enough to give each waiting program thread a thread of its own. But one program
//! thread can have thousands of asynchronous reads and writes in flight, so these queue in a *lane* of their file.
//!
//! A thread ends after 10 s without a job. But tokio wakes idle threads in turn, so a pool that gets a steady stream of
//! jobs keeps as many threads as it has ever needed at once. Under constant load, the number of threads therefore
//! rises with each new peak, and falls only in a pause.

use std::collections::{HashMap, VecDeque};
use std::io;
use std::sync::Arc;

use fs_node_filesystem::for_mount::BUDGET;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle, Runtime};

/// The limit for `invalidations`. Further work queues, bounded by the programs that wait for it.
const THREADS_MAX: usize = 512;

/// How many jobs of one lane have a thread. Further jobs queue, bounded by the kernel's limit on requests.
const LANE_THREADS_MAX: usize = 128;

/// The limit for `recalls`. Its jobs do not block, and hundreds of them arrive at once when the node evicts glocks.
const RECALLERS_MAX: usize = 8;

/// The limit for `helpers`. A job in that pool may block on a program's kernel lock, so the job that would unblock it
/// must never have to queue.
const HELPERS_MAX: usize = 1 << 15;

/// Threads that start on demand and end when idle.
struct Threads(Option<Runtime>);

impl Threads {
    fn new(name: &str, threads_max: usize) -> io::Result<Self> {
        let mut builder = Builder::new_current_thread();
        builder.thread_name(name).max_blocking_threads(threads_max);
        Ok(Self(Some(builder.build()?)))
    }

    fn handle(&self) -> &Handle {
        self.0
            .as_ref()
            .expect("the pool has not been dropped")
            .handle()
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // The pool may be dropped by one of its own threads.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// The pool in which a job runs.
#[derive(Clone, Copy)]
pub(crate) enum Pool {
    /// Runs ordinary requests, which may wait for a glock that another node holds.
    Requests,
    /// Runs I/O on files that already have their loan. It has its own threads, because invalidations wait for it.
    Transfers,
    Invalidations,
    Recalls,
    Freeing,
    /// The *helpers* run all work that a request waits for: acquiring a loan, timers, the daemon's system calls on its
    /// own mount, and the FUSE requests that those calls cause.
    Helpers,
}

pub(super) struct Pools {
    requests: Threads,
    transfers: Threads,
    invalidations: Threads,
    recalls: Threads,
    freeing: Threads,
    helpers: Threads,
    pub(super) lanes: Arc<Lanes>,
}

impl Pools {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            requests: Threads::new("mount-request", BUDGET.waiting_threads())?,
            transfers: Threads::new("mount-transfer", BUDGET.waiting_threads())?,
            invalidations: Threads::new("mount-inval", THREADS_MAX)?,
            recalls: Threads::new("mount-recall", RECALLERS_MAX)?,
            freeing: Threads::new("mount-free", 1)?,
            helpers: Threads::new("mount-helper", HELPERS_MAX)?,
            lanes: Arc::default(),
        })
    }

    pub(super) fn handle(&self, pool: Pool) -> &Handle {
        match pool {
            Pool::Requests => self.requests.handle(),
            Pool::Transfers => self.transfers.handle(),
            Pool::Invalidations => self.invalidations.handle(),
            Pool::Recalls => self.recalls.handle(),
            Pool::Freeing => self.freeing.handle(),
            Pool::Helpers => self.helpers.handle(),
        }
    }
}

/// A kind of I/O. A job may wait for a job of another kind, as a read may for a write-back, so each kind has its own
/// lane in each file.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Lane {
    Reads,
    Writes,
    WriteBacks,
    DirectReads,
    DirectWrites,
}

pub(super) type Job = Box<dyn FnOnce() + Send>;

/// The lanes that have a job, by inode number and kind.
#[derive(Default)]
pub(super) struct Lanes(Mutex<HashMap<(u64, Lane), LaneState>>);

#[derive(Default)]
struct LaneState {
    running: usize,
    queue: VecDeque<Job>,
}

impl Lanes {
    /// Returns a job that the caller must run, unless the lane is full. In that case the job runs later, in `pool`.
    pub(super) fn enter(
        self: &Arc<Self>,
        lane: (u64, Lane),
        job: Job,
        pool: &Handle,
    ) -> Option<Job> {
        let mut lanes = self.0.lock();
        let state = lanes.entry(lane).or_default();
        if state.running == LANE_THREADS_MAX {
            state.queue.push_back(job);
            return None;
        }
        state.running += 1;
        Some(self.with_place(lane, job, pool))
    }

    fn with_place(self: &Arc<Self>, lane: (u64, Lane), job: Job, pool: &Handle) -> Job {
        let (lanes, pool) = (Arc::clone(self), pool.clone());
        Box::new(move || {
            let _place = Place { lanes, lane, pool };
            job();
        })
    }
}

/// A running job's place in its lane. Dropping it starts the next job, even after a panic.
struct Place {
    lanes: Arc<Lanes>,
    lane: (u64, Lane),
    pool: Handle,
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut lanes = self.lanes.0.lock();
        let state = lanes.get_mut(&self.lane).expect("the lane has this job");
        if let Some(job) = state.queue.pop_front() {
            drop(lanes);
            self.pool
                .spawn_blocking(self.lanes.with_place(self.lane, job, &self.pool));
        } else if state.running > 1 {
            state.running -= 1;
        } else {
            lanes.remove(&self.lane);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;
    use crate::mount::threads::poll_until;

    #[test]
    fn a_full_lane_delays_only_its_own_jobs() {
        let (lanes, pool) = (Arc::<Lanes>::default(), Threads::new("test", 1).unwrap());
        let enter = |lane| lanes.enter(lane, Box::new(|| {}), pool.handle());
        let full = (1, Lane::Reads);
        let mut running = Vec::from_iter((0..LANE_THREADS_MAX).map(|_| enter(full).unwrap()));
        let (send, has_run) = channel();
        assert!(
            lanes
                .enter(
                    full,
                    Box::new(move || send.send(()).unwrap()),
                    pool.handle()
                )
                .is_none()
        );
        running.extend([(2, Lane::Reads), (1, Lane::Writes)].map(|lane| enter(lane).unwrap()));
        assert!(has_run.try_recv().is_err());
        running.into_iter().for_each(|job| job());
        has_run.recv().unwrap();
        poll_until(|| lanes.0.lock().is_empty());
    }
}
