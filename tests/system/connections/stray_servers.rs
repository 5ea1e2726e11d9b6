//! Tests clients that meet a server of another cluster, such as a server that was reinstalled without its peers.

use dlm_locks::{Client, ConnectOptions, Mode};
use glockwork_testing::servers::Leases;
use tests::process::{Process, until};

use super::site::{Site, free, member, word_after};

async fn start(site: &Site, line: &str) -> Process {
    let mut server = site.start(line);
    word_after(&mut server, "serving on ").await;
    server
}

async fn printed(site: &Site, line: &str) -> String {
    let output = site.command(line).output().await.unwrap();
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

#[tokio::test]
async fn a_reinstalled_server_ends_no_session_and_grants_no_held_lock() {
    let (site, all) = (Site::new(), free::<3>("127.0.71.21"));
    let endpoints = all.join(",");
    let mut servers = [1, 2, 3].map(|id| site.start(&member(id, &all)));
    site.succeeds(&format!("dlm --endpoints {endpoints} status --check"))
        .await;
    let is_balanced = async || {
        let status = printed(&site, &format!("dlm --endpoints {endpoints} status --json")).await;
        let status: serde_json::Value = status.parse().unwrap_or_default();
        (0..3).all(|index| status["cluster"]["servers"][index]["slots"].as_u64() > Some(0))
    };
    until("every server has slots", is_balanced).await;
    let id = printed(&site, &format!("dlm --endpoints {endpoints} server id")).await;
    let mut holders = Vec::new();
    for list in [&endpoints, &all[0], &format!("{id}@{endpoints}")] {
        let (servers, name) = (list.parse().unwrap(), "holder".into());
        let client = Client::connect(ConnectOptions { servers, name })
            .await
            .unwrap();
        let lockspace = client.lockspace("default").await.unwrap();
        holders.push((lockspace.lock("nightly", Mode::Pr).await.unwrap(), client));
    }

    servers[0].kill().await;
    let _stray = start(
        &site,
        &format!("dlm-server --listen {} --data stray", all[0]),
    )
    .await;
    let lock = |list: &str| format!("dlm --endpoints {list} lock --try nightly -- true");
    // A survey gives up on a slow server, so the refusal may need a second attempt on a busy machine.
    let status = format!("dlm --endpoints {endpoints} status");
    for line in [lock(&endpoints), status] {
        let is_refused = async || {
            site.run(&line)
                .await
                .is_err_and(|said| said.contains("different clusters"))
        };
        until("the endpoints are refused", is_refused).await;
    }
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
    let _server = start(&site, &format!("dlm-server --listen {at} --data first")).await;
    let _stray = start(&site, &format!("dlm-server --listen {other} --data second")).await;
    for server in [&at, &other] {
        site.succeeds(&format!("dlm health {server}")).await;
    }
    let id = printed(&site, &format!("dlm --endpoints {at} server id")).await;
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
    let unpinned = format!("dlm --endpoints {at},{other} health");
    let is_refused = async || {
        site.run(&unpinned)
            .await
            .is_err_and(|said| said.contains("different clusters"))
    };
    until("the endpoints are refused", is_refused).await;
}

#[tokio::test]
async fn a_session_ends_at_once_if_its_only_server_was_replaced() {
    let (site, [at]) = (Site::with(Leases::LONG), free("127.0.71.22"));
    let mut server = start(&site, &format!("dlm-server --listen {at} --data first")).await;
    let client = tests::cluster::connect(&at, "holder").await;
    let lockspace = client.lockspace("default").await.unwrap();
    let guard = lockspace.lock("nightly", Mode::Ex).await.unwrap();
    server.kill().await;
    let _server = start(&site, &format!("dlm-server --listen {at} --data second")).await;
    assert!(client.lockspace("other").await.is_err());
    assert!(guard.is_lost());
    let why = client.lease().unwrap_err().why;
    assert!(why.contains("dead"), "{why}");
}
