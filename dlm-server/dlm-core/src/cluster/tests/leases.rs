//! Tests of how the lock servers' replicated state records the length of each lease. A starting server process puts a
//! *nonce*, a number that identifies the process, into the log. The nonce's upper bits carry its lease settings.
//!
//! A server of an older version admits sessions without recording their leases, so the state must assume a length. If a
//! new server has *inherited* its settings, by asking an older server for them, the state assumes that length.
//! Otherwise it assumes the longest setting of the new servers, but at least 60 s.

use super::*;

const SECOND_US: u64 = 1_000_000;

fn settings(session_s: u64, are_inherited: bool) -> LeaseSettings {
    LeaseSettings {
        session_us: session_s * SECOND_US,
        server_us: 350_000,
        are_inherited,
    }
}

fn join(cluster: &mut Cluster, nonce: u128, lease_s: Option<u64>) -> SessionId {
    let join = Command::Join(Join {
        nonce,
        name: Name::lossy("client"),
        versions: V1,
        attests: None,
    });
    cluster.at += 1;
    let (at, lease_us) = (LogIndex(cluster.at), lease_s.map(|s| s * SECOND_US));
    match (cluster.state).apply_entry(at, join, lease_us, &mut Vec::new()) {
        Reply::Joined { session, .. } => session,
        other => panic!("{other:?}"),
    }
}

fn lease_s(cluster: &Cluster, session: SessionId) -> u64 {
    cluster.state.lease_of(session, &Timing::DEFAULT).us / SECOND_US
}

#[test]
fn a_nonce_carries_the_leases() {
    for settings in [settings(3600, true), settings(3, false)] {
        let nonce = settings.nonce(u128::MAX);
        assert_eq!(LeaseSettings::in_nonce(nonce), Some(settings));
        assert_ne!(nonce, settings.nonce(u128::MAX - 1));
    }
    assert_eq!(LeaseSettings::in_nonce(u128::MAX), None);
}

#[test]
fn a_repeated_join_does_not_change_the_lease() {
    let mut cluster = Cluster::new(1);
    let session = join(&mut cluster, 7, Some(40));
    assert_eq!(join(&mut cluster, 7, Some(5)), session);
    cluster.start(1, settings(5, false).nonce(9));
    assert_eq!(lease_s(&cluster, session), 40);
    cluster.apply(Command::Goodbye { session });
    assert_eq!(cluster.state.stored_lease(session), None);
}

#[test]
fn an_older_servers_session_keeps_the_lease_that_was_first_assumed() {
    for (first, expected_s) in [
        (settings(5, true), 5),
        (settings(600, true), 600),
        (settings(5, false), 60),
        (settings(600, false), 600),
    ] {
        let mut cluster = Cluster::new(2);
        let before = join(&mut cluster, 7, None);
        assert_eq!(lease_s(&cluster, before), 60);
        cluster.start(1, first.nonce(9));
        let during = join(&mut cluster, 8, None);
        for server in 1..=2 {
            cluster.start(server, settings(3, false).nonce(10));
        }
        let leases_s = [before, during].map(|session| lease_s(&cluster, session));
        assert_eq!(leases_s, [expected_s; 2], "{first:?}");
    }
}

#[test]
fn an_older_servers_snapshot_keeps_the_inherited_lease() {
    let mut cluster = Cluster::new(2);
    cluster.start(1, settings(600, true).nonce(9));
    let session = join(&mut cluster, 7, Some(600));
    cluster.state = ClusterState::from_parts(cluster.state.parts()).unwrap();
    assert_eq!(lease_s(&cluster, session), 600);
}
