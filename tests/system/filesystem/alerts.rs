//! Checks that a failed or hung volume is detected, using a real Prometheus with the rules in `deploy/alerts.yml`.

use std::process::Command;

use dlm_admin::nodes::{NodeHandle, QuotaLimits, QuotaOwner, StoreFailure, StoreFault};
use glockwork_testing::child::Process;
use glockwork_testing::needs::has_installed;
use glockwork_testing::net::{free_address, get};
use glockwork_testing::wait::until;
use serde_json::json;
use tests::cluster::Cluster;

use super::{http_address, new_cluster, spawn_node};

const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy");

/// Gives a node something to write, then injects a fault into its volume.
fn fail(cluster: &Cluster, node: &Process, fault: StoreFault) {
    let rest = node.says("accepts commands at ");
    let (address, _) = rest.split_once(';').expect("an address");
    let limits = QuotaLimits {
        bytes_max: Some(1 << 30),
        bytes_warn: None,
    };
    cluster.block_on(async {
        let handle = NodeHandle::new("node", address, None).expect("a handle");
        handle
            .set_quota(QuotaOwner::User(1), limits)
            .await
            .expect("a limit");
        let failure = StoreFailure {
            fault,
            for_us: None,
        };
        handle.fail_store(failure).await.expect("a fault");
    });
}

#[test]
fn each_alert_fires_after_its_event() {
    if !has_installed("prometheus", "promtool") {
        return;
    }
    let mut promtool = Command::new("promtool");
    promtool.args(["test", "rules", "alerts.test.yml"]);
    let tested = promtool
        .current_dir(DEPLOY)
        .output()
        .expect("promtool runs");
    assert!(tested.status.success(), "{tested:?}");
}

#[test]
fn the_data_loss_alert_fires_when_the_volume_fails_under_a_node() {
    if !has_installed("prometheus", "prometheus") {
        return;
    }
    let Some(cluster) = new_cluster(2) else {
        return;
    };
    let [mut fails, survives] = ["fails", "survives"].map(|name| spawn_node(&cluster, name));
    let directory = tempfile::tempdir().expect("a directory");
    let config = json!({
        "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
        "rule_files": [format!("{DEPLOY}/alerts.yml")],
        "scrape_configs": [
            { "job_name": "nodes", "static_configs": [{ "targets": [http_address(&fails), http_address(&survives)] }] },
        ],
    });
    std::fs::write(directory.path().join("config"), config.to_string()).expect("a file");
    let address = free_address();
    let _prometheus = Process::start(
        Command::new("prometheus")
            .args(["--config.file=config", "--storage.tsdb.path=data"])
            .args(["--web.listen-address", &address])
            .current_dir(&directory),
    );
    until("both nodes are scraped", || {
        get(&address, "/api/v1/query?query=sum(up)")
            .unwrap_or_default()
            .contains(r#","2"]"#)
    });
    // The rule has no `for`, so it fires as soon as it is listed.
    let fires = || {
        get(&address, "/api/v1/alerts")
            .unwrap_or_default()
            .contains("NodeLosesData")
    };
    assert!(!fires());
    fail(&cluster, &fails, StoreFault::Fail);
    assert_eq!(fails.exit_code(), Some(1));
    until("the alert fires", fires);
}

#[test]
fn a_node_reports_how_long_its_volume_has_hung() {
    let Some(cluster) = new_cluster(1) else {
        return;
    };
    let node = spawn_node(&cluster, "hangs");
    let http = http_address(&node);
    fail(&cluster, &node, StoreFault::Stall);
    until("the metric grows", || {
        let text = get(&http, "/metrics").unwrap_or_default();
        let value = text
            .lines()
            .find_map(|line| line.strip_prefix("glockwork_node_busy_seconds "));
        value.expect("the metric").parse::<f64>().expect("a number") > 1.0
    });
}
