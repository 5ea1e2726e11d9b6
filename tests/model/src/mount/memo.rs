//! Remembers the steps of the real state machines. A search takes the same step from thousands of states that differ
//! only elsewhere, and a pure machine always gives the same result.

use std::cell::RefCell;
use std::collections::HashMap;
use std::hash::Hash;

use fs_core::mounted_file::{Input, Moment, MountedFile, Output, Timer};
use glock_core::Tick;

use crate::shared::{Shared, hash_of};

/// A memo starts over at this size, because random walks repeat few steps.
const RESULTS_MAX: usize = 1 << 15;

/// Results, by the hash of all that they depend on.
pub(super) struct Memo<T>(RefCell<HashMap<u64, T>>);

impl<T: Clone> Memo<T> {
    pub(super) fn new() -> Self {
        Self(RefCell::default())
    }

    pub(super) fn clear(&self) {
        self.0.borrow_mut().clear();
    }

    pub(super) fn get(&self, key: &impl Hash, compute: impl FnOnce() -> T) -> T {
        let mut results = self.0.borrow_mut();
        if results.len() >= RESULTS_MAX {
            results.clear();
        }
        results.entry(hash_of(key)).or_insert_with(compute).clone()
    }
}

#[derive(Clone)]
pub(super) struct Stepped {
    pub(super) machine: Shared<MountedFile>,
    pub(super) outputs: Vec<Output>,
    /// The time from which a correction of the size counts its delays, or 0.
    pub(super) since: Tick,
}

/// Steps a file's machine. Its times for pages become at least `epoch`, so that all past ones are equal.
pub(super) fn step(
    machine: &Shared<MountedFile>,
    now: &Moment,
    epoch: Tick,
    input: &Input<'_>,
) -> Stepped {
    thread_local!(static STEPS: Memo<Stepped> = Memo::new());
    let compute = || {
        let (mut next, mut outputs, since) =
            ((**machine).clone(), Vec::new(), RefCell::new(Tick(0)));
        next.step(now, input.clone(), &mut outputs);
        next.rebase(Timer::Pages, |at| at.max(epoch));
        next.rebase(Timer::Size, |at| {
            since.replace(at);
            at
        });
        Stepped {
            machine: Shared::new(next),
            outputs,
            since: since.into_inner(),
        }
    };
    STEPS.with(|steps| steps.get(&(machine, now, epoch, input), compute))
}
