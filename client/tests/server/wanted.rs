//! Tests of the `wanted` hook, which tells a node that another node has requested one of its glocks. They follow the
//! protocol by which gfs2 deletes a file that is open on another node.
//!
//! A node that has a file open holds its iopen glock in SH. The node that removes the last link requests that glock in
//! EX. The grant proves that no other node has the file open.

use std::time::Duration;

use dlm_locks::glocks::{GlockError, HolderRequest};
use dlm_locks::{GlockName, GlockType, HolderFlags, State};

use super::fixture::{FILE, Node, PLAIN, request, two_nodes};
use crate::{eventually, within};

const IOPEN: GlockName = GlockName {
    kind: GlockType::Iopen,
    number: FILE.number,
};

const fn iopen(state: State, flags: HolderFlags) -> HolderRequest {
    HolderRequest {
        name: IOPEN,
        ..request(state, flags)
    }
}

/// Requests a glock on a blocking thread, with a time limit of an hour.
fn spawn_request(
    node: &Node,
    request: HolderRequest,
) -> tokio::task::JoinHandle<Result<dlm_locks::glocks::Holder, GlockError>> {
    let glocks = node.glocks.clone();
    let hour = Duration::from_secs(3600);
    tokio::task::spawn_blocking(move || glocks.lock_within(request, hour))
}

#[tokio::test(flavor = "multi_thread")]
async fn an_iopen_holder_is_notified_of_a_pending_delete() {
    let (_server, a, b) = two_nodes().await;
    let open = a.glocks.lock_async(iopen(State::Sh, PLAIN)).await.unwrap();
    let tries = iopen(State::Ex, HolderFlags::TRY_1CB);
    let tried = b.glocks.lock_async(tries).await;
    assert_eq!(tried.unwrap_err(), GlockError::TryFailed);
    a.hooks.wait_until_wanted(IOPEN, State::Un).await;

    // The holder was already notified, so the waiting request needs no second callback.
    let deletes = spawn_request(&b, iopen(State::Ex, HolderFlags::NOCACHE));
    drop(open);
    drop(within(deletes).await.unwrap().unwrap());
    // NOCACHE releases the glock, although no other node wants it.
    b.wait_for_dump("s:UN n:5/102ab").await;
}

/// A node that keeps the file open sends a try for the inode's glock, which makes the deleting node stop waiting.
#[tokio::test(flavor = "multi_thread")]
async fn a_deleter_is_interrupted_if_the_file_stays_open() {
    let (_server, a, b) = two_nodes().await;
    let open = a.glocks.lock_async(iopen(State::Sh, PLAIN)).await.unwrap();
    let inode = b.lock(State::Ex).await.unwrap();
    let deletes = spawn_request(&b, iopen(State::Ex, HolderFlags::NOCACHE));
    a.hooks.wait_until_wanted(IOPEN, State::Un).await;

    let poke = HolderFlags::TRY_1CB | HolderFlags::ANY | HolderFlags::SKIP;
    let poked = a.lock_with(State::Sh, poke).await;
    assert_eq!(poked.unwrap_err(), GlockError::TryFailed);
    b.hooks.wait_until_wanted(FILE, State::Sh).await;
    b.glocks.interrupt(IOPEN);
    let gave_up = within(deletes).await.unwrap();
    assert_eq!(gave_up.unwrap_err(), GlockError::Interrupted);
    drop(inode);

    // The interrupted request is gone, so node a gets the glock without a callback.
    drop(open);
    let free = within(a.glocks.lock_async(iopen(State::Ex, PLAIN))).await;
    drop(free.unwrap());
    assert!(a.hooks.wanted.lock().unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_any_and_skip_flags_use_the_cached_state_without_instantiating() {
    let (_server, a, b) = two_nodes().await;
    drop(a.lock_with(State::Df, HolderFlags::SKIP).await.unwrap());
    assert!(a.hooks.take().is_empty());
    let before = a.glocks.counters().messages;
    let any = HolderFlags::ANY | HolderFlags::SKIP;
    let held = a.lock_with(State::Sh, any).await.unwrap();
    assert_eq!(held.cached_state(), State::Df);
    assert_eq!(a.glocks.counters().messages, before);
    drop(held);

    // `wanted` is also called for a glock that is only cached, which is then demoted automatically.
    drop(within(b.lock(State::Ex)).await.unwrap());
    a.hooks.wait_until_wanted(FILE, State::Un).await;
    // Node b may get its grant before node a gets the answer to its demotion.
    eventually("the glock is unlocked", || {
        a.glocks.cached(FILE) == State::Un
    })
    .await;
}
