//! Tests that a glock's fast path (`hold_at_once`, `let_go_at_once`) has the same effect as `Glock::step`, or declines
//! and changes nothing. `TestNode` is the harness that drives one glock.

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
fn glocks() -> Vec<TestNode> {
    let mut all = vec![TestNode::new()];
    for state in [State::Sh, State::Df, State::Ex] {
        let cached = || TestNode::cached_with_hold(state, HoldTime::GLOCKWORK);
        all.push(cached());
        for held in STATES {
            let with = |inputs: &[Input]| {
                let mut node = cached();
                node.enqueue(1, held, PLAIN);
                for &input in inputs {
                    node.step(input);
                }
                node
            };
            all.push(with(&[]));
            all.push(with(&[Input::Callback { wanted: Mode::Ex }]));
            all.push(with(&[Input::Callback { wanted: Mode::Pr }]));
            all.push(with(&[Input::Free]));
            all.push(with(&[Input::SessionLost]));
        }
        for input in [Input::Free, Input::Demote, Input::SessionLost] {
            let mut node = cached();
            node.step(input);
            all.push(node);
        }
    }
    all
}

#[test]
fn the_fast_path_matches_step() {
    let mut fast_grants = 0;
    for node in glocks() {
        for (state, flags) in STATES
            .map(|state| FLAGS.map(|flags| (state, flags)))
            .concat()
        {
            for owner in [0, 1, 2].map(Owner) {
                let (mut stepped, mut fast, mut out) =
                    (node.glock.clone(), node.glock.clone(), vec![]);
                let holder = HolderId(7);
                let Some(token) = fast.hold_at_once(node.now, holder, (state, flags, owner)) else {
                    assert_eq!(fast, node.glock);
                    continue;
                };
                fast_grants += 1;
                stepped.step(node.now, enqueue(holder.0, state, flags, owner), &mut out);
                assert_eq!(out, [Output::Granted { holder, token }]);
                assert_eq!(fast, stepped);

                out.clear();
                let before = fast.clone();
                let release = Release::Normal;
                if fast.let_go_at_once(holder) {
                    stepped.step(node.now, Input::Dequeue { holder, release }, &mut out);
                    assert_eq!(out, []);
                    assert_eq!(fast, stepped);
                } else {
                    assert_eq!(fast, before);
                }
            }
        }
    }
    assert!(fast_grants > 100, "{fast_grants}");
}

/// The fast path would skip the pending demotion.
#[test]
fn a_pending_demand_disables_the_fast_path() {
    let mut node = TestNode::cached(State::Ex);
    node.enqueue(1, State::Ex, PLAIN);
    node.step(Input::Callback { wanted: Mode::Ex });
    assert!(!node.glock.let_go_at_once(HolderId(1)));
    let request = (State::Sh, PLAIN, Owner(5));
    assert_eq!(
        node.glock.hold_at_once(node.now, HolderId(2), request),
        None
    );
    assert!(!node.glock.let_go_at_once(HolderId(3)), "no such holder");
}
