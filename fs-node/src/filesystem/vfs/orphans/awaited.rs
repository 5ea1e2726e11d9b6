//! Space that is about to become free. Unlinked inodes are freed in the background, but a program that has removed a
//! file counts on its blocks at once.

use std::collections::BTreeSet;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// How long after the last unlink or freed block an allocation waits. An inode that takes longer is probably open.
const PATIENCE: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub(crate) struct Awaited {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    /// The inodes that this node has unlinked, and neither freed nor left to other nodes.
    inodes: BTreeSet<u64>,
    /// Whether an inode is being freed, which on a busy device may take longer than [`PATIENCE`].
    is_busy: bool,
    steps: u64,
    last: Option<Instant>,
}

impl Awaited {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(&self, number: u64) {
        let mut state = self.lock();
        state.inodes.insert(number);
        state.last = Some(Instant::now());
    }

    pub(super) fn remove(&self, number: u64) {
        self.lock().inodes.remove(&number);
        self.changed.notify_all();
    }

    /// Runs a part of the freeing that waits only for the device, and keeps allocations waiting meanwhile.
    pub(super) fn during<T>(&self, work: impl FnOnce() -> T) -> T {
        self.lock().is_busy = true;
        let result = work();
        self.step();
        result
    }

    /// Records progress.
    pub(super) fn step(&self) {
        let mut state = self.lock();
        state.is_busy = false;
        state.steps += 1;
        state.last = Some(Instant::now());
        self.changed.notify_all();
    }

    /// Waits for a step after the one `seen`, if any is expected, and returns whether there was one.
    pub(crate) fn wait(&self, seen: &mut u64) -> bool {
        let state = self.lock();
        let left = state
            .last
            .map(|last| PATIENCE.saturating_sub(last.elapsed()));
        let woken = self
            .changed
            .wait_timeout_while(state, left.unwrap_or_default(), |state| {
                state.steps == *seen && !state.inodes.is_empty()
            });
        let state = woken.unwrap_or_else(PoisonError::into_inner).0;
        let woken = self
            .changed
            .wait_while(state, |state| state.steps == *seen && state.is_busy);
        let steps = woken.unwrap_or_else(PoisonError::into_inner).steps;
        std::mem::replace(seen, steps) != steps
    }
}
