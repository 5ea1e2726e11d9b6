//! Queues the requests that wait for a step which they share (`shared_steps.rs`).

use std::collections::HashMap;
use std::mem::take;

use parking_lot::Mutex;

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum SharedStep {
    /// See `placeholder.rs`.
    SetPlaceholder,
    /// See `sizes.rs`.
    PassInodeLock,
}

type Waiter = Box<dyn FnOnce() + Send>;

/// The waiters for the next run of each step, by inode. An entry exists as long as a helper serves it.
#[derive(Default)]
pub(super) struct Batches(Mutex<HashMap<(u64, SharedStep), Vec<Waiter>>>);

impl Batches {
    /// Returns whether the caller must start a helper.
    pub(super) fn add(&self, key: (u64, SharedStep), waiter: Waiter) -> bool {
        let mut all = self.0.lock();
        let is_first = !all.contains_key(&key);
        all.entry(key).or_default().push(waiter);
        is_first
    }

    /// Takes the waiters that have arrived since the last call. The helper must end if there are none.
    pub(super) fn next(&self, key: (u64, SharedStep)) -> Option<Vec<Waiter>> {
        let mut all = self.0.lock();
        let waiters = all.get_mut(&key).map(take).filter(|it| !it.is_empty());
        if waiters.is_none() {
            all.remove(&key);
        }
        waiters
    }
}
