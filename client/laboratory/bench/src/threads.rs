//! The benchmark's `cached` and `threads` scenarios, which take a lock that the client has cached, so that no message
//! is needed. Each thread has its own lock, so the rate should grow with the number of threads.

use std::thread;
use std::time::Instant;

use dlm_locks::{Access, CachedLock, LockError, Lockspace};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use crate::tally::Tally;

const THREADS_MAX: usize = 4;
/// Acquisitions between two readings of the clock.
const BATCH: u64 = 1000;

/// Returns the number of threads for the `threads` scenario.
pub(crate) fn count() -> usize {
    thread::available_parallelism().map_or(1, |all| all.get().min(THREADS_MAX))
}

/// Spawns threads that each take a cached lock in a loop. The calling thread stays free to renew the session.
pub(crate) async fn cached(
    space: Lockspace,
    threads: usize,
    until: Instant,
) -> Result<Tally, LockError> {
    let runtime = Handle::current();
    let mut working = Vec::with_capacity(threads);
    for number in 0..threads {
        let lock = space.cached(format!("cached {number}"))?;
        let (sender, done) = oneshot::channel();
        let runtime = runtime.clone();
        // Detached, so that an interrupted benchmark does not wait for the thread.
        thread::spawn(move || sender.send(runtime.block_on(lock_repeatedly(lock, until))));
        working.push(done);
    }
    let mut all = Tally::default();
    for done in working {
        all.done += done.await.expect("a thread does not panic")?;
    }
    Ok(all)
}

async fn lock_repeatedly(lock: CachedLock, until: Instant) -> Result<u64, LockError> {
    let mut done = 0;
    while Instant::now() < until {
        for _ in 0..BATCH {
            drop(lock.lock(Access::Exclusive).await?);
        }
        done += BATCH;
    }
    Ok(done)
}
