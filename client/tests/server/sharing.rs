//! Tests of nodes that compete for a glock (gfs2's cached cluster lock): exclusion, try-locks, interrupts, fairness,
//! and how the wait-for graph shows the holders.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use dlm_locks::glocks::{GlockError, HolderRequest};
use dlm_locks::{HolderFlags, Role, State};
use glockwork_proto::wire::inspect_client::InspectClient;
use glockwork_proto::wire::{self, GraphRequest};
use tonic::transport::Endpoint;

use super::fixture::{Node, PLAIN, request, two_nodes};
use crate::{eventually, while_waiting, within};

#[tokio::test(flavor = "multi_thread")]
async fn two_nodes_lose_no_update_of_a_shared_counter() {
    const ROUNDS: u64 = 100;
    const TASKS: u64 = 2;
    let (_server, a, b) = two_nodes().await;
    let nodes = [a, b];
    // Read and written in two steps: without exclusion, counts are lost.
    let count = Arc::new(AtomicU64::new(0));
    let mut threads = Vec::new();
    for node in &nodes {
        for _ in 0..TASKS {
            let (glocks, count) = (node.glocks.clone(), Arc::clone(&count));
            threads.push(std::thread::spawn(move || {
                let owner = glocks.task("counter");
                for _ in 0..ROUNDS {
                    let request = HolderRequest {
                        owner,
                        ..request(State::Ex, PLAIN)
                    };
                    let held = glocks.lock(request).unwrap();
                    let read = count.load(Ordering::Relaxed);
                    std::thread::yield_now();
                    count.store(read + 1, Ordering::Relaxed);
                    drop(held);
                }
            }));
        }
    }
    let joined =
        tokio::task::spawn_blocking(|| threads.into_iter().for_each(|t| t.join().unwrap()));
    within(joined).await.unwrap();
    assert_eq!(count.load(Ordering::Relaxed), 2 * TASKS * ROUNDS);
    let demotions: u64 = nodes
        .iter()
        .map(|node| node.glocks.counters().demotions)
        .sum();
    assert!(demotions > 0, "the glock went back and forth");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_df_and_sh_states_exclude_each_other() {
    let (_server, a, b) = two_nodes().await;
    let shared = a.lock(State::Sh).await.unwrap();
    drop(within(b.lock(State::Sh)).await.unwrap());
    let tried = b.lock_with(State::Df, HolderFlags::TRY).await;
    assert_eq!(tried.unwrap_err(), GlockError::TryFailed);
    let wants = b.lock(State::Df);
    tokio::pin!(wants);
    while_waiting(&mut wants, a.wait_for_dump("f:Dq")).await;
    drop(shared);
    let direct = within(wants).await.unwrap();
    assert!(a.hooks.take().contains(&"invalidate DF".to_owned()));
    let _beside = within(a.lock(State::Df)).await.unwrap();
    drop(direct);
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_try_with_a_callback_gets_an_unused_glock() {
    let (_server, a, b) = two_nodes().await;
    drop(a.lock(State::Ex).await.unwrap());
    let silent = b.lock_with(State::Ex, HolderFlags::TRY).await;
    assert_eq!(silent.unwrap_err(), GlockError::TryFailed);
    assert_eq!(a.client.counters().callbacks_received, 0);
    let mut tries = 0;
    within(async {
        while b.lock_with(State::Ex, HolderFlags::TRY_1CB).await.is_err() {
            tries += 1;
        }
    })
    .await;
    assert!(
        tries > 0,
        "the first try fails, and only sends the callback"
    );
    assert_eq!(b.glocks.counters().try_failed, 1 + tries);
    let busy = a.lock_with(State::Sh, HolderFlags::NOBLOCK).await;
    assert_eq!(busy.unwrap_err(), GlockError::TryFailed);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupt_ends_waits_and_cancels_their_requests() {
    let (server, a, b) = two_nodes().await;
    let held = a.lock(State::Ex).await.unwrap();
    let glocks = b.glocks.clone();
    let thread = std::thread::spawn(move || glocks.lock(request(State::Ex, PLAIN)).map(drop));
    b.wait_for_dump("f:W").await;
    b.glocks.interrupt_all(true);
    assert_eq!(thread.join().unwrap(), Err(GlockError::Interrupted));
    assert_eq!(
        b.lock(State::Sh).await.unwrap_err(),
        GlockError::Interrupted
    );
    b.glocks.interrupt_all(false);
    drop(held);
    let c = Node::start(&server, "c").await;
    within(c.lock(State::Ex)).await.unwrap();
    within(b.lock(State::Ex)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dropped_wait_leaves_the_queue() {
    let (_server, a, b) = two_nodes().await;
    let held = a.lock(State::Ex).await.unwrap();
    while_waiting(b.lock(State::Ex), b.wait_for_dump("f:W")).await;
    // A first request that waits for long is replaced by a conversion from NL. If that happened here, the glock is
    // still listed, as unlocked.
    let is_idle = |line: &str| line.starts_with("G:  s:UN") && line.contains(" t:UN");
    eventually("nobody waits", || b.glocks.dump().lines().all(is_idle)).await;
    drop(held);
    drop(within(b.lock(State::Ex)).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lock_graph_sees_the_tasks_behind_a_glock() {
    let (server, a, b) = two_nodes().await;
    let task = |node: &Node, name: &str, role| HolderRequest {
        owner: node.glocks.task(name),
        role,
        ..request(State::Ex, PLAIN)
    };
    let held = a
        .glocks
        .lock_async(task(&a, "reader", Role::Operation))
        .await
        .unwrap();
    held.set_role(Role::Pin);
    held.pins().store(3, Ordering::Relaxed);
    let wants = b.glocks.lock_async(task(&b, "writer", Role::Fault));
    tokio::pin!(wants);
    while_waiting(&mut wants, a.wait_for_dump("f:Dq")).await;
    let uri = format!("http://{}", server.addr());
    let mut inspect =
        InspectClient::new(Endpoint::from_shared(uri).unwrap().connect().await.unwrap());
    // A first request that has waited for 20 ms is replaced by a conversion. In between, no server has the wait, and
    // its edge names no obstacle.
    let has_obstacle = async {
        loop {
            let graph = inspect.graph(GraphRequest::default()).await;
            let graph = graph.unwrap().into_inner();
            let mut holders = graph.edges.iter().flat_map(|edge| &edge.holder);
            if holders.any(|task| task.session_name != "b") {
                return graph;
            }
        }
    };
    let graph = while_waiting(&mut wants, within(has_obstacle)).await;
    let [edge] = &graph.edges[..] else {
        panic!("{graph:?}")
    };
    let name = |task: &Option<wire::GraphTask>| {
        task.as_ref()
            .map(|task| (task.session_name.clone(), task.name.clone()))
    };
    assert_eq!(name(&edge.waiter), Some(("b".into(), "writer".into())));
    assert_eq!(name(&edge.holder), Some(("a".into(), "reader".into())));
    assert_eq!((edge.role(), edge.pins), (wire::Role::Pin, 3));
    assert!(graph.silent.is_empty());
    drop(held);
    drop(within(wants).await.unwrap());
}

/// Nodes that have had the lock request it again by a conversion, and the lock manager grants all conversions before
/// any new lock. A node's first request must not wait behind them for ever.
#[tokio::test(flavor = "multi_thread")]
async fn conversions_do_not_starve_a_new_request() {
    let (server, a, b) = two_nodes().await;
    let nodes = [a, b];
    let is_over = Arc::new(AtomicBool::new(false));
    let mut threads = Vec::new();
    // Each node runs two tasks, so that it always has a waiter.
    for glocks in nodes.iter().chain(&nodes).map(|node| node.glocks.clone()) {
        drop(within(nodes[0].lock(State::Ex)).await.unwrap());
        let is_over = Arc::clone(&is_over);
        threads.push(std::thread::spawn(move || {
            while !is_over.load(Ordering::Relaxed) {
                let held = glocks.lock(request(State::Ex, PLAIN)).unwrap();
                // Long enough for the other node to ask again.
                std::thread::sleep(Duration::from_millis(1));
                drop(held);
            }
        }));
    }
    let newcomer = Node::start(&server, "c").await;
    for _ in 0..3 {
        drop(within(newcomer.lock(State::Ex)).await.unwrap());
    }
    is_over.store(true, Ordering::Relaxed);
    let joined =
        tokio::task::spawn_blocking(|| threads.into_iter().for_each(|t| t.join().unwrap()));
    within(joined).await.unwrap();
}
