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
//! # The period starts again with the whole set
//!
//! A node that needs three or four glocks waits for several other nodes in turn, and its period would be over before it
//! had the last glock. So **when an operation has waited, the period starts again once it holds its whole set**. The
//! length of that period follows from the total wait (`time_slice.rs`).
//!
//! This file has the state, which the table owns. `keeping.rs` applies the rules to the glocks.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};

use dlm_core::Tick;
use glock_core::glock::HoldRule;
use glock_core::{GlockName, GlockType, HoldTime};
use parking_lot::{Mutex, MutexGuard};

use super::time_slice::TimeSlice;

pub(super) struct KeptGlocks {
    state: Mutex<KeepState>,
    /// An index into [`HoldRule::ALL`].
    pub(super) rule: AtomicUsize,
    /// The hold time of inodes' glocks. No other mutex is locked while this one is held.
    pub(super) hold: Mutex<HoldTime>,
    /// No other mutex is locked while this one is held.
    slice: Mutex<TimeSlice>,
}

#[derive(Default)]
pub(super) struct KeepState {
    /// The time until which each glock may be kept. Expired entries remain, and show when a glock was last kept.
    pub(super) kept_until: BTreeMap<GlockName, Tick>,
    /// The uncached glocks that tasks are waiting for, with one entry for each task.
    pub(super) awaited: Vec<GlockName>,
    /// The end of the latest hold period. It is set when the node has waited for a glock that it kept before.
    pub(super) period_end: Option<Tick>,
    /// How long tasks have waited for glocks since an operation last held its whole set.
    pub(super) waited_us: u64,
}

impl KeepState {
    /// Starts a hold period of 1.5 times the wait, up to the maximum. A current period that ends later is not cut short
    /// by a brief wait.
    pub(super) fn start_period(&mut self, now: Tick, waited_us: u64, period_us_max: u64) {
        let earned_end = now.plus(waited_us + waited_us / 2);
        let current_end = self.period_end.unwrap_or(now);
        let latest_end = now.plus(period_us_max);
        self.period_end = Some(earned_end.max(current_end).min(latest_end));
    }

    /// Limits `until` to the end of the hold period. If that period ended long ago, no other node is contending for the
    /// glocks, and there is no limit.
    pub(super) fn limit_to_period(&self, now: Tick, until: Tick, period_us_max: u64) -> Tick {
        match self.period_end {
            Some(end) if now.since(end) < period_us_max => until.min(end),
            _ => until,
        }
    }

    /// Returns whether a task is waiting for a glock that precedes `name` in the lock order.
    pub(super) fn waits_below(&self, name: GlockName) -> bool {
        self.awaited.iter().any(|&awaited| is_below(awaited, name))
    }

    /// Expires the entries of all kept glocks that follow `name` in the lock order, and returns those glocks.
    pub(super) fn expire_above(&mut self, name: GlockName, now: Tick) -> Vec<GlockName> {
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
    pub(super) fn new(hold: HoldTime) -> Self {
        Self {
            state: Mutex::default(),
            rule: AtomicUsize::new(HoldRule::default() as usize),
            hold: Mutex::new(hold),
            slice: Mutex::default(),
        }
    }

    pub(super) fn rule(&self) -> HoldRule {
        HoldRule::ALL[self.rule.load(Ordering::Acquire)]
    }

    pub(super) fn hold(&self) -> HoldTime {
        *self.hold.lock()
    }

    pub(super) fn hold_of(&self, name: GlockName) -> HoldTime {
        match name.kind {
            GlockType::Inode => self.hold(),
            _ => HoldTime::NONE,
        }
    }

    pub(super) fn slice(&self) -> MutexGuard<'_, TimeSlice> {
        self.slice.lock()
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, KeepState> {
        self.state.lock()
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
