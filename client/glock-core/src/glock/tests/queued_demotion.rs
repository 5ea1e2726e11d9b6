//! Tests demotions between SH and DF under gfs2's rule, which queues them at the lock master.

use super::*;

/// Returns a glock in `from` that has just queued its demotion to `to`.
fn demoting(from: State, to: State) -> TestNode {
    let mut node = TestNode::cached_with_hold(from, HoldTime::GFS2);
    node.glock.rule = HoldRule::Gfs2;
    let mut outputs = node.callback(to.mode());
    if outputs == [invalidate(to)] {
        outputs = node.hook_done();
    }
    assert_eq!(outputs, [convert(to.mode(), QUECVT, 0)]);
    node
}

/// Continues `demoting` until the glock is in UN and has requested `to` again.
fn requesting_again(from: State, to: State) -> TestNode {
    let mut node = demoting(from, to);
    let refused = node.reply(Status::Deadlock, Some(from.mode()));
    assert_eq!(refused, [invalidate(State::Un)]);
    assert_eq!(node.hook_done(), [convert(Mode::Nl, NONE, 0)]);
    assert_eq!(node.granted(Mode::Nl), [convert(to.mode(), QUECVT, 0)]);
    node
}

#[test]
fn a_refused_demotion_drops_to_un_and_requests_the_demanded_state_again() {
    for (from, to) in [(State::Df, State::Sh), (State::Sh, State::Df)] {
        let mut node = requesting_again(from, to);
        assert_eq!(node.granted(to.mode()), []);
        assert_eq!((node.glock.state(), node.glock.demand()), (to, None));
        assert_eq!(
            node.glock.hold.now, 150_000,
            "two replies shorten 200 ms by 25 ms each"
        );
    }
}

#[test]
fn a_state_that_no_task_has_used_is_not_passed_on() {
    let mut node = requesting_again(State::Df, State::Sh);
    node.granted(Mode::Pr);
    assert_eq!(node.callback(Mode::Cw), [invalidate(State::Un)]);
    node.hook_done();
    assert_eq!(node.granted(Mode::Nl), []);
}

#[test]
fn a_granted_demotion_keeps_the_hold_time() {
    let mut node = demoting(State::Df, State::Sh);
    assert_eq!(node.granted(Mode::Pr), []);
    assert_eq!(
        (node.glock.state(), node.glock.hold.now),
        (State::Sh, 200_000)
    );
}

#[test]
fn a_second_callback_for_another_mode_leaves_the_glock_in_un() {
    let mut node = demoting(State::Df, State::Sh);
    node.callback(Mode::Ex);
    node.reply(Status::Deadlock, Some(Mode::Cw));
    node.hook_done();
    assert_eq!(node.granted(Mode::Nl), []);
}

#[test]
fn a_trylock_fails_instead_of_waiting_behind_a_queued_demotion() {
    let mut node = demoting(State::Df, State::Sh);
    let outputs = node.enqueue(1, State::Sh, HolderFlags::TRY_1CB);
    assert_eq!(outputs, [failed(1, Failure::TryFailed)]);

    node.reply(Status::Deadlock, Some(Mode::Cw));
    assert_eq!(node.enqueue(2, State::Sh, HolderFlags::TRY_1CB), []);
    node.hook_done();
    let expected = [failed(2, Failure::TryFailed), convert(Mode::Pr, QUECVT, 0)];
    assert_eq!(node.granted(Mode::Nl), expected);
}

#[test]
fn freeing_the_glock_does_not_wait_for_a_queued_demotion() {
    let mut node = requesting_again(State::Df, State::Sh);
    assert_eq!(node.step(Input::Free), [CANCEL]);
    assert_eq!(node.reply(Status::Cancelled, Some(Mode::Nl)), [UNLOCK]);

    let mut node = TestNode::cached(State::Sh);
    node.glock.rule = HoldRule::Gfs2;
    assert_eq!(node.callback(Mode::Cw), [invalidate(State::Df)]);
    assert_eq!(node.step(Input::Free), []);
    assert_eq!(node.hook_done(), [invalidate(State::Un)]);
    assert_eq!(node.hook_done(), [UNLOCK]);
}
