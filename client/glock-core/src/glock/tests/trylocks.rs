//! Tests of trylocks on a glock: when they fail immediately, what they send to the lock manager, and that they never
//! wait for another task. `TestNode` drives one glock, and each of its steps returns the glock's outputs.

use super::*;

const TRY: HolderFlags = HolderFlags::TRY;
const TRY_1CB: HolderFlags = HolderFlags::TRY_1CB;
const NOQUEUE: RequestFlags = RequestFlags::NOQUEUE;
const ONE_CALLBACK: RequestFlags = NOQUEUE.union(RequestFlags::NOQUEUEBAST);

fn try_failed(id: u64) -> Output {
    failed(id, Failure::TryFailed)
}

#[test]
fn a_trylock_fails_behind_a_conflicting_holder_or_a_blocking_waiter() {
    let mut node = TestNode::cached(State::Sh);
    node.enqueue(1, State::Sh, PLAIN);
    assert_eq!(node.enqueue(2, State::Ex, TRY), [try_failed(2)]);
    assert_eq!(node.enqueue(3, State::Sh, TRY), [granted(3)]);
    node.enqueue(4, State::Ex, PLAIN);
    assert_eq!(node.enqueue(5, State::Sh, TRY), [try_failed(5)]);
}

#[test]
fn a_trylock_that_is_not_cached_asks_without_queueing() {
    let mut node = TestNode::new();
    assert_eq!(
        node.enqueue(1, State::Sh, TRY),
        [request(Mode::Pr, NOQUEUE, 1)]
    );
    assert_eq!(node.reply(Status::TryFailed, None), [try_failed(1)]);
    assert_eq!(
        node.enqueue(2, State::Sh, TRY_1CB),
        [request(Mode::Pr, ONE_CALLBACK, 2)]
    );
    assert_eq!(
        node.enqueue(3, State::Sh, TRY),
        [],
        "the trylock waits for the pending reply"
    );
    assert_eq!(node.enqueue(4, State::Sh, PLAIN), []);
    assert_eq!(
        node.reply(Status::TryFailed, None),
        [try_failed(2), try_failed(3), request(Mode::Pr, NONE, 4),]
    );
    assert_eq!(node.enqueue(5, State::Sh, TRY), [try_failed(5)]);
}

#[test]
fn a_failed_trylock_can_cost_the_cached_data() {
    let mut node = TestNode::cached(State::Sh);
    assert_eq!(node.enqueue(1, State::Df, TRY), [invalidate(State::Df)]);
    assert_eq!(node.hook_done(), [convert(Mode::Cw, NOQUEUE, 1)]);
    assert_eq!(
        node.reply(Status::TryFailed, Some(Mode::Pr)),
        [try_failed(1)]
    );
    assert_eq!(node.glock.state(), State::Sh);
}

#[test]
fn a_trylock_fails_while_a_demotion_waits_for_a_holder() {
    let mut node = TestNode::cached(State::Sh);
    node.enqueue(1, State::Sh, PLAIN);
    assert_eq!(node.callback(Mode::Ex), []);
    assert_eq!(node.enqueue(2, State::Sh, TRY), [try_failed(2)]);
    assert_eq!(node.release(1), [invalidate(State::Un)]);
    assert_eq!(
        node.enqueue(3, State::Sh, TRY),
        [],
        "the rest of the demotion is bounded"
    );
    assert_eq!(node.hook_done(), [convert(Mode::Nl, NONE, 0)]);
    assert_eq!(node.granted(Mode::Nl), [convert(Mode::Pr, NOQUEUE, 3)]);
}

#[test]
fn a_failed_trylock_does_not_block_later_waiters() {
    let mut node = TestNode::new();
    node.enqueue(1, State::Sh, TRY | HolderFlags::SKIP);
    node.enqueue(2, State::Ex, TRY);
    node.enqueue(3, State::Sh, HolderFlags::SKIP);
    assert_eq!(
        node.granted(Mode::Pr),
        [granted(1), try_failed(2), granted(3)]
    );
}

#[test]
fn noblock_is_granted_only_from_the_cached_state() {
    const NOBLOCK: HolderFlags = HolderFlags::NOBLOCK;
    let mut node = TestNode::new();
    assert_eq!(node.enqueue(1, State::Sh, NOBLOCK), [try_failed(1)]);
    let mut node = TestNode::cached(State::Ex);
    assert_eq!(node.enqueue(1, State::Sh, NOBLOCK), [granted(1)]);
    assert_eq!(node.enqueue(2, State::Df, NOBLOCK), [try_failed(2)]);
    node.callback(Mode::Ex);
    assert_eq!(node.enqueue(3, State::Sh, NOBLOCK), [try_failed(3)]);
}
