//! Sends blocking callbacks to the holders that block a request.
//!
//! To avoid repeated callbacks, a lock remembers the mode of its last callback since its grant (`told`), and gets no
//! further callback for that mode or a lower mode. PR and CW are an exception, because they conflict with each other
//! and neither is weaker. A PR holder gets a callback for CW every time, and vice versa, until it has had a callback
//! for EX. Both rules, and the points at which they apply, are taken from fs/dlm (`modes_require_bast`,
//! `lock_requires_bast`).
//!
//! A bulk removal of locks, such as at the end of a session, applies the rules many times. It skips a callback that
//! repeats the previous callback, or that is weaker than a previous callback for a mode above PR. fs/dlm merges
//! undelivered callbacks in the same way (`dlm_add_lkb_callback`).

use super::lock::{LockFlags, LockKey};
use super::pending::Blocked;
use super::{Callbacks, Resource, Step};
use crate::flags::RequestFlags;
use crate::link::Event;
use crate::mode::Mode;
use crate::outputs::Change;

/// The maximum number of a resource's holders that get a callback at once. The rest follow in later batches.
const BATCH_MAX: usize = 1024;

impl Resource {
    /// Sends callbacks to the granted locks that block `requester`. Converting locks get none: they cannot release
    /// anything before their conversion ends.
    pub(super) fn notify_holders(&mut self, step: &mut Step<'_>, wanted: Mode, requester: LockKey) {
        self.notify_granted(step, wanted, Some(requester), |held, told| {
            needs_callback(held, told, wanted).then_some(wanted)
        });
    }

    /// Sends callbacks to granted and converting locks, for a failed trylock with `NOQUEUEBAST`.
    pub(super) fn notify_all(
        &mut self,
        step: &mut Step<'_>,
        wanted: Mode,
        requester: Option<LockKey>,
    ) {
        self.notify_granted(step, wanted, requester, |held, told| {
            needs_callback(held, told, wanted).then_some(wanted)
        });
        let mut next = self.converting().list.head();
        while let Some(key) = next {
            let lock = &step.locks[key];
            next = lock.next;
            let Some(held) = lock.granted else { continue };
            if Some(key) != requester && needs_callback(held, lock.told, wanted) {
                step.send_callback(key, wanted, wanted);
            }
        }
    }

    /// Sends callbacks for the strongest mode that still waits, after all possible grants.
    pub(super) fn notify_for_queue(&mut self, step: &mut Step<'_>, blocked: Blocked) {
        let Some(wanted) = blocked.strongest else {
            return;
        };
        self.notify_granted(step, wanted, None, |held, told| {
            let by_cw = held == Mode::Pr && blocked.cw;
            let is_due = if by_cw {
                told < Mode::Ex
            } else {
                told < wanted && !held.compatible(wanted)
            };
            let mode = if by_cw && wanted == Mode::Pr {
                Mode::Cw
            } else {
                wanted
            };
            is_due.then_some(mode)
        });
    }

    /// Sends each granted lock except `requester` the mode that `callback_for` returns for its held mode and last
    /// callback. Records `wanted` as its last callback.
    fn notify_granted(
        &mut self,
        step: &mut Step<'_>,
        wanted: Mode,
        requester: Option<LockKey>,
        callback_for: impl Fn(Mode, Mode) -> Option<Mode>,
    ) {
        let Some((holder_index, first)) = self.holder_index().zip(self.granted.head()) else {
            let mut next = self.granted.head();
            while let Some(key) = next {
                let lock = &step.locks[key];
                next = lock.next;
                let mode = lock.granted.and_then(|held| callback_for(held, lock.told));
                if let (Some(mode), true) = (mode, Some(key) != requester) {
                    step.send_callback(key, mode, wanted);
                }
            }
            return;
        };
        // Usually all holders have had their callback.
        if holder_index
            .select_batch(|held, told| callback_for(held, told).is_some(), u64::MAX, 1)
            .is_empty()
        {
            return;
        }
        let mut due = Callbacks {
            place: step.locks[first].resource,
            wanted,
            requester,
            callback_for: Mode::ALL.map(|held| Mode::ALL.map(|told| callback_for(held, told))),
            newest: u64::MAX,
        };
        if self.notify_batch(step, &mut due) {
            step.callbacks.push_back(due);
        }
    }

    /// Sends the next batch of due callbacks. Returns whether there may be more.
    pub(crate) fn notify_batch(&mut self, step: &mut Step<'_>, due: &mut Callbacks) -> bool {
        let Some(holder_index) = self.holder_index_mut() else {
            return false;
        };
        let callback_for = |held: Mode, told: Mode| due.callback_for[held as usize][told as usize];
        let keys = holder_index.select_batch(
            |held, told| callback_for(held, told).is_some(),
            due.newest,
            BATCH_MAX,
        );
        for &key in &keys {
            step.locks.touch();
            let lock = &step.locks[key];
            due.newest = lock.serial.saturating_sub(1);
            let mode = lock.granted.and_then(|held| callback_for(held, lock.told));
            if let (Some(mode), true) = (mode, Some(key) != due.requester) {
                holder_index.remove(step.locks, key);
                step.send_callback(key, mode, due.wanted);
                holder_index.insert(step.locks, key);
            }
        }
        keys.len() == BATCH_MAX
    }

    /// Sends a deadlocked `NODLCKWT` conversion a callback for its own wanted mode, because it blocks itself.
    pub(super) fn notify_converting(&self, step: &mut Step<'_>, key: LockKey) {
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
            step.send_callback(key, wanted, wanted);
        }
    }
}

/// Returns whether a holder whose last callback was for `told` needs another callback for `wanted`.
fn needs_callback(held: Mode, told: Mode, wanted: Mode) -> bool {
    if matches!((held, wanted), (Mode::Pr, Mode::Cw) | (Mode::Cw, Mode::Pr)) {
        return told < Mode::Ex;
    }
    told < wanted && !held.compatible(wanted)
}

impl Step<'_> {
    /// Sends a callback for `mode`, and records `strongest` as the lock's last callback.
    fn send_callback(&mut self, key: LockKey, mode: Mode, strongest: Mode) {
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
