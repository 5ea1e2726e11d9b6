//! Tests of requesting several glocks (gfs2's cached cluster locks) at once in no fixed order, as for a rename or a
//! prefetch before a listing.

use std::time::Duration;

use dlm_locks::glocks::{GlockError, Holder, HolderRequest};
use dlm_locks::{GlockName, State};

use super::fixture::{Node, inode, two_nodes};
use crate::within;

const fn ex(number: u64) -> HolderRequest {
    inode(number, State::Ex)
}

async fn together(node: &Node, numbers: [u64; 3], ms: u64) -> Result<Vec<Holder>, GlockError> {
    let glocks = node.glocks.clone();
    let within = Duration::from_millis(ms);
    let asks = move || glocks.lock_together(&numbers.map(ex), within);
    tokio::task::spawn_blocking(asks).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_together_acquires_all_glocks_or_none() {
    let (_server, a, b) = two_nodes().await;
    let held = b.glocks.lock_async(ex(2)).await.unwrap();
    let late = together(&a, [1, 2, 3], 20).await;
    assert_eq!(late.unwrap_err(), GlockError::TimedOut);
    // After the timeout, node a neither holds nor waits for any of them.
    for number in [3, 1] {
        drop(within(b.glocks.lock_async(ex(number))).await.unwrap());
    }
    drop(held);
    let all = within(together(&a, [3, 1, 2], 3_600_000)).await.unwrap();
    let numbers: Vec<u64> = all.iter().map(|one| one.name().number).collect();
    assert_eq!(numbers, [3, 1, 2], "holders are in request order");
    drop(all);

    // A task that requests the same glock twice would wait for itself.
    let owner = a.glocks.task("renames");
    let twice = [1, 1].map(|number| HolderRequest {
        owner,
        ..ex(number)
    });
    let refused = a.glocks.lock_together(&twice, Duration::from_secs(3600));
    let name = GlockName::inode(1);
    assert_eq!(refused.unwrap_err(), GlockError::Recursion { name, owner });
    drop(within(b.glocks.lock_async(ex(1))).await.unwrap());
}

/// Each node holds the glock that the other wants. One times out and releases its glock, so the other gets both.
#[tokio::test(flavor = "multi_thread")]
async fn a_timeout_breaks_a_deadlock_between_two_nodes() {
    let (_server, a, b) = two_nodes().await;
    let (of_a, of_b) = (
        a.glocks.lock_async(ex(1)).await.unwrap(),
        b.glocks.lock_async(ex(2)).await.unwrap(),
    );
    let hour = Duration::from_secs(3600);
    let soon = Duration::from_millis(20);
    let asks = |node: &Node, number, within| {
        let glocks = node.glocks.clone();
        tokio::task::spawn_blocking(move || glocks.lock_within(ex(number), within))
    };
    let waits = asks(&a, 2, hour);
    let gives_up = asks(&b, 1, soon).await.unwrap();
    assert_eq!(gives_up.unwrap_err(), GlockError::TimedOut);
    drop(of_b);
    drop(within(waits).await.unwrap().unwrap());
    drop(of_a);
}

#[tokio::test(flavor = "multi_thread")]
async fn fetched_glocks_are_cached_and_held_by_nobody() {
    let (_server, a, b) = two_nodes().await;
    let fetch = |numbers: [u64; 2], ms| {
        let glocks = a.glocks.clone();
        let asks = move || glocks.fetch(&numbers.map(ex), Duration::from_millis(ms));
        within(tokio::task::spawn_blocking(asks))
    };
    drop(b.glocks.lock_async(ex(1)).await.unwrap());
    assert_eq!(fetch([1, 2], 3_600_000).await.unwrap(), [true; 2]);
    assert_eq!(a.glocks.cached(GlockName::inode(1)), State::Ex);
    assert_eq!(a.glocks.round_trips(), 1);

    let held = within(b.glocks.lock_async(ex(1))).await.unwrap();
    assert_eq!(fetch([1, 2], 20).await.unwrap(), [false, true]);
    drop(held);
    // The grant that arrives after the timeout must not block either node.
    for node in [&a, &b] {
        drop(within(node.glocks.lock_async(ex(1))).await.unwrap());
    }
}
