//! Tests that a glock's fast path (`hold_at_once`, `let_go_at_once`) has the same effect as `Glock::step`, or declines
//! and changes nothing. `Play` is the harness that drives one glock.

use alloc::vec;

use super::*;

const STATES: [State; 4] = [State::Un, State::Sh, State::Df, State::Ex];

const FLAGS: [HolderFlags; 8] = [
    PLAIN,
    HolderFlags::TRY,
    HolderFlags::EXACT,
    HolderFlags::ANY,
    HolderFlags::SKIP,
    HolderFlags::FAULT,
    HolderFlags::NOCACHE,
    HolderFlags::NOBLOCK,
];

/// Returns glocks in various states, some of which block a new holder.
fn glocks() -> Vec<Play> {
    let mut all = vec![Play::new()];
    for state in [State::Sh, State::Df, State::Ex] {
        let cached = || Play::cached_with_hold(state, HoldTime::GLOCKWORK);
        all.push(cached());
        for held in STATES {
            let with = |inputs: &[Input]| {
                let mut play = cached();
                play.enqueue(1, held, PLAIN);
                for &input in inputs {
                    play.step(input);
                }
                play
            };
            all.push(with(&[]));
            all.push(with(&[Input::Callback { wanted: Mode::Ex }]));
            all.push(with(&[Input::Callback { wanted: Mode::Pr }]));
            all.push(with(&[Input::Free]));
            all.push(with(&[Input::SessionLost]));
        }
        for input in [Input::Free, Input::Demote, Input::SessionLost] {
            let mut play = cached();
            play.step(input);
            all.push(play);
        }
    }
    all
}

#[test]
fn the_fast_path_matches_step() {
    let mut short = 0;
    for play in glocks() {
        for (state, flags) in STATES
            .map(|state| FLAGS.map(|flags| (state, flags)))
            .concat()
        {
            for owner in [0, 1, 2].map(Owner) {
                let (mut long, mut quick, mut out) =
                    (play.glock.clone(), play.glock.clone(), vec![]);
                let holder = HolderId(7);
                let Some(token) = quick.hold_at_once(play.now, holder, (state, flags, owner))
                else {
                    assert_eq!(quick, play.glock);
                    continue;
                };
                short += 1;
                long.step(play.now, enqueue(holder.0, state, flags, owner), &mut out);
                assert_eq!(out, [Output::Granted { holder, token }]);
                assert_eq!(quick, long);

                out.clear();
                let before = quick.clone();
                let release = Release::Normal;
                if quick.let_go_at_once(holder) {
                    long.step(play.now, Input::Dequeue { holder, release }, &mut out);
                    assert_eq!(out, []);
                    assert_eq!(quick, long);
                } else {
                    assert_eq!(quick, before);
                }
            }
        }
    }
    assert!(short > 100, "{short}");
}

/// The fast path would skip the pending demotion.
#[test]
fn a_pending_demand_disables_the_fast_path() {
    let mut play = Play::cached(State::Ex);
    play.enqueue(1, State::Ex, PLAIN);
    play.step(Input::Callback { wanted: Mode::Ex });
    assert!(!play.glock.let_go_at_once(HolderId(1)));
    let asks = (State::Sh, PLAIN, Owner(5));
    assert_eq!(play.glock.hold_at_once(play.now, HolderId(2), asks), None);
    assert!(!play.glock.let_go_at_once(HolderId(3)), "no such holder");
}
