//! Decides whether a new lock request or conversion is granted, queued or refused, and carries out grants.
//!
//! The rules are those of Linux's fs/dlm (`_can_be_granted`, `can_be_granted`). An operation is *compatible* if its
//! mode is compatible with the modes of all other locks on the resource. A lock that is waiting to convert counts with
//! its old mode.
//!
//! | compatible operation | when it is granted immediately |
//! |---|---|
//! | a new request | if no lock is converting or waiting; always with `NOORDER` |
//! | a new request with `EXPEDITE` (NL only) | always |
//! | a conversion | always |
//! | a conversion with `QUECVT` | if no lock is converting |
//!
//! If the requested mode conflicts, `ALTPR` or `ALTCW` lets the lock fall back to PR or CW. A resource is *closed*
//! while a dead session may have unknown locks on it. A closed resource grants only `EXPEDITE` requests and
//! down-conversions, which cannot conflict with any lock.
//!
//! An operation that is not granted is queued, or fails if it has `NOQUEUE`. For conversion deadlocks, see
//! `convert.rs`.

use super::lock::{LockFlags, LockKey};
use super::queue::ModeSet;
use super::{Resource, Step};
use crate::deadlock::Queue;
use crate::flags::{RequestFlags, StatusFlags};
use crate::ids::Token;
use crate::link::Done;
use crate::mode::Mode;
use crate::outputs::{HeldSince, Trace};
use crate::status::Status;
use crate::value::ValueBlock;

/// A mode in which a lock can be granted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Offer {
    pub(super) mode: Mode,
    /// Whether this is the fallback mode of `ALTPR` or `ALTCW`.
    pub(crate) alternative: bool,
}

/// The decision on an arriving request or conversion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Grant(Offer),
    Queue,
    /// It is a trylock (`NOQUEUE`) that cannot be granted now.
    TryFailed,
    /// It would deadlock with a queued conversion.
    Deadlock,
    /// As `Deadlock`, and it gives up its mode rather than fail (`CONVDEADLK`).
    Demote,
    /// It would queue, but the queue is full.
    Full,
}

/// Returns the fallback mode that the flags allow for `wanted`.
pub(super) const fn alternative(flags: RequestFlags, wanted: Mode) -> Option<Mode> {
    match wanted {
        Mode::Pr if flags.contains(RequestFlags::ALTCW) => Some(Mode::Cw),
        Mode::Pr => None,
        _ if flags.contains(RequestFlags::ALTPR) => Some(Mode::Pr),
        Mode::Cw => None,
        _ if flags.contains(RequestFlags::ALTCW) => Some(Mode::Cw),
        _ => None,
    }
}

impl Resource {
    /// Returns whether `wanted` is compatible with everything held but `own`, the mode that the lock itself
    /// holds.
    pub(crate) fn admits(&self, wanted: Mode, own: Option<Mode>) -> bool {
        self.held_without(own).admit(wanted)
    }

    /// Returns the modes of all locks except the one that holds `own`.
    fn held_without(&self, own: Option<Mode>) -> ModeSet {
        let mut others = self.held;
        if let Some(mode) = own {
            others.remove(mode);
        }
        others.modes()
    }

    /// Offers `wanted` if it is compatible, regardless of the queues.
    pub(super) fn offer(&self, wanted: Mode, own: Option<Mode>) -> Option<Offer> {
        self.admits(wanted, own).then_some(Offer {
            mode: wanted,
            alternative: false,
        })
    }

    /// Offers the fallback mode if it is compatible.
    pub(super) fn alternative_offer(
        &self,
        wanted: Mode,
        own: Option<Mode>,
        flags: RequestFlags,
    ) -> Option<Offer> {
        let mode = alternative(flags, wanted)?;
        self.admits(mode, own).then_some(Offer {
            mode,
            alternative: true,
        })
    }

    /// Returns whether a request (`own` is `None`) or a conversion from `own` need not queue behind others.
    fn may_pass(&self, own: Option<Mode>, flags: RequestFlags) -> bool {
        let nobody_converts = self.converting().list.is_empty();
        match own {
            Some(_) => nobody_converts || !flags.contains(RequestFlags::QUECVT),
            None => {
                let nobody_queues = nobody_converts && self.waiting().list.is_empty();
                nobody_queues || flags.contains(RequestFlags::NOORDER)
            }
        }
    }

    /// Offers `wanted` if it can be granted at once.
    pub(super) fn offer_on_arrival(
        &self,
        wanted: Mode,
        own: Option<Mode>,
        flags: RequestFlags,
    ) -> Option<Offer> {
        if flags.contains(RequestFlags::EXPEDITE) {
            return Some(Offer {
                mode: wanted,
                alternative: false,
            });
        }
        // A down-conversion cannot conflict with any lock, not even an unknown one.
        let gives_up = own.is_some_and(|own| own.is_down_to(wanted));
        let open = gives_up || !self.closed();
        (open && self.may_pass(own, flags))
            .then(|| self.offer(wanted, own))
            .flatten()
    }

    /// Decides whether a new request (`own` is `None`) or a new conversion from `own` can be granted immediately, and
    /// if not, whether it queues or fails. Changes nothing. This is the counterpart of fs/dlm's `can_be_granted`.
    pub(super) fn can_grant(
        &self,
        wanted: Mode,
        own: Option<Mode>,
        flags: RequestFlags,
        queue_length_max: usize,
    ) -> Admission {
        if let Some(offer) = self.offer_on_arrival(wanted, own, flags) {
            return Admission::Grant(offer);
        }
        let may_queue = !flags.contains(RequestFlags::NOQUEUE);
        let deadlock = may_queue && own.is_some_and(|own| self.would_deadlock(own));
        if !deadlock
            && !self.closed()
            && self.may_pass(own, flags)
            && let Some(offer) = self.alternative_offer(wanted, own, flags)
        {
            return Admission::Grant(offer);
        }
        let demotes = flags.contains(RequestFlags::CONVDEADLK);
        if !may_queue {
            Admission::TryFailed
        } else if deadlock && !demotes && !flags.contains(RequestFlags::NODLCKWT) {
            Admission::Deadlock
        } else if self.queue_length() >= queue_length_max {
            Admission::Full
        } else if deadlock && demotes {
            Admission::Demote
        } else {
            Admission::Queue
        }
    }

    /// Grants an offer to an unqueued lock and replies to its operation. `given` is the value block to store.
    pub(super) fn grant(
        &mut self,
        step: &mut Step<'_>,
        key: LockKey,
        offer: Offer,
        given: Option<ValueBlock>,
        from: Option<HeldSince>,
    ) {
        let own = step.locks[key].granted;
        let token = self.next_token(own, offer.mode, &mut step.counters.token);
        let read = self.transfer_value(&mut step.locks[key], offer.mode, given);
        let lock = &mut step.locks[key];
        lock.queue = Queue::Granted;
        lock.granted = Some(offer.mode);
        lock.requested = None;
        lock.told = Mode::Nl;
        lock.marks.remove(LockFlags::PASSED);
        lock.token = token;
        if offer.alternative {
            lock.status |= StatusFlags::ALTMODE;
        }
        let op = lock.op;
        self.enqueue(step, key);
        let lock = &step.locks[key];
        step.out
            .trace(|| Trace::Lock(lock.view(), lock.grant_change(op, from)));
        let sequence = self.value_sequence();
        let done = Done {
            value: read.map(|value| (sequence, value)),
            ..lock.done(op, Status::Granted, sequence)
        };
        step.send(key, done);
    }

    /// Returns the fencing token for granting `wanted` to an unqueued lock that held `own`. `counter` is the table's
    /// last token.
    ///
    /// A grant's token is larger than the token of every earlier conflicting grant. Compatible grants may share a
    /// token. Locks that are held together in PR or in CW always share one, because if two nodes write under CW, the
    /// storage must not reject either node as a stale writer. After a resource's first grant, a new token is therefore
    /// needed in only two cases: a conflicting mode was granted under the current token, or a conversion changes which
    /// modes other locks can get.
    fn next_token(&mut self, own: Option<Mode>, wanted: Mode, counter: &mut u64) -> Token {
        let others = self.held.modes();
        let affects_others = own.is_some_and(|own| {
            Mode::ALL
                .into_iter()
                .any(|mode| others.admit(mode) && mode.compatible(own) != mode.compatible(wanted))
        });
        if self.token == Token::default() || affects_others || !self.token_modes.admit(wanted) {
            *counter += 1;
            self.token = Token(*counter);
            self.token_modes = ModeSet::default();
        }
        self.token_modes.insert(wanted);
        self.token
    }
}
