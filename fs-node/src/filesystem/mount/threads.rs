//! The daemon's thread pools, and its waits for other threads.
//!
//! The thread that reads a request must not block until another thread can take over the reading (`fuse/readers.rs`).
//! All other work runs in separate pools, so that waiting jobs cannot occupy the threads that would wake them.

use std::io;
use std::time::Duration;

use tokio::runtime::{Builder, Handle, Runtime};

/// The maximum number of threads in a pool. Further work queues, bounded by the programs that wait for it.
const THREADS_MAX: usize = 512;

/// The limit for `recalls`. Its jobs do not block, and hundreds of them arrive at once when the node evicts glocks.
const RECALLERS_MAX: usize = 8;

/// The limit for `helpers`. A job in that pool may block on a program's kernel lock, so the job that would unblock it
/// must never have to queue.
const HELPERS_MAX: usize = 1 << 15;

/// How often the daemon checks on a program's thread, if the kernel sends no request to show that thread's progress.
pub(super) const POLL_INTERVAL: Duration = Duration::from_micros(200);

/// How long the daemon holds a loan or delays a reply for a thread that is stuck in the kernel. The thread may need a
/// file that another node is holding for a stuck thread of its own, so waiting without a limit could deadlock.
pub(super) const ASLEEP_MAX: Duration = Duration::from_secs(1);

/// Threads that start on demand and end when idle.
pub(crate) struct Pool(Option<Runtime>);

impl Pool {
    fn new(name: &str, threads_max: usize) -> io::Result<Self> {
        let mut builder = Builder::new_current_thread();
        builder.thread_name(name).max_blocking_threads(threads_max);
        Ok(Self(Some(builder.build()?)))
    }

    pub(super) fn handle(&self) -> &Handle {
        self.0
            .as_ref()
            .expect("the pool has not been dropped")
            .handle()
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        // The pool may be dropped by one of its own threads.
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

pub(crate) struct Pools {
    /// Runs ordinary requests, which may wait for a glock that another node holds.
    pub(super) requests: Pool,
    /// Runs I/O on files that already have their loan. It has its own threads, because invalidations wait for it.
    pub(super) transfers: Pool,
    pub(super) invalidations: Pool,
    pub(super) recalls: Pool,
    pub(super) freeing: Pool,
    /// The *helpers* run all work that a request waits for: acquiring a loan, timers, the daemon's system calls on its
    /// own mount, and the FUSE requests that those calls cause.
    pub(super) helpers: Pool,
}

impl Pools {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            requests: Pool::new("mount-request", THREADS_MAX)?,
            transfers: Pool::new("mount-transfer", THREADS_MAX)?,
            invalidations: Pool::new("mount-inval", THREADS_MAX)?,
            recalls: Pool::new("mount-recall", RECALLERS_MAX)?,
            freeing: Pool::new("mount-free", 1)?,
            helpers: Pool::new("mount-helper", HELPERS_MAX)?,
        })
    }
}

/// Polls until `is_done`. This is for waits that are too rare to justify a condition variable.
pub(super) fn poll_until(mut is_done: impl FnMut() -> bool) {
    while !is_done() {
        std::thread::sleep(Duration::from_millis(2));
    }
}
