//! Lending a glock to a cache that the hooks cannot empty, such as the kernel's page cache above a FUSE mount.
//!
//! Emptying such a cache takes holders: the kernel writes dirty pages back, and waits for reads in flight. So a lent
//! glock keeps its state and grants every holder that the state covers, even past a due demand or a waiter that needs
//! more. Those two recall the loan instead, and proceed once it is returned. A promotion has to wait too, because it
//! can end in UN.

use dlm_core::Tick;

use super::state::State;
use super::{Glock, Outputs};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Loan {
    state: State,
    recall: Recall,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
enum Recall {
    No,
    Due,
    Reported,
}

impl Loan {
    pub(crate) fn is_recalled(self) -> bool {
        self.recall != Recall::No
    }
}

impl Glock {
    /// Lends the glock in SH or EX, or ends the loan with UN. To begin or raise a loan, the caller must have a holder
    /// in that state. It must then step the glock with [`super::Input::Timer`].
    pub fn lend(&mut self, state: State) {
        self.loan = (state != State::Un && !self.is_lost()).then_some(Loan {
            state,
            recall: Recall::No,
        });
    }

    /// Returns true once if the borrower has to return its loan. Call it after each step.
    pub fn take_recall(&mut self) -> bool {
        let due = self.loan.as_mut().filter(|loan| loan.recall == Recall::Due);
        due.map(|loan| loan.recall = Recall::Reported).is_some()
    }

    /// Advances an idle glock that is lent.
    #[cold]
    pub(super) fn run_lent(&mut self, now: Tick, mut loan: Loan, out: &mut Outputs) {
        self.drop_satisfied_demand();
        let is_demanded = self
            .demand
            .is_some_and(|demand| demand.is_due(now) && demand.to != loan.state);
        if !is_demanded && self.run_demand(now, out) {
            return;
        }
        let (state, granted) = (self.state, self.queue.granted);
        let waiters = &mut self.queue.holders.make_contiguous()[granted..];
        waiters.sort_by_key(|waiter| !waiter.accepts(state));
        self.grant(now, out);
        if self.fail_tries(out) {
            self.grant(now, out);
        }
        if is_demanded || self.queue.waiters().any(|waiter| !waiter.accepts(state)) {
            loan.recall = loan.recall.max(Recall::Due);
            self.loan = Some(loan);
        }
    }
}
