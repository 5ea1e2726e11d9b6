//! Lends a glock to a cache that the glock's sync and invalidate hooks cannot empty, such as the kernel's page cache
//! above a FUSE mount.
//!
//! Emptying such a cache requires the glock, because the kernel writes back dirty pages and waits for reads in flight.
//! Under the normal rules, that would deadlock:
//!
//! 1. Another node wants the glock, so this node asks the kernel to empty its cache before the demotion.
//! 2. The kernel sends a write request for a dirty page. That request needs a holder of the glock.
//! 3. The holder queues behind the pending demotion, which is waiting for the write.
//!
//! A *loan* solves this problem. Like a delegation in NFS, it lets the cache keep data while the glock has no holder. A
//! lent glock stays in its state, and grants every holder that this state allows. Such holders even overtake a demotion
//! that is due, and a waiter that needs a stronger state. The demotion or the waiter *recalls* the loan, which asks the
//! cache to empty itself, and proceeds when the loan has been returned.
//!
//! A promotion from SH to EX normally recalls the loan too, because the glock has to drop to UN and retry if the lock
//! manager refuses the conversion. The exception is a reader's loan ([`Glock::lend_to_reader`]). It survives a
//! promotion, and is recalled only if the conversion is refused.

use dlm_core::Tick;

use super::holder::Holder;
use super::parts::{Loan, Recall};
use super::state::State;
use super::{Glock, Outputs};

impl Glock {
    /// Lends the glock in SH or EX, or ends the loan with UN. To begin or raise a loan, the caller must have a holder
    /// in that state. It must then step the glock with [`super::Input::Timer`].
    pub fn lend(&mut self, state: State) {
        self.loan = (state != State::Un && !self.is_lost()).then_some(Loan {
            state,
            recall: Recall::No,
            is_promotable: false,
        });
    }

    /// Lends the glock in SH, as [`Self::lend`] does, to a cache that this node's own writes keep current. A promotion
    /// to EX then needs no recall.
    pub fn lend_to_reader(&mut self) {
        self.lend(State::Sh);
        if let Some(loan) = &mut self.loan {
            loan.is_promotable = true;
        }
    }

    /// Handles a refused promotion, which must now go through UN. The loan stops being promotable, so `run` recalls it.
    #[cold]
    pub(super) fn recall_for_retry(&mut self, now: Tick, out: &mut Outputs) {
        if let Some(loan) = &mut self.loan {
            loan.is_promotable = false;
        }
        self.run(now, out);
    }

    /// Returns true once if the borrower has to return its loan. Call it after each step.
    pub fn take_recall(&mut self) -> bool {
        let due = self.loan.as_mut().filter(|loan| loan.recall == Recall::Due);
        due.map(|loan| loan.recall = Recall::Reported).is_some()
    }

    /// Advances an idle glock that is lent. Returns true if the caller must promote it like a glock that is not lent.
    #[cold]
    #[inline(never)]
    pub(super) fn run_lent(&mut self, now: Tick, out: &mut Outputs) -> bool {
        let Some(mut loan) = self.loan else {
            return true;
        };
        self.drop_satisfied_demand();
        // A demand for the loan's own state, such as EX to SH under a loan in SH, can run without a recall.
        let is_demanded = self
            .demand
            .is_some_and(|demand| demand.is_due(now) && demand.to != loan.state);
        if !is_demanded && self.run_demand(now, out) {
            return false;
        }
        let (state, granted) = (self.state, self.queue.granted);
        let promotes = loan.is_promotable && !loan.is_recalled() && !is_demanded;
        // Move the waiters that the current state covers to the front, because the recall may depend on them.
        if !promotes {
            let waiters = &mut self.queue.holders.make_contiguous()[granted..];
            waiters.sort_by_key(|waiter| !waiter.accepts(state));
        }
        self.grant(now, out);
        let wants_ex = |first: &Holder| first.state == State::Ex && state == State::Sh;
        if promotes && self.queue.first_waiter().is_some_and(wants_ex) {
            return true;
        }
        if self.fail_tries(out) {
            self.grant(now, out);
        }
        // A waiter for EX gets its promotion once it is first in the queue, so it needs no recall.
        let needs_recall =
            |waiter: &Holder| !(waiter.accepts(state) || promotes && wants_ex(waiter));
        if is_demanded || self.queue.waiters().any(needs_recall) {
            loan.recall = loan.recall.max(Recall::Due);
            self.loan = Some(loan);
        }
        false
    }
}
