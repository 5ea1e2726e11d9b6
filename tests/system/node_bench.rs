//! Tests `fs-node bench`, the I/O benchmark, which starts its own lock server, volume and nodes. In its output, a
//! *turn* is one timed run, and the *floor* is the baseline that a scenario is compared with.

use std::process::{Output, Stdio};

use dlm_admin::nodes::Policy;
use glockwork_testing::output::succeeded;
use glockwork_testing::programs::program;
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use tests::cluster::has_userfaultfd;
use tests::process::{PATIENCE, until, within};
use tokio::io::AsyncReadExt;
use tokio::process::Command;

use crate::bench::{document, end_with_children};

/// Builds the command, with its temporary files in `temporary`, where the test can check for leftovers.
fn bench(temporary: &TempDir, arguments: &[&str]) -> Command {
    let mut command = Command::new(program("fs-node"));
    command.arg("bench").args(arguments).kill_on_drop(true);
    command.env("TMPDIR", temporary.path());
    command
}

async fn output(temporary: &TempDir, arguments: &[&str]) -> Output {
    let ran = within(
        PATIENCE * 2,
        "a benchmark",
        bench(temporary, arguments).output(),
    );
    ran.await.expect("fs-node runs")
}

fn leftovers(temporary: &TempDir) -> Vec<String> {
    let entries = std::fs::read_dir(temporary.path()).expect("a directory");
    let names = entries.map(|entry| entry.expect("an entry").file_name());
    names.map(|name| name.to_string_lossy().into()).collect()
}

fn has_thread(process: u32, name: &str) -> bool {
    let threads = std::fs::read_dir(format!("/proc/{process}/task")).expect("the process runs");
    let mut names = threads.flat_map(|thread| std::fs::read_to_string(thread?.path().join("comm")));
    names.any(|it| it.trim_end() == name)
}

#[tokio::test]
async fn every_scenario_has_rows_and_no_files_are_left() {
    if !has_userfaultfd() {
        return;
    }
    let temporary = TempDir::new().expect("a directory");
    let ran = output(&temporary, &["--rounds=1", "--turn-ms=20", "--json"]).await;
    let document = document(&ran);
    crate::bench::assert_names_its_build(&ran);
    let rows = document["rows"].as_array().expect("rows");
    let (costs, rows): (Vec<_>, Vec<_>) = rows.iter().partition(|row| row["scenario"] == "cost");
    assert_eq!(costs.len(), 3 * Policy::ALL.len());
    for row in costs {
        let messages = row["lock_messages_per_op"].as_f64().expect("a count");
        assert!(row["nodes"] == 1 || messages > 0.0, "{row}");
        assert!(
            row["deadlocks"] == 0 || row["what"] == "crosswise block",
            "{row}"
        );
    }
    let text = |row: &Value, name: &str| row[name].as_str().expect("a text").to_owned();
    let names = rows
        .iter()
        .map(|row| format!("{} {}", text(row, "scenario"), text(row, "what")));
    let wanted = [
        "fault load",
        "fault store",
        "fault store after load",
        "read 4 KiB",
        "read 64 KiB",
        "write 4 KiB",
        "write 64 KiB",
        "direct read 4 KiB",
        "direct read 1 MiB",
        "direct write 4 KiB",
        "direct write 1 MiB",
        "cross ordered",
        "cross try-cycle",
        "cross nofault",
        "cross escalate",
    ];
    let scaling = ["scaling own files", "scaling one file, read"].map(|what| [what; 4]);
    let wanted = wanted.into_iter().chain(scaling.into_iter().flatten());
    assert_eq!(names.collect::<Vec<_>>(), wanted.collect::<Vec<_>>());
    for row in rows {
        let several = row["nodes"].as_u64() > Some(1);
        assert!(row["per_second"][0].as_f64() > Some(0.0), "{row}");
        assert_eq!(row["smallest_share"].is_number(), several, "{row}");
        assert_eq!(row["median_share"].is_number(), several, "{row}");
        let is_scaling = row["scenario"] == "scaling";
        assert_eq!(row["times_floor"].is_array(), !is_scaling, "{row}");
        assert_eq!(row["floor_per_second"].is_number(), !is_scaling, "{row}");
        let is_cross = row["scenario"] == "cross";
        assert_eq!(row["fallbacks_percent"].is_number(), is_cross, "{row}");
    }
    assert_eq!(leftovers(&temporary), Vec::<String>::new());
}

#[tokio::test]
async fn single_scenario_prints_a_table() {
    if !has_userfaultfd() {
        return;
    }
    let temporary = TempDir::new().expect("a directory");
    let ran = output(&temporary, &["fault", "fault", "--rounds=1", "--turn-ms=1"]).await;
    let said = succeeded(&ran);
    assert!(said.contains("TIMES BASELINE"), "{said}");
    let rows = said.lines().filter(|line| line.starts_with("fault"));
    assert_eq!(rows.count(), 3, "{said}");
    assert!(!said.contains("scaling"), "{said}");
}

#[tokio::test]
async fn wrong_arguments_are_reported_and_nothing_is_started() {
    let temporary = TempDir::new().expect("a directory");
    for (arguments, wrong) in [
        (&["speed"][..], "speed"),
        (&["--rounds=0"], "--rounds"),
        (&["--turn-ms=soon"], "--turn-ms"),
        (&["--nodes=1"], "--nodes"),
    ] {
        let ran = output(&temporary, arguments).await;
        let said = String::from_utf8_lossy(&ran.stderr);
        assert_eq!(ran.status.code(), Some(2), "{said}");
        let first = said.lines().next().unwrap_or_default();
        assert!(
            first.starts_with("error:") && first.contains(wrong),
            "{said}"
        );
        assert!(ran.stdout.is_empty());
    }
    assert_eq!(leftovers(&temporary), Vec::<String>::new());
}

#[tokio::test]
async fn a_signal_stops_the_server_and_removes_the_volume() {
    if !has_userfaultfd() {
        return;
    }
    for signal in [Signal::INT, Signal::TERM] {
        let temporary = TempDir::new().expect("a directory");
        let arguments = ["cross", "--rounds=1000", "--turn-ms=50"];
        let mut command = bench(&temporary, &arguments);
        let mut running = command
            .stderr(Stdio::piped())
            .spawn()
            .expect("fs-node starts");
        let mut stderr = running.stderr.take().expect("standard error is piped");
        let id = running.id().expect("the process runs");
        until("the benchmark runs", async || has_thread(id, "bench")).await;
        assert_eq!(leftovers(&temporary).len(), 1, "the volume's directory");
        // The benchmark's only child is the lock server.
        assert_eq!(end_with_children(&mut running, 1, signal).await, Some(130));
        assert_eq!(leftovers(&temporary), Vec::<String>::new());
        let mut said = String::new();
        stderr.read_to_string(&mut said).await.expect("text");
        assert_eq!(said, "", "a pipe gets neither progress nor a complaint");
    }
}
