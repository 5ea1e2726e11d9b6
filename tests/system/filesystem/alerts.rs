//! Checks that a failed or hung volume is detected, using a real Prometheus with the rules in `deploy/alerts.yml`.

use std::net::TcpListener;
use std::process::Command;

use dlm_admin::nodes::{QuotaLimits, QuotaOwner, StoreFailure, StoreFault};
use glockwork_testing::needs::has_installed;
use serde_json::json;

use super::outside::until;
use super::process::{Process, get};
use super::stage::Stage;

const DEPLOY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy");

/// Gives a node something to write, then injects a fault into its volume.
fn fail(stage: &Stage, node: &Process, fault: StoreFault) {
    let handle = node.handle(stage);
    let limits = QuotaLimits {
        bytes_max: Some(1 << 30),
        bytes_warn: None,
    };
    stage.block_on(async {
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
    let tested = promtool.current_dir(DEPLOY).output().expect("it runs");
    assert!(tested.status.success(), "{tested:?}");
}

#[test]
fn node_loses_data_fires_when_the_volume_fails_under_a_node() {
    if !has_installed("prometheus", "prometheus") {
        return;
    }
    let Some(stage) = Stage::new(2) else { return };
    let [mut fails, survives] = ["fails", "survives"].map(|name| Process::node(&stage, name));
    let directory = tempfile::tempdir().expect("a directory");
    let config = json!({
        "global": { "scrape_interval": "1s", "evaluation_interval": "1s" },
        "rule_files": [format!("{DEPLOY}/alerts.yml")],
        "scrape_configs": [
            { "job_name": "nodes", "static_configs": [{ "targets": [fails.http(), survives.http()] }] },
        ],
    });
    std::fs::write(directory.path().join("config"), config.to_string()).expect("a file");
    let free = TcpListener::bind("127.0.0.1:0").and_then(|port| port.local_addr());
    let address = free.expect("a port").to_string();
    let _prometheus = Process::start(
        Command::new("prometheus")
            .args(["--config.file=config", "--storage.tsdb.path=data"])
            .args(["--web.listen-address", &address])
            .current_dir(&directory),
    );
    until("both nodes are scraped", || {
        get(&address, "/api/v1/query?query=sum(up)").contains(r#","2"]"#)
    });
    // The rule has no `for`, so it fires as soon as it is listed.
    let fires = || get(&address, "/api/v1/alerts").contains("NodeLosesData");
    assert!(!fires());
    fail(&stage, &fails, StoreFault::Fail);
    assert_eq!(fails.exit_code(), Some(1));
    until("the alert fires", fires);
}

#[test]
fn a_node_whose_volume_hangs_says_for_how_long() {
    let Some(stage) = Stage::new(1) else { return };
    let node = Process::node(&stage, "hangs");
    let http = node.http();
    fail(&stage, &node, StoreFault::Stall);
    until("the metric grows", || {
        let text = get(&http, "/metrics");
        let value = text
            .lines()
            .find_map(|line| line.strip_prefix("glockwork_node_busy_seconds "));
        value.expect("the metric").parse::<f64>().expect("a number") > 1.0
    });
}
