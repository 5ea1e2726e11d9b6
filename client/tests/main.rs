//! System tests of the client library and the `dlm` command, against servers with real leases.

mod cluster;
mod dlm;
mod server;

use std::path::Path;
use std::time::Duration;

use dlm_locks::{Client, ConnectError, ConnectOptions, Lockspace, Mode, Servers};
use dlm_server::embedded::{Cluster, Server, Settings};
use glockwork_testing::server_settings;
use glockwork_testing::servers::Leases;
use glockwork_testing::wait::PATIENCE;
use tokio::time::{sleep, timeout};

async fn serve() -> (Server, String) {
    serve_with(Leases::LONG).await
}

/// The leases of a test of real time, which waits for the end of a session's.
const SHORT_LEASES: Leases = Leases::Of(5000);

async fn serve_with(leases: Leases) -> (Server, String) {
    let server = Server::start_with(&server_settings!(leases)).await.unwrap();
    let endpoint = server.addr().to_string();
    (server, endpoint)
}

/// Starts a cluster, and waits until it is ready.
async fn serve_cluster(count: u64, dir: &Path) -> Cluster {
    let timing = server_settings!().timing;
    let cluster = Cluster::start_with(count, dir, |settings| Settings { timing, ..settings })
        .await
        .unwrap();
    cluster.ready().await;
    cluster
}

async fn connect(servers: Servers, name: &str) -> Result<Client, ConnectError> {
    let name = name.into();
    Client::connect(ConnectOptions { servers, name }).await
}

async fn join(endpoint: &str, name: &str) -> Client {
    let servers = Servers::parse(endpoint).unwrap();
    connect(servers, name).await.unwrap()
}

/// Opens a lockspace in a new session.
async fn open(endpoint: &str, name: &str, lockspace: &str) -> Lockspace {
    let client = join(endpoint, name).await;
    client.lockspace(lockspace).await.unwrap()
}

async fn within<T>(what: impl Future<Output = T>) -> T {
    timeout(PATIENCE, what).await.expect("timed out")
}

async fn eventually(what: &str, is_so: impl Fn() -> bool) {
    let waiting = async {
        while !is_so() {
            sleep(Duration::from_millis(1)).await;
        }
    };
    let waited = timeout(PATIENCE, waiting).await;
    assert!(waited.is_ok(), "{what}: not within {PATIENCE:?}");
}

/// Runs `action`, and panics if the lock `request` completes first.
async fn while_waiting<T>(request: impl Future, action: impl Future<Output = T>) -> T {
    tokio::select! {
        _ = request => panic!("the request was granted, but must wait"),
        output = action => output,
    }
}

/// Asserts that the client batches concurrent requests into far fewer network messages (frames).
async fn assert_operations_share_frames(space: &Lockspace) {
    let before = space.client().counters();
    let names: Vec<[u8; 4]> = (0..2000u32).map(u32::to_be_bytes).collect();
    let mut all: Vec<_> = names
        .iter()
        .map(|name| Box::pin(space.lock(name, Mode::Ex)))
        .collect();
    // The first poll queues each request, so all are queued before any answer arrives.
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    for each in &mut all {
        assert!(each.as_mut().poll(&mut context).is_pending());
    }
    for each in all {
        within(each).await.unwrap();
    }
    let after = space.client().counters();
    assert!(after.operations_sent - before.operations_sent >= 2000);
    let frames = after.frames_sent - before.frames_sent;
    assert!(frames < 500, "{frames} frames");
}
