//! Tests of a glock that is *lent* to a cache outside the process, such as the kernel's page cache.
//!
//! A lent glock cannot give up its state. A *demand* (a request to demote) or a promotion first *recalls* the loan: it
//! asks the cache to empty itself. That needs new holders, so the glock grants them until `lend(State::Un)` ends the
//! loan. `Play` drives one glock, and each of its steps returns the glock's outputs.

use super::*;

impl Play {
    /// Returns a glock without holders that is cached in state `cached` and lent in state `loan`.
    fn lent(cached: State, loan: State) -> Self {
        let mut play = Self::cached(cached);
        play.enqueue(98, loan, PLAIN);
        assert_eq!(play.lend(loan), []);
        assert_eq!(play.release(98), []);
        assert!(!play.glock.take_recall());
        play
    }

    /// Returns a glock with a *reader's loan*: one in SH that a promotion to EX does not recall.
    fn lent_to_reader() -> Self {
        let mut play = Self::cached(State::Sh);
        play.enqueue(98, State::Sh, PLAIN);
        play.glock.lend_to_reader();
        assert_eq!(play.release(98), []);
        play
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
        let mut play = Play::lent(State::Ex, State::Ex);
        assert_eq!(play.step(demand), []);
        assert!(play.glock.take_recall());
        assert_eq!(play.enqueue(1, State::Ex, PLAIN), [granted(1)]);
        assert_eq!(play.enqueue(2, State::Sh, PLAIN), []);
        assert_eq!(play.release(1), [granted(2)]);
        assert!(!play.glock.take_recall());
        assert_eq!(play.lend(State::Un), []);
        assert_eq!(play.enqueue(3, State::Sh, PLAIN), []);
        assert_eq!(play.release(2), [Output::Sync]);
    }
}

#[test]
fn a_promotion_recalls_the_loan_and_readers_overtake_it() {
    let mut play = Play::lent(State::Sh, State::Sh);
    assert_eq!(play.enqueue(1, State::Ex, PLAIN), []);
    assert!(play.glock.take_recall());
    assert_eq!(play.enqueue(2, State::Sh, PLAIN), [granted(2)]);
    assert_eq!(play.release(2), []);
    assert_eq!(play.lend(State::Un), [convert(Mode::Ex, QUECVT, 1)]);
}

#[test]
fn a_promotion_keeps_a_readers_loan_and_later_holders_wait_in_order() {
    let mut play = Play::lent_to_reader();
    play.enqueue(1, State::Sh, PLAIN);
    assert_eq!(play.enqueue(2, State::Ex, PLAIN), []);
    assert_eq!(play.enqueue(3, State::Sh, PLAIN), []);
    assert_eq!(play.release(1), [convert(Mode::Ex, QUECVT, 2)]);
    assert_eq!(play.granted(Mode::Ex), [granted(2)]);
    assert_eq!(play.release(2), [granted(3)]);
    assert!(!play.glock.take_recall());
    assert_eq!(play.callback(Mode::Ex), []);
    assert!(play.glock.take_recall());
}

#[test]
fn a_readers_loan_is_recalled_if_its_promotion_deadlocks() {
    let mut play = Play::lent_to_reader();
    play.enqueue(1, State::Ex, PLAIN);
    assert_eq!(play.reply(Status::Deadlock, Some(Mode::Pr)), []);
    assert!(play.glock.take_recall());
    assert_eq!(play.enqueue(2, State::Sh, PLAIN), [granted(2)]);
    assert_eq!(play.release(2), []);
    assert_eq!(play.lend(State::Un), [convert(Mode::Ex, QUECVT, 1)]);
}

#[test]
fn a_demotion_to_the_lent_state_needs_no_recall() {
    let mut play = Play::lent(State::Ex, State::Sh);
    assert_eq!(play.callback(Mode::Pr), [Output::Sync]);
    assert_eq!(play.hook_done(), [convert(Mode::Pr, NONE, 0)]);
    assert_eq!(play.granted(Mode::Pr), []);
    assert!(!play.glock.take_recall());
}

#[test]
fn a_demand_during_a_demotion_to_the_lent_state_recalls_afterwards() {
    let mut play = Play::lent(State::Ex, State::Ex);
    play.callback(Mode::Pr);
    assert_eq!(play.lend(State::Sh), [Output::Sync]);
    assert_eq!(play.callback(Mode::Ex), []);
    assert_eq!(play.hook_done(), [convert(Mode::Pr, NONE, 0)]);
    assert_eq!(play.granted(Mode::Pr), []);
    assert!(play.glock.take_recall());
}

#[test]
fn a_loan_is_recalled_once_it_is_raised_above_the_demanded_state() {
    let mut play = Play::lent(State::Ex, State::Sh);
    play.enqueue(1, State::Ex, PLAIN);
    assert_eq!(play.callback(Mode::Pr), []);
    assert!(!play.glock.take_recall());
    assert_eq!(play.lend(State::Ex), []);
    assert!(play.glock.take_recall());
    assert_eq!(play.release(1), []);
}

#[test]
fn a_delayed_demand_recalls_when_it_is_due() {
    let mut play = Play::cached_with_hold(State::Ex, HoldTime::fixed(10));
    play.enqueue(1, State::Ex, HolderFlags::FAULT);
    play.lend(State::Ex);
    play.release(1);
    let at = play.now.plus(10);
    assert_eq!(play.callback(Mode::Ex), [Output::ArmTimer { at }]);
    assert!(!play.glock.take_recall());
    assert_eq!(play.after(10).timer(), []);
    assert!(play.glock.take_recall());
}

#[test]
fn a_try_for_a_stronger_state_fails_without_a_recall() {
    let mut play = Play::lent(State::Sh, State::Sh);
    let out = play.enqueue(1, State::Ex, HolderFlags::TRY);
    assert_eq!(out, [failed(1, Failure::TryFailed)]);
    assert!(!play.glock.take_recall());
}

#[test]
fn a_lost_session_ends_the_loan_for_good() {
    let mut play = Play::lent(State::Ex, State::Ex);
    assert_eq!(play.step(Input::SessionLost), [invalidate(State::Un)]);
    assert_eq!(play.lend(State::Ex), []);
    play.hook_done();
    assert!(play.glock.is_free() && play.glock.loan.is_none());
}
