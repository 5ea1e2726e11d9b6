//! Lets nodes take turns with the glocks that their operations need together.
//!
//! A node *keeps* such glocks for a while: it delays their demotion. If two nodes each kept some and waited for the
//! other's, both would idle until that time is over. So keeping follows the lock order: **a node keeps no glock above
//! one that it waits for**, that is, none of the same type with a higher number. The node with the lowest glock then
//! collects the others, and the rest queue for that one.
//!
//! Another node may give the glocks back at once, because it never gets its whole set. A full turn for each of its
//! steps would starve it. So **a node's turn lasts at most one and a half times as long as it has waited for it**.
//! Between nodes that all use their turns, those soon have their full length. A turn begins with its first glock,
//! because a program may store into its buffer before it needs the others.
//!
//! A turn consists of a few time slices. `time_slice.rs` lengthens the slices if the lock server is far away.
//!
//! This file and `table.rs` import each other, since the table owns the state.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use dlm_core::Tick;
use glock_core::glock::HoldRule;
use glock_core::{Glock, GlockName, Input, State};

use super::time_slice::TimeSlice;
use super::{Glocks, Holder};
use crate::clock;

/// Above this many kept glocks, the expired ones are forgotten.
const KEPT_MAX: usize = 256;

/// The longest turn, in time slices: the first slice and its extensions.
const TURN_PERIODS: u64 = 5;

/// The longest turn, in time slices that have grown for a slow link. The hand-overs then take about a quarter of the
/// time. Longer turns would gain little, and the other nodes would wait longer.
const SLOW_TURN_PERIODS: u64 = 3;

#[derive(Default)]
pub(super) struct KeptGlocks {
    names: Mutex<Names>,
    rule: OnceLock<HoldRule>,
    /// No other mutex is locked while this one is held.
    slice: Mutex<TimeSlice>,
}

#[derive(Default)]
struct Names {
    /// The glocks that may be kept, and until when.
    kept: BTreeMap<GlockName, Tick>,
    /// The uncached glocks that tasks wait for, once for each task.
    awaited: Vec<GlockName>,
    /// The end of the turn that the node has earned by waiting for a glock that it had kept.
    turn_end: Option<Tick>,
}

impl Names {
    fn earn_turn(&mut self, now: Tick, waited_us: u64, turn_us_max: u64) {
        let end = self
            .turn_end
            .unwrap_or(now)
            .max(now.plus(waited_us + waited_us / 2));
        self.turn_end = Some(end.min(now.plus(turn_us_max)));
    }

    /// Limits `until` to the earned turn. If that ended long ago, no other node is taking turns.
    fn limit(&self, now: Tick, until: Tick, turn_us_max: u64) -> Tick {
        let end = self.turn_end.filter(|&end| now.since(end) < turn_us_max);
        end.map_or(until, |end| until.min(end))
    }
}

impl KeptGlocks {
    pub(super) fn rule(&self) -> HoldRule {
        self.rule.get().copied().unwrap_or_default()
    }

    pub(super) fn slice(&self) -> MutexGuard<'_, TimeSlice> {
        self.slice.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, Names> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Glocks {
    /// Chooses the rule for all glocks that the table does not have yet. Only the first call counts.
    #[doc(hidden)]
    pub fn set_hold_rule(&self, rule: HoldRule) {
        self.inner.kept.rule.get_or_init(|| rule);
    }

    #[doc(hidden)]
    #[must_use]
    pub fn hold_rule(&self) -> HoldRule {
        self.inner.kept.rule()
    }

    /// Keeps the glocks of one operation together: for the minimum hold time, until the first must be demoted, or until
    /// a task blocks on a lower glock. Call it when the operation holds them all, and also if it has let go of the
    /// others to wait for one. Nodes then pass the whole set to each other, and each completes several operations
    /// before losing it.
    pub fn keep_together<'a>(&self, holders: impl Iterator<Item = &'a Holder> + Clone) {
        let table = &self.inner;
        if table.kept.rule() != HoldRule::Turns {
            return;
        }
        table.kept.slice().operation_holds(holders.clone().count());
        let ends = holders.clone().filter_map(|it| table.useful_until(it.name));
        let Some(until) = ends.min() else { return };
        let until = table
            .kept
            .lock()
            .limit(clock::now(), until, self.turn_us_max());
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

    fn turn_us_max(&self) -> u64 {
        let fast_link_us = self.inner.config.hold.together.saturating_mul(TURN_PERIODS);
        fast_link_us.max(self.inner.time_slice_us().saturating_mul(SLOW_TURN_PERIODS))
    }

    /// Runs a task's `wait` for a glock. If the glock is not cached, or on its way to another node, this node keeps no
    /// higher glock meanwhile.
    pub(super) fn wait_in_lock_order<T>(&self, name: GlockName, wait: impl FnOnce() -> T) -> T {
        let table = &self.inner;
        let began = clock::now();
        let is_leaving = || table.useful_until(name).is_some_and(|until| until < began);
        if table.cached(name) != State::Un && !is_leaving() {
            return wait();
        }
        let mut names = table.kept.lock();
        names.awaited.push(name);
        let mut above = Vec::new();
        for (&kept, until) in &mut names.kept {
            if is_below(name, kept) && *until > began {
                *until = began;
                above.push(kept);
            }
        }
        drop(names);
        for kept in above {
            table.adjust(kept, &|glock: &mut Glock| glock.stop_keeping(clock::now()));
        }
        let result = wait();
        self.end_wait(name, began);
        result
    }

    /// Begins the node's next turn, if the wait was for a glock of its last one.
    fn end_wait(&self, name: GlockName, began: Tick) {
        let (table, turn_us_max) = (&self.inner, self.turn_us_max());
        let (mut names, now) = (table.kept.lock(), clock::now());
        let at = names.awaited.iter().position(|it| *it == name);
        names
            .awaited
            .swap_remove(at.expect("this task has added the name"));
        let Some(&was_kept_until) = names.kept.get(&name) else {
            return;
        };
        names.earn_turn(now, now.since(began), turn_us_max);
        if began.since(was_kept_until) < turn_us_max
            && !names.awaited.iter().any(|it| is_below(*it, name))
        {
            let until = names.limit(now, now.plus(table.time_slice_us()), turn_us_max);
            names.kept.insert(name, until);
            drop(names);
            table.step(name, Input::Keep { until });
        }
    }
}

fn is_below(one: GlockName, other: GlockName) -> bool {
    one.kind == other.kind && one.number < other.number
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_turn_follows_the_wait_up_to_its_limit_while_nodes_contend() {
        for (waited_us, asked_at, end) in [(10, 0, 15), (90, 0, 100), (10, 200, 999)] {
            let mut names = Names::default();
            names.earn_turn(Tick(0), waited_us, 100);
            assert_eq!(names.limit(Tick(asked_at), Tick(999), 100), Tick(end));
        }
    }
}
