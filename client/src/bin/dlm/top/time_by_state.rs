//! A lock resource's time breakdown in `dlm top`: how long it is held in each mode, and how long it has waiters. Built
//! from events and corrected by each graph snapshot, because a lock that predates monitoring has no event.

use std::collections::BTreeMap;

use dlm_admin::events::{Event, EventKind};
use dlm_admin::graph;
use dlm_locks::Mode;

/// The maximum number of tracked locks per resource. Further locks are ignored.
const LOCKS_MAX: usize = 256;

const MODES: usize = Mode::ALL.len();

/// A resource's accumulated times, in microseconds.
#[derive(Clone, Debug, Default)]
pub(super) struct TimeByState {
    since_us: u64,
    at_us: u64,
    /// By session and lock.
    locks: BTreeMap<(u64, u64), LockState>,
    held_us: [u64; MODES],
    waited_us: u64,
    waits: Waits,
}

/// A lock's state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct LockState {
    mode: Option<Mode>,
    waits: bool,
}

/// Waits that have ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Waits {
    pub(super) count: u64,
    pub(super) sum_us: u64,
    pub(super) longest_us: u64,
}

/// Fractions of the time that the resource was observed, each 0 to 1.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Shares {
    /// The length of the observation.
    pub(super) observed_us: u64,
    /// The fraction during which each mode was the strongest one held.
    pub(super) held: Vec<(Mode, f64)>,
    /// The fraction with no lock held above NL.
    pub(super) free: f64,
    /// The fraction with at least one waiter.
    pub(super) waited: f64,
    pub(super) waits: Waits,
}

impl TimeByState {
    pub(super) fn new(now_us: u64) -> Self {
        Self {
            since_us: now_us,
            at_us: now_us,
            ..Self::default()
        }
    }

    /// Records an event.
    pub(super) fn record(&mut self, at_us: u64, event: &Event) {
        self.advance(at_us);
        let lock = (event.session.0, event.lock.0);
        let state = match event.kind {
            EventKind::Waits => Some(LockState {
                mode: event.had,
                waits: true,
            }),
            EventKind::Granted | EventKind::Converted | EventKind::Demoted => Some(LockState {
                mode: event.mode,
                waits: false,
            }),
            EventKind::Cancelled | EventKind::Denied => event.had.map(|had| LockState {
                mode: Some(had),
                waits: false,
            }),
            EventKind::Released => None,
            EventKind::Callback | EventKind::Recovered | EventKind::Moved => return,
        };
        if let Some(us) = event.waited_us.filter(|&us| us > 0) {
            self.waits.count += 1;
            self.waits.sum_us += us;
            self.waits.longest_us = self.waits.longest_us.max(us);
        }
        match state {
            None => drop(self.locks.remove(&lock)),
            Some(state) => self.set_state(lock, state),
        }
    }

    /// Replaces the lock states with those of a graph snapshot.
    pub(super) fn update(&mut self, now_us: u64, locks: &[graph::Lock]) {
        self.advance(now_us);
        self.locks.clear();
        for lock in locks {
            let state = LockState {
                mode: lock.granted,
                waits: lock.requested.is_some(),
            };
            self.set_state((lock.session, lock.lock), state);
        }
    }

    fn set_state(&mut self, lock: (u64, u64), state: LockState) {
        if self.locks.len() < LOCKS_MAX || self.locks.contains_key(&lock) {
            self.locks.insert(lock, state);
        }
    }

    /// Charges the time up to `to_us` to the current lock states.
    fn advance(&mut self, to_us: u64) {
        let us = to_us.saturating_sub(self.at_us);
        self.at_us += us;
        let modes = self.locks.values().filter_map(|lock| lock.mode);
        if let Some(strongest) = modes.map(strength).max() {
            self.held_us[strongest] += us;
        }
        if self.locks.values().any(|lock| lock.waits) {
            self.waited_us += us;
        }
    }

    /// Returns the breakdown up to `now_us`.
    pub(super) fn shares(&self, now_us: u64) -> Shares {
        let mut times = self.clone();
        times.advance(now_us);
        let observed_us = times.at_us - times.since_us;
        let share = |us: u64| us as f64 / observed_us.max(1) as f64;
        let held = Mode::ALL.into_iter().rev().filter(|&mode| mode != Mode::Nl);
        let held: Vec<(Mode, f64)> = held
            .map(|mode| (mode, share(times.held_us[strength(mode)])))
            .filter(|&(_, share)| share > 0.0)
            .collect();
        let sum: f64 = held.iter().map(|&(_, share)| share).sum();
        Shares {
            observed_us,
            free: (1.0 - sum).max(0.0),
            waited: share(times.waited_us),
            waits: times.waits,
            held,
        }
    }
}

/// Returns the mode's index, weakest first.
fn strength(mode: Mode) -> usize {
    let strength = Mode::ALL.into_iter().position(|each| each == mode);
    strength.expect("every mode is listed")
}

#[cfg(test)]
mod tests {
    use super::super::examples::{event, lock};
    use super::*;

    const SECOND: u64 = 1_000_000;

    #[test]
    fn time_goes_to_the_strongest_mode_that_is_held() {
        let mut times = TimeByState::new(10 * SECOND);
        let at = |kind, session, modes, tenths: u64| {
            let mut event = event(kind, session, 1);
            (event.had, event.mode) = modes;
            (10 * SECOND + tenths * SECOND / 10, event)
        };
        let events = [
            // Free for 1 s, EX for 4 s (2 s of them with a waiter), then PR for 3 s.
            at(EventKind::Granted, 1, (None, Some(Mode::Ex)), 10),
            at(EventKind::Waits, 2, (None, Some(Mode::Pr)), 30),
            at(EventKind::Callback, 1, (Some(Mode::Ex), Some(Mode::Pr)), 30),
            at(EventKind::Demoted, 1, (Some(Mode::Ex), Some(Mode::Pr)), 50),
            at(EventKind::Granted, 2, (None, Some(Mode::Pr)), 50),
            at(EventKind::Released, 1, (Some(Mode::Pr), None), 60),
            at(EventKind::Released, 2, (Some(Mode::Pr), None), 80),
        ];
        for (at, mut event) in events {
            event.waited_us =
                (event.session.0 == 2 && event.kind == EventKind::Granted).then_some(2 * SECOND);
            times.record(at, &event);
        }
        let shares = times.shares(20 * SECOND);
        assert_eq!(shares.observed_us, 10 * SECOND);
        assert_eq!(shares.held, [(Mode::Ex, 0.4), (Mode::Pr, 0.3)]);
        assert!((shares.free - 0.3).abs() < 1e-9 && (shares.waited - 0.2).abs() < 1e-9);
        let waits = Waits {
            count: 1,
            sum_us: 2 * SECOND,
            longest_us: 2 * SECOND,
        };
        assert_eq!(shares.waits, waits);
    }

    #[test]
    fn graph_snapshots_supply_locks_that_had_no_event() {
        let mut times = TimeByState::new(0);
        let held = lock(1, (Some(Mode::Ex), None));
        times.update(0, &[held, lock(2, (None, Some(Mode::Ex)))]);
        let shares = times.shares(SECOND);
        assert_eq!((shares.held, shares.waited), (vec![(Mode::Ex, 1.0)], 1.0));
        times.update(SECOND, &[]);
        assert_eq!(times.shares(2 * SECOND).free, 0.5);
        // NL locks count as free.
        times.update(2 * SECOND, &[lock(1, (Some(Mode::Nl), None))]);
        assert!(times.shares(4 * SECOND).free > 0.7);
    }

    #[test]
    fn tracked_locks_are_limited() {
        let mut times = TimeByState::new(0);
        for session in 0..2000 {
            times.record(1, &event(EventKind::Granted, session, 1));
        }
        assert_eq!(times.locks.len(), LOCKS_MAX);
    }
}
