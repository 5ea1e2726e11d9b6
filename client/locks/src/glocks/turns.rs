//! Lets nodes take turns with the glocks that their operations need together.
//!
//! A node *keeps* such glocks for a while: it delays their demotion. If two nodes each kept some and waited for the
//! other's, both would idle until that time is over. So keeping follows the lock order: **a node keeps no glock above
//! one that it waits for**, that is, none of the same type with a higher number. The node with the lowest glock then
//! collects the others, and the rest queue for that one.
//!
//! This file and `table.rs` import each other, since the table owns the state.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use dlm_core::Tick;
use glock_core::{Glock, GlockName, Input, State};

use super::{Glocks, Holder};
use crate::clock;

/// Above this many kept glocks, the expired ones are forgotten.
const KEPT_MAX: usize = 256;

#[derive(Default)]
pub(super) struct KeptGlocks(Mutex<Names>);

#[derive(Default)]
struct Names {
    /// The glocks that may be kept, and until when.
    kept: BTreeMap<GlockName, Tick>,
    /// The uncached glocks that tasks wait for, once for each task.
    awaited: Vec<GlockName>,
}

impl KeptGlocks {
    fn lock(&self) -> MutexGuard<'_, Names> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Glocks {
    /// Keeps the glocks of one operation together: for the minimum hold time, until the first must be demoted, or until
    /// a task blocks on a lower glock. Call it when the operation holds them all. Nodes then pass the whole set to each
    /// other, and each completes several operations before losing it.
    pub fn keep_together<'a>(&self, holders: impl Iterator<Item = &'a Holder> + Clone) {
        let table = &self.inner;
        let ends = holders.clone().filter_map(|it| table.useful_until(it.name));
        let Some(until) = ends.min() else { return };
        for name in holders.map(Holder::name) {
            let mut names = table.kept.lock();
            if names.awaited.iter().any(|it| is_below(*it, name)) {
                continue;
            }
            if names.kept.insert(name, until).is_none() && names.kept.len() > KEPT_MAX {
                let now = clock::now();
                names.kept.retain(|_, until| *until > now);
            }
            drop(names);
            table.step(name, Input::Keep { until });
        }
    }

    /// Runs a task's `wait` for a glock. If the glock is not cached, the node keeps no higher glock meanwhile.
    pub(super) fn wait_in_lock_order<T>(&self, name: GlockName, wait: impl FnOnce() -> T) -> T {
        let table = &self.inner;
        if table.cached(name) != State::Un {
            return wait();
        }
        let mut names = table.kept.lock();
        names.awaited.push(name);
        let above = Vec::from_iter(names.kept.keys().copied().filter(|it| is_below(name, *it)));
        names.kept.retain(|it, _| !is_below(name, *it));
        drop(names);
        for kept in above {
            table.adjust(kept, &|glock: &mut Glock| glock.stop_keeping(clock::now()));
        }
        let result = wait();
        let awaited = &mut table.kept.lock().awaited;
        let at = awaited.iter().position(|it| *it == name);
        awaited.swap_remove(at.expect("this task has added the name"));
        result
    }
}

fn is_below(one: GlockName, other: GlockName) -> bool {
    one.kind == other.kind && one.number < other.number
}
