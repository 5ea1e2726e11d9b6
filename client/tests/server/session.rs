//! Tests of how a client's session with a real lock server ends, and of failures to connect.

use dlm_locks::glocks::{GlockConfig, GlockError};
use dlm_locks::{ConnectError, LockError, Mode, Servers, State};
use glockwork_testing::net::free_address;
use glockwork_testing::output::assert_one_line;

use super::fixture::{FILE, Hooks, Node, client, lockspace, request, server, two_nodes};
use crate::{SHORT_LEASES, connect, serve_with, while_waiting, within};

#[tokio::test]
async fn connect_error_names_the_unreachable_server_in_one_line() {
    let free = free_address();
    let servers = Servers::parse(&free).unwrap();
    let error = connect(servers.clone(), "a").await.err().unwrap();
    assert!(
        matches!(error, ConnectError::Unreachable { .. }),
        "{error:?}"
    );
    assert_one_line(&error.to_string(), &[&free, "refused", "dlm-server"]);

    let nameless = connect(servers, "").await;
    assert!(matches!(nameless, Err(ConnectError::Name(_))));
}

#[tokio::test]
async fn the_end_of_a_session_releases_its_locks() {
    let server = server().await;
    let b = lockspace(&server, "b").await;

    let a = lockspace(&server, "a").await;
    let held = a.lock("x", Mode::Ex).await.unwrap();
    a.client().clone().close().await;
    assert!(held.is_lost());
    let lost = a.lock("y", Mode::Ex).await.err().unwrap();
    assert!(lost.to_string().contains("closed by this client"), "{lost}");
    within(b.lock("x", Mode::Ex))
        .await
        .unwrap()
        .unlock()
        .await
        .unwrap();

    // Dropping the last handle also closes the session.
    let a = lockspace(&server, "a").await;
    let held = a.lock("x", Mode::Ex).await.unwrap();
    std::mem::forget(held);
    drop(a);
    let waits = b.try_lock("x", Mode::Ex).await;
    assert_eq!(
        waits.err(),
        Some(LockError::TryFailed),
        "a forgotten guard keeps the session"
    );
    let a = lockspace(&server, "a").await;
    drop(a.lock("y", Mode::Ex).await.unwrap());
    drop(a);
    within(b.lock("y", Mode::Ex)).await.unwrap();
}

#[tokio::test]
async fn losing_the_server_is_reported_to_holders_and_waiters() {
    let server = serve_with(SHORT_LEASES).await.0;
    let endpoint = server.addr().to_string();
    let (a, b) = (lockspace(&server, "a").await, lockspace(&server, "b").await);
    let mut held = a.lock("x", Mode::Ex).await.unwrap();
    let waits = tokio::spawn(async move { b.lock("x", Mode::Ex).await });
    assert_eq!(within(held.blocked()).await, Some(Mode::Ex));
    server.stop().await;

    let error = within(waits).await.unwrap().err().unwrap();
    assert!(matches!(error, LockError::SessionLost(_)), "{error:?}");
    assert_one_line(&error.to_string(), &[&endpoint]);
    assert_eq!(within(held.blocked()).await, None);
    assert!(held.is_lost());
    assert!(matches!(
        held.convert(Mode::Nl).await,
        Err(LockError::SessionLost(_))
    ));
    assert!(matches!(
        a.client().lockspace("z").await,
        Err(LockError::SessionLost(_))
    ));
}

#[tokio::test(flavor = "multi_thread")]
async fn glocks_that_lose_their_session_drop_the_cache_unwritten() {
    let server = serve_with(SHORT_LEASES).await.0;
    let node = Node::start(&server, "a").await;
    let held = node.lock(State::Ex).await.unwrap();
    let waits = node.lock(State::Ex);
    tokio::pin!(waits);
    while_waiting(&mut waits, node.wait_for_dump("f:W")).await;
    node.hooks.take();
    server.stop().await;
    assert!(matches!(
        within(waits).await,
        Err(GlockError::SessionLost(_))
    ));
    assert!(held.lost());
    assert!(matches!(
        node.lock(State::Sh).await,
        Err(GlockError::SessionLost(_))
    ));
    assert!(node.hooks.take().is_empty(), "not while it is held");
    drop(held);
    node.release_all().await;
    assert_eq!(node.hooks.take(), ["invalidate UN"]);
    assert_eq!(node.glocks.cached(FILE), State::Un);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hook_that_panics_ends_the_session() {
    let server = serve_with(SHORT_LEASES).await.0;
    let hooks = Hooks {
        sync_panics: true,
        ..Hooks::default()
    };
    let bad = Node::with(&server, "bad", GlockConfig::default(), hooks).await;
    let good = Node::start(&server, "good").await;
    drop(bad.lock(State::Ex).await.unwrap());
    within(good.lock(State::Ex))
        .await
        .expect("the session's end has released the glock");
    let error = bad.lock(State::Sh).await.unwrap_err();
    assert!(error.to_string().contains("panicked"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_thread_gets_session_lost() {
    let (_server, holds, waits) = two_nodes().await;
    let _held = holds.lock(State::Ex).await.unwrap();
    let glocks = waits.glocks.clone();
    let request = request(State::Ex, dlm_locks::HolderFlags::empty());
    let thread = std::thread::spawn(move || glocks.lock(request).map(drop));
    waits.wait_for_dump("f:W").await;
    waits.client.clone().close().await;
    assert!(matches!(
        thread.join().unwrap(),
        Err(GlockError::SessionLost(_))
    ));
}

#[tokio::test]
async fn sessions_have_numbers_and_endpoints() {
    let server = server().await;
    let (a, b) = (client(&server, "a").await, client(&server, "b").await);
    assert_ne!(a.id(), b.id());
    assert_eq!(a.servers().to_string(), server.addr().to_string());
}
