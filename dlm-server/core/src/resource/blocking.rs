//! Blocking callbacks to the holders that are in a request's way.
//!
//! A lock remembers the mode of its last callback since its grant (`told`), and gets none for that mode or a lower one
//! again. PR and CW exclude each other and neither is weaker, so they have their own rule: a holder of one gets
//! a callback for the other every time, until it has had one for EX. Both rules, and the moments at which they
//! apply, are fs/dlm's (`modes_require_bast`, `lock_requires_bast`).
//!
//! A bulk removal of locks, as at a session's end, applies the rules many times. It skips a callback that repeats the
//! previous one, or that is weaker than a previous one above PR. fs/dlm merges undelivered callbacks in the same way
//! (`dlm_add_lkb_callback`).

use super::pending::Blocked;
use super::{LockFlags, LockKey, Resource, ResourceKey, Step};
use crate::flags::RequestFlags;
use crate::link::Event;
use crate::mode::Mode;
use crate::outputs::Change;

/// The maximum number of a resource's holders that get a callback at once. The rest follow in later batches.
const CALLED_MAX: usize = 1024;

/// Callbacks that are still due on a resource with many holders.
#[derive(Clone, Debug)]
pub(crate) struct Callbacks {
    pub(crate) place: ResourceKey,
    wanted: Mode,
    asking: Option<LockKey>,
    /// The mode to send, by the lock's held mode and the mode of its last callback.
    news: [[Option<Mode>; Mode::ALL.len()]; Mode::ALL.len()],
    /// Holders are called newest first. Those with a serial up to this one are still to be visited.
    newest: u64,
}

impl Resource {
    /// Sends callbacks to the granted locks that block `asking`. Converting locks get none: they cannot release
    /// anything before their conversion ends.
    pub(super) fn call_holders(&mut self, step: &mut Step<'_>, wanted: Mode, asking: LockKey) {
        self.call_granted(step, wanted, Some(asking), |held, told| {
            is_news(held, told, wanted).then_some(wanted)
        });
    }

    /// Sends callbacks to granted and converting locks, for a failed try with `NOQUEUEBAST`.
    pub(super) fn call_all(&mut self, step: &mut Step<'_>, wanted: Mode, asking: Option<LockKey>) {
        self.call_granted(step, wanted, asking, |held, told| {
            is_news(held, told, wanted).then_some(wanted)
        });
        let mut next = self.converting().list.head();
        while let Some(key) = next {
            let lock = &step.locks[key];
            next = lock.next;
            let Some(held) = lock.granted else { continue };
            if Some(key) != asking && is_news(held, lock.told, wanted) {
                step.call(key, wanted, wanted);
            }
        }
    }

    /// Sends callbacks for the strongest mode that still waits, after all possible grants.
    pub(super) fn call_holders_for_queue(&mut self, step: &mut Step<'_>, blocked: Blocked) {
        let Some(wanted) = blocked.strongest else {
            return;
        };
        self.call_granted(step, wanted, None, |held, told| {
            let by_cw = held == Mode::Pr && blocked.cw;
            let is_news = if by_cw {
                told < Mode::Ex
            } else {
                told < wanted && !held.compatible(wanted)
            };
            let mode = if by_cw && wanted == Mode::Pr {
                Mode::Cw
            } else {
                wanted
            };
            is_news.then_some(mode)
        });
    }

    /// Sends each granted lock except `asking` the mode that `news` returns for its held mode and last callback.
    /// Records `wanted` as its last callback.
    fn call_granted(
        &mut self,
        step: &mut Step<'_>,
        wanted: Mode,
        asking: Option<LockKey>,
        news: impl Fn(Mode, Mode) -> Option<Mode>,
    ) {
        let Some((holder_index, first)) = self.holder_index().zip(self.granted.head()) else {
            let mut next = self.granted.head();
            while let Some(key) = next {
                let lock = &step.locks[key];
                next = lock.next;
                let mode = lock.granted.and_then(|held| news(held, lock.told));
                if let (Some(mode), true) = (mode, Some(key) != asking) {
                    step.call(key, mode, wanted);
                }
            }
            return;
        };
        // Usually all holders have had their callback.
        if holder_index
            .select_some(|held, told| news(held, told).is_some(), u64::MAX, 1)
            .is_empty()
        {
            return;
        }
        let mut due = Callbacks {
            place: step.locks[first].resource,
            wanted,
            asking,
            news: Mode::ALL.map(|held| Mode::ALL.map(|told| news(held, told))),
            newest: u64::MAX,
        };
        if self.call_some(step, &mut due) {
            step.callbacks.push_back(due);
        }
    }

    /// Sends the next batch of due callbacks. Returns whether there may be more.
    pub(crate) fn call_some(&mut self, step: &mut Step<'_>, due: &mut Callbacks) -> bool {
        let Some(holder_index) = self.holder_index_mut() else {
            return false;
        };
        let news = |held: Mode, told: Mode| due.news[held as usize][told as usize];
        let keys = holder_index.select_some(
            |held, told| news(held, told).is_some(),
            due.newest,
            CALLED_MAX,
        );
        for &key in &keys {
            step.locks.touch();
            let lock = &step.locks[key];
            due.newest = lock.serial.saturating_sub(1);
            let mode = lock.granted.and_then(|held| news(held, lock.told));
            if let (Some(mode), true) = (mode, Some(key) != due.asking) {
                holder_index.remove(step.locks, key);
                step.call(key, mode, due.wanted);
                holder_index.insert(step.locks, key);
            }
        }
        keys.len() == CALLED_MAX
    }

    /// Sends a deadlocked `NODLCKWT` conversion a callback for its own wanted mode, because it blocks itself.
    pub(super) fn call_converting(&self, step: &mut Step<'_>, key: LockKey) {
        let lock = &step.locks[key];
        let (Some(held), Some(wanted)) = (lock.granted, lock.requested) else {
            return;
        };
        if !lock.flags.contains(RequestFlags::NODLCKWT) || lock.told >= wanted {
            return;
        }
        if held.compatible(wanted) {
            // Record the callback, but do not send it (`dlm_rem_lkb_callback`).
            step.locks[key].told = wanted;
        } else {
            step.call(key, wanted, wanted);
        }
    }
}

/// Returns whether a holder whose last callback was `told` needs one for `wanted`.
fn is_news(held: Mode, told: Mode, wanted: Mode) -> bool {
    if matches!((held, wanted), (Mode::Pr, Mode::Cw) | (Mode::Cw, Mode::Pr)) {
        return told < Mode::Ex;
    }
    told < wanted && !held.compatible(wanted)
}

impl Step<'_> {
    /// Sends a callback for `mode`, and records `strongest` as the lock's last callback.
    fn call(&mut self, key: LockKey, mode: Mode, strongest: Mode) {
        let lock = &mut self.locks[key];
        lock.told = strongest;
        if lock.marks.contains(LockFlags::ORPHAN) {
            return;
        }
        if let Some(called) = &mut self.called {
            let stale = |last: Mode| last == mode || (last > mode && last > Mode::Pr);
            if called.get(&key).copied().is_some_and(stale) {
                return;
            }
            called.insert(key, mode);
        }
        let event = Event::Blocking {
            lock: lock.id,
            mode,
        };
        self.out.events.push((lock.session, event));
        self.trace(key, Change::Blocking { wanted: mode });
    }
}
