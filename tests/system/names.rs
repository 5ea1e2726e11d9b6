//! Runs the groups of `dlm workload` that create, rename and unlink files (shared logs, mailboxes, directory trees,
//! open unlinked files) on real filesystem nodes. `fsck.gfs2` checks the volume after all nodes have left.

use std::process::Output;
use std::time::Duration;

use dlm_admin::nodes::WorkloadPhase;
use glockwork_testing::needs::has_gfs2_utils;
use tests::cluster::has_userfaultfd;
use tests::process::{Nodes, PATIENCE, Servers, within};
use tests::volume;
use tokio::time::sleep;

use crate::workload::{document, finished};

const NODES: usize = 3;

/// Runs a group of workloads for `seconds`.
async fn run_group(servers: &Servers, group: &str, seconds: &str) -> Output {
    let what = ["--group", group, "--seconds", seconds];
    finished(servers, &[&what[..], &["--no-save", "--json"]].concat()).await
}

/// Runs `test` with three lock servers and three nodes. Then stops the nodes, and checks the volume.
async fn on_nodes(test: impl AsyncFnOnce(&Servers, &mut Nodes)) {
    if !has_userfaultfd() || !has_gfs2_utils() {
        return;
    }
    within(PATIENCE * 3, "the test", async {
        let servers = Servers::new(3, &[]).await;
        let mut nodes = Nodes::start(&servers, NODES, &[]).await;
        test(&servers, &mut nodes).await;
        nodes.stop().await;
        volume::check(nodes.volume());
    })
    .await;
}

#[tokio::test]
async fn namespace_workloads_lose_duplicate_and_leak_nothing() {
    on_nodes(async |servers, nodes| {
        nodes.found(NODES, &[]).await;
        for group in ["append", "spool", "tree", "unlinked", "everything"] {
            let output = run_group(servers, group, "1").await;
            let run = document(&output);
            assert!(output.status.success(), "{group}: {}", run["verdict"]);
            assert!(
                run["total"]["ops"].as_u64() > Some(0),
                "{group}: {}",
                run["total"]
            );
        }
    })
    .await;
}

#[tokio::test]
async fn killing_a_node_loses_no_change_that_others_have_seen() {
    on_nodes(async |servers, nodes| {
        let handles = nodes.handles(NODES).await;
        let killed = async {
            // If a node dies during the preparation, there is no run.
            for handle in &handles {
                while handle.status().await.expect("a status").phase != WorkloadPhase::Running {
                    sleep(Duration::from_millis(50)).await;
                }
            }
            sleep(Duration::from_secs(1)).await;
            nodes.process(2).kill().await;
            servers.bury("node2").await;
            nodes.start_again(2);
        };
        let (output, ()) = tokio::join!(run_group(servers, "everything", "12"), killed);
        let run = document(&output);
        assert_eq!(run["checked"]["count"], 0, "{}", run["checked"]);
        let errors = &run["total"]["data_errors"];
        assert_eq!(errors["count"], 0, "{errors}");
        let lives = run["nodes"][1]["lives"].as_array().map(Vec::len);
        assert_eq!(lives, Some(2), "{}", run["verdict"]);
        assert!(run["total"]["ops"].as_u64() > Some(0), "{}", run["total"]);
        // The run did not inject the kill, so its verdict must report the lost session.
        let faults = run["verdict"]["faults"].as_array().expect("a list");
        let is_reported = faults.iter().any(|fault| fault["kind"] == "locks-lost");
        assert!(is_reported, "{faults:?}");
        assert_eq!(output.status.code(), Some(1), "{faults:?}");
    })
    .await;
}
