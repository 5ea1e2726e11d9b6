//! Runs `fs-node demo` as a user would, and checks its processes, its JSON output and Ctrl-C.
//!
//! The demo has nodes do direct I/O with buffers that are mapped from each other's files, under several locking
//! policies. The policy `block` waits for locks in any order and must deadlock; `ordered` must not.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{BufRead, BufReader, Lines};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use std::time::{Duration, Instant};

use glockwork_testing::programs::program;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tempfile::TempDir;
use tests::cluster::has_userfaultfd;

use crate::bench::document;

/// Builds a demo command that keeps its temporary files in `dir`.
fn demo(dir: &TempDir, arguments: &[&str]) -> Command {
    let mut command = Command::new(program("fs-node"));
    command.arg("demo").args(arguments);
    command.arg("--svg").arg(dir.path().join("deadlock.svg"));
    command.env("TMPDIR", scratch(dir)).stdin(Stdio::null());
    command
}

fn scratch(dir: &TempDir) -> std::path::PathBuf {
    let scratch = dir.path().join("scratch");
    fs::create_dir_all(&scratch).expect("a directory");
    scratch
}

fn run(dir: &TempDir, arguments: &[&str]) -> Output {
    let output = demo(dir, arguments).output().expect("the demo starts");
    assert_nothing_left(dir);
    output
}

/// Asserts that no temporary file is left, and no process that was started with this test's directory.
fn assert_nothing_left(dir: &TempDir) {
    let files: Vec<_> = fs::read_dir(scratch(dir)).expect("readable").collect();
    assert!(files.is_empty(), "left behind: {files:?}");
    let marker = scratch(dir).display().to_string();
    let start = Instant::now();
    loop {
        let left: Vec<String> = processes_with(&marker);
        if left.is_empty() {
            return;
        }
        assert!(
            start.elapsed() < Duration::from_secs(10),
            "left behind: {left:?}"
        );
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn processes_with(marker: &str) -> Vec<String> {
    let has_marker = |process: &Path| {
        let environment = fs::read(process.join("environ")).unwrap_or_default();
        String::from_utf8_lossy(&environment).contains(marker)
    };
    fs::read_dir("/proc")
        .expect("/proc")
        .filter_map(|entry| Some(entry.ok()?.path()))
        .filter(|path| has_marker(path))
        .map(|path| path.display().to_string())
        .collect()
}

fn number(policy: &Value, key: &str) -> u64 {
    policy[key]
        .as_u64()
        .unwrap_or_else(|| panic!("{key} is a number in {policy}"))
}

#[test]
fn the_ordered_policy_completes_and_the_block_policy_deadlocks() {
    if !has_userfaultfd() {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let output = run(
        &dir,
        &["--json", "--stress", "--seconds", "1", "--seed", "5"],
    );
    let report = document(&output);
    assert_eq!(report["seed"], 5);
    assert_eq!(report["nodes"], 3);
    for group in ["policies", "same_file"] {
        let policies = report[group].as_array().expect("a list");
        let names: Vec<_> = policies.iter().map(|policy| &policy["policy"]).collect();
        assert_eq!(names, fs_node::Policy::ALL.map(fs_node::Policy::name));
        for policy in policies {
            assert_eq!(policy["data_errors"], 0, "{policy}");
            // The same-file group's buffer lists also map other files, so `block` may or may not deadlock there.
            let block = policy["policy"] == "block";
            let may_deadlock = block && group == "same_file";
            let deadlocks = block && group == "policies";
            assert!(
                may_deadlock || policy["deadlocked"] == deadlocks,
                "{policy}"
            );
            assert!(block || number(policy, "ops") > 0, "{policy}");
        }
    }
    check_block(&report["policies"][0]);
    check_ordered(&report["policies"][3]);
    let picture = fs::read_to_string(dir.path().join("deadlock.svg")).expect("a picture");
    assert!(picture.contains("<svg") && picture.contains("</svg>"));
}

#[test]
fn the_story_agrees_with_the_lock_servers_history() {
    if !has_userfaultfd() {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let story = &document(&run(&dir, &["--json", "--seconds=1", "--policy=ordered"]))["story"];
    let list = |value: &Value| value.as_array().expect("a list").clone();
    let steps = list(&story["steps"]);
    let names =
        Vec::from_iter(steps.iter().map(|it| it["step"].as_str().expect("a name"))).join(", ");
    let cycle = "tried out of order, refused, dropped for a cycle, took, took, retried";
    assert_eq!(
        names,
        format!("began, took, met a page, {cycle}, released, released, done")
    );
    assert!(steps[3]["inode"].as_u64() < steps[1]["inode"].as_u64());

    let mut events = Vec::new();
    for (inode, history) in list(&story["inodes"])
        .into_iter()
        .zip(list(&story["history"]))
    {
        events.extend(
            list(&history)
                .into_iter()
                .map(|event| (inode.clone(), event)),
        );
    }
    events.sort_by_key(|(_, event)| number(event, "sequence"));
    let is_grant = |event: &Value| event["kind"] == "granted" || event["kind"] == "converted";
    // Replay the server's history, and require that it passes through the state that each step claims.
    let mut claims = steps
        .iter()
        .filter(|it| it["step"] == "took" || it["step"] == "refused")
        .peekable();
    let mut modes = BTreeMap::new();
    for (inode, event) in &events {
        if is_grant(event) {
            modes.insert(
                (event["session_name"].as_str(), inode.as_u64()),
                &event["mode"],
            );
        }
        let has = |node, step: &Value, mode: &str| {
            modes
                .get(&(Some(node), step["inode"].as_u64()))
                .is_some_and(|it| *it == mode)
        };
        let is_true = |step: &&Value| match step["step"] == "refused" {
            true => {
                event["denied"] == "try"
                    && *inode == step["inode"]
                    && has("node0", step, "CW")
                    && has("node1", &steps[1], "CW")
            }
            false => has(
                "node1",
                step,
                if step["state"] == "DF" { "CW" } else { "PR" },
            ),
        };
        while claims.next_if(is_true).is_some() {}
    }
    assert_eq!(claims.next(), None, "{story:#}");
    assert_eq!(
        events
            .iter()
            .filter(|(_, it)| it["denied"] == "try" && it["session_name"] == "node1")
            .count(),
        1
    );
    let picture = fs::read_to_string(dir.path().join("glockwork-story.svg")).expect("a picture");
    assert!(picture.contains("the trylock failed"));
}

fn check_block(block: &Value) {
    let cycle = block["cycle"].as_array().expect("a cycle");
    assert!(cycle.len() >= 2);
    let distinct =
        |key: &str| BTreeSet::from_iter(cycle.iter().map(|edge| edge[key].to_string())).len();
    assert!(
        distinct("resource") >= 2,
        "over at least two glocks: {cycle:?}"
    );
    assert!(distinct("waiter") == cycle.len(), "{cycle:?}");
    for (edge, next) in cycle.iter().zip(cycle.iter().cycle().skip(1)) {
        assert_eq!(edge["holder"], next["waiter"], "the cycle closes");
    }
}

fn check_ordered(ordered: &Value) {
    assert_eq!(ordered["bounced"], 0, "{ordered}");
    assert_eq!(ordered["fallbacks"], 0, "{ordered}");
    assert!(
        number(ordered, "trylock_failed") > 0,
        "the mechanism is exercised: {ordered}"
    );
    assert!(number(ordered, "lock_cycles_total") > 0, "{ordered}");
    // Six files, one of them the target.
    assert!(number(ordered, "lock_cycles_max") <= 5, "{ordered}");
}

#[test]
fn two_nodes_and_five_work_as_well() {
    if !has_userfaultfd() {
        return;
    }
    for nodes in ["2", "5"] {
        let dir = tempfile::tempdir().expect("a directory");
        let arguments = [
            "--json",
            "--seconds",
            "1",
            "--nodes",
            nodes,
            "--policy",
            "ordered",
            "--io-size",
            "8k",
        ];
        let report = document(&run(&dir, &arguments));
        let ring = report["parts"][0]["node_ops"].as_array().expect("a list");
        assert_eq!(ring.len().to_string(), nodes);
        assert_eq!(report["policies"].as_array().map(Vec::len), Some(1));
        assert_eq!(report["policies"][0]["data_errors"], 0);
        assert_eq!(report["policies"][0]["fallbacks"], 0);
    }
}

/// Starts a long demo, and returns it with the rest of its output once its first part has ended.
fn running(dir: &TempDir) -> (Child, Lines<BufReader<ChildStdout>>) {
    let mut command = demo(dir, &["--seconds", "60", "--policy", "block,ordered"]);
    let mut child = command
        .stdout(Stdio::piped())
        .spawn()
        .expect("the demo starts");
    let mut output = BufReader::new(child.stdout.take().expect("piped")).lines();
    assert!(output.any(|line| line.is_ok_and(|line| line.contains("The lock graph is drawn"))));
    (child, output)
}

#[test]
fn piped_output_has_no_progress_lines_and_no_stress_test() {
    let dir = tempfile::tempdir().expect("a directory");
    let output = run(&dir, &["--seconds=1", "--policy=escalate", "--rounds=2"]);
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.success() && output.stderr.is_empty(),
        "{output:?}"
    );
    assert_eq!(text.matches("\n1. ").count(), 2, "{text}");
    assert!(
        text.contains("medians") && !text.contains("Stress"),
        "{text}"
    );
}

#[test]
fn an_interrupt_leaves_nothing_behind() {
    if !has_userfaultfd() {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let (mut child, progress) = running(&dir);
    kill_process(Pid::from_child(&child), Signal::INT).expect("interrupted");
    std::thread::spawn(move || progress.for_each(drop));
    let status = child.wait().expect("the demo ends");
    assert_eq!(status.code(), Some(130), "a shell's exit code for SIGINT");
    assert_nothing_left(&dir);
}

#[test]
fn a_demo_that_is_killed_leaves_no_process() {
    if !has_userfaultfd() {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    let (mut child, _progress) = running(&dir);
    child.kill().expect("killed");
    child.wait().expect("the demo ends");
    let _ = fs::remove_dir_all(scratch(&dir));
    assert_nothing_left(&dir);
}

#[test]
fn all_policies_also_run_under_gfs2s_rule_for_holding() {
    let mut demo = Command::new(program("fs-node"));
    let output = demo
        .args("demo --json --svg /dev/null --hold-rule gfs2 --stress --seconds 1".split(' '))
        .output()
        .unwrap();
    let report = document(&output);
    assert_eq!(report["hold_rule"], "gfs2");
    let runs = report["policies"].as_array().unwrap();
    assert!(
        runs.len() == fs_node::Policy::ALL.len() && runs[1..].iter().all(|it| it["ops"] != 0),
        "{report}"
    );
}
