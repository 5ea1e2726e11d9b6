//! Barriers that block a node's threads while the volume is frozen.
//!
//! No node may write to a frozen volume. So a thread enters a barrier before it changes anything, and waits there while
//! the barrier is closed. `node/freeze.rs` closes the barriers during a freeze, and opens them at the thaw.
//!
//! The first barrier to close blocks operations that may remove an inode's last name, the second blocks allocations,
//! and the third blocks all changes. In this order, no step of a freeze needs an operation that an earlier step has
//! blocked.

use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::{self, ThreadId};
use std::time::Duration;

use crate::locked;

/// Guards a section of code. While the barrier is closed, only the thread that closed it can enter.
#[derive(Debug, Default)]
pub struct FreezeBarrier(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    inside: usize,
    closed_by: Option<ThreadId>,
    openings: u64,
}

/// The guard of a thread that has entered a barrier. The thread must not enter it again while it holds this.
pub(crate) struct BarrierGuard(Arc<Shared>);

impl FreezeBarrier {
    /// Waits until this thread may enter.
    pub(crate) fn enter(&self) -> BarrierGuard {
        let is_closed = |state: &mut State| {
            state
                .closed_by
                .is_some_and(|by| by != thread::current().id())
        };
        let woken = self.0.changed.wait_while(locked(&self.0.state), is_closed);
        woken.unwrap_or_else(PoisonError::into_inner).inside += 1;
        BarrierGuard(Arc::clone(&self.0))
    }

    /// Enters unless the barrier is closed. Any thread may drop the guard.
    pub(crate) fn try_enter(&self) -> Option<BarrierGuard> {
        let mut state = locked(&self.0.state);
        state.closed_by.is_none().then(|| {
            state.inside += 1;
            BarrierGuard(Arc::clone(&self.0))
        })
    }

    /// Blocks further threads, and returns whether those inside have left within `patience`.
    pub(crate) fn close(&self, patience: Duration) -> bool {
        let mut state = locked(&self.0.state);
        state.closed_by = Some(thread::current().id());
        let woken = self
            .0
            .changed
            .wait_timeout_while(state, patience, |state| state.inside > 0);
        woken.unwrap_or_else(PoisonError::into_inner).0.inside == 0
    }

    pub(crate) fn open(&self) {
        let mut state = locked(&self.0.state);
        state.openings += u64::from(state.closed_by.take().is_some());
        self.0.changed.notify_all();
    }

    pub(crate) fn openings(&self) -> u64 {
        locked(&self.0.state).openings
    }

    pub fn is_closed(&self) -> bool {
        locked(&self.0.state).closed_by.is_some()
    }
}

impl Drop for BarrierGuard {
    fn drop(&mut self) {
        let mut state = locked(&self.0.state);
        state.inside -= 1;
        if state.inside == 0 && state.closed_by.is_some() {
            self.0.changed.notify_all();
        }
    }
}

/// The barriers above the device, in the order in which a freeze closes them.
#[derive(Debug, Default)]
pub struct FreezeBarriers {
    /// For operations that may remove an inode's last name. They wait before they take a glock.
    pub removals: FreezeBarrier,
    /// For transactions that change the node's statfs counts, except those that add them to the volume's totals.
    pub(crate) counts: FreezeBarrier,
    /// For all transactions and queued data.
    pub(crate) changes: FreezeBarrier,
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn only_the_thread_that_closed_the_barrier_enters() {
        let (barrier, is_open) = (FreezeBarrier::default(), AtomicBool::new(false));
        let early = barrier.enter();
        assert!(!barrier.close(Duration::ZERO));
        drop(early);
        assert!(barrier.close(Duration::ZERO));
        thread::scope(|scope| {
            scope.spawn(|| {
                let _late = barrier.enter();
                assert!(is_open.load(Ordering::SeqCst));
            });
            drop(barrier.enter());
            thread::sleep(Duration::from_millis(20));
            is_open.store(true, Ordering::SeqCst);
            barrier.open();
        });
    }
}
