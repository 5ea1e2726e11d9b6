//! Tests of a node's glock cache, against a real server. As in gfs2, a node keeps a glock after use until another node
//! wants it. After a page fault it keeps the glock for a minimum hold time, so that the faulting task makes progress.

use std::time::Duration;

use dlm_locks::glocks::{GlockConfig, GlockError};
use dlm_locks::{GlockName, HoldTime, HolderFlags, Owner, Release, Role, State};
use dlm_server::embedded::Server;

use super::fixture::{Hooks, Node, PLAIN, inode, request, server, two_nodes};
use crate::{eventually, while_waiting, within};

const HOUR_US: u64 = 3_600_000_000;

/// Starts a server and the nodes `a` and `b`. Node `a` has a fixed minimum hold time.
async fn nodes_with_hold_time(hold_us: u64) -> (Server, Node, Node) {
    let server = server().await;
    let config = GlockConfig {
        hold: HoldTime::fixed(hold_us),
        ..GlockConfig::default()
    };
    let a = Node::with(&server, "a", config, Hooks::default()).await;
    let b = Node::start(&server, "b").await;
    (server, a, b)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cached_glock_costs_no_message() {
    let server = server().await;
    let node = Node::start(&server, "a").await;
    let held = node.lock(State::Ex).await.unwrap();
    assert!(held.token().0 > 0);
    drop(held);
    let before = node.client.counters();
    // The first lock takes more than one message if its reply is slow.
    let messages = node.glocks.counters().messages;
    assert!(messages > 0);
    for state in [State::Sh, State::Df, State::Ex] {
        let held = node.lock(state).await.unwrap();
        assert_eq!((held.state(), held.cached_state()), (state, State::Ex));
    }
    assert_eq!(node.client.counters(), before);
    let counters = node.glocks.counters();
    assert_eq!(
        (counters.granted, counters.cached, counters.messages),
        (4, 3, messages)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn hooks_run_in_order_before_the_other_node_is_granted() {
    let (_server, a, b) = two_nodes().await;
    drop(a.lock(State::Ex).await.unwrap());
    assert_eq!(a.hooks.take(), ["instantiate"]);

    let reader = within(b.lock(State::Sh)).await.unwrap();
    assert_eq!(
        a.hooks.take(),
        ["sync"],
        "a reader leaves clean data cached"
    );
    a.wait_for_dump("s:SH").await;
    drop(a.lock(State::Sh).await.unwrap());
    assert!(a.hooks.take().is_empty());
    drop(reader);

    drop(within(b.lock(State::Ex)).await.unwrap());
    assert_eq!(a.hooks.take(), ["invalidate UN"]);
    assert_eq!(
        b.hooks.take(),
        ["instantiate"],
        "the conversion does not instantiate again"
    );

    drop(within(a.lock(State::Df)).await.unwrap());
    assert_eq!(b.hooks.take(), ["sync", "invalidate DF"]);
    b.wait_for_dump("s:DF").await;
    assert_eq!(a.hooks.take(), ["instantiate"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn releasing_all_writes_back_and_unlocks() {
    let (_server, a, b) = two_nodes().await;
    for number in 1..50 {
        a.glocks.lock_async(inode(number, State::Ex)).await.unwrap();
    }
    a.hooks.take();
    a.release_all().await;
    let calls = a.hooks.take();
    assert_eq!(calls.iter().filter(|call| *call == "sync").count(), 49);
    assert_eq!(
        calls.iter().filter(|call| *call == "invalidate UN").count(),
        49
    );
    assert_eq!(a.glocks.dump(), "");
    let before = a.client.counters().callbacks_received;
    for number in 1..50 {
        let mut request = inode(number, State::Ex);
        request.flags = HolderFlags::TRY;
        b.glocks
            .lock_async(request)
            .await
            .expect("nobody holds any lock");
    }
    assert_eq!(a.client.counters().callbacks_received, before);
    assert_eq!(a.lock(State::Sh).await.unwrap_err(), GlockError::Closed);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_served_fault_keeps_the_glock_until_its_task_yields() {
    let (_server, a, b) = nodes_with_hold_time(HOUR_US).await;
    drop(a.lock_with(State::Ex, HolderFlags::FAULT).await.unwrap());
    let wants = b.lock(State::Ex);
    tokio::pin!(wants);
    while_waiting(&mut wants, a.wait_for_dump("d:UN")).await;
    let again = a.lock_with(State::Ex, HolderFlags::FAULT).await.unwrap();
    again.release(Release::Yield);
    drop(within(wants).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn glock_is_given_up_when_the_hold_time_expires() {
    let (_server, a, b) = nodes_with_hold_time(2_000).await;
    drop(a.lock_with(State::Ex, HolderFlags::FAULT).await.unwrap());
    within(b.lock(State::Ex)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_instantiate_hook_fails_the_lock_request() {
    let server = server().await;
    let hooks = Hooks {
        instantiate_fails: true,
        ..Hooks::default()
    };
    let node = Node::with(&server, "a", GlockConfig::default(), hooks).await;
    let error = node.lock(State::Sh).await.unwrap_err();
    assert_eq!(error, GlockError::Io("bad block".into()));
    drop(node.lock_with(State::Sh, HolderFlags::SKIP).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn glock_limits_and_misuse_return_named_errors() {
    let server = server().await;
    let config = GlockConfig {
        glocks_max: 1,
        instantiate: false,
        ..GlockConfig::default()
    };
    let node = Node::with(&server, "a", config, Hooks::default()).await;
    assert_eq!(
        node.lock(State::Un).await.unwrap_err(),
        GlockError::Unlocked
    );
    let errors = (0..1000).map(|number| node.glocks.lock_async(inode(number, State::Ex)));
    let mut full = None;
    for each in errors {
        full = full.or(each.await.err());
    }
    assert_eq!(
        full,
        Some(GlockError::Limit {
            what: "glocks cached",
            max: 1
        })
    );
    assert!(
        node.hooks.take().is_empty(),
        "not instantiated if that is switched off"
    );

    let owner = node.glocks.task("twice");
    let mut request = inode(0, State::Ex);
    request.owner = owner;
    let _held = node.glocks.lock_async(request).await.unwrap();
    let error = node.glocks.lock_async(request).await.unwrap_err();
    assert_eq!(
        error,
        GlockError::Recursion {
            name: GlockName::inode(0),
            owner
        }
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_dump_names_tasks_and_objects() {
    let server = server().await;
    let node = Node::start(&server, "a").await;
    let owner = node.glocks.task("writer");
    assert_ne!(owner, Owner(0));
    let request = dlm_locks::glocks::HolderRequest {
        owner,
        role: Role::Fault,
        ..request(State::Ex, PLAIN)
    };
    let _held = node.glocks.lock_async(request).await.unwrap();
    let dump = node.glocks.dump();
    let lines: Vec<&str> = dump.lines().collect();
    assert!(
        lines[0].starts_with("G:  s:EX n:2/102ab f:qo t:EX d:EX/0"),
        "{dump}"
    );
    assert_eq!(lines[1], format!(" H: s:EX f:H e:0 p:{} [writer]", owner.0));
    assert!(lines[2].starts_with(" I: n:1/66219"), "{dump}");
    node.glocks.end_task(owner);
    assert!(node.glocks.dump().contains("[(none)]"));
}

#[tokio::test(flavor = "multi_thread")]
async fn new_glocks_push_out_the_least_recently_used_and_never_a_held_one() {
    let server = server().await;
    let node = Node::start(&server, "a").await;
    node.glocks.shrink_above(256);
    let lock = |number| node.glocks.lock_async(inode(number, State::Ex));
    let _held = lock(1).await.unwrap();
    for number in 3..2000 {
        drop(lock(2).await.unwrap());
        drop(lock(number).await.unwrap());
    }
    assert_eq!(node.glocks.counters().cached, 1996, "glock 2 stayed cached");
    let is_gone = || node.glocks.cached(GlockName::inode(3)) == State::Un;
    eventually("glock 3 is pushed out", is_gone).await;
    let left = node.glocks.dump().matches("G: ").count();
    assert!(left < 1000, "{left}");
    assert_eq!(node.glocks.cached(GlockName::inode(1)), State::Ex);
    let synced = node
        .hooks
        .take()
        .iter()
        .filter(|call| *call == "sync")
        .count();
    assert!(synced >= 1999 - left, "each was written back first");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_glock_ages_until_it_is_used_again() {
    let server = server().await;
    let node = Node::start(&server, "a").await;
    let lock = |number| node.glocks.lock_async(inode(number, State::Ex));
    let of_age = |wanted| {
        let mut old = node.glocks.age_unused(|_, age| age == wanted);
        old.sort_unstable();
        old.iter().map(|name| name.number).collect::<Vec<u64>>()
    };
    let held = lock(1).await.unwrap();
    drop((lock(2).await.unwrap(), lock(3).await.unwrap()));
    assert_eq!(of_age(1), [2, 3]);
    drop(lock(2).await.unwrap());
    assert_eq!(of_age(2), [3]);
    drop(held);
    assert_eq!(of_age(1), [1]);
    assert_eq!(of_age(3), [2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_for_a_glock_ends_the_hold_time_of_higher_numbered_glocks() {
    let (_server, a, b) = nodes_with_hold_time(HOUR_US).await;
    let low = a.glocks.lock_async(inode(1, State::Ex)).await.unwrap();
    let high = a.glocks.lock_async(inode(3, State::Ex)).await.unwrap();
    a.glocks.keep_together([&low, &high].into_iter());
    drop((low, high));

    let middle = b.glocks.lock_async(inode(2, State::Ex)).await.unwrap();
    let glocks = a.glocks.clone();
    let waiting = tokio::task::spawn_blocking(move || glocks.lock(inode(2, State::Ex)).map(drop));
    drop(
        within(b.glocks.lock_async(inode(3, State::Ex)))
            .await
            .unwrap(),
    );
    let lowest = b.glocks.lock_async(inode(1, State::Ex));
    let taken = tokio::time::timeout(Duration::from_millis(100), lowest).await;
    assert!(taken.is_err(), "the lower glock is still kept");
    drop(middle);
    within(waiting).await.unwrap().unwrap();
}
