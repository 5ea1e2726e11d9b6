//! Tests that a session ends properly if one of the client library's tokio tasks dies or hangs, or if the future that
//! connects is dropped. The driver is the task that talks to the servers and renews the lease.

use std::sync::{Arc, Mutex, mpsc};

use dlm_admin::inspect;
use dlm_locks::glocks::{GlockConfig, Glocks, Objects};
use dlm_locks::{ClusterOptions, GlockName, Mode, State};
use tokio::runtime::{Builder, Runtime};

use super::fixture::{
    Hooks, Node, PLAIN, client, lockspace, lockspace_of, request, server, servers,
};
use crate::{SHORT_LEASES, serve_with, within};

fn runtime() -> Runtime {
    Builder::new_multi_thread()
        .worker_threads(3)
        .enable_all()
        .build()
        .unwrap()
}

#[tokio::test]
async fn holders_are_notified_if_the_driver_stops() {
    let (server, runtime) = (server().await, runtime());
    let lockspace = lockspace_of(&runtime, &server, "a", ClusterOptions::default()).await;
    let mut guard = lockspace.lock("job", Mode::Ex).await.unwrap();
    runtime.shutdown_background();
    assert_eq!(within(guard.blocked()).await, None);
    assert!(
        within(lockspace.client().ended())
            .await
            .why
            .contains("event loop")
    );
}

#[tokio::test]
async fn session_ends_if_the_glock_timer_task_stops() {
    let (server, runtime) = (server().await, runtime());
    let lockspace = lockspace(&server, "a").await;
    let node = {
        let _entered = runtime.enter();
        Node::over(&lockspace, GlockConfig::default(), Hooks::default())
    };
    runtime.shutdown_background();
    assert!(within(node.client.ended()).await.why.contains("timer"));
}

/// Blocks the driver when a glock is wanted, until the sender is dropped.
struct Blocks(Mutex<mpsc::Receiver<()>>);

impl Objects for Blocks {
    fn sync(&self, _: GlockName) {}

    fn invalidate(&self, _: GlockName, _: State) {}

    fn wanted(&self, _: GlockName, _: State) {
        let _ = tokio::task::block_in_place(|| self.0.lock().unwrap().recv());
    }
}

#[tokio::test]
async fn session_end_is_reported_although_the_driver_hangs() {
    let (server, runtime) = (serve_with(SHORT_LEASES).await.0, runtime());
    let lockspace = lockspace_of(&runtime, &server, "a", ClusterOptions::default()).await;
    let (release, released) = mpsc::channel();
    let glocks = Glocks::new(
        &lockspace,
        Arc::new(Blocks(released.into())),
        GlockConfig::default(),
    );
    let _held = glocks.lock_async(request(State::Ex, PLAIN)).await.unwrap();
    let other = Node::start(&server, "b").await;
    within(other.lock(State::Ex)).await.unwrap();
    // tokio looks at its timers again only when another of its threads is woken.
    runtime.spawn(async {});
    within(lockspace.client().ended()).await;
    drop(release);
    runtime.shutdown_background();
}

#[tokio::test]
async fn a_session_that_is_dropped_while_it_joins_says_goodbye() {
    let server = server().await;
    let _first = client(&server, "first").await;
    let servers = servers(&server);
    let sessions = async || inspect::cluster(&servers).await.unwrap().sessions;
    tokio::select! {
        biased;
        _ = client(&server, "dropped") => unreachable!("joining takes a round trip"),
        () = async {} => {}
    }
    let _last = client(&server, "last").await;
    // Without a goodbye, the session would stay listed while its lease runs down.
    while let Some(dropped) = sessions().await.iter().find(|each| each.name == "dropped") {
        assert!(dropped.lease_left_us.is_none_or(|left| left > 1_000_000));
    }
}
