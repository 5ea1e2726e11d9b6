//! Tests the ring on a slow link to the lock server. With Glockwork's own hold rule, all nodes must get a share. With
//! gfs2's rule, `nofault` must livelock, and each command must report that with its retries, and still end.
//! For comparison, it also checks how they explain the deadlock of the policy `block`.

use std::process::Stdio;

use glockwork_testing::child::signal;
use glockwork_testing::needs::has_installed;
use glockwork_testing::output::assert_contains;
use glockwork_testing::programs::program;
use rustix::process::Signal;
use serde_json::Value;
use tests::cluster::has_userfaultfd;
use tests::process::{Nodes, PATIENCE, Servers, until, within};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::process::Command;

use crate::bench::{document, read_until};
use crate::workload::{dlm, finished, on_nodes};

/// Writes the file `argv[1]` for ever, from a mapping of the file `argv[2]`.
const WRITER: &str = r#"
import mmap, os, sys
target = os.open("/glockwork/" + sys.argv[1], os.O_RDWR | os.O_DIRECT)
buffer = mmap.mmap(os.open("/glockwork/" + sys.argv[2], os.O_RDWR), 65536)
while True:
    os.pwrite(target, buffer, 0)
"#;

async fn fs_node(arguments: &str) -> Value {
    let mut command = Command::new(program("fs-node"));
    let output = command
        .args(arguments.split(' '))
        .kill_on_drop(true)
        .output();
    document(
        &within(PATIENCE * 2, arguments, output)
            .await
            .expect("fs-node runs"),
    )
}

#[tokio::test]
async fn the_benchmark_reports_the_livelock_and_the_bound_of_ordered() {
    let report =
        fs_node("bench cross --hold-rule gfs2 --delay-ms 10 --rounds 1 --turn-ms 2500 --json")
            .await;
    assert_eq!(
        (report["hold_rule"].as_str(), report["delay_ms"].as_f64()),
        (Some("gfs2"), Some(10.0))
    );
    let [ordered, _, nofault, escalate] = &report["rows"].as_array().expect("rows")[..] else {
        panic!("{report}")
    };
    assert_eq!(nofault["outcome"], "livelock", "{nofault}");
    assert!(nofault["retries"].as_u64() > Some(10), "{nofault}");
    for bounded in [ordered, escalate] {
        assert_ne!(bounded["outcome"], "livelock", "{bounded}");
        assert!(bounded["lock_cycles_max"].as_u64() <= Some(1), "{bounded}");
    }
}

#[tokio::test]
async fn todays_gfs2_livelocks_without_a_deadlock_and_completes_once_its_retries_are_limited() {
    for reads in [0, 100] {
        let flags = format!("--policy nofault --delay-ms 10 --reads {reads}");
        let report = fs_node(&format!("demo --json --svg /dev/null {flags}")).await;
        let part = &report["parts"][0];
        assert!(
            part["outcome"] == "livelock" && part["clean"] == true,
            "{part}"
        );
    }
}

/// A node whose time slice is over before it has collected its glocks does one I/O for each hand-over.
#[tokio::test]
async fn every_node_does_many_reads_or_writes_for_each_hand_over() {
    for flags in ["--reads 100", "--mappings 3", "--mappings 3 --delay-ms 0"] {
        let common = "demo --json --svg /dev/null --policy ordered --hold-rule turns --seconds 4";
        let part = &fs_node(&format!("{common} {flags}")).await["parts"][0];
        assert!(part["share"].as_f64() > Some(0.25), "{flags}: {part}");
        assert!(
            part["lock_messages_per_op"].as_f64() < Some(5.0),
            "{flags}: {part}"
        );
    }
}

#[tokio::test]
async fn the_demo_shows_the_deadlock_the_livelock_and_then_progress() {
    let report = fs_node("demo --json --svg /dev/null").await;
    check_default_parts(&report);
}

#[tokio::test]
async fn the_experiment_has_the_same_outcomes_on_a_cluster_and_restores_its_settings() {
    on_nodes(3, async |servers, _| {
        let output = finished(servers, &["--experiment", "--json", "--no-save"]).await;
        check_default_parts(&document(&output));
        let last = [
            "--group=ring",
            "--hold-rule=gfs2",
            "--policy=block",
            "--delay-ms=1",
            "--no-save",
        ];
        assert!(finished(servers, &last).await.status.success());
        assert_eq!(dlm(servers, "fault list").await, "There are no faults.\n");
        let run = document(&finished(servers, &["--seconds=1", "--json", "--no-save"]).await);
        assert_eq!(run["config"]["policy"], "ordered");
        for settings in run["conditions"]["nodes"]
            .as_object()
            .expect("nodes")
            .values()
        {
            assert_eq!(settings["hold-rule"], "turns");
        }
    })
    .await;
}

fn check_default_parts(report: &Value) {
    let parts = report["parts"].as_array().expect("parts");
    let column = |key: &str| Vec::from_iter(parts.iter().map(|part| part[key].clone()));
    assert_eq!(
        column("policy"),
        ["block", "nofault", "try-cycle", "ordered", "ordered"]
    );
    assert_eq!(
        column("hold_rule"),
        ["gfs2", "gfs2", "gfs2", "gfs2", "turns"]
    );
    assert_eq!(column("data_errors"), [0; 5]);
    assert_eq!(column("outcome")[..2], ["deadlock", "livelock"], "{report}");
    assert!(parts[1]["retries"].as_u64() > Some(10), "{report}");
    for part in &parts[2..] {
        assert!(
            part["ops"].as_u64() > Some(0) && part["delay_ms"] == parts[1]["delay_ms"],
            "{part}"
        );
    }
    for part in &parts[3..] {
        assert!(part["lock_cycles_max"].as_u64() <= Some(1), "{part}");
    }
}

#[tokio::test]
async fn a_workload_reports_the_livelock_and_verifies_its_data() {
    if !has_userfaultfd() {
        return;
    }
    let servers = Servers::new(1, &["--allow-faults"]).await;
    let mut nodes = Nodes::start(&servers, 2, &["--hold-rule", "gfs2"]).await;
    nodes.found(2, &[]).await;
    servers.fault(1, &["delay", "client,1", "10ms"], true).await;
    let arguments = "--policy nofault --tasks 1 --files 2 --seconds 6 --no-save --json";
    let arguments = Vec::from_iter(arguments.split(' '));
    let run = crate::workload::document(
        &within(PATIENCE * 2, "the workload", finished(&servers, &arguments)).await,
    );
    let findings = run["verdict"]["faults"].to_string();
    assert_contains(&findings, &["livelock: a direct I/O retried"]);
    assert!(
        run["deadlock"].is_null() && run["checked"]["count"] == 0,
        "{run}"
    );
}

#[tokio::test]
async fn a_program_in_a_livelock_is_warned_about_and_ends_on_an_interrupt() {
    if !has_userfaultfd() || !has_installed("python3", "python3") {
        return;
    }
    let servers = Servers::new(1, &["--allow-faults"]).await;
    let fs_node = |arguments: &str| {
        let mut command = Command::new(program("fs-node"));
        command
            .args(arguments.split(' '))
            .env("GLOCKWORK_ENDPOINTS", servers.endpoints());
        command
            .current_dir(servers.dir())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        command
    };
    for arguments in [
        "mkfs -q -j 2 -J 8 -t test:exec volume 128m",
        "exec volume -- fallocate -l 64k /glockwork/x",
        "exec volume -- fallocate -l 64k /glockwork/y",
    ] {
        let output = fs_node(arguments).output().await.expect("fs-node runs");
        assert!(output.status.success(), "{output:?}");
    }
    servers.fault(1, &["delay", "client,1", "10ms"], true).await;
    let mut writers = [["x", "y"], ["y", "x"]].map(|files| {
        let mut command = fs_node("exec --hold-rule gfs2 --policy nofault volume -- python3 -c");
        let mut child = command
            .arg(WRITER)
            .args(files)
            .spawn()
            .expect("fs-node starts");
        let errors = BufReader::new(child.stderr.take().expect("standard error is piped"));
        (child, errors.lines())
    });
    for (_, lines) in &mut writers {
        read_until(lines, "livelock on inode").await;
    }
    for (mut child, lines) in writers {
        signal(&child, Signal::INT);
        let status = within(PATIENCE, "the end", child.wait())
            .await
            .expect("a status");
        let mut rest = String::new();
        lines
            .into_inner()
            .read_to_string(&mut rest)
            .await
            .expect("text");
        assert_eq!(status.code(), Some(130), "{rest}");
        assert_contains(&rest, &["fs-node: livelock: a direct I/O retried"]);
        assert!(!rest.contains("without leaving"), "{rest}");
    }
}

#[tokio::test]
async fn the_graph_and_the_web_page_explain_the_old_deadlock_by_its_page_faults() {
    if !has_userfaultfd() {
        return;
    }
    let servers = Servers::new(1, &["--http-listen", "127.0.0.1:0"]).await;
    let mut nodes = Nodes::start(&servers, 2, &["--hold-rule", "gfs2"]).await;
    nodes.found(2, &[]).await;
    let mut workload = servers.dlm_command();
    workload
        .args("workload --policy block --tasks 1 --files 2 --keep-deadlock --no-save".split(' '));
    let _running = workload.stderr(Stdio::null()).spawn().expect("dlm starts");
    let explains = |text: &str| {
        text.contains(" in DF for a direct ") && text.contains("its page fault needs inode")
    };
    until("dlm graph explains the deadlock", async || {
        let graph = servers.printed(&["graph", "--cycles-only"]).await;
        graph.is_some_and(|graph| explains(&graph))
    })
    .await;
    until("the page explains it", async || {
        explains(&servers.get(1, "/").await)
    })
    .await;
}
