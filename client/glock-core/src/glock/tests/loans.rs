//! Tests of a glock that is *lent* to a cache outside the process, such as the kernel's page cache.
//!
//! A lent glock cannot give up its state. A *demand* (a request to demote) or a promotion first *recalls* the loan: it
//! asks the cache to empty itself. That needs new holders, so the glock grants them until `lend(State::Un)` ends the
//! loan. `TestNode` drives one glock, and each of its steps returns the glock's outputs.

use super::*;

impl TestNode {
    /// Returns a glock without holders that is cached in state `cached` and lent in state `loan`.
    fn lent(cached: State, loan: State) -> Self {
        let mut node = Self::cached(cached);
        node.enqueue(98, loan, PLAIN);
        assert_eq!(node.lend(loan), []);
        assert_eq!(node.release(98), []);
        assert!(!node.glock.take_recall());
        node
    }

    /// Returns a glock with a *reader's loan*: one in SH that a promotion to EX does not recall.
    fn lent_to_reader() -> Self {
        let mut node = Self::cached(State::Sh);
        node.enqueue(98, State::Sh, PLAIN);
        node.glock.lend_to_reader();
        assert_eq!(node.release(98), []);
        node
    }

    fn lend(&mut self, state: State) -> Vec<Output> {
        self.glock.lend(state);
        self.timer()
    }
}

#[test]
fn a_demand_recalls_once_and_holders_are_granted_until_the_loan_ends() {
    let wanted = Mode::Pr;
    for demand in [Input::Callback { wanted }, Input::Demote, Input::Free] {
        let mut node = TestNode::lent(State::Ex, State::Ex);
        assert_eq!(node.step(demand), []);
        assert!(node.glock.take_recall());
        assert_eq!(node.enqueue(1, State::Ex, PLAIN), [granted(1)]);
        assert_eq!(node.enqueue(2, State::Sh, PLAIN), []);
        assert_eq!(node.release(1), [granted(2)]);
        assert!(!node.glock.take_recall());
        assert_eq!(node.lend(State::Un), []);
        assert_eq!(node.enqueue(3, State::Sh, PLAIN), []);
        assert_eq!(node.release(2), [Output::Sync]);
    }
}

#[test]
fn a_promotion_recalls_the_loan_and_readers_overtake_it() {
    let mut node = TestNode::lent(State::Sh, State::Sh);
    assert_eq!(node.enqueue(1, State::Ex, PLAIN), []);
    assert!(node.glock.take_recall());
    assert_eq!(node.enqueue(2, State::Sh, PLAIN), [granted(2)]);
    assert_eq!(node.release(2), []);
    assert_eq!(node.lend(State::Un), [convert(Mode::Ex, QUECVT, 1)]);
}

#[test]
fn a_promotion_keeps_a_readers_loan_and_later_holders_wait_in_order() {
    let mut node = TestNode::lent_to_reader();
    node.enqueue(1, State::Sh, PLAIN);
    assert_eq!(node.enqueue(2, State::Ex, PLAIN), []);
    assert_eq!(node.enqueue(3, State::Sh, PLAIN), []);
    assert_eq!(node.release(1), [convert(Mode::Ex, QUECVT, 2)]);
    assert_eq!(node.granted(Mode::Ex), [granted(2)]);
    assert_eq!(node.release(2), [granted(3)]);
    assert!(!node.glock.take_recall());
    assert_eq!(node.callback(Mode::Ex), []);
    assert!(node.glock.take_recall());
}

#[test]
fn a_readers_loan_is_recalled_if_its_promotion_deadlocks() {
    let mut node = TestNode::lent_to_reader();
    node.enqueue(1, State::Ex, PLAIN);
    assert_eq!(node.reply(Status::Deadlock, Some(Mode::Pr)), []);
    assert!(node.glock.take_recall());
    assert_eq!(node.enqueue(2, State::Sh, PLAIN), [granted(2)]);
    assert_eq!(node.release(2), []);
    assert_eq!(node.lend(State::Un), [convert(Mode::Ex, QUECVT, 1)]);
}

#[test]
fn a_demotion_to_the_lent_state_needs_no_recall() {
    let mut node = TestNode::lent(State::Ex, State::Sh);
    assert_eq!(node.callback(Mode::Pr), [Output::Sync]);
    assert_eq!(node.hook_done(), [convert(Mode::Pr, NONE, 0)]);
    assert_eq!(node.granted(Mode::Pr), []);
    assert!(!node.glock.take_recall());
}

#[test]
fn a_demand_during_a_demotion_to_the_lent_state_recalls_afterwards() {
    let mut node = TestNode::lent(State::Ex, State::Ex);
    node.callback(Mode::Pr);
    assert_eq!(node.lend(State::Sh), [Output::Sync]);
    assert_eq!(node.callback(Mode::Ex), []);
    assert_eq!(node.hook_done(), [convert(Mode::Pr, NONE, 0)]);
    assert_eq!(node.granted(Mode::Pr), []);
    assert!(node.glock.take_recall());
}

#[test]
fn a_loan_is_recalled_once_it_is_raised_above_the_demanded_state() {
    let mut node = TestNode::lent(State::Ex, State::Sh);
    node.enqueue(1, State::Ex, PLAIN);
    assert_eq!(node.callback(Mode::Pr), []);
    assert!(!node.glock.take_recall());
    assert_eq!(node.lend(State::Ex), []);
    assert!(node.glock.take_recall());
    assert_eq!(node.release(1), []);
}

#[test]
fn a_delayed_demand_recalls_when_it_is_due() {
    let mut node = TestNode::cached_with_hold(State::Ex, HoldTime::fixed(10));
    node.enqueue(1, State::Ex, HolderFlags::FAULT);
    node.lend(State::Ex);
    node.release(1);
    let at = node.now.plus(10);
    assert_eq!(node.callback(Mode::Ex), [Output::ArmTimer { at }]);
    assert!(!node.glock.take_recall());
    assert_eq!(node.after(10).timer(), []);
    assert!(node.glock.take_recall());
}

#[test]
fn a_try_for_a_stronger_state_fails_without_a_recall() {
    let mut node = TestNode::lent(State::Sh, State::Sh);
    let out = node.enqueue(1, State::Ex, HolderFlags::TRY);
    assert_eq!(out, [failed(1, Failure::TryFailed)]);
    assert!(!node.glock.take_recall());
}

#[test]
fn a_lost_session_ends_the_loan_for_good() {
    let mut node = TestNode::lent(State::Ex, State::Ex);
    assert_eq!(node.step(Input::SessionLost), [invalidate(State::Un)]);
    assert_eq!(node.lend(State::Ex), []);
    node.hook_done();
    assert!(node.glock.is_free() && node.glock.loan.is_none());
}
