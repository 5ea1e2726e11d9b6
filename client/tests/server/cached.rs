//! Tests of cached locks, which a session keeps after use until another session wants them: their message counts, their
//! release, and their hooks, which write back and drop the application's cached data.

use std::sync::{Arc, Mutex};
use std::task::Poll;

use dlm_locks::{Access, CacheHooks, LockError, Lockspace, Mode};

use super::fixture::{lockspace, server, two_sessions};
use crate::{SHORT_LEASES, eventually, serve_with, within};

type Calls = Arc<Mutex<Vec<&'static str>>>;

fn hooks() -> (CacheHooks, Calls) {
    let calls = Calls::default();
    let (writes, forgets) = (Arc::clone(&calls), Arc::clone(&calls));
    let hooks = CacheHooks::new()
        .on_write_back(move || writes.lock().unwrap().push("write back"))
        .on_forget(move || forgets.lock().unwrap().push("forget"));
    (hooks, calls)
}

fn take_calls(calls: &Calls) -> Vec<&'static str> {
    std::mem::take(&mut calls.lock().unwrap())
}

/// Waits until `other` can take the lock in EX.
async fn wait_until_free(other: &Lockspace, name: &str) {
    drop(within(other.lock(name, Mode::Ex)).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cached_lock_needs_no_messages_and_is_demoted_on_demand() {
    let (_server, a, b) = two_sessions().await;
    let (hooks, calls) = hooks();
    let name = "any name of up to 64 bytes, this one of 46 too";
    let mine = a.cached_with(name, hooks).unwrap();
    assert_eq!(mine.cached(), None);
    let held = mine.lock(Access::Exclusive).await.unwrap();
    assert!(held.token().0 > 0);
    drop(held);
    let before = a.client().counters();
    for access in [Access::Shared, Access::Exclusive] {
        drop(mine.lock(access).await.unwrap());
        drop(mine.clone().try_lock(access).await.unwrap());
    }
    assert_eq!(a.client().counters(), before);
    assert_eq!(mine.cached(), Some(Access::Exclusive));
    assert!(take_calls(&calls).is_empty());

    // A cached lock uses the resource of that name, so it conflicts with raw locks too.
    let theirs = b.cached(name).unwrap();
    let shared = within(theirs.lock(Access::Shared)).await.unwrap();
    assert_eq!(take_calls(&calls), ["write back"]);
    let ours = mine.lock(Access::Shared).await.unwrap();
    assert_eq!(mine.cached(), Some(Access::Shared));
    let tried = mine.try_lock(Access::Exclusive).await.err();
    assert_eq!(tried, Some(LockError::TryFailed));
    drop((shared, ours));
    let raw = within(b.lock(name, Mode::Ex)).await.unwrap();
    assert_eq!(take_calls(&calls), ["forget"]);
    // The other session's grant may arrive before the answer to this session's demotion.
    eventually("the lock is given up", || mine.cached().is_none()).await;
    assert_eq!(
        theirs.cached(),
        None,
        "cached locks of one session exclude each other too"
    );
    raw.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn request_waits_for_the_holder_and_a_cancelled_request_leaves_no_lock() {
    let (_server, a, b) = two_sessions().await;
    let mine = a.cached("x").unwrap();
    let held = mine.lock(Access::Exclusive).await.unwrap();
    let theirs = b.cached("x").unwrap();
    {
        let waits = theirs.lock(Access::Exclusive);
        let limit = std::time::Duration::from_millis(20);
        assert!(tokio::time::timeout(limit, waits).await.is_err());
    }
    let waits = tokio::spawn(async move { theirs.lock(Access::Exclusive).await });
    let token = held.token();
    drop(held);
    let held = within(waits).await.unwrap().unwrap();
    assert!(held.token() > token && !held.is_lost());
    drop(held);
    wait_until_free(&a, "x").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cached_lock_is_released_after_its_last_handle_and_guard() {
    let (_server, a, b) = two_sessions().await;
    let (hooks, calls) = hooks();
    let mine = a.cached_with("x", hooks).unwrap();
    let held = mine.lock(Access::Exclusive).await.unwrap();
    mine.give_back();
    assert!(take_calls(&calls).is_empty(), "not while it is held");
    drop(mine);
    let tried = b.try_lock("x", Mode::Cr).await.err();
    assert_eq!(tried, Some(LockError::TryFailed));
    let handles = Arc::strong_count(&calls);
    assert_eq!(handles, 3);
    drop(held);
    wait_until_free(&b, "x").await;
    assert_eq!(take_calls(&calls), ["write back", "forget"]);
    // Its closures are dropped when the server's answer has come.
    eventually("the hooks are dropped", || Arc::strong_count(&calls) == 1).await;
    // A lock that was never used drops its closures too.
    let (hooks, unused) = self::hooks();
    drop(a.cached_with("y", hooks).unwrap());
    assert_eq!(Arc::strong_count(&unused), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn leaving_the_lockspace_writes_back_first() {
    let (server, a, b) = two_sessions().await;
    let (hooks, calls) = hooks();
    let mine = a.cached_with("x", hooks).unwrap();
    drop(mine.lock(Access::Exclusive).await.unwrap());
    let raw = a.lock("y", Mode::Ex).await.unwrap();
    assert_eq!(
        within(a.clone().leave()).await,
        Ok(1),
        "only the raw lock counts"
    );
    assert_eq!(take_calls(&calls), ["write back", "forget"]);
    assert!(raw.is_lost());
    assert_eq!(mine.lock(Access::Shared).await.err(), Some(LockError::Gone));
    wait_until_free(&b, "x").await;

    // A glock table must be released by its owner before the session can leave.
    let node = super::fixture::Node::start(&server, "node").await;
    drop(node.lock(dlm_locks::State::Ex).await.unwrap());
    let space = node.client.lockspace("volume").await.unwrap();
    assert_eq!(space.clone().leave().await, Err(LockError::GlocksInUse));
    node.release_all().await;
    assert_eq!(within(space.leave()).await, Ok(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn session_loss_drops_cached_data_without_write_back() {
    let server = serve_with(SHORT_LEASES).await.0;
    let a = lockspace(&server, "a").await;
    let (hooks, calls) = hooks();
    let mine = a.cached_with("x", hooks).unwrap();
    let held = mine.lock(Access::Exclusive).await.unwrap();
    server.stop().await;
    let error = within(mine.lock(Access::Shared)).await.err().unwrap();
    assert!(matches!(error, LockError::SessionLost(_)), "{error}");
    assert!(held.is_lost());
    drop(held);
    eventually("a hook is called", || !calls.lock().unwrap().is_empty()).await;
    assert_eq!(take_calls(&calls), ["forget"]);
    let error = a.cached([0; 65]).err();
    assert!(matches!(error, Some(LockError::Refused(_))));
}

/// A task that takes cached locks in a loop is made to yield now and then, so that other tasks can run. Its future may
/// be dropped at that point.
#[tokio::test]
async fn request_dropped_while_it_yields_holds_nothing() {
    let server = server().await;
    let space = lockspace(&server, "a").await;
    let mine = space.cached("x").unwrap();
    drop(mine.lock(Access::Exclusive).await.unwrap());
    let gives_up = async || {
        let mut asks = std::pin::pin!(mine.lock(Access::Exclusive));
        std::future::poll_fn(|context| Poll::Ready(asks.as_mut().poll(context).is_pending())).await
    };
    let mut tries = 0;
    while !gives_up().await {
        tries += 1;
        assert!(tries < 10_000, "the task never yields");
    }
    tokio::task::yield_now().await;
    drop(mine.try_lock(Access::Exclusive).await.unwrap());
}
