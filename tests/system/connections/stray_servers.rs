//! Tests clients that meet a server of another cluster, such as a server that was reinstalled without its peers.

use dlm_locks::Mode;
use glockwork_testing::servers::Leases;
use tests::cluster::connect;
use tests::process::{Process, until};

use super::site::{Site, free, member};

/// Starts a lone server with the data directory `data`.
async fn start(site: &Site, at: &str, data: &str) -> Process {
    let line = format!("dlm-server --listen {at} --data {data}");
    site.server(&line).await.1
}

async fn cluster_id(site: &Site, endpoints: &str) -> String {
    let line = format!("dlm --endpoints {endpoints} server id");
    site.printed(&line).await.trim().to_owned()
}

/// Repeats a command until it refuses endpoints of different clusters. A survey gives up on a slow server, so the
/// refusal may need a second attempt on a busy machine.
async fn until_refused(site: &Site, line: &str) {
    let is_refusal = |said: String| said.contains("different clusters");
    let is_refused = async || site.run(line).await.is_err_and(is_refusal);
    until("the endpoints are refused", is_refused).await;
}

#[tokio::test]
async fn a_reinstalled_server_ends_no_session_and_grants_no_held_lock() {
    let (site, all) = (Site::new(), free::<3>("127.0.71.21"));
    let endpoints = all.join(",");
    let mut servers = [1, 2, 3].map(|id| site.start(&member(id, &all)));
    site.succeeds(&format!("dlm --endpoints {endpoints} status --check"))
        .await;
    let is_balanced = async || {
        let line = format!("dlm --endpoints {endpoints} status --json");
        let status: serde_json::Value = site.printed(&line).await.parse().unwrap_or_default();
        (0..3).all(|index| status["cluster"]["servers"][index]["slots"].as_u64() > Some(0))
    };
    until("every server has slots", is_balanced).await;
    let id = cluster_id(&site, &endpoints).await;
    let mut holders = Vec::new();
    for list in [&endpoints, &all[0], &format!("{id}@{endpoints}")] {
        let client = connect(list, "holder").await;
        let lockspace = client.lockspace("default").await.unwrap();
        holders.push((lockspace.lock("nightly", Mode::Pr).await.unwrap(), client));
    }

    servers[0].kill().await;
    let _stray = start(&site, &all[0], "stray").await;
    let lock = |list: &str| format!("dlm --endpoints {list} lock --try nightly -- true");
    until_refused(&site, &lock(&endpoints)).await;
    until_refused(&site, &format!("dlm --endpoints {endpoints} status")).await;
    site.fails(&lock(&format!("{id}@{}", all[0])), "belongs to cluster")
        .await;
    let pinned = lock(&format!("{id}@{endpoints}"));
    let is_held = async || {
        site.run(&pinned)
            .await
            .unwrap_err()
            .contains("held by others")
    };
    until("the pinned client finds the lock held", is_held).await;
    for (index, (guard, client)) in holders.iter().enumerate() {
        // This call goes to the leader, and tries the stray server too if that has the old leader's address.
        client.lockspace(&format!("later{index}")).await.unwrap();
        assert!(!guard.is_lost());
    }
}

#[tokio::test]
async fn every_command_refuses_a_server_that_lacks_the_pinned_id() {
    let (site, [at, other]) = (Site::with(Leases::LONG), free("127.0.71.23"));
    let _server = start(&site, &at, "first").await;
    let _stray = start(&site, &other, "second").await;
    for server in [&at, &other] {
        site.succeeds(&format!("dlm health {server}")).await;
    }
    let id = cluster_id(&site, &at).await;
    site.succeeds(&format!("dlm --endpoints {id}@{at} health"))
        .await;
    for command in [
        "health",
        "status",
        "locks",
        "lockspaces",
        "sessions",
        "caches",
        "dump",
        "graph",
        "watch",
        "history default job",
        "evict 1",
        "fence confirm 1",
        "server list",
        "server id",
        "value job",
        "fault list",
        "node list",
        "lock job -- true",
    ] {
        let line = format!("dlm --endpoints {id}@{other} {command}");
        site.fails(&line, "belongs to cluster").await;
    }
    for line in [
        format!("dlm health {id}@{other}"),
        format!("dlm --endpoints {id}@{at} health {other}"),
        format!("dlm --endpoints {id}@{at},{other} health"),
    ] {
        site.fails(&line, "belongs to cluster").await;
    }
    until_refused(&site, &format!("dlm --endpoints {at},{other} health")).await;
}

#[tokio::test]
async fn a_session_ends_at_once_if_its_only_server_was_replaced() {
    let (site, [at]) = (Site::with(Leases::LONG), free("127.0.71.22"));
    let mut server = start(&site, &at, "first").await;
    let client = connect(&at, "holder").await;
    let lockspace = client.lockspace("default").await.unwrap();
    let guard = lockspace.lock("nightly", Mode::Ex).await.unwrap();
    server.kill().await;
    let _server = start(&site, &at, "second").await;
    assert!(client.lockspace("other").await.is_err());
    assert!(guard.is_lost());
    let why = client.lease().unwrap_err().why;
    assert!(why.contains("dead"), "{why}");
}
