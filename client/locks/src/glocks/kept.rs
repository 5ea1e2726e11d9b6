//! Delays the demotion of glocks that an operation needs together, so that nodes hand them over as a set.
//!
//! A direct I/O whose buffer is a mapping of another file needs the glocks of both files. If a node gave up each glock
//! as soon as another node asked for it, the nodes would spend most of their time passing glocks back and forth. gfs2
//! limits this kind of thrashing for a single glock with its *minimum hold time*. This file applies the same idea to a
//! set of glocks: a node *keeps* them, which means that it delays their demotion.
//!
//! The period for which a node keeps the set is its *hold period*. Like a scheduler's quantum, it trades latency for
//! throughput. It lasts for up to a few time slices, whose length `time_slice.rs` adapts to the link's latency. It
//! starts when the node gets the first glock, because a program may store into its buffer before it needs the other
//! glocks.
//!
//! # Keeping follows the lock order
//!
//! Suppose that node A keeps glock 1 and waits for glock 2, while node B keeps glock 2 and waits for glock 1. Both
//! nodes would be idle until a hold period expired. So **while a node waits for a glock, it keeps no higher glock**,
//! that is, no glock of the same type with a higher number. In the example, B stops keeping glock 2, and A gets the
//! whole set. In general, the node with the lowest glock collects the others, and all other nodes queue for the lowest
//! glock.
//!
//! # The hold period follows the wait
//!
//! A node that never gets its whole set gives each glock back almost immediately. It would starve if it had to wait for
//! another node's full hold period at each of its steps. So **a node's hold period is at most 1.5 times as long as the
//! node has just waited for the glocks**. For example, a node that gets them back after 2 ms may keep them for 3 ms. If
//! all nodes use their hold periods fully, the periods grow with each hand-over and soon reach their maximum.
//!
//! This file and `table.rs` import each other, because the table owns the state.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use dlm_core::Tick;
use glock_core::glock::HoldRule;
use glock_core::{Glock, GlockName, Input, State};

use super::time_slice::TimeSlice;
use super::{Glocks, Holder};
use crate::clock;

/// If more glocks than this are recorded as kept, the expired entries are removed.
const KEPT_MAX: usize = 256;

/// The longest hold period, in time slices of the configured length: the first slice and its extensions.
const PERIOD_SLICES: u64 = 5;

/// The longest hold period, in time slices that have been lengthened for a slow link. Hand-overs then take about a
/// quarter of the time. A longer period would gain little throughput, and other nodes would wait longer.
const SLOW_PERIOD_SLICES: u64 = 3;

#[derive(Default)]
pub(super) struct KeptGlocks {
    state: Mutex<KeepState>,
    rule: OnceLock<HoldRule>,
    /// No other mutex is locked while this one is held.
    slice: Mutex<TimeSlice>,
}

#[derive(Default)]
struct KeepState {
    /// The time until which each glock may be kept. Expired entries remain, and show when a glock was last kept.
    kept_until: BTreeMap<GlockName, Tick>,
    /// The uncached glocks that tasks are waiting for, with one entry for each task.
    awaited: Vec<GlockName>,
    /// The end of the latest hold period. It is set when the node has waited for a glock that it kept before.
    period_end: Option<Tick>,
}

impl KeepState {
    /// Starts a hold period of 1.5 times the wait, up to the maximum. A current period that ends later is not cut short
    /// by a brief wait.
    fn start_period(&mut self, now: Tick, waited_us: u64, period_us_max: u64) {
        let earned_end = now.plus(waited_us + waited_us / 2);
        let current_end = self.period_end.unwrap_or(now);
        let latest_end = now.plus(period_us_max);
        self.period_end = Some(earned_end.max(current_end).min(latest_end));
    }

    /// Limits `until` to the end of the hold period. If that period ended long ago, no other node is contending for the
    /// glocks, and there is no limit.
    fn limit_to_period(&self, now: Tick, until: Tick, period_us_max: u64) -> Tick {
        match self.period_end {
            Some(end) if now.since(end) < period_us_max => until.min(end),
            _ => until,
        }
    }

    /// Returns whether a task is waiting for a glock that precedes `name` in the lock order.
    fn waits_below(&self, name: GlockName) -> bool {
        self.awaited.iter().any(|&awaited| is_below(awaited, name))
    }

    /// Expires the entries of all kept glocks that follow `name` in the lock order, and returns those glocks.
    fn expire_above(&mut self, name: GlockName, now: Tick) -> Vec<GlockName> {
        let mut expired = Vec::new();
        for (&kept, until) in &mut self.kept_until {
            if is_below(name, kept) && *until > now {
                *until = now;
                expired.push(kept);
            }
        }
        expired
    }
}

impl KeptGlocks {
    pub(super) fn rule(&self) -> HoldRule {
        self.rule.get().copied().unwrap_or_default()
    }

    pub(super) fn slice(&self) -> MutexGuard<'_, TimeSlice> {
        self.slice.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, KeepState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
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

    /// Returns the length of the longest hold period.
    fn period_us_max(&self) -> u64 {
        let table = &self.inner;
        let fast_link_us = table.config.hold.together.saturating_mul(PERIOD_SLICES);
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

/// Returns whether `one` precedes `other` in the lock order. Glocks of different types are not compared.
fn is_below(one: GlockName, other: GlockName) -> bool {
    one.kind == other.kind && one.number < other.number
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hold_period_follows_the_wait_up_to_its_limit_while_nodes_contend() {
        for (waited_us, asked_at, end) in [(10, 0, 15), (90, 0, 100), (10, 200, 999)] {
            let mut state = KeepState::default();
            state.start_period(Tick(0), waited_us, 100);
            let until = state.limit_to_period(Tick(asked_at), Tick(999), 100);
            assert_eq!(until, Tick(end));
        }
    }
}
