//! Starts and ends the hold periods in which a node keeps the glocks of one operation. `kept.rs` explains the rules.

use std::sync::atomic::Ordering;

use dlm_core::Tick;
use glock_core::glock::HoldRule;
use glock_core::{Glock, GlockName, Input, State};

use super::time_slice::{PERIOD_SLICES, SLOW_PERIOD_SLICES};
use super::{Glocks, Holder};
use crate::clock;

/// If more glocks than this are recorded as kept, the expired entries are removed.
const KEPT_MAX: usize = 256;

impl Glocks {
    /// Chooses the hold rule, and returns the previous one. Unless the hold time is fixed, it becomes the one that goes
    /// with the rule. Each cached glock follows as soon as no state change of it is in progress.
    #[doc(hidden)]
    pub fn set_hold_rule(&self, rule: HoldRule) -> HoldRule {
        let kept = &self.inner.kept;
        let mut hold = kept.hold.lock();
        if kept.rule() != rule && hold.min != hold.max {
            *hold = rule.time(None);
        }
        HoldRule::ALL[kept.rule.swap(rule as usize, Ordering::AcqRel)]
    }

    #[doc(hidden)]
    #[must_use]
    pub fn hold_rule(&self) -> HoldRule {
        self.inner.kept.rule()
    }

    /// Delays the demotion of all glocks of one operation. Nodes then hand over the whole set, and each node completes
    /// several operations before it loses the glocks.
    ///
    /// The delay ends when the minimum hold time expires, when one of the glocks must be demoted, or when a task blocks
    /// on a lower glock. Call this method when the operation holds all its glocks, and also when it has released the
    /// other glocks in order to wait for one.
    pub fn keep_together<'a>(&self, holders: impl Iterator<Item = &'a Holder> + Clone) {
        let table = &self.inner;
        if table.kept.rule() != HoldRule::Turns {
            return;
        }
        table.kept.slice().operation_holds(holders.clone().count());
        if holders.clone().count() > 1 {
            self.restart_period(holders.clone().map(Holder::name));
        }
        // The set is useful only until its first glock has to be demoted.
        let deadlines = holders
            .clone()
            .filter_map(|holder| table.useful_until(holder.name));
        let Some(earliest) = deadlines.min() else {
            return;
        };
        let until = table
            .kept
            .lock()
            .limit_to_period(clock::now(), earliest, self.period_us_max());
        for name in holders.map(Holder::name) {
            let mut state = table.kept.lock();
            if state.waits_below(name) {
                continue;
            }
            let is_new = state.kept_until.insert(name, until).is_none();
            if is_new && state.kept_until.len() > KEPT_MAX {
                let now = clock::now();
                state.kept_until.retain(|_, until| *until > now);
            }
            drop(state);
            table.step(name, Input::Keep { until });
        }
    }

    /// Starts the hold period again if the node has waited for any of the glocks that an operation now holds.
    fn restart_period(&self, names: impl Iterator<Item = GlockName>) {
        let table = &self.inner;
        let waited_us = std::mem::take(&mut table.kept.lock().waited_us);
        if waited_us == 0 {
            return;
        }
        let hold = table.kept.hold();
        let period_us = table.kept.slice().period_after(waited_us, hold);
        table.kept.lock().period_end = Some(clock::now().plus(period_us));
        names.for_each(|name| table.adjust(name, &Glock::restart_keeping));
    }

    /// Returns the length of the longest hold period.
    fn period_us_max(&self) -> u64 {
        let table = &self.inner;
        let fast_link_us = table.kept.hold().together.saturating_mul(PERIOD_SLICES);
        let slow_link_us = table.time_slice_us().saturating_mul(SLOW_PERIOD_SLICES);
        fast_link_us.max(slow_link_us)
    }

    /// Calls `wait`, which blocks a task until it gets the glock `name`. If that glock is not cached, or is about to be
    /// handed over to another node, this node keeps no higher glock during the wait.
    pub(super) fn wait_in_lock_order<T>(&self, name: GlockName, wait: impl FnOnce() -> T) -> T {
        let table = &self.inner;
        let began = clock::now();
        let is_leaving = || table.useful_until(name).is_some_and(|until| until < began);
        if table.cached(name) != State::Un && !is_leaving() {
            return wait();
        }
        self.begin_wait(name, began);
        let result = wait();
        self.end_wait(name, began);
        result
    }

    /// Records that a task is waiting for `name`, and stops keeping all higher glocks.
    fn begin_wait(&self, name: GlockName, began: Tick) {
        let table = &self.inner;
        let mut state = table.kept.lock();
        state.awaited.push(name);
        let higher = state.expire_above(name, began);
        drop(state);
        for kept in higher {
            table.adjust(kept, &|glock: &mut Glock| glock.stop_keeping(clock::now()));
        }
    }

    /// Records that the wait has ended. If the node has kept this glock before, its next hold period starts now.
    fn end_wait(&self, name: GlockName, began: Tick) {
        let table = &self.inner;
        let period_us_max = self.period_us_max();
        let mut state = table.kept.lock();
        let now = clock::now();
        let index = state.awaited.iter().position(|&awaited| awaited == name);
        let index = index.expect("this task has added the name");
        state.awaited.swap_remove(index);

        let Some(&was_kept_until) = state.kept_until.get(&name) else {
            return;
        };
        state.start_period(now, now.since(began), period_us_max);
        state.waited_us += now.since(began);

        // A glock that was kept recently is probably the first of the same set, so keep it while the others arrive.
        let was_kept_recently = began.since(was_kept_until) < period_us_max;
        if was_kept_recently && !state.waits_below(name) {
            let slice_end = now.plus(table.time_slice_us());
            let until = state.limit_to_period(now, slice_end, period_us_max);
            state.kept_until.insert(name, until);
            drop(state);
            table.step(name, Input::Keep { until });
        }
    }
}
