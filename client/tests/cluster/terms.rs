//! Tests of two client features that filesystem mounts need: joining with a longer lease (`Terms`), and asking the lock
//! servers whether a session was evicted or fenced.

use std::time::Duration;

use dlm_admin::inspect;
use dlm_core::ServerId;
use dlm_locks::internal::{Terms, connect, was_evicted};
use dlm_locks::{Client, ConnectError, ConnectOptions, Servers};

use crate::{serve_cluster, within};

async fn join(servers: &Servers, lease_s: u64) -> Result<Client, ConnectError> {
    let options = ConnectOptions {
        servers: servers.clone(),
        name: "node".into(),
    };
    let terms = Terms {
        lease: Some(Duration::from_secs(lease_s)),
        ..Terms::default()
    };
    connect(options, terms, None).await
}

#[tokio::test]
async fn a_session_gets_a_longer_lease_within_the_limit() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = serve_cluster(3, dir.path()).await;
    let servers = Servers::parse(&cluster.endpoints()).unwrap();
    for (wanted_s, usable_s) in [(120, 119), (1, 29)] {
        let client = join(&servers, wanted_s).await.unwrap();
        assert_eq!(client.lease().unwrap().whole.as_secs(), usable_s);
    }
    let refusal = join(&servers, 121).await.err().unwrap().to_string();
    assert_eq!(
        refusal,
        "the lock servers allow a lease of at most 120 s; ask for less, or raise session-lease-ms-max in their \
         settings files"
    );
}

#[tokio::test]
async fn a_purged_session_learns_of_its_eviction_from_any_leader() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = serve_cluster(3, dir.path()).await;
    let servers = Servers::parse(&cluster.endpoints()).unwrap();
    let evicted = join(&servers, 60).await.unwrap();
    let closed = join(&servers, 60).await.unwrap();
    closed.clone().close().await;
    inspect::evict(&servers, evicted.id().0).await.unwrap();
    inspect::confirm_fence(&servers, evicted.id().0)
        .await
        .unwrap();
    for server in [1, 2, 3].map(ServerId) {
        cluster.stop_server(server).await;
        assert_eq!(within(was_evicted(&evicted)).await, Some(true));
        assert_eq!(within(was_evicted(&closed)).await, Some(false));
        cluster.start_server(server).await.unwrap();
    }
}

#[tokio::test]
async fn confirming_a_fence_fails_for_a_live_session_but_not_for_a_purged_one() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = serve_cluster(1, dir.path()).await;
    let servers = Servers::parse(&cluster.endpoints()).unwrap();
    let client = join(&servers, 60).await.unwrap();
    let confirm = || inspect::confirm_unless_fenced(&servers, client.id().0);
    confirm().await.unwrap_err();
    inspect::evict(&servers, client.id().0).await.unwrap();
    confirm().await.unwrap();
    assert!(
        inspect::cluster(&servers)
            .await
            .unwrap()
            .sessions
            .is_empty()
    );
    confirm().await.unwrap();
}
