//! Holds work back while the volume is frozen.

use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::{self, ThreadId};
use std::time::Duration;

/// A gate for threads. While it is shut, only the thread that shut it can enter.
#[derive(Debug, Default)]
pub(crate) struct Valve {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    inside: usize,
    shut_by: Option<ThreadId>,
}

/// The guard of a thread that has entered a valve. The thread must not enter the same valve again while it holds this.
pub(crate) struct Inside<'a>(&'a Valve);

impl Valve {
    /// Waits until this thread may pass.
    pub(crate) fn enter(&self) -> Inside<'_> {
        let is_shut =
            |state: &mut State| state.shut_by.is_some_and(|by| by != thread::current().id());
        let woken = self.changed.wait_while(self.state(), is_shut);
        woken.unwrap_or_else(PoisonError::into_inner).inside += 1;
        Inside(self)
    }

    /// Lets no further thread in, and returns whether those inside have left within `patience`.
    pub(crate) fn shut(&self, patience: Duration) -> bool {
        let mut state = self.state();
        state.shut_by = Some(thread::current().id());
        let woken = self
            .changed
            .wait_timeout_while(state, patience, |state| state.inside > 0);
        woken.unwrap_or_else(PoisonError::into_inner).0.inside == 0
    }

    pub(crate) fn open(&self) {
        self.state().shut_by = None;
        self.changed.notify_all();
    }

    pub(crate) fn is_shut(&self) -> bool {
        self.state().shut_by.is_some()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Inside<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.inside -= 1;
        if state.inside == 0 && state.shut_by.is_some() {
            self.0.changed.notify_all();
        }
    }
}

/// The valves above the device, in the order in which a freeze shuts them.
#[derive(Debug, Default)]
pub(crate) struct Valves {
    /// For operations that may take an inode's last name. They wait before they take a glock.
    pub(crate) removals: Valve,
    /// For transactions that change the node's statfs counts, except those that publish them.
    pub(crate) counts: Valve,
    /// For all transactions and queued data.
    pub(crate) changes: Valve,
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;

    #[test]
    fn only_the_thread_that_shut_it_passes() {
        let (valve, is_open) = (Valve::default(), AtomicBool::new(false));
        let early = valve.enter();
        assert!(!valve.shut(Duration::ZERO));
        drop(early);
        assert!(valve.shut(Duration::ZERO));
        thread::scope(|scope| {
            scope.spawn(|| {
                let _late = valve.enter();
                assert!(is_open.load(Ordering::SeqCst));
            });
            drop(valve.enter());
            thread::sleep(Duration::from_millis(20));
            is_open.store(true, Ordering::SeqCst);
            valve.open();
        });
    }
}
