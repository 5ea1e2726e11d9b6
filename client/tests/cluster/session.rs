//! Tests of a client session's life cycle, against a mock lock server (`MockServer`) that grants every request and
//! records what it receives.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dlm_locks::{CommandRefusal, ConnectError, LockError, Lockspace, Mode, Servers, SessionId};
use glockwork_testing::net::free_address;
use glockwork_testing::output::assert_one_line;
use glockwork_testing::servers::needs_real_time;

use super::mock::{MockServer, connect};
use crate::{assert_operations_share_frames, eventually, within};

async fn lockspace(mock: &Arc<MockServer>) -> Lockspace {
    let client = connect(mock.servers()).await.unwrap();
    client.lockspace("volume").await.unwrap()
}

#[tokio::test]
async fn lock_is_requested_from_its_master_and_unlocked_on_drop() {
    let mock = MockServer::start().await;
    let space = lockspace(&mock).await;
    assert_eq!(space.client().id(), SessionId(7));
    assert_eq!(space.replays(), [SessionId(2)]);
    let guard = within(space.lock("x", Mode::Ex)).await.unwrap();
    assert_eq!((guard.mode(), guard.token().0), (Mode::Ex, 9));
    drop(guard);
    within(space.client().clone().close()).await;
    // The session sends its goodbye only after the unlock has arrived.
    let expected = [
        "join node1",
        "open volume",
        "hello 1",
        "request",
        "unlock",
        "goodbye",
    ];
    let mut received = mock.received();
    received.sort_by_key(|what| expected.iter().position(|each| each == what));
    assert_eq!(received, expected);
    assert_eq!(mock.received()[3..], expected[3..]);
}

#[tokio::test]
async fn a_session_that_cannot_be_renewed_is_lost_by_its_own_clock() {
    let mock = MockServer::start().await;
    needs_real_time();
    mock.lease_us.store(2_000_000, Ordering::SeqCst);
    let space = lockspace(&mock).await;
    let mut guard = within(space.lock("x", Mode::Ex)).await.unwrap();
    mock.ignores_operations.store(true, Ordering::SeqCst);
    let other = space.clone();
    let waits = tokio::spawn(async move { other.lock("y", Mode::Pr).await.map(drop) });
    mock.silent.store(true, Ordering::SeqCst);
    while !guard.is_lost() {
        let may_expire = mock.may_expire();
        assert!(guard.is_lost() || !may_expire, "the client gives up first");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(within(guard.blocked()).await, None);
    let waited = within(waits).await.unwrap().unwrap_err();
    let locked = space.lock("z", Mode::Ex).await.map(drop).unwrap_err();
    let opened = space.client().lockspace("z").await.map(drop).unwrap_err();
    for error in [waited, locked, opened] {
        let LockError::SessionLost(lost) = error else {
            panic!("{error}");
        };
        assert!(lost.why.contains("lease"), "{lost}");
        assert_eq!(lost.servers, mock.addr.to_string());
    }
    // A lost session sends no goodbye, and no unlock for a lock that another session may hold by now.
    drop(guard);
    within(space.client().clone().close()).await;
    let received = mock.received();
    assert!(
        !received.iter().any(|it| it == "goodbye" || it == "unlock"),
        "{received:?}"
    );
}

#[tokio::test]
async fn broken_stream_is_reopened_without_duplicate_requests() {
    let mock = MockServer::start().await;
    let space = lockspace(&mock).await;
    let first = within(space.lock("x", Mode::Ex)).await.unwrap();
    mock.end_streams();
    eventually("the second hello", || {
        mock.received().contains(&"hello 2".to_owned())
    })
    .await;
    let second = within(space.lock("y", Mode::Ex)).await.unwrap();
    assert!(!first.is_lost() && !second.is_lost());
    let count = |what: &str| mock.received().iter().filter(|each| *each == what).count();
    assert_eq!(count("request"), 2);
    within(first.unlock()).await.unwrap();
    within(second.unlock()).await.unwrap();
    assert_eq!(count("unlock"), 2);
}

#[tokio::test]
async fn client_finds_the_leader_through_any_live_server() {
    let (mock, leader) = (MockServer::start().await, MockServer::start().await);
    *mock.leader.lock().unwrap() = Some(Some(leader.addr));
    let list = format!("{},{}", free_address(), mock.addr);
    let client = connect(Servers::parse(&list).unwrap()).await.unwrap();
    assert_eq!(client.servers().to_string(), list);
    assert_eq!(leader.received()[0], "join node1");
    let space = client.lockspace("volume").await.unwrap();
    within(space.lock("x", Mode::Pr)).await.unwrap();
    assert!(mock.received().iter().all(|it| it == "join node1"));
}

#[tokio::test]
async fn unreachable_servers_are_all_named_in_one_line() {
    let (one, other) = (free_address(), free_address());
    let servers = Servers::parse(&format!("{one},{other}")).unwrap();
    let error = connect(servers).await.map(drop).unwrap_err();
    assert!(
        matches!(error, ConnectError::Unreachable { .. }),
        "{error:?}"
    );
    let said = error.to_string();
    assert_one_line(&said, &[&one, &other]);
    assert_eq!(said.matches("refused").count(), 2, "{said}");
}

#[tokio::test]
async fn a_refused_lockspace_is_reported_to_the_caller() {
    let mock = MockServer::start().await;
    *mock.lockspace_refusal.lock().unwrap() = Some(CommandRefusal::Lockspaces);
    let client = connect(mock.servers()).await.unwrap();
    let refused = client.lockspace("volume").await.map(drop);
    assert_eq!(
        refused,
        Err(LockError::LockspaceRefused(CommandRefusal::Lockspaces))
    );
    *mock.lockspace_refusal.lock().unwrap() = None;
    let space = client.lockspace("volume").await.unwrap();
    assert_eq!(within(space.leave()).await, Ok(0));
    assert!(mock.received().contains(&"left".to_owned()));
}

#[tokio::test]
async fn many_operations_share_a_frame() {
    let mock = MockServer::start().await;
    let space = lockspace(&mock).await;
    assert_operations_share_frames(&space).await;
}
