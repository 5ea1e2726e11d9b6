//! Tests of which holders a glock grants from its cached state, in what order, and which requests it sends to the lock
//! manager. `TestNode` drives one glock, and each of its steps returns the glock's outputs.

use super::*;

#[test]
fn shared_holders_share_and_an_exclusive_one_waits_for_them() {
    let mut node = TestNode::cached(State::Sh);
    assert_eq!(node.enqueue(1, State::Sh, PLAIN), [granted(1)]);
    assert_eq!(node.enqueue(2, State::Sh, PLAIN), [granted(2)]);
    assert_eq!(node.enqueue(3, State::Ex, PLAIN), []);
    assert_eq!(
        node.enqueue(4, State::Sh, PLAIN),
        [],
        "the queue is served in order"
    );
    assert_eq!(node.release(1), []);
    assert_eq!(node.release(2), [convert(Mode::Ex, QUECVT, 3)]);
    assert_eq!(node.granted(Mode::Ex), [granted(3)]);
    assert_eq!(node.release(3), [granted(4)], "EX covers SH");
}

#[test]
fn df_and_sh_holders_exclude_each_other_within_the_node_too() {
    let mut node = TestNode::cached(State::Df);
    assert_eq!(node.enqueue(1, State::Df, PLAIN), [granted(1)]);
    assert_eq!(node.enqueue(2, State::Sh, PLAIN), []);
    assert_eq!(node.release(1), [convert(Mode::Pr, QUECVT, 2)]);
    assert_eq!(
        node.granted(Mode::Pr),
        [granted(2)],
        "no new instantiation after DF"
    );
    assert_eq!(node.release(2), []);
    assert_eq!(node.enqueue(3, State::Df, PLAIN), [invalidate(State::Df)]);
    assert_eq!(node.hook_done(), [convert(Mode::Cw, QUECVT, 3)]);
}

#[test]
fn exclusive_cache_serves_both_shared_states_one_after_the_other() {
    let mut node = TestNode::cached(State::Ex);
    assert_eq!(node.enqueue(1, State::Sh, PLAIN), [granted(1)]);
    assert_eq!(node.enqueue(2, State::Df, PLAIN), []);
    assert_eq!(node.release(1), [granted(2)]);
}

#[test]
fn the_exact_flag_rejects_cached_ex_and_the_any_flag_accepts_df_for_sh() {
    let mut node = TestNode::cached(State::Ex);
    assert_eq!(
        node.enqueue(1, State::Sh, HolderFlags::EXACT),
        [Output::Sync]
    );
    assert_eq!(node.hook_done(), [convert(Mode::Pr, NONE, 1)]);
    assert_eq!(node.granted(Mode::Pr), [granted(1)]);

    let mut node = TestNode::cached(State::Df);
    assert_eq!(node.enqueue(1, State::Sh, HolderFlags::ANY), [granted(1)]);
}

#[test]
fn the_object_is_instantiated_once_unless_the_holder_skips_it() {
    let mut node = TestNode::new();
    node.enqueue(1, State::Sh, HolderFlags::SKIP);
    assert_eq!(node.granted(Mode::Pr), [granted(1)]);
    assert_eq!(node.enqueue(2, State::Sh, PLAIN), [Output::Instantiate]);
    assert_eq!(node.enqueue(3, State::Sh, PLAIN), []);
    assert_eq!(
        node.step(Input::Instantiated { ok: false }),
        [failed(2, Failure::Io), Output::Instantiate]
    );
    assert_eq!(node.instantiated(), [granted(3)]);
    assert_eq!(node.enqueue(4, State::Sh, PLAIN), [granted(4)]);
}

/// Another thread's fault on the same page can wake the task early. The task may then fault again or start an I/O while
/// its first fault is still being served.
#[test]
fn fault_holders_are_exempt_from_the_recursion_check() {
    let mut node = TestNode::cached(State::Sh);
    let task = |holder, flags| enqueue(holder, State::Sh, flags, Owner(1));
    for (holder, flags) in [(1, HolderFlags::FAULT), (2, HolderFlags::FAULT), (3, PLAIN)] {
        assert_eq!(node.step(task(holder, flags)), [granted(holder)]);
    }
    assert_eq!(node.step(task(4, HolderFlags::FAULT)), [granted(4)]);
    assert_eq!(node.step(task(5, PLAIN)), [failed(5, Failure::Recursion)]);
}

#[test]
fn a_second_holder_of_one_task_fails_with_recursion() {
    let mut node = TestNode::cached(State::Sh);
    assert_eq!(node.enqueue(1, State::Sh, PLAIN), [granted(1)]);
    let again = enqueue(2, State::Sh, PLAIN, Owner(1));
    assert_eq!(node.step(again), [failed(2, Failure::Recursion)]);
    for id in 3..5 {
        assert_eq!(
            node.step(enqueue(id, State::Sh, PLAIN, Owner(0))),
            [granted(id)],
            "owner 0 stands for no task at all"
        );
    }
}

#[test]
fn requests_for_un_or_beyond_the_holder_limit_fail() {
    let mut node = TestNode::cached(State::Sh);
    assert_eq!(
        node.enqueue(1, State::Un, PLAIN),
        [failed(1, Failure::Unlocked)]
    );
    for id in 0..crate::limits::HOLDERS_PER_GLOCK_MAX as u64 {
        let input = enqueue(1000 + id, State::Sh, PLAIN, Owner(0));
        let mut out = Vec::new();
        node.glock.step(node.now, input, &mut out);
        assert_eq!(out, [granted(1000 + id)]);
    }
    assert_eq!(
        node.enqueue(1, State::Sh, PLAIN),
        [failed(1, Failure::QueueLength)]
    );
}

#[test]
fn a_deadlocked_conversion_drops_to_un_and_retries() {
    let mut node = TestNode::cached(State::Sh);
    assert_eq!(
        node.enqueue(1, State::Ex, PLAIN),
        [convert(Mode::Ex, QUECVT, 1)]
    );
    assert_eq!(
        node.reply(Status::Deadlock, Some(Mode::Pr)),
        [invalidate(State::Un)]
    );
    assert_eq!(node.hook_done(), [convert(Mode::Nl, NONE, 0)]);
    assert_eq!(node.granted(Mode::Nl), [convert(Mode::Ex, QUECVT, 1)]);
    assert_eq!(node.granted(Mode::Ex), [Output::Instantiate]);
    assert_eq!(node.instantiated(), [granted(1)]);
}

/// The master was lost during a conversion between SH and DF, and the new master left the lock in CR, which both imply.
#[test]
fn an_intermediate_mode_left_by_recovery_is_released_first() {
    for status in [Status::Deadlock, Status::TryFailed, Status::Cancelled] {
        let mut node = TestNode::cached(State::Sh);
        assert_eq!(node.enqueue(1, State::Df, PLAIN), [invalidate(State::Df)]);
        assert_eq!(node.hook_done(), [convert(Mode::Cw, QUECVT, 1)]);
        let left = node.reply(status, Some(Mode::Cr));
        assert_eq!(left, [invalidate(State::Un)]);
        // No holder is granted SH meanwhile, although SH was cached.
        assert_eq!(node.enqueue(2, State::Sh, PLAIN), []);
        assert_eq!(node.hook_done(), [convert(Mode::Nl, NONE, 0)]);
        assert_eq!(node.granted(Mode::Nl), [convert(Mode::Cw, QUECVT, 1)]);
    }
}
