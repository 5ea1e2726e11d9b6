//! Tests of a glock whose waiters end without a grant: they are interrupted, the lock manager refuses the request, or
//! the session is lost. `Play` drives one glock, and each of its steps returns the glock's outputs.

use dlm_core::Refusal;

use super::*;

impl Play {
    fn interrupt(&mut self, id: u64) -> Vec<Output> {
        let holder = HolderId(id);
        self.step(Input::CancelWait { holder })
    }
}

#[test]
fn an_interrupted_wait_cancels_its_request() {
    let mut play = Play::new();
    play.enqueue(1, State::Ex, PLAIN);
    assert_eq!(play.interrupt(1), [failed(1, Failure::Interrupted), CANCEL]);
    assert_eq!(
        play.enqueue(2, State::Sh, PLAIN),
        [],
        "the reply is still pending"
    );
    assert_eq!(
        play.reply(Status::Cancelled, None),
        [request(Mode::Pr, NONE, 2)]
    );
}

#[test]
fn a_cancel_that_comes_too_late_leaves_the_lock_cached() {
    let mut play = Play::new();
    play.enqueue(1, State::Ex, PLAIN);
    assert_eq!(
        play.release(1),
        [CANCEL],
        "a dequeued waiter cancels its request and gets no answer"
    );
    assert_eq!(play.granted(Mode::Ex), []);
    assert_eq!(play.glock.state(), State::Ex);
    assert_eq!(play.enqueue(2, State::Ex, PLAIN), [Output::Instantiate]);
}

#[test]
fn a_request_that_another_waiter_needs_is_not_cancelled() {
    let mut play = Play::new();
    play.enqueue(1, State::Ex, PLAIN);
    play.enqueue(2, State::Ex, HolderFlags::SKIP);
    assert_eq!(play.interrupt(1), [failed(1, Failure::Interrupted)]);
    assert_eq!(play.granted(Mode::Ex), [granted(2)]);
}

#[test]
fn a_waiter_that_leaves_during_the_hooks_causes_no_message() {
    let mut play = Play::cached(State::Sh);
    assert_eq!(play.enqueue(1, State::Df, PLAIN), [invalidate(State::Df)]);
    assert_eq!(play.release(1), []);
    assert_eq!(play.hook_done(), []);
    assert_eq!(play.glock.state(), State::Sh);
}

#[test]
fn a_granted_holder_is_not_interrupted() {
    let mut play = Play::cached(State::Sh);
    play.enqueue(1, State::Sh, PLAIN);
    assert_eq!(play.interrupt(1), []);
    assert_eq!(play.glock.holders().count(), 1);
}

#[test]
fn a_refused_request_fails_all_waiters() {
    let mut play = Play::new();
    play.enqueue(1, State::Ex, PLAIN);
    play.enqueue(2, State::Sh, PLAIN);
    let refused = Status::Refused(Refusal::Resources);
    let why = Failure::Refused(Refusal::Resources);
    assert_eq!(play.reply(refused, None), [failed(1, why), failed(2, why)]);
    assert!(play.glock.is_free());
}

#[test]
fn a_lost_session_fails_the_waiters_and_drops_the_cache_after_the_holders() {
    let mut play = Play::cached(State::Ex);
    play.enqueue(1, State::Ex, PLAIN);
    play.enqueue(2, State::Ex, PLAIN);
    assert_eq!(play.step(Input::SessionLost), [failed(2, Failure::Lost)]);
    assert!(play.glock.is_lost());
    assert_eq!(
        play.enqueue(3, State::Sh, PLAIN),
        [failed(3, Failure::Lost)]
    );
    assert_eq!(
        play.release(1),
        [invalidate(State::Un)],
        "nothing is written back any more"
    );
    assert_eq!(play.hook_done(), []);
    assert!(play.glock.is_free());
    assert_eq!(play.glock.state(), State::Un);
}

#[test]
fn cleanup_after_a_lost_session_waits_for_the_running_hook() {
    let mut play = Play::cached(State::Ex);
    assert_eq!(play.callback(Mode::Ex), [Output::Sync]);
    assert_eq!(play.step(Input::SessionLost), []);
    assert_eq!(play.hook_done(), [invalidate(State::Un)]);
    assert_eq!(play.hook_done(), []);
    assert!(play.glock.is_free());
}
