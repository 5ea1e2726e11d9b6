//! Applies random commands to the cluster state, which the lock servers replicate with Raft. Checks that it never
//! panics, its invariants hold, replicas agree, a restored snapshot behaves like the original, and slots (the shards of
//! the lock resources) are assigned to servers correctly.
//!
//! A failure prints the shrunk commands and saves its seed in `proptest-regressions`, which later runs try first.
//! `GLOCKWORK_LONG=1` runs twenty times as many cases.

mod evenness;
pub(crate) mod steps;

use dlm_core::cluster::{
    ClusterState, Command, Effect, FenceOutcome, Reply, SessionPhase, invariants,
};
use dlm_core::{LogIndex, SlotId};
use glockwork_testing::effort::cases;
use proptest::collection::vec;
use proptest::prelude::*;
use steps::{Step, commands, setup, step_or_force};

/// Checks that a session is purged (removed with its locks) only when that is safe: it said goodbye, a new session
/// attests that it has ended, or it was fenced and all its journals were replayed. `before` is the state to which the
/// command was applied.
fn check_purges(
    before: &ClusterState,
    command: &Command,
    effects: &[Effect],
) -> Result<(), TestCaseError> {
    for effect in effects {
        let Effect::SessionPurged { session, dirty } = *effect else {
            continue;
        };
        let known = &before.sessions()[&session];
        let due = match (&known.phase, command) {
            (SessionPhase::Live, Command::Goodbye { .. }) => dirty,
            (SessionPhase::Live | SessionPhase::Dead { .. }, Command::Join(join)) => join
                .attests
                .is_some_and(|attested| attested.session == session),
            (SessionPhase::Dead { .. }, Command::FenceResult { outcome, .. }) => {
                let mut open = before.lockspaces_of(session);
                let done = matches!(outcome, FenceOutcome::Done(_));
                done && !open.any(|id| before.lockspaces()[&id].options.replayed)
            }
            (SessionPhase::Fenced { replays, .. }, Command::Replayed(replay)) => {
                replays.len() == 1 && replays.get(&replay.lockspace) == Some(&Some(replay.by))
            }
            _ => false,
        };
        prop_assert!(due, "{command:?} purged {session:?}: {known:?}");
    }
    Ok(())
}

/// Checks that each slot that moved has exactly one `SlotMoved` effect, and that no other slot has one.
fn check_move_effects(
    before: &ClusterState,
    after: &ClusterState,
    effects: &[Effect],
) -> Result<(), TestCaseError> {
    let reported: Vec<SlotId> = effects
        .iter()
        .filter_map(|effect| match effect {
            Effect::SlotMoved { slot, .. } => Some(*slot),
            _ => None,
        })
        .collect();
    for (id, slot) in after.slots() {
        let was = before.slot(id);
        let moved = was.epoch != slot.epoch || was.master != slot.master;
        let times = reported.iter().filter(|&&other| other == id).count();
        prop_assert!(
            times == usize::from(moved),
            "{id} has {times} `SlotMoved` effects"
        );
        prop_assert!(!moved || slot.since == after.applied());
    }
    Ok(())
}

fn run(steps: &[Step]) -> Result<(), TestCaseError> {
    let (mut state, mut at) = (ClusterState::new(), 0);
    let mut second = state.clone();
    for (number, step) in steps.iter().enumerate() {
        for command in commands(step, &state) {
            // Leave gaps for Raft's own entries.
            at += 1 + u64::from(number % 5 == 0);
            let before = state.clone();
            let (mut effects, mut again) = (Vec::new(), Vec::new());
            let reply = state.apply(LogIndex(at), command.clone(), &mut effects);
            prop_assert_eq!(invariants::check(&state), Ok(()));
            prop_assert_eq!(invariants::check_step(&before, &state), Ok(()));
            prop_assert_eq!(
                second.apply(LogIndex(at), command.clone(), &mut again),
                reply.clone()
            );
            prop_assert_eq!(&effects, &again);
            if let Reply::Refused(_) = reply {
                let mut parts = before.parts();
                parts.applied = state.applied();
                prop_assert_eq!(parts, state.parts());
            }
            check_purges(&before, &command, &effects)?;
            check_move_effects(&before, &state, &effects)?;
        }
        if number % 7 == 3 {
            second = ClusterState::from_parts(second.parts()).expect("a valid state");
        }
        prop_assert_eq!(&state, &second);
    }
    Ok(())
}

proptest! {
    #![proptest_config(cases(1000))]

    #[test]
    fn replicas_agree_and_invariants_hold_from_an_empty_cluster(steps in vec(step_or_force(), 1..60)) {
        run(&steps)?;
    }

    #[test]
    fn replicas_agree_in_a_populated_cluster(steps in vec(step_or_force(), 1..60)) {
        run(&[setup(), steps].concat())?;
    }
}
