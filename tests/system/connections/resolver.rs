//! Tests that a client keeps its lock through a leader's failure if the lock servers have host names and name
//! resolution hangs. The programs run in their own network and mount namespaces.

use std::time::Duration;

use glockwork_testing::needs::has_netns;
use tokio::time::sleep;

use super::site::{Site, word_after};

#[tokio::test]
async fn a_failover_needs_no_resolver() {
    if !has_netns() {
        return;
    }
    let site = Site::new();
    site.write("hosts", "127.0.0.1 dlm1 dlm2 dlm3\n");
    let stay = "ip link set lo up; mount -n --bind hosts /etc/hosts; mkfifo silent; echo process $$; exec sleep 600";
    site.write("stay", stay);
    let mut host = site.start("unshare -mn sh -e stay");
    let there = format!(
        "nsenter -m -n -w -t {}",
        word_after(&mut host, "process ").await
    );
    let peers = "--peer 1=dlm1:7171 --peer 2=dlm2:7172 --peer 3=dlm3:7173";
    let server = |id| {
        format!("{there} dlm-server --id {id} --data data{id} --listen 127.0.0.1:717{id} {peers}")
    };
    let mut servers = vec![
        site.start(&server(1)),
        site.start(&server(2)),
        site.start(&server(3)),
    ];
    for server in &mut servers {
        word_after(server, "serving on").await;
    }
    let dlm = |id| format!("{there} dlm --endpoints dlm{id}:717{id}");
    site.succeeds(&format!("{} lock ready -- true", dlm(1)))
        .await;
    let status = site.printed(&format!("{} status --json", dlm(1))).await;
    let status: serde_json::Value = status.parse().unwrap();
    let leader = status["leader"].as_u64().expect("a leader") as usize;
    site.write(
        "work",
        "echo holds it; while [ ! -e done ]; do sleep 0.1; done; echo kept it",
    );
    // The holder learns the other two names from the cluster, and has not connected to either yet.
    let mut holder = site.start(&format!("{} lock held -- sh work", dlm(leader)));
    word_after(&mut holder, "holds ").await;
    // Opening a pipe without a writer blocks forever, so the resolver hangs on this /etc/hosts.
    let silence = format!("{there} mount -n --bind silent /etc/hosts");
    site.run(&silence).await.unwrap();
    drop(servers.remove(leader - 1));
    // A session that could not reach the new leader would end within one lease.
    sleep(Duration::from_secs(8)).await;
    site.write("done", "");
    word_after(&mut holder, "kept ").await;
}
