//! Tests of how the lock servers' replicated state handles a dead session: it is fenced, another session replays its
//! filesystem journals, and it is purged, which releases its locks.

use std::vec;
use std::vec::Vec;

use super::*;

#[test]
fn a_dead_session_is_purged_when_it_is_fenced() {
    let mut cluster = Cluster::new(1);
    let session = cluster.join(1);
    cluster.open(session, "a", false);
    assert_refused(cluster.fence(session), CommandRefusal::SessionLives);
    assert_eq!(cluster.expire(session), Reply::Done);
    let need = FenceNeed::Configured;
    let wanted = Effect::FenceWanted { session, need };
    assert!(cluster.effects.contains(&wanted));
    let reason = Reason::lossy("the power switch does not answer");
    for failures in 1..3 {
        let outcome = FenceOutcome::Failed(reason.clone());
        cluster.apply(Command::FenceResult { session, outcome });
        assert_eq!(cluster.effects, [Effect::FenceFailed { session, failures }]);
    }
    let wanted: Vec<_> = cluster.state.fences_wanted().collect();
    assert_eq!(wanted, [(session, FenceNeed::Configured)]);
    assert_eq!(cluster.fence(session), Reply::Done);
    assert!(cluster.purged(session));
    assert_refused(cluster.fence(session), CommandRefusal::NoSuchSession);
}

#[test]
fn a_journal_is_replayed_before_the_purge_and_other_lockspaces_do_not_wait() {
    let mut cluster = Cluster::new(1);
    let (dead, other) = (cluster.join(1), cluster.join(2));
    let (journal, _) = cluster.open(dead, "fs", true);
    let (plain, _) = cluster.open(dead, "locks", false);
    cluster.open(other, "fs", true);
    cluster.expire(dead);
    let wanted: Vec<_> = cluster.state.fences_wanted().collect();
    assert_eq!(wanted, [(dead, FenceNeed::Command)]);
    cluster.fence(dead);
    let replay = Replay {
        dead,
        lockspace: journal,
        by: Some(other),
    };
    assert_eq!(
        cluster.effects,
        [
            Effect::LockspaceLeft {
                session: dead,
                lockspace: plain,
                dirty: true
            },
            Effect::LockspaceEnded { lockspace: plain },
            Effect::ReplayWanted(replay),
        ]
    );
    assert_refused(cluster.fence(dead), CommandRefusal::Fenced);
    // A session that owes a replay cannot leave.
    let (session, lockspace) = (other, journal);
    let leave = Command::LeaveLockspace { session, lockspace };
    assert_refused(cluster.apply(leave), CommandRefusal::ReplayOwed);
    assert_refused(
        cluster.apply(Command::Goodbye { session }),
        CommandRefusal::ReplayOwed,
    );
    assert_refused(
        cluster.replayed(dead, plain, other),
        CommandRefusal::NoSuchReplay,
    );
    assert_eq!(cluster.replayed(dead, journal, other), Reply::Done);
    assert!(cluster.purged(dead));
    assert_eq!(cluster.apply(Command::Goodbye { session }), Reply::Done);
}

#[test]
fn a_replayer_that_dies_is_fenced_before_the_replay_is_reassigned() {
    let mut cluster = Cluster::new(1);
    let (dead, second, third) = (cluster.join(1), cluster.join(2), cluster.join(3));
    let mut journal = LockspaceId(0);
    for session in [dead, second, third] {
        journal = cluster.open(session, "fs", true).0;
    }
    cluster.expire(dead);
    cluster.fence(dead);
    let named = |by| Replay {
        dead,
        lockspace: journal,
        by,
    };
    assert_eq!(cluster.named(), [named(Some(second))]);
    let failed = Command::ReplayerFailed(NamedReplay {
        dead,
        lockspace: journal,
        by: second,
    });
    assert_eq!(cluster.apply(failed), Reply::Done);
    assert_eq!(
        cluster.named(),
        [named(Some(second))],
        "the replayer keeps the assignment until it is fenced"
    );
    // Its report comes too late: the replay may have been interrupted.
    assert_refused(
        cluster.replayed(dead, journal, second),
        CommandRefusal::SessionDead,
    );
    cluster.fence(second);
    let of_second = Replay {
        dead: second,
        ..named(Some(third))
    };
    assert_eq!(cluster.named(), [named(Some(third)), of_second]);
    cluster.replayed(dead, journal, third);
    assert!(cluster.purged(dead));
    cluster.replayed(second, journal, third);
    assert!(cluster.purged(second));
}

#[test]
fn without_survivors_the_next_session_to_open_replays() {
    let mut cluster = Cluster::new(1);
    let dead = cluster.join(1);
    let (lockspace, _) = cluster.open(dead, "fs", true);
    cluster.expire(dead);
    cluster.fence(dead);
    let replay = |by| Replay {
        dead,
        lockspace,
        by,
    };
    assert_eq!(cluster.effects, [Effect::ReplayWanted(replay(None))]);
    let next = cluster.join(2);
    assert_eq!(
        cluster.named(),
        [replay(None)],
        "the lockspace is not open yet"
    );
    assert_eq!(cluster.open(next, "fs", true), (lockspace, vec![dead]));
    assert!(
        cluster
            .effects
            .contains(&Effect::ReplayWanted(replay(Some(next))))
    );
    // If the reply was lost, opening again returns the same replays.
    assert_eq!(cluster.open(next, "fs", true), (lockspace, vec![dead]));
    cluster.replayed(dead, lockspace, next);
    assert!(cluster.purged(dead));
    assert_eq!(cluster.open(next, "fs", true), (lockspace, vec![]));
}

#[test]
fn no_fence_is_needed_if_a_rejoining_client_attests_that_its_old_session_stopped() {
    let mut cluster = Cluster::new(1);
    let (one, two) = (cluster.join(1), cluster.join(2));
    let (lockspace, _) = cluster.open(one, "fs", true);
    cluster.open(two, "locks", false);
    cluster.expire(one);
    let attest = |session, nonce| Some(Attest { session, nonce });
    assert_refused(
        cluster.join_attesting(11, attest(one, 2)),
        CommandRefusal::NotYours,
    );
    assert!(matches!(
        cluster.join_attesting(11, attest(one, 1)),
        Reply::Joined { .. }
    ));
    assert_eq!(cluster.state.fences_wanted().count(), 0);
    assert_eq!(
        cluster.named().len(),
        1,
        "an attested session's journal is still replayed"
    );
    let back = cluster.join(11);
    assert_eq!(cluster.open(back, "fs", true), (lockspace, vec![one]));
    // The cluster has not yet noticed that the second session is gone.
    cluster.join_attesting(12, attest(two, 2));
    assert!(cluster.purged(two));
    // Attesting is idempotent: an attestation for a purged session is ignored.
    assert!(matches!(
        cluster.join_attesting(13, attest(two, 2)),
        Reply::Joined { .. }
    ));
}

/// Servers of different releases apply the same log, so the choice must follow the rule exactly.
#[test]
fn each_journal_goes_to_the_oldest_survivor_with_the_fewest_replays() {
    let mut cluster = Cluster::new(1);
    for number in 1..=200 {
        let session = cluster.join(number);
        for (name, every) in [("a", 1), ("b", 2), ("c", 3)] {
            if number % every == 0 {
                cluster.open(session, name, true);
            }
        }
    }
    for session in (0..200).map(|turn| SessionId(turn * 77 % 200 + 1)) {
        cluster.expire(session);
        let state = &cluster.state;
        let mut owed = [0; 201];
        for by in state.replays_wanted().filter_map(|replay| replay.by) {
            owed[by.0 as usize] += 1;
        }
        cluster.fence(session);
        let state = &cluster.state;
        for effect in &cluster.effects {
            let Effect::ReplayWanted(replay) = effect else {
                continue;
            };
            let members = state.lockspaces()[&replay.lockspace]
                .sessions
                .iter()
                .copied();
            let live = members.filter(|one| state.sessions()[one].is_live());
            assert_eq!(replay.by, live.min_by_key(|one| owed[one.0 as usize]));
            owed[replay.by.map_or(0, |by| by.0 as usize)] += 1;
        }
        assert_eq!(ClusterState::from_parts(state.parts()).as_ref(), Ok(state));
    }
}
