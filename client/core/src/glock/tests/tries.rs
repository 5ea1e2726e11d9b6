//! Tests of a glock's try-locks (*tries*): when they fail at once, what they send to the lock manager, and that they
//! never wait for another task. `Play` drives one glock, and each of its steps returns the glock's outputs.

use super::*;

const TRY: HolderFlags = HolderFlags::TRY;
const TRY_1CB: HolderFlags = HolderFlags::TRY_1CB;
const NOQUEUE: RequestFlags = RequestFlags::NOQUEUE;
const ONE_CALLBACK: RequestFlags = NOQUEUE.union(RequestFlags::NOQUEUEBAST);

fn try_failed(id: u64) -> Output {
    failed(id, Failure::TryFailed)
}

#[test]
fn a_try_fails_behind_a_conflicting_holder_or_a_blocking_waiter() {
    let mut play = Play::cached(State::Sh);
    play.enqueue(1, State::Sh, PLAIN);
    assert_eq!(play.enqueue(2, State::Ex, TRY), [try_failed(2)]);
    assert_eq!(play.enqueue(3, State::Sh, TRY), [granted(3)]);
    play.enqueue(4, State::Ex, PLAIN);
    assert_eq!(play.enqueue(5, State::Sh, TRY), [try_failed(5)]);
}

#[test]
fn a_try_that_is_not_cached_asks_without_queueing() {
    let mut play = Play::new();
    assert_eq!(
        play.enqueue(1, State::Sh, TRY),
        [request(Mode::Pr, NOQUEUE, 1)]
    );
    assert_eq!(play.reply(Status::TryFailed, None), [try_failed(1)]);
    assert_eq!(
        play.enqueue(2, State::Sh, TRY_1CB),
        [request(Mode::Pr, ONE_CALLBACK, 2)]
    );
    assert_eq!(
        play.enqueue(3, State::Sh, TRY),
        [],
        "the try waits for the pending reply"
    );
    assert_eq!(play.enqueue(4, State::Sh, PLAIN), []);
    assert_eq!(
        play.reply(Status::TryFailed, None),
        [try_failed(2), try_failed(3), request(Mode::Pr, NONE, 4),]
    );
    assert_eq!(play.enqueue(5, State::Sh, TRY), [try_failed(5)]);
}

#[test]
fn a_failed_try_can_cost_the_cached_data() {
    let mut play = Play::cached(State::Sh);
    assert_eq!(play.enqueue(1, State::Df, TRY), [invalidate(State::Df)]);
    assert_eq!(play.hook_done(), [convert(Mode::Cw, NOQUEUE, 1)]);
    assert_eq!(
        play.reply(Status::TryFailed, Some(Mode::Pr)),
        [try_failed(1)]
    );
    assert_eq!(play.glock.state(), State::Sh);
}

#[test]
fn a_try_fails_while_a_demotion_waits_for_a_holder() {
    let mut play = Play::cached(State::Sh);
    play.enqueue(1, State::Sh, PLAIN);
    assert_eq!(play.callback(Mode::Ex), []);
    assert_eq!(play.enqueue(2, State::Sh, TRY), [try_failed(2)]);
    assert_eq!(play.release(1), [invalidate(State::Un)]);
    assert_eq!(
        play.enqueue(3, State::Sh, TRY),
        [],
        "the rest of the demotion is bounded"
    );
    assert_eq!(play.hook_done(), [convert(Mode::Nl, NONE, 0)]);
    assert_eq!(play.granted(Mode::Nl), [convert(Mode::Pr, NOQUEUE, 3)]);
}

#[test]
fn a_failed_try_does_not_block_later_waiters() {
    let mut play = Play::new();
    play.enqueue(1, State::Sh, TRY | HolderFlags::SKIP);
    play.enqueue(2, State::Ex, TRY);
    play.enqueue(3, State::Sh, HolderFlags::SKIP);
    assert_eq!(
        play.granted(Mode::Pr),
        [granted(1), try_failed(2), granted(3)]
    );
}

#[test]
fn noblock_is_granted_only_from_the_cached_state() {
    const NOBLOCK: HolderFlags = HolderFlags::NOBLOCK;
    let mut play = Play::new();
    assert_eq!(play.enqueue(1, State::Sh, NOBLOCK), [try_failed(1)]);
    let mut play = Play::cached(State::Ex);
    assert_eq!(play.enqueue(1, State::Sh, NOBLOCK), [granted(1)]);
    assert_eq!(play.enqueue(2, State::Df, NOBLOCK), [try_failed(2)]);
    play.callback(Mode::Ex);
    assert_eq!(play.enqueue(3, State::Sh, NOBLOCK), [try_failed(3)]);
}
