//! Tests of `dlm fault`, which injects network faults, against servers with and without `--allow-faults`.

use std::time::Duration;

use dlm_locks::Mode;
use glockwork_testing::servers::Leases;
use glockwork_testing::wait::PATIENCE;
use tokio::time::timeout;

use super::fixture::{document, fails, run, serve_allowing_faults, succeeds};
use crate::{join, open, serve};

#[tokio::test]
async fn a_partitioned_session_waits_until_its_link_is_healed() {
    let (_server, endpoint) = serve_allowing_faults(Leases::LONG).await;
    let lockspace = open(&endpoint, "node1", "jobs").await;
    let cut = ["fault", "partition", "1,node1"];
    assert_eq!(
        succeeds(&endpoint, &cut).await,
        "1 <-> node1: partitioned, until healed.\n"
    );
    let mut lock = Box::pin(lockspace.lock("nightly", Mode::Ex));
    // This cannot fail on a slow machine: too short a timeout could only miss a grant that gets through.
    let silence = timeout(Duration::from_millis(200), &mut lock).await;
    assert!(silence.is_err());
    let listed = succeeds(&endpoint, &["fault", "list"]).await;
    assert_eq!(listed.lines().count(), 3, "{listed}");
    let other = join(&endpoint, "node2").await;
    other.lockspace("jobs").await.unwrap();
    let healed = succeeds(&endpoint, &["fault", "heal"]).await;
    assert_eq!(healed, "All faults are healed.\n");
    timeout(PATIENCE, lock)
        .await
        .expect("granted after the heal")
        .unwrap();
}

#[tokio::test]
async fn faults_are_injected_listed_and_healed() {
    let (_server, endpoint) = serve_allowing_faults(Leases::LONG).await;
    let _session = join(&endpoint, "node1").await;
    let late = [
        "fault",
        "delay",
        "client,1",
        "50ms",
        "--one-way",
        "--for",
        "1h",
    ];
    assert_eq!(
        succeeds(&endpoint, &late).await,
        "client -> 1: delayed by 50ms, for 3600s.\n"
    );
    let stalled = ["fault", "stall", "1,node1", "--json"];
    let said = document(&endpoint, &stalled).await;
    assert_eq!(said, serde_json::json!({"missed": []}));
    let listed = document(&endpoint, &["fault", "list", "--json"]).await;
    let faults = listed["faults"].as_array().unwrap();
    assert_eq!(faults.len(), 3, "{listed}");
    let delay = faults
        .iter()
        .find(|fault| fault["fault"] == "delay")
        .unwrap();
    assert_eq!(
        (&delay["from"], &delay["to"]),
        (&"client".into(), &"1".into())
    );
    assert_eq!(delay["delay_us"], 50_000);
    assert!(delay["left_us"].as_u64().unwrap() <= 3_600_000_000);
    succeeds(&endpoint, &["fault", "heal", "1,client"]).await;
    let listed = succeeds(&endpoint, &["fault", "list"]).await;
    assert!(
        listed.contains("stall") && !listed.contains("delay"),
        "{listed}"
    );
    let said = fails(&endpoint, &["fault", "drop", "1,2"]).await;
    assert!(said.contains("no server 2"), "{said}");
    let usage = run(&endpoint, &["fault", "drop", "node1,node2"]).await;
    assert_eq!(usage.status.code(), Some(2));
    for page in ["fault", "fault-partition"] {
        let page = succeeds(&endpoint, &["manual", page]).await;
        assert!(page.contains("partition"), "{page}");
    }
}

#[tokio::test]
async fn a_fault_on_a_name_that_no_session_has_gets_a_warning() {
    let (_server, endpoint) = serve_allowing_faults(Leases::LONG).await;
    let _session = join(&endpoint, "node1").await;
    for (link, is_unknown) in [("1,dlm2", true), ("Node1,1", true), ("1,node1", false)] {
        let output = run(&endpoint, &["fault", "partition", link]).await;
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{said}");
        assert_eq!(said.contains("no session is named"), is_unknown, "{link}");
    }
}

#[tokio::test]
async fn server_without_allow_faults_refuses_faults() {
    let (_server, endpoint) = serve().await;
    for arguments in [
        &["fault", "list"][..],
        &["fault", "heal"],
        &["fault", "partition", "1,client"],
    ] {
        let said = fails(&endpoint, arguments).await;
        assert!(said.contains("--allow-faults"), "{said}");
    }
}
