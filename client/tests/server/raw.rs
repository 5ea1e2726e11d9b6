//! Tests of plain (uncached) DLM locks against a real server: grants, try-locks, conversions, blocking callbacks, and
//! cancellation by dropping a future.

use std::time::Duration;

use dlm_locks::{LockError, Lockspace, Mode, Refusal, RequestFlags};
use tokio_stream::StreamExt;

use super::fixture::{lockspace, server, two_sessions};
use crate::{assert_operations_share_frames, while_waiting, within};

/// Returns when the server has read everything that this session sent before.
async fn barrier(lockspace: &Lockspace) {
    lockspace
        .lock("barrier", Mode::Nl)
        .await
        .unwrap()
        .unlock()
        .await
        .unwrap();
}

#[tokio::test]
async fn an_exclusive_lock_excludes_until_it_is_dropped() {
    let (_server, a, b) = two_sessions().await;
    let first = a.lock("x", Mode::Ex).await.unwrap();
    assert_eq!(first.mode(), Mode::Ex);
    assert_eq!(
        b.try_lock("x", Mode::Cr).await.err(),
        Some(LockError::TryFailed)
    );

    let token = first.token();
    let waits = tokio::spawn(async move { b.lock("x", Mode::Ex).await });
    drop(first);
    let second = within(waits).await.unwrap().unwrap();
    assert!(
        second.token() > token,
        "a later conflicting grant has a larger fencing token"
    );
}

#[tokio::test]
async fn holder_gets_a_blocking_callback_with_the_wanted_mode() {
    let (server, a, b) = two_sessions().await;
    let mut held = a.lock("x", Mode::Ex).await.unwrap();
    let waits = tokio::spawn(async move { b.lock("x", Mode::Pr).await });
    assert_eq!(within(held.blocked()).await, Some(Mode::Pr));
    held.convert(Mode::Pr).await.unwrap();
    assert_eq!(held.mode(), Mode::Pr);
    let other = within(waits).await.unwrap().unwrap();

    let try_callback = RequestFlags::NOQUEUE | RequestFlags::NOQUEUEBAST;
    let c = lockspace(&server, "c").await;
    let tried = c
        .request("x", Mode::Ex, try_callback, dlm_locks::Owner(0))
        .await;
    assert_eq!(tried.err(), Some(LockError::TryFailed));
    assert_eq!(within(held.callbacks().next()).await, Some(Mode::Ex));
    other.unlock().await.unwrap();
}

#[tokio::test]
async fn second_of_two_conflicting_upgrades_fails_with_deadlock() {
    let (_server, a, b) = two_sessions().await;
    let mut first = a.lock("x", Mode::Pr).await.unwrap();
    let mut second = b.lock("x", Mode::Pr).await.unwrap();
    let waits = tokio::spawn(async move { first.convert(Mode::Ex).await.map(|()| first) });
    assert_eq!(
        within(second.blocked()).await,
        Some(Mode::Ex),
        "the first conversion waits"
    );
    assert_eq!(second.convert(Mode::Ex).await, Err(LockError::Deadlock));
    assert_eq!(second.mode(), Mode::Pr, "the lock keeps its mode");
    drop(second);
    assert_eq!(within(waits).await.unwrap().unwrap().mode(), Mode::Ex);
}

#[tokio::test]
async fn a_dropped_request_leaves_no_lock_behind() {
    let (server, a, b) = two_sessions().await;
    let mut held = a.lock("x", Mode::Ex).await.unwrap();
    // The callback says that the request has reached the queue. The request is then dropped.
    let wanted = while_waiting(b.lock("x", Mode::Ex), held.blocked()).await;
    assert_eq!(wanted, Some(Mode::Ex));
    barrier(&b).await;
    held.unlock().await.unwrap();
    let c = lockspace(&server, "c").await;
    c.try_lock("x", Mode::Ex)
        .await
        .expect("nobody waits and nobody holds")
        .unlock()
        .await
        .unwrap();

    // The same holds if the grant is faster than the cancel.
    for _ in 0..50 {
        let quick = b.lock("x", Mode::Ex);
        // It does not matter whether the grant or the timeout comes first.
        let _ = tokio::time::timeout(Duration::ZERO, quick).await;
    }
    barrier(&b).await;
    barrier(&b).await;
    c.try_lock("x", Mode::Ex)
        .await
        .expect("every grant that nobody took was unlocked");
}

#[tokio::test]
async fn a_dropped_conversion_keeps_the_lock_usable() {
    let (_server, a, b) = two_sessions().await;
    let mut mine = a.lock("x", Mode::Pr).await.unwrap();
    let mut other = b.lock("x", Mode::Pr).await.unwrap();
    let wanted = while_waiting(mine.convert(Mode::Ex), other.blocked()).await;
    assert_eq!(wanted, Some(Mode::Ex));
    within(mine.convert(Mode::Cr)).await.unwrap();
    assert_eq!(mine.mode(), Mode::Cr);
    other.convert(Mode::Nl).await.unwrap();
    within(mine.convert(Mode::Ex)).await.unwrap();
    mine.unlock().await.unwrap();
}

#[tokio::test]
async fn invalid_requests_fail_with_specific_errors() {
    let server = server().await;
    let a = lockspace(&server, "a").await;
    let refused = Some(LockError::Refused(Refusal::NameLength));
    assert_eq!(a.lock([0; 65], Mode::Ex).await.err(), refused);
    let mut held = a.lock("x", Mode::Ex).await.unwrap();
    let refused = held.convert_with(Mode::Pr, RequestFlags::QUECVT).await;
    assert_eq!(refused, Err(LockError::Refused(Refusal::Flags)));
    assert_eq!(held.mode(), Mode::Ex);
    assert!(matches!(
        a.client().lockspace("").await,
        Err(LockError::LockspaceName(_))
    ));
}

#[tokio::test]
async fn many_operations_share_a_frame() {
    let server = server().await;
    let a = lockspace(&server, "a").await;
    assert_operations_share_frames(&a).await;
}
