//! Tests `dlm bench`, the lock benchmark, and the tool `compare-locks`, with servers that they start themselves.

use std::path::Path;
use std::process::{Output, Stdio};

use glockwork_testing::child::{self, write_program};
use glockwork_testing::needs::has_installed;
use glockwork_testing::output::succeeded;
use glockwork_testing::programs::program;
use rustix::process::Signal;
use serde_json::Value;
use tests::process::{PATIENCE, until, within};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStderr, Command};

/// Arguments for a short measurement with JSON output.
const SHORT: [&str; 4] = ["--clients=4", "--rounds=1", "--seconds=1", "--json"];

fn dlm() -> Command {
    let mut dlm = Command::new(program("dlm"));
    dlm.arg("bench").kill_on_drop(true);
    dlm
}

fn compare_locks() -> Command {
    let mut tool = Command::new(program("compare-locks"));
    tool.kill_on_drop(true);
    tool
}

async fn bench(mut command: Command, arguments: &[&str]) -> Output {
    let ran = command.args(arguments).output();
    within(PATIENCE * 2, "a benchmark", ran)
        .await
        .expect("the benchmark runs")
}

/// Asserts that the run succeeded, and parses its output.
pub(crate) fn document(ran: &Output) -> Value {
    succeeded(ran).parse().expect("a document")
}

/// Asserts that a benchmark has warned of its build if, and only if, that is a debug build.
pub(crate) fn assert_names_its_build(ran: &Output) {
    let said = String::from_utf8_lossy(&ran.stderr);
    let warns = said.contains("from a debug build");
    assert_eq!(warns, cfg!(debug_assertions), "{said}");
}

/// Returns the scenarios that were measured for `service`.
fn measured<'a>(document: &'a Value, service: &str) -> Vec<&'a str> {
    let rows = document["scenarios"].as_array().expect("scenarios").iter();
    let of_service = rows.filter(|row| row["service"] == service);
    let names = of_service.map(|row| row["scenario"].as_str().expect("a name"));
    names.collect()
}

#[tokio::test]
async fn all_scenarios_are_measured() {
    let ran = bench(dlm(), &[&["--start=3"], &SHORT[..]].concat()).await;
    let document = document(&ran);
    assert_names_its_build(&ran);
    let wanted = [
        "seq",
        "conc",
        "waited",
        "spread",
        "pipelined",
        "cached",
        "threads",
        "handoff",
        "shared",
        "convert",
    ];
    assert_eq!(measured(&document, "glockwork"), wanted);
    // The baselines: with one client, and with all clients.
    for echo in ["TCP echo", "gRPC echo"] {
        assert_eq!(measured(&document, echo), ["seq", "waited"]);
    }
    let rows = document["scenarios"].as_array().expect("scenarios");
    for row in rows {
        assert!(row["per_second"][0].as_f64() > Some(0.0), "{row}");
        assert!(row["cpu_servers"].is_number(), "{row}");
        let is_beside = row["service"] == "glockwork" && row["scenario"] == "seq";
        assert_eq!(row["round_trips"].is_number(), is_beside, "{row}");
    }
    for (what, least) in [("/memory/0/mib", 1.0), ("/failover/0/longest_ms", 0.0)] {
        let measured = document.pointer(what).and_then(Value::as_f64);
        assert!(measured > Some(least), "{what}: {document}");
    }
}

#[tokio::test]
async fn memory_and_failover_scenarios_require_the_start_flag() {
    for arguments in [&["memory"][..], &["failover"], &["failover", "--start=1"]] {
        let ran = bench(dlm(), arguments).await;
        let said = String::from_utf8_lossy(&ran.stderr);
        assert_eq!(ran.status.code(), Some(2), "{said}");
        assert!(said.contains("--start 3"), "{said}");
    }
}

#[tokio::test]
async fn started_servers_exit_with_the_benchmark() {
    // Three servers and the echo server.
    all_end(dlm(), &["--start=3"], 4).await;
}

#[tokio::test]
async fn redis_is_measured_too_and_exits_with_the_benchmark() {
    if !has_installed("redis-server", "redis-server") {
        return;
    }
    let arguments = [
        "--start=1",
        "--peers=redis",
        "seq",
        "pipelined",
        "handoff",
        "shared",
        "memory",
    ];
    let document = document(&bench(compare_locks(), &[&arguments, &SHORT[..]].concat()).await);
    // Redis has no blocking locks, and so no handoff. It has no shared locks either.
    assert_eq!(measured(&document, "redis"), ["seq", "pipelined"]);
    assert_eq!(
        measured(&document, "glockwork"),
        ["seq", "pipelined", "handoff", "shared"]
    );
    let memory = document["memory"].as_array().expect("memory");
    assert_eq!(memory.len(), 2, "{document}");
    assert_eq!(memory[1]["service"], "redis", "{document}");
    assert!(memory[1]["mib"].as_f64() > Some(1.0), "{document}");
    let rows = document["scenarios"].as_array().expect("scenarios").iter();
    for row in rows.filter(|row| row["service"] == "redis") {
        assert!(row["per_second"][0].as_f64() > Some(0.0), "{row}");
        assert!(
            row["version"]
                .as_str()
                .is_some_and(|version| version.contains('.')),
            "{row}"
        );
        assert_eq!(row["servers"], 1, "{row}");
    }
    // One server, the echo server and Redis.
    all_end(compare_locks(), &["--start=1", "--peers=redis"], 3).await;
}

#[tokio::test]
async fn missing_services_are_skipped() {
    let programs = tempfile::tempdir().expect("a directory");
    let fails = programs.path().join("redis-server");
    write_program(&fails, "#!/bin/sh\necho there is no room; exit 1\n");
    let arguments = ["--start=1", "--peers=redis,etcd", "seq"];
    let mut tool = compare_locks();
    tool.args(SHORT).env("PATH", programs.path());
    let ran = bench(tool, &arguments).await;
    let said = String::from_utf8_lossy(&ran.stderr);
    let says = |what: &[&str]| {
        said.lines()
            .any(|line| what.iter().all(|word| line.contains(word)))
    };
    assert!(
        says(&["redis", "does not start", "there is no room"]),
        "{said}"
    );
    assert!(says(&["etcd", "not installed", "etcd-server"]), "{said}");
    assert_eq!(measured(&document(&ran), "glockwork"), ["seq"]);
}

/// Starts a benchmark, sends it SIGTERM, and asserts that all its child processes exit too.
async fn all_end(mut command: Command, arguments: &[&str], processes: usize) {
    command
        .args(arguments)
        .args(["conc", "--clients=2", "--seconds=1", "--rounds=600"]);
    let mut running = command
        .stderr(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .expect("the benchmark runs");
    let mut said = BufReader::new(running.stderr.take().expect("stderr is piped")).lines();
    read_until(&mut said, "round 1").await;
    let code = end_with_children(&mut running, processes, Signal::TERM).await;
    assert_eq!(code, Some(128 + 15));
}

/// Reads a benchmark's progress up to the first line that contains `words`.
pub(crate) async fn read_until(said: &mut Lines<BufReader<ChildStderr>>, words: &str) {
    let reading = async {
        while let Some(line) = said.next_line().await.expect("a line") {
            if line.contains(words) {
                return;
            }
        }
        panic!("the benchmark ended before it printed {words:?}");
    };
    within(PATIENCE, words, reading).await;
}

/// Sends a signal to a process that has `count` children, waits until all are gone, and returns its exit code.
pub(crate) async fn end_with_children(
    running: &mut Child,
    count: usize,
    signal: Signal,
) -> Option<i32> {
    let id = running.id().expect("the process runs");
    let children = std::fs::read_to_string(format!("/proc/{id}/task/{id}/children"));
    let children = children.expect("the list of child processes");
    assert_eq!(children.split_whitespace().count(), count, "{children}");
    child::signal(running, signal);
    let ended = within(PATIENCE, "the process ends", running.wait()).await;
    for child in children.split_whitespace() {
        // A killed process stays in `/proc` until it is reaped.
        let path = Path::new("/proc").join(child);
        until("the end of its servers", async || !path.exists()).await;
    }
    ended.expect("an exit status").code()
}
