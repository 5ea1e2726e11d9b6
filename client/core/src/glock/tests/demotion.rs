//! Tests how a glock is demoted after a blocking callback: the sync and invalidate hooks, the delays, and fairness to
//! other nodes. `Play` drives one glock on a simulated clock, and `cached` starts it in a state without holders.
//!
//! A *demand* is a pending request to demote. It is delayed by the minimum hold time after a page fault, while the
//! glock is *kept* for an operation that needs several glocks, or while it *lingers* between operations of a series.

use super::*;

const FAULT: HolderFlags = HolderFlags::FAULT;

impl Play {
    /// Returns a glock with a minimum hold time of 100 microseconds, just granted to holder 1 for a page fault.
    fn serving_fault(state: State) -> Self {
        let mut play = Self::with_hold(HoldTime::fixed(100));
        play.enqueue(1, state, FAULT | HolderFlags::SKIP);
        assert_eq!(play.granted(state.mode()), [granted(1)]);
        play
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
        let mut play = Play::cached(state);
        let mut seen = play.callback(wanted);
        for hook in hooks {
            assert_eq!(seen, [*hook], "{state} {wanted}");
            seen = play.hook_done();
        }
        let flags = if state == Sh && mode == Mode::Cw {
            RequestFlags::NOQUEUE
        } else {
            RequestFlags::empty()
        };
        assert_eq!(seen, [convert(mode, flags, 0)], "{state} {wanted}");
        assert_eq!(play.granted(mode), []);
        assert_eq!(play.glock.demand(), None);
    }
}

#[test]
fn a_refused_demotion_between_sh_and_df_goes_to_un() {
    let mut play = Play::cached(State::Sh);
    play.callback(Mode::Cw);
    play.hook_done();
    assert_eq!(
        play.reply(Status::TryFailed, Some(Mode::Pr)),
        [invalidate(State::Un)]
    );
    assert_eq!(play.hook_done(), [convert(Mode::Nl, NONE, 0)]);
    assert_eq!(play.granted(Mode::Nl), []);
}

#[test]
fn two_callbacks_for_different_states_demote_to_un() {
    let mut play = Play::cached(State::Ex);
    assert_eq!(play.callback(Mode::Pr), [Output::Sync]);
    assert_eq!(play.callback(Mode::Ex), []);
    assert_eq!(play.hook_done(), [convert(Mode::Pr, NONE, 0)]);
    assert_eq!(play.granted(Mode::Pr), [invalidate(State::Un)]);
    assert_eq!(play.hook_done(), [convert(Mode::Nl, NONE, 0)]);
}

#[test]
fn a_due_demotion_precedes_new_local_holders() {
    let mut play = Play::cached(State::Sh);
    play.enqueue(1, State::Sh, PLAIN);
    assert_eq!(play.callback(Mode::Ex), []);
    assert_eq!(
        play.enqueue(2, State::Sh, PLAIN),
        [],
        "a compatible holder waits behind the demand too"
    );
    assert_eq!(play.release(1), [invalidate(State::Un)]);
    assert_eq!(play.hook_done(), [convert(Mode::Nl, NONE, 0)]);
    assert_eq!(play.granted(Mode::Nl), [convert(Mode::Pr, QUECVT, 2)]);
}

#[test]
fn without_a_fault_nothing_is_delayed() {
    let mut play = Play::cached_with_hold(State::Sh, HoldTime::fixed(100));
    play.enqueue(1, State::Sh, PLAIN);
    assert_eq!(play.callback(Mode::Ex), []);
    assert_eq!(play.release(1), [invalidate(State::Un)]);
}

#[test]
fn a_fault_that_was_served_delays_a_callback_once() {
    let mut play = Play::serving_fault(State::Sh);
    let granted_at = play.now;
    play.after(10).release(1);
    let at = granted_at.plus(100);
    assert_eq!(play.callback(Mode::Ex), [Output::ArmTimer { at }]);
    assert_eq!(
        play.enqueue(2, State::Sh, FAULT | HolderFlags::SKIP),
        [granted(2)]
    );
    assert_eq!(
        play.after(20).release(2),
        [],
        "a release does not postpone the deadline"
    );
    assert_eq!(play.after(69).timer(), []);
    assert_eq!(play.after(1).timer(), [invalidate(State::Un)]);
}

#[test]
fn a_callback_before_the_reply_is_delayed_from_the_reply() {
    let mut play = Play::cached_with_hold(State::Sh, HoldTime::fixed(100));
    play.enqueue(1, State::Ex, FAULT);
    assert_eq!(play.after(500).callback(Mode::Ex), []);
    let at = play.after(500).now.plus(100);
    assert_eq!(
        play.granted(Mode::Ex),
        [granted(1), Output::ArmTimer { at }]
    );
    assert_eq!(play.release(1), []);
    assert_eq!(play.after(100).timer(), [Output::Sync]);
}

#[test]
fn a_local_promotion_does_not_postpone_the_deadline() {
    let mut play = Play::serving_fault(State::Sh);
    play.release(1);
    let at = play.now.plus(100);
    assert_eq!(play.callback(Mode::Ex), [Output::ArmTimer { at }]);
    play.after(50)
        .enqueue(2, State::Ex, FAULT | HolderFlags::SKIP);
    assert_eq!(play.granted(Mode::Ex), [granted(2)]);
    assert_eq!(play.after(50).release(2), [Output::Sync]);
}

#[test]
fn a_fault_before_the_last_state_change_delays_no_demotion() {
    let mut play = Play::serving_fault(State::Sh);
    play.release(1);
    play.enqueue(2, State::Ex, HolderFlags::SKIP);
    play.granted(Mode::Ex);
    play.release(2);
    assert_eq!(play.callback(Mode::Ex), [Output::Sync]);
}

#[test]
fn a_holder_that_yields_ends_the_delay() {
    let mut play = Play::serving_fault(State::Sh);
    play.callback(Mode::Ex);
    assert_eq!(play.yields(1), [invalidate(State::Un)]);
}

#[test]
fn the_requesting_waiter_is_granted_before_the_demotion() {
    let mut play = Play::cached(State::Sh);
    play.enqueue(1, State::Ex, PLAIN);
    play.callback(Mode::Ex);
    assert_eq!(play.granted(Mode::Ex), [granted(1)]);
    assert_eq!(play.release(1), [Output::Sync]);
}

#[test]
fn nocache_demotes_on_release() {
    let mut play = Play::cached(State::Sh);
    play.enqueue(1, State::Sh, HolderFlags::NOCACHE);
    assert_eq!(play.release(1), [invalidate(State::Un)]);
}

#[test]
fn the_hold_time_adapts() {
    let mut play = Play::cached_with_hold(State::Ex, HoldTime::GFS2);
    play.glock.hold.now = 100_000;
    play.enqueue(1, State::Ex, PLAIN);
    play.enqueue(2, State::Ex, PLAIN);
    play.after(crate::limits::WAIT_LONG_US + 1).release(1);
    assert_eq!(
        play.glock.hold.now, 150_000,
        "a local holder had a long wait"
    );
    play.release(2);
    play.callback(Mode::Pr);
    play.hook_done();
    play.granted(Mode::Pr);
    play.enqueue(3, State::Ex, HolderFlags::TRY);
    play.reply(Status::TryFailed, Some(Mode::Pr));
    assert_eq!(
        play.glock.hold.now, 125_000,
        "the answer was not the state asked for"
    );
}

#[test]
fn a_local_demotion_ignores_the_hold_time() {
    let mut play = Play::cached_with_hold(State::Ex, HoldTime::GFS2);
    assert_eq!(play.step(Input::Demote), [Output::Sync]);
    let mut play = Play::cached(State::Sh);
    play.step(Input::Free);
    assert_eq!(play.enqueue(1, State::Sh, PLAIN), []);
    assert_eq!(
        play.hook_done(),
        [convert(Mode::Nl, NONE, 0)],
        "a new holder keeps the lock"
    );
}

/// A fault can outlast the minimum hold time, for example on a slow device. The glock must then stay a little longer,
/// or two nodes that store to the page would take it from each other for ever, each before the other's thread has run.
#[test]
fn a_slow_page_fault_delays_a_due_demotion() {
    let mut play = Play::serving_fault(State::Ex);
    let at = play.now.plus(100);
    assert_eq!(play.callback(Mode::Ex), [Output::ArmTimer { at }]);
    assert_eq!(play.after(100).timer(), []);
    let at = play.after(900).now.plus(100);
    assert_eq!(play.release(1), [Output::ArmTimer { at }]);
    assert_eq!(
        play.enqueue(2, State::Ex, FAULT),
        [],
        "a new holder still waits behind the demand"
    );
    assert_eq!(play.after(99).timer(), []);
    assert_eq!(play.after(1).timer(), [Output::Sync]);
}

#[test]
fn a_callback_after_a_slow_fault_is_delayed_too() {
    let mut play = Play::serving_fault(State::Ex);
    let at = play.after(1000).now.plus(100);
    assert_eq!(play.release(1), []);
    assert_eq!(play.after(10).callback(Mode::Ex), [Output::ArmTimer { at }]);
    assert_eq!(play.after(90).timer(), [Output::Sync]);
}

#[test]
fn rebasing_the_clock_preserves_the_deadline() {
    let mut play = Play::cached_with_hold(State::Ex, HoldTime::fixed(100));
    play.enqueue(1, State::Ex, FAULT);
    play.release(1);
    let due = play.now.plus(100);
    assert_eq!(play.callback(Mode::Ex), [Output::ArmTimer { at: due }]);
    let mut other = Play {
        glock: play.glock.clone(),
        now: Tick(100),
    };
    other.glock.rebase(play.now, other.now);
    assert_ne!(other.glock, play.glock);
    assert_eq!(other.after(99).timer(), []);
    assert_eq!(other.after(1).timer(), [Output::Sync]);
}

/// Glocks that a node needs together are kept together: the first of two is kept until the second arrives, even if
/// another node requests it meanwhile.
#[test]
fn glocks_needed_together_are_kept_from_the_last_grant() {
    const HOLD: u64 = 100;
    let mut play = Play::cached_with_hold(State::Df, HoldTime::fixed(HOLD));
    play.enqueue(1, State::Df, PLAIN);
    play.after(50).callback(Mode::Ex);
    // The second glock arrives late. It can be kept for a full hold time, and this one has not been used yet.
    play.after(1000);
    let until = play.keep();
    assert_eq!(until, play.now.plus(HOLD));
    assert_eq!(play.release(1), [], "the glock stays for other local tasks");
    assert_eq!(play.after(60).enqueue(2, State::Df, PLAIN), [granted(2)]);

    // The deadline can be extended only in the last quarter of the hold time.
    assert_eq!(play.glock.useful_until(play.now), until);
    let later = play.now.plus(HOLD);
    play.step(Input::Keep { until: later });
    assert_eq!(play.after(40).enqueue(3, State::Df, PLAIN), []);
    assert_eq!(play.release(2), [invalidate(State::Un)]);
}

#[test]
fn a_busy_glocks_hold_time_is_extended_up_to_a_limit() {
    let mut play = Play::cached_with_hold(State::Sh, HoldTime::fixed(100));
    let operate = |play: &mut Play, id| {
        let is_granted = play.enqueue(id, State::Sh, PLAIN) == [granted(id)];
        if is_granted {
            play.keep();
            play.release(id);
        }
        is_granted
    };
    assert!(operate(&mut play, 1));
    play.callback(Mode::Ex);
    let operations = (2..100).take_while(|&id| operate(play.after(10), id));
    // Four extensions, each after 80 microseconds, and then the full 100.
    assert_eq!(operations.count(), 41);
}

/// Returns a glock in DF that an operation has just kept for 100 microseconds.
fn kept() -> Play {
    let mut play = Play::cached_with_hold(State::Df, HoldTime::fixed(100));
    play.enqueue(1, State::Df, PLAIN);
    play.keep();
    play.release(1);
    play
}

#[test]
fn a_kept_glock_is_promoted_ahead_of_other_nodes_and_keeps_its_deadline() {
    let mut play = kept();
    play.callback(Mode::Ex);
    let asked = play.after(60).enqueue(2, State::Ex, PLAIN);
    assert_eq!(asked, [convert(Mode::Ex, NONE, 2)]);
    assert_eq!(play.granted(Mode::Ex), [granted(2)]);
    assert_eq!(play.release(2), []);
    assert_eq!(play.after(40).timer(), [Output::Sync]);
}

#[test]
fn a_promotion_queues_as_usual_once_the_glock_is_no_longer_kept() {
    let mut play = kept();
    let asked = play.after(100).enqueue(2, State::Ex, FAULT);
    assert_eq!(asked, [convert(Mode::Ex, QUECVT, 2)]);
    play.granted(Mode::Ex);
    play.release(2);
    let at = play.now.plus(100);
    assert_eq!(play.callback(Mode::Ex), [Output::ArmTimer { at }]);
}

/// Before its next operation on several glocks, a program often uses one of them alone. The hold time bridges the gap.
#[test]
fn a_formerly_kept_glock_gets_the_minimum_hold_time_on_its_next_grant_only() {
    let mut play = kept();
    play.after(100).callback(Mode::Ex);
    for is_first in [true, false] {
        play.hook_done();
        play.granted(Mode::Nl);
        play.enqueue(2, State::Df, PLAIN);
        play.granted(Mode::Cw);
        play.instantiated();
        play.release(2);
        let mut outputs = play.callback(Mode::Ex);
        if is_first {
            let at = play.now.plus(100);
            assert_eq!(outputs, [Output::ArmTimer { at }]);
            outputs = play.after(100).timer();
        }
        assert_eq!(outputs, [invalidate(State::Un)]);
    }
}

#[test]
fn an_uncontended_glocks_hold_time_counts_from_its_last_use() {
    let mut play = Play::cached_with_hold(State::Sh, HoldTime::fixed(100));
    for id in 1..5 {
        play.after(90).enqueue(id, State::Sh, PLAIN);
        assert_eq!(play.keep(), play.now.plus(100));
        play.release(id);
    }
    let at = play.now.plus(100);
    assert_eq!(play.after(50).callback(Mode::Ex), [Output::ArmTimer { at }]);
    assert_eq!(play.after(50).timer(), [invalidate(State::Un)]);
}

/// If the glock has no holder, no operation needs it to be kept.
#[test]
fn a_glock_without_holders_is_not_kept() {
    let mut play = Play::cached_with_hold(State::Sh, HoldTime::fixed(100));
    play.keep();
    assert_eq!(play.callback(Mode::Ex), [invalidate(State::Un)]);
}

/// Runs an operation that lingers for 10 microseconds. Another node waits at most 100 for the series. Returns whether
/// it was granted.
fn operate_and_linger(play: &mut Play, id: u64) -> bool {
    let is_granted = play.enqueue(id, State::Ex, PLAIN) == [granted(id)];
    if is_granted {
        play.glock.linger(play.now, 10, 100);
        play.timer();
        play.release(id);
    }
    is_granted
}

#[test]
fn a_series_of_lingering_operations_delays_another_node_only_up_to_the_limit() {
    let mut play = Play::cached(State::Ex);
    assert!(operate_and_linger(&mut play, 1));
    play.callback(Mode::Ex);
    let operations = (2..100).take_while(|&id| operate_and_linger(play.after(5), id));
    assert_eq!(operations.count(), 19);
    assert!(matches!(play.glock.phase(), GlockPhase::Syncing(_)));
}

#[test]
fn a_lingering_glock_is_demoted_if_no_operation_follows_in_time() {
    let mut play = Play::cached(State::Ex);
    assert!(operate_and_linger(&mut play, 1));
    play.callback(Mode::Ex);
    assert_eq!(play.after(9).timer(), []);
    assert_eq!(play.after(1).timer(), [Output::Sync]);
}
