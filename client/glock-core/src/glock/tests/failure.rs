//! Tests of a glock whose waiters end without a grant: they are interrupted, the lock manager refuses the request, or
//! the session is lost. `TestNode` drives one glock, and each of its steps returns the glock's outputs.

use dlm_core::Refusal;

use super::*;

impl TestNode {
    fn interrupt(&mut self, id: u64) -> Vec<Output> {
        let holder = HolderId(id);
        self.step(Input::CancelWait { holder })
    }
}

#[test]
fn an_interrupted_wait_cancels_its_request() {
    let mut node = TestNode::new();
    node.enqueue(1, State::Ex, PLAIN);
    assert_eq!(node.interrupt(1), [failed(1, Failure::Interrupted), CANCEL]);
    assert_eq!(
        node.enqueue(2, State::Sh, PLAIN),
        [],
        "the reply is still pending"
    );
    assert_eq!(
        node.reply(Status::Cancelled, None),
        [request(Mode::Pr, NONE, 2)]
    );
}

#[test]
fn a_cancel_that_comes_too_late_leaves_the_lock_cached() {
    let mut node = TestNode::new();
    node.enqueue(1, State::Ex, PLAIN);
    assert_eq!(
        node.release(1),
        [CANCEL],
        "a dequeued waiter cancels its request and gets no answer"
    );
    assert_eq!(node.granted(Mode::Ex), []);
    assert_eq!(node.glock.state(), State::Ex);
    assert_eq!(node.enqueue(2, State::Ex, PLAIN), [Output::Instantiate]);
}

#[test]
fn a_request_that_another_waiter_needs_is_not_cancelled() {
    let mut node = TestNode::new();
    node.enqueue(1, State::Ex, PLAIN);
    node.enqueue(2, State::Ex, HolderFlags::SKIP);
    assert_eq!(node.interrupt(1), [failed(1, Failure::Interrupted)]);
    assert_eq!(node.granted(Mode::Ex), [granted(2)]);
}

#[test]
fn an_optional_request_is_repeated_for_a_waiter_that_a_program_needs() {
    let mut node = TestNode::new();
    let optional = request(Mode::Ex, NONE, Owner::HOUSEKEEPING.0);
    assert_eq!(
        node.enqueue(1, State::Ex, HolderFlags::OPTIONAL),
        [optional]
    );
    node.enqueue(2, State::Ex, HolderFlags::OPTIONAL);
    node.enqueue(3, State::Ex, PLAIN);
    assert_eq!(node.release(1), []);
    assert_eq!(node.release(2), [CANCEL]);
    let needed = request(Mode::Ex, NONE, 3);
    assert_eq!(node.reply(Status::Cancelled, None), [needed]);
}

#[test]
fn a_waiter_that_leaves_during_the_hooks_causes_no_message() {
    let mut node = TestNode::cached(State::Sh);
    assert_eq!(node.enqueue(1, State::Df, PLAIN), [invalidate(State::Df)]);
    assert_eq!(node.release(1), []);
    assert_eq!(node.hook_done(), []);
    assert_eq!(node.glock.state(), State::Sh);
}

#[test]
fn a_granted_holder_is_not_interrupted() {
    let mut node = TestNode::cached(State::Sh);
    node.enqueue(1, State::Sh, PLAIN);
    assert_eq!(node.interrupt(1), []);
    assert_eq!(node.glock.holders().count(), 1);
}

#[test]
fn a_refused_request_fails_all_waiters() {
    let mut node = TestNode::new();
    node.enqueue(1, State::Ex, PLAIN);
    node.enqueue(2, State::Sh, PLAIN);
    let refused = Status::Refused(Refusal::Resources);
    let why = Failure::Refused(Refusal::Resources);
    assert_eq!(node.reply(refused, None), [failed(1, why), failed(2, why)]);
    assert!(node.glock.is_free());
}

#[test]
fn a_lost_session_fails_the_waiters_and_drops_the_cache_after_the_holders() {
    let mut node = TestNode::cached(State::Ex);
    node.enqueue(1, State::Ex, PLAIN);
    node.enqueue(2, State::Ex, PLAIN);
    assert_eq!(node.step(Input::SessionLost), [failed(2, Failure::Lost)]);
    assert!(node.glock.is_lost());
    assert_eq!(
        node.enqueue(3, State::Sh, PLAIN),
        [failed(3, Failure::Lost)]
    );
    assert_eq!(
        node.release(1),
        [invalidate(State::Un)],
        "nothing is written back any more"
    );
    assert_eq!(node.hook_done(), []);
    assert!(node.glock.is_free());
    assert_eq!(node.glock.state(), State::Un);
}

#[test]
fn cleanup_after_a_lost_session_waits_for_the_running_hook() {
    let mut node = TestNode::cached(State::Ex);
    assert_eq!(node.callback(Mode::Ex), [Output::Sync]);
    assert_eq!(node.step(Input::SessionLost), []);
    assert_eq!(node.hook_done(), [invalidate(State::Un)]);
    assert_eq!(node.hook_done(), []);
    assert!(node.glock.is_free());
}
