//! Tests of how sessions join, end and open lockspaces in the lock servers' replicated state. A purge is the final
//! removal of a session, which releases its locks.

use super::*;

#[test]
fn joining_with_the_same_nonce_is_idempotent() {
    let mut cluster = Cluster::new(1);
    let session = cluster.join(7);
    assert_eq!(cluster.join(7), session);
    assert_ne!(cluster.join(8), session);
    cluster.expire(session);
    assert_refused(cluster.join_attesting(7, None), CommandRefusal::SessionDead);
}

#[test]
fn the_common_protocol_version_never_decreases() {
    let mut cluster = Cluster::new(2);
    assert_eq!(
        cluster.start_speaking(1, 10, Versions { min: 1, max: 2 }),
        Reply::Started {
            incarnation: Incarnation(cluster.at)
        }
    );
    assert_eq!(cluster.state.version(), 1);
    cluster.start_speaking(2, 20, Versions { min: 1, max: 3 });
    assert_eq!(cluster.state.version(), 2);
    // A restarted server must understand the log, whether or not it was declared lost before.
    cluster.lose(1);
    let old = Reply::Refused(CommandRefusal::Versions { min: 2, max: 2 });
    assert_eq!(cluster.start(1, 11), old);
    assert_eq!(cluster.start(2, 21), old);
    assert_eq!(
        cluster.join_attesting(7, None),
        Reply::Joined {
            session: SessionId(1),
            joined: LogIndex(cluster.at),
            version: 1
        }
    );
}

#[test]
fn goodbye_purges_the_session_at_once() {
    let mut cluster = Cluster::new(1);
    let session = cluster.join(1);
    let (lockspace, _) = cluster.open(session, "a", true);
    assert_eq!(cluster.apply(Command::Goodbye { session }), Reply::Done);
    let dirty = true;
    assert_eq!(
        cluster.effects,
        [
            Effect::SessionPurged { session, dirty },
            Effect::LockspaceEnded { lockspace }
        ]
    );
    assert_refused(
        cluster.apply(Command::Goodbye { session }),
        CommandRefusal::NoSuchSession,
    );
}

#[test]
fn a_reopened_lockspace_gets_a_new_id() {
    let mut cluster = Cluster::new(1);
    let session = cluster.join(1);
    let (first, _) = cluster.open(session, "a", false);
    assert_eq!(cluster.open(session, "a", false).0, first);
    assert!(matches!(
        cluster.open_reply(session, "a", true),
        Reply::Refused(CommandRefusal::Options(_))
    ));
    let lockspace = first;
    let leave = Command::LeaveLockspace { session, lockspace };
    assert_eq!(cluster.apply(leave.clone()), Reply::Done);
    assert!(
        cluster
            .effects
            .contains(&Effect::LockspaceEnded { lockspace })
    );
    assert_refused(cluster.apply(leave), CommandRefusal::LockspaceNotOpen);
    assert!(cluster.open(session, "a", true).0 > first);
}

fn evict(cluster: &mut Cluster, session: SessionId) -> Reply {
    let why = Death::Evicted;
    cluster.apply(Command::Expire { session, why })
}

#[test]
fn an_eviction_is_remembered_after_the_purge_even_if_the_session_was_already_dead() {
    let mut cluster = Cluster::new(1);
    let [live, dead, spared] = [1, 2, 3].map(|nonce| cluster.join(nonce));
    cluster.expire(dead);
    cluster.expire(spared);
    for session in [live, dead] {
        assert_eq!(evict(&mut cluster, session), Reply::Done);
        let again = evict(&mut cluster, session);
        assert_refused(again, CommandRefusal::SessionDead);
    }
    for session in [live, dead, spared] {
        cluster.fence(session);
        assert!(cluster.purged(session));
    }
    let evicted = [1, 2, 3].map(|nonce| cluster.state.was_evicted(nonce));
    assert_eq!(evicted, [true, true, false]);
}

#[test]
fn the_oldest_eviction_is_forgotten() {
    let mut state = ClusterState::new();
    for nonce in 0..=limits::EVICTIONS_MAX as u128 {
        state.remember_eviction(nonce);
    }
    assert!(!state.was_evicted(0) && state.was_evicted(1));
}
