//! Tests how a glock is demoted after a blocking callback: the sync and invalidate hooks, the delays, and fairness to
//! other nodes. `TestNode` drives one glock on a simulated clock, and `cached` starts it in a state without holders.
//!
//! A *demand* is a pending request to demote. It is delayed by the minimum hold time after a page fault, while the
//! glock is *kept* for an operation that needs several glocks, or while it *lingers* between operations of a series.

use super::*;

const FAULT: HolderFlags = HolderFlags::FAULT;

impl TestNode {
    /// Returns a glock with a minimum hold time of 100 microseconds, just granted to holder 1 for a page fault.
    fn serving_fault(state: State) -> Self {
        let mut node = Self::with_hold(HoldTime::fixed(100));
        node.enqueue(1, state, FAULT | HolderFlags::SKIP);
        assert_eq!(node.granted(state.mode()), [granted(1)]);
        node
    }

    /// Keeps the glock as for an operation that needs several glocks, and returns until when.
    fn keep(&mut self) -> Tick {
        let until = self.glock.useful_until(self.now);
        self.step(Input::Keep { until });
        until
    }
}

#[test]
fn a_callback_runs_the_hooks_and_then_converts_to_a_compatible_mode() {
    use State::{Df, Ex, Sh, Un};
    let cases: [(State, Mode, &[Output], Mode); 6] = [
        (Ex, Mode::Pr, &[Output::Sync], Mode::Pr),
        (Ex, Mode::Cw, &[Output::Sync, invalidate(Df)], Mode::Cw),
        (Ex, Mode::Ex, &[Output::Sync, invalidate(Un)], Mode::Nl),
        (Sh, Mode::Ex, &[invalidate(Un)], Mode::Nl),
        (Sh, Mode::Cw, &[invalidate(Df)], Mode::Cw),
        (Df, Mode::Ex, &[invalidate(Un)], Mode::Nl),
    ];
    for (state, wanted, hooks, mode) in cases {
        let mut node = TestNode::cached(state);
        let mut seen = node.callback(wanted);
        for hook in hooks {
            assert_eq!(seen, [*hook], "{state} {wanted}");
            seen = node.hook_done();
        }
        let flags = if state == Sh && mode == Mode::Cw {
            RequestFlags::NOQUEUE
        } else {
            RequestFlags::empty()
        };
        assert_eq!(seen, [convert(mode, flags, 0)], "{state} {wanted}");
        assert_eq!(node.granted(mode), []);
        assert_eq!(node.glock.demand(), None);
    }
}

#[test]
fn a_refused_demotion_between_sh_and_df_goes_to_un() {
    let mut node = TestNode::cached(State::Sh);
    node.callback(Mode::Cw);
    node.hook_done();
    assert_eq!(
        node.reply(Status::TryFailed, Some(Mode::Pr)),
        [invalidate(State::Un)]
    );
    assert_eq!(node.hook_done(), [convert(Mode::Nl, NONE, 0)]);
    assert_eq!(node.granted(Mode::Nl), []);
}

#[test]
fn two_callbacks_for_different_states_demote_to_un() {
    let mut node = TestNode::cached(State::Ex);
    assert_eq!(node.callback(Mode::Pr), [Output::Sync]);
    assert_eq!(node.callback(Mode::Ex), []);
    assert_eq!(node.hook_done(), [convert(Mode::Pr, NONE, 0)]);
    assert_eq!(node.granted(Mode::Pr), [invalidate(State::Un)]);
    assert_eq!(node.hook_done(), [convert(Mode::Nl, NONE, 0)]);
}

#[test]
fn a_due_demotion_precedes_new_local_holders() {
    let mut node = TestNode::cached(State::Sh);
    node.enqueue(1, State::Sh, PLAIN);
    assert_eq!(node.callback(Mode::Ex), []);
    assert_eq!(
        node.enqueue(2, State::Sh, PLAIN),
        [],
        "a compatible holder waits behind the demand too"
    );
    assert_eq!(node.release(1), [invalidate(State::Un)]);
    assert_eq!(node.hook_done(), [convert(Mode::Nl, NONE, 0)]);
    assert_eq!(node.granted(Mode::Nl), [convert(Mode::Pr, QUECVT, 2)]);
}

#[test]
fn without_a_fault_nothing_is_delayed() {
    let mut node = TestNode::cached_with_hold(State::Sh, HoldTime::fixed(100));
    node.enqueue(1, State::Sh, PLAIN);
    assert_eq!(node.callback(Mode::Ex), []);
    assert_eq!(node.release(1), [invalidate(State::Un)]);
}

#[test]
fn a_fault_that_was_served_delays_a_callback_once() {
    let mut node = TestNode::serving_fault(State::Sh);
    let granted_at = node.now;
    node.after(10).release(1);
    let at = granted_at.plus(100);
    assert_eq!(node.callback(Mode::Ex), [Output::ArmTimer { at }]);
    assert_eq!(
        node.enqueue(2, State::Sh, FAULT | HolderFlags::SKIP),
        [granted(2)]
    );
    assert_eq!(
        node.after(20).release(2),
        [],
        "a release does not postpone the deadline"
    );
    assert_eq!(node.after(69).timer(), []);
    assert_eq!(node.after(1).timer(), [invalidate(State::Un)]);
}

#[test]
fn a_callback_before_the_reply_is_delayed_from_the_reply() {
    let mut node = TestNode::cached_with_hold(State::Sh, HoldTime::fixed(100));
    node.enqueue(1, State::Ex, FAULT);
    assert_eq!(node.after(500).callback(Mode::Ex), []);
    let at = node.after(500).now.plus(100);
    assert_eq!(
        node.granted(Mode::Ex),
        [granted(1), Output::ArmTimer { at }]
    );
    assert_eq!(node.release(1), []);
    assert_eq!(node.after(100).timer(), [Output::Sync]);
}

#[test]
fn a_local_promotion_does_not_postpone_the_deadline() {
    let mut node = TestNode::serving_fault(State::Sh);
    node.release(1);
    let at = node.now.plus(100);
    assert_eq!(node.callback(Mode::Ex), [Output::ArmTimer { at }]);
    node.after(50)
        .enqueue(2, State::Ex, FAULT | HolderFlags::SKIP);
    assert_eq!(node.granted(Mode::Ex), [granted(2)]);
    assert_eq!(node.after(50).release(2), [Output::Sync]);
}

#[test]
fn a_fault_before_the_last_state_change_delays_no_demotion() {
    let mut node = TestNode::serving_fault(State::Sh);
    node.release(1);
    node.enqueue(2, State::Ex, HolderFlags::SKIP);
    node.granted(Mode::Ex);
    node.release(2);
    assert_eq!(node.callback(Mode::Ex), [Output::Sync]);
}

#[test]
fn a_holder_that_yields_ends_the_delay() {
    let mut node = TestNode::serving_fault(State::Sh);
    node.callback(Mode::Ex);
    assert_eq!(node.release_yielding(1), [invalidate(State::Un)]);
}

#[test]
fn the_requesting_waiter_is_granted_before_the_demotion() {
    let mut node = TestNode::cached(State::Sh);
    node.enqueue(1, State::Ex, PLAIN);
    node.callback(Mode::Ex);
    assert_eq!(node.granted(Mode::Ex), [granted(1)]);
    assert_eq!(node.release(1), [Output::Sync]);
}

#[test]
fn nocache_demotes_on_release() {
    let mut node = TestNode::cached(State::Sh);
    node.enqueue(1, State::Sh, HolderFlags::NOCACHE);
    assert_eq!(node.release(1), [invalidate(State::Un)]);
}

#[test]
fn the_hold_time_adapts() {
    let mut node = TestNode::cached_with_hold(State::Ex, HoldTime::GFS2);
    node.glock.hold.now = 100_000;
    node.enqueue(1, State::Ex, PLAIN);
    node.enqueue(2, State::Ex, PLAIN);
    node.after(crate::limits::WAIT_LONG_US + 1).release(1);
    assert_eq!(
        node.glock.hold.now, 150_000,
        "a local holder had a long wait"
    );
    node.release(2);
    node.callback(Mode::Pr);
    node.hook_done();
    node.granted(Mode::Pr);
    node.enqueue(3, State::Ex, HolderFlags::TRY);
    node.reply(Status::TryFailed, Some(Mode::Pr));
    assert_eq!(
        node.glock.hold.now, 125_000,
        "the answer was not the state asked for"
    );
}

#[test]
fn a_local_demotion_ignores_the_hold_time() {
    let mut node = TestNode::cached_with_hold(State::Ex, HoldTime::GFS2);
    assert_eq!(node.step(Input::Demote), [Output::Sync]);
    let mut node = TestNode::cached(State::Sh);
    node.step(Input::Free);
    assert_eq!(node.enqueue(1, State::Sh, PLAIN), []);
    assert_eq!(
        node.hook_done(),
        [convert(Mode::Nl, NONE, 0)],
        "a new holder keeps the lock"
    );
}

/// A fault can outlast the minimum hold time, for example on a slow device. The glock must then stay a little longer,
/// or two nodes that store to the page would take it from each other for ever, each before the other's thread has run.
#[test]
fn a_slow_page_fault_delays_a_due_demotion() {
    let mut node = TestNode::serving_fault(State::Ex);
    let at = node.now.plus(100);
    assert_eq!(node.callback(Mode::Ex), [Output::ArmTimer { at }]);
    assert_eq!(node.after(100).timer(), []);
    let at = node.after(900).now.plus(100);
    assert_eq!(node.release(1), [Output::ArmTimer { at }]);
    assert_eq!(
        node.enqueue(2, State::Ex, FAULT),
        [],
        "a new holder still waits behind the demand"
    );
    assert_eq!(node.after(99).timer(), []);
    assert_eq!(node.after(1).timer(), [Output::Sync]);
}

#[test]
fn a_callback_after_a_slow_fault_is_delayed_too() {
    let mut node = TestNode::serving_fault(State::Ex);
    let at = node.after(1000).now.plus(100);
    assert_eq!(node.release(1), []);
    assert_eq!(node.after(10).callback(Mode::Ex), [Output::ArmTimer { at }]);
    assert_eq!(node.after(90).timer(), [Output::Sync]);
}

#[test]
fn rebasing_the_clock_preserves_the_deadline() {
    let mut node = TestNode::cached_with_hold(State::Ex, HoldTime::fixed(100));
    node.enqueue(1, State::Ex, FAULT);
    node.release(1);
    let due = node.now.plus(100);
    assert_eq!(node.callback(Mode::Ex), [Output::ArmTimer { at: due }]);
    let mut other = TestNode {
        glock: node.glock.clone(),
        now: Tick(100),
    };
    other.glock.rebase(node.now, other.now);
    assert_ne!(other.glock, node.glock);
    assert_eq!(other.after(99).timer(), []);
    assert_eq!(other.after(1).timer(), [Output::Sync]);
}

/// Glocks that a node needs together are kept together: the first of two is kept until the second arrives, even if
/// another node requests it meanwhile.
#[test]
fn glocks_needed_together_are_kept_from_the_last_grant() {
    const HOLD: u64 = 100;
    let mut node = TestNode::cached_with_hold(State::Df, HoldTime::fixed(HOLD));
    node.enqueue(1, State::Df, PLAIN);
    node.after(50).callback(Mode::Ex);
    // The second glock arrives late. It can be kept for a full hold time, and this one has not been used yet.
    node.after(1000);
    let until = node.keep();
    assert_eq!(until, node.now.plus(HOLD));
    assert_eq!(node.release(1), [], "the glock stays for other local tasks");
    assert_eq!(node.after(60).enqueue(2, State::Df, PLAIN), [granted(2)]);

    // The deadline can be extended only in the last quarter of the hold time.
    assert_eq!(node.glock.useful_until(node.now), until);
    let later = node.now.plus(HOLD);
    node.step(Input::Keep { until: later });
    assert_eq!(node.after(40).enqueue(3, State::Df, PLAIN), []);
    assert_eq!(node.release(2), [invalidate(State::Un)]);
}

#[test]
fn a_busy_glocks_hold_time_is_extended_up_to_a_limit() {
    let mut node = TestNode::cached_with_hold(State::Sh, HoldTime::fixed(100));
    let operate = |node: &mut TestNode, id| {
        let is_granted = node.enqueue(id, State::Sh, PLAIN) == [granted(id)];
        if is_granted {
            node.keep();
            node.release(id);
        }
        is_granted
    };
    assert!(operate(&mut node, 1));
    node.callback(Mode::Ex);
    let operations = (2..100).take_while(|&id| operate(node.after(10), id));
    // Four extensions, each after 80 microseconds, and then the full 100.
    assert_eq!(operations.count(), 41);
}

/// Returns a glock in DF that an operation has just kept for 100 microseconds.
fn kept() -> TestNode {
    let mut node = TestNode::cached_with_hold(State::Df, HoldTime::fixed(100));
    node.enqueue(1, State::Df, PLAIN);
    node.keep();
    node.release(1);
    node
}

#[test]
fn a_kept_glock_is_promoted_ahead_of_other_nodes_and_keeps_its_deadline() {
    let mut node = kept();
    node.callback(Mode::Ex);
    let outputs = node.after(60).enqueue(2, State::Ex, PLAIN);
    assert_eq!(outputs, [convert(Mode::Ex, NONE, 2)]);
    assert_eq!(node.granted(Mode::Ex), [granted(2)]);
    assert_eq!(node.release(2), []);
    assert_eq!(node.after(40).timer(), [Output::Sync]);
}

#[test]
fn a_promotion_does_not_shorten_a_turn_to_the_minimum_hold_time() {
    let mut node = kept();
    node.glock.hold.now = 10;
    node.callback(Mode::Ex);
    node.enqueue(2, State::Ex, PLAIN);
    node.granted(Mode::Ex);
    assert_eq!(node.after(50).release(2), []);
    assert_eq!(node.after(50).timer(), [Output::Sync]);
}

#[test]
fn a_kept_glock_is_given_up_whole_instead_of_being_shared() {
    let mut node = kept();
    assert_eq!(node.after(100).callback(Mode::Pr), [invalidate(State::Un)]);
}

#[test]
fn a_promotion_queues_as_usual_once_the_glock_is_no_longer_kept() {
    let mut node = kept();
    let outputs = node.after(100).enqueue(2, State::Ex, FAULT);
    assert_eq!(outputs, [convert(Mode::Ex, QUECVT, 2)]);
    node.granted(Mode::Ex);
    node.release(2);
    let at = node.now.plus(100);
    assert_eq!(node.callback(Mode::Ex), [Output::ArmTimer { at }]);
}

/// Before its next operation on several glocks, a program often uses one of them alone. The hold time bridges the gap.
#[test]
fn a_formerly_kept_glock_gets_the_minimum_hold_time_on_its_next_grant_only() {
    let mut node = kept();
    node.after(100).callback(Mode::Ex);
    for is_first in [true, false] {
        node.hook_done();
        node.granted(Mode::Nl);
        node.enqueue(2, State::Df, PLAIN);
        node.granted(Mode::Cw);
        node.instantiated();
        node.release(2);
        let mut outputs = node.callback(Mode::Ex);
        if is_first {
            let at = node.now.plus(100);
            assert_eq!(outputs, [Output::ArmTimer { at }]);
            outputs = node.after(100).timer();
        }
        assert_eq!(outputs, [invalidate(State::Un)]);
    }
}

#[test]
fn an_uncontended_glocks_hold_time_counts_from_its_last_use() {
    let mut node = TestNode::cached_with_hold(State::Sh, HoldTime::fixed(100));
    for id in 1..5 {
        node.after(90).enqueue(id, State::Sh, PLAIN);
        assert_eq!(node.keep(), node.now.plus(100));
        node.release(id);
    }
    let at = node.now.plus(100);
    assert_eq!(node.after(50).callback(Mode::Ex), [Output::ArmTimer { at }]);
    assert_eq!(node.after(50).timer(), [invalidate(State::Un)]);
}

/// If the glock has no holder, no operation needs it to be kept.
#[test]
fn a_glock_without_holders_is_not_kept() {
    let mut node = TestNode::cached_with_hold(State::Sh, HoldTime::fixed(100));
    node.keep();
    assert_eq!(node.callback(Mode::Ex), [invalidate(State::Un)]);
}

/// Runs an operation that lingers for 10 microseconds. Another node waits at most 100 for the series. Returns whether
/// it was granted.
fn operate_and_linger(node: &mut TestNode, id: u64) -> bool {
    let is_granted = node.enqueue(id, State::Ex, PLAIN) == [granted(id)];
    if is_granted {
        node.glock.linger(node.now, 10, 100);
        node.timer();
        node.release(id);
    }
    is_granted
}

#[test]
fn a_series_of_lingering_operations_delays_another_node_only_up_to_the_limit() {
    let mut node = TestNode::cached(State::Ex);
    assert!(operate_and_linger(&mut node, 1));
    node.callback(Mode::Ex);
    let operations = (2..100).take_while(|&id| operate_and_linger(node.after(5), id));
    assert_eq!(operations.count(), 19);
    assert!(matches!(node.glock.phase(), GlockPhase::Syncing(_)));
}

#[test]
fn a_lingering_glock_is_demoted_if_no_operation_follows_in_time() {
    let mut node = TestNode::cached(State::Ex);
    assert!(operate_and_linger(&mut node, 1));
    node.callback(Mode::Ex);
    assert_eq!(node.after(9).timer(), []);
    assert_eq!(node.after(1).timer(), [Output::Sync]);
}

#[test]
fn a_glock_that_was_taken_for_a_buffer_is_still_there_at_the_retry() {
    let mut node = TestNode::with_hold(HoldTime::fixed(100));
    node.enqueue(1, State::Sh, HolderFlags::BUFFER | HolderFlags::SKIP);
    node.granted(Mode::Pr);
    node.release(1);
    let at = node.now.plus(100);
    assert_eq!(node.callback(Mode::Cw), [Output::ArmTimer { at }]);
    let retry = HolderFlags::TRY_1CB | HolderFlags::SKIP;
    assert_eq!(node.after(99).enqueue(2, State::Sh, retry), [granted(2)]);
    node.release(2);
    assert_eq!(node.after(1).timer(), [invalidate(State::Df)]);
}

#[test]
fn gfs2s_rule_delays_only_a_glock_in_use_and_counts_from_the_last_reply() {
    let held = |flags| {
        let mut node = TestNode::with_hold(HoldTime::fixed(100));
        node.glock.rule = HoldRule::Gfs2;
        node.enqueue(1, State::Sh, flags | HolderFlags::SKIP);
        node.granted(Mode::Pr);
        node
    };
    let mut idle = held(FAULT);
    idle.release(1);
    assert_eq!(idle.callback(Mode::Ex), [invalidate(State::Un)]);

    let mut busy = held(HolderFlags::default());
    let at = busy.now.plus(100);
    assert_eq!(busy.after(30).callback(Mode::Ex), [Output::ArmTimer { at }]);
    assert_eq!(busy.release_yielding(1), []);
    busy.enqueue(2, State::Ex, HolderFlags::SKIP);
    let at = at.plus(30);
    assert_eq!(
        busy.granted(Mode::Ex),
        [granted(2), Output::ArmTimer { at }]
    );
}
