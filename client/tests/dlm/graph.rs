//! Tests of `dlm graph`, which shows who holds and who waits for each lock: its output, exit statuses, filters and
//! `--watch`. One test covers `dlm status`.

use std::fs;

use dlm_admin::{graph, inspect};
use dlm_locks::{Mode, Role, State};
use glockwork_testing::output::assert_contains;
use glockwork_testing::wait::PATIENCE;
use serde_json::Value;
use tokio::time::timeout;

use super::fixture::{
    assert_survives_closed_pipe, document, fails, hold_many, hold_nightly, lines_of, next_line,
    run, servers, spawn, succeeds, wait_for_output,
};
use super::node::{Node, during_deadlock};
use crate::{eventually, open, serve};

/// Each node does direct I/O into a mapping of the other node's file. The test covers the whole path from the nodes'
/// reports to the command's output.
#[tokio::test]
async fn the_deadlock_of_two_direct_ios_is_shown_down_to_the_task() {
    let (_server, endpoint) = serve().await;
    let a = Node::join(&endpoint, "node1").await;
    let b = Node::join(&endpoint, "node2").await;
    let a_target = a.hold(1, State::Df).await;
    let b_target = b.hold(2, State::Df).await;
    b_target.set_role(Role::Pin);
    b_target
        .pins()
        .store(3, std::sync::atomic::Ordering::SeqCst);

    let graphs = async {
        let text = wait_for_output(&endpoint, &["graph"], "DEADLOCK").await;
        let svg = succeeds(&endpoint, &["graph", "--format", "svg"]).await;
        let json = succeeds(&endpoint, &["graph", "--json"]).await;
        (text, svg, json)
    };
    let (text, svg, json) = during_deadlock(&a, &b, graphs).await;

    assert_contains(&text, &["DEADLOCK of 2 tasks:"]);
    let line = |start: &str| text.lines().find(|line| line.starts_with(start));
    let a_waits = line("  node1/dio 0 waits for PR (SH) of volume inode 0x2 ").expect(&text);
    let b_waits = line("  node2/dio 0 waits for EX of volume inode 0x1 ").expect(&text);
    let (a_way, b_way) = (
        "held by node2/dio 0 in CW (DF), pin of 3 pages",
        "held by node1/dio 0 in CW (DF), operation",
    );
    assert!(
        a_waits.ends_with(a_way) && b_waits.ends_with(b_way),
        "{text}"
    );
    assert!(svg.contains("pin of 3 pages") && svg.contains("1 deadlock"));
    let json: Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["cycles"][0].as_array().unwrap().len(), 2);

    drop((a_target, b_target));
    let after = inspect::graph(&servers(&endpoint)).await.unwrap();
    assert!(after.cycles.is_empty(), "{}", graph::text::render(&after));
}

#[tokio::test]
async fn the_status_names_the_sessions() {
    let (_server, endpoint) = serve().await;
    let _guard = hold_nightly(&endpoint).await;
    let text = succeeds(&endpoint, &["status"]).await;
    assert_contains(&text, &["backup", "jobs"]);
    let json = document(&endpoint, &["status", "--json"]).await;
    assert_eq!(json["sessions"][0]["locks"], 1);
    assert_eq!(json["lockspaces"][0], "jobs");
    let graph = succeeds(&endpoint, &["graph", "--lockspace", "jobs"]).await;
    assert_contains(&graph, &["jobs \"nightly\"", "backup"]);
}

#[tokio::test]
async fn unreachable_server_prints_one_line_and_exits_with_1() {
    let (server, endpoint) = serve().await;
    server.stop().await;
    for command in ["graph", "status"] {
        let said = fails(&endpoint, &[command]).await;
        let start = format!("dlm: cannot reach a lock server at {endpoint}: ");
        assert!(said.starts_with(&start), "{said}");
        let remedy = "; start one with dlm-server (with its --data, if it had any), or name another with --endpoints\n";
        assert!(said.ends_with(remedy), "{said}");
    }
}

#[tokio::test]
async fn other_failures_print_one_line_and_exit_with_1() {
    let (_server, endpoint) = serve().await;
    let said = fails(&endpoint, &["graph", "--lockspace", "nowhere"]).await;
    assert_contains(&said, &["\"nowhere\""]);
    let said = fails(&endpoint, &["graph", "--output", "/nowhere/graph.svg"]).await;
    assert_contains(&said, &["/nowhere/graph.svg", "--output"]);
}

#[tokio::test]
async fn usage_error_exits_with_2() {
    for arguments in [
        &["graph", "--format", "png"][..],
        &["status", "--endpoints", "x"],
        &[],
    ] {
        let output = run("127.0.0.1:1", arguments).await;
        assert_eq!(output.status.code(), Some(2), "{arguments:?}");
    }
}

#[tokio::test]
async fn svg_is_written_to_the_output_file() {
    let (_server, endpoint) = serve().await;
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("graph.svg");
    let name = file.to_str().unwrap();
    let said = succeeds(&endpoint, &["graph", "--format", "svg", "--output", name]).await;
    assert_eq!(said, "");
    assert!(fs::read_to_string(file).unwrap().starts_with("<svg "));
    let dot = succeeds(&endpoint, &["graph", "--format", "dot"]).await;
    assert!(dot.starts_with("digraph "), "{dot}");
}

#[tokio::test]
async fn graph_exits_cleanly_if_its_reader_closes_the_pipe() {
    let (_server, endpoint) = serve().await;
    let _guards = hold_many(&endpoint, 2000).await;
    // The output is far larger than a pipe's buffer, so the program is still writing when the reader closes the pipe.
    assert_survives_closed_pipe(&endpoint, &["graph", "--json"]).await;
}

/// Three sessions: one holds a lock, one waits for it, and one holds another lock.
struct Scene {
    _server: dlm_server::embedded::Server,
    endpoint: String,
    _guards: Vec<dlm_locks::Guard>,
    waiting: tokio::task::JoinHandle<()>,
}

impl Scene {
    async fn new() -> Self {
        let (server, endpoint) = serve().await;
        let mut guards = Vec::new();
        for (name, job) in [("holder", "nightly"), ("other", "daily")] {
            let jobs = open(&endpoint, name, "jobs").await;
            guards.push(jobs.lock(job, Mode::Ex).await.expect("the lock is free"));
        }
        let jobs = open(&endpoint, "waiter", "jobs").await;
        let waiting = tokio::spawn(async move {
            let _ = jobs.lock("nightly", Mode::Pr).await;
        });
        wait_for_output(&endpoint, &["graph"], "waiter").await;
        Self {
            _server: server,
            endpoint,
            _guards: guards,
            waiting,
        }
    }

    async fn graph(&self, arguments: &[&str]) -> String {
        succeeds(&self.endpoint, &[&["graph"], arguments].concat()).await
    }
}

impl Drop for Scene {
    fn drop(&mut self) {
        self.waiting.abort();
    }
}

#[tokio::test]
async fn filters_select_the_shown_resources() {
    let scene = Scene::new().await;
    for (arguments, nightly, daily) in [
        (&[][..], true, true),
        (&["--node", "waiter"], true, false),
        (&["--node", "other"], false, true),
        (&["--resource", "d*"], false, true),
        (
            &["--lockspace", "jobs", "--resource", "nightl?"],
            true,
            false,
        ),
        (&["--cycles-only"], false, false),
        (&["--waits-longer-than", "1ms"], true, false),
        (&["--waits-longer-than", "10h"], false, false),
    ] {
        let text = scene.graph(arguments).await;
        assert_eq!(
            text.contains("\"nightly\""),
            nightly,
            "{arguments:?}: {text}"
        );
        assert_eq!(text.contains("\"daily\""), daily, "{arguments:?}: {text}");
        let json: Value =
            serde_json::from_str(&scene.graph(&[arguments, &["--json"]].concat()).await)
                .expect("a document");
        let resources = json["resources"].as_array().map(Vec::len);
        assert_eq!(resources, Some(usize::from(nightly) + usize::from(daily)));
        let dot = scene
            .graph(&[arguments, &["--format", "dot"]].concat())
            .await;
        assert_eq!(dot.contains("->"), nightly, "{arguments:?}: {dot}");
    }
}

#[tokio::test]
async fn watch_keeps_the_output_file_up_to_date() {
    let scene = Scene::new().await;
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("graph.svg");
    let name = file.to_str().expect("text");
    let arguments = [
        "graph", "--format", "svg", "--output", name, "--watch", "0.1",
    ];
    let mut child = spawn(&scene.endpoint, &arguments);
    let shows = |text: &str| fs::read_to_string(&file).is_ok_and(|svg| svg.contains(text));
    eventually("the wait is drawn", || shows("waiter")).await;
    scene.waiting.abort();
    eventually("nobody waits", || shows("nobody waits")).await;
    // The file is replaced atomically, so the kill leaves at most one temporary file.
    child.kill().await.expect("dlm is running");
    let left = fs::read_dir(directory.path()).expect("a directory").count();
    assert!(left <= 2, "{left} files");
}

#[tokio::test]
async fn watch_on_a_pipe_prints_graphs_without_escape_codes() {
    let scene = Scene::new().await;
    let arguments = ["graph", "--watch", "0.1"];
    let mut child = spawn(&scene.endpoint, &arguments);
    let mut lines = lines_of(&mut child);
    let mut graphs = 0;
    while graphs < 3 {
        let line = next_line(&mut lines).await;
        assert!(!line.contains('\u{1b}'), "{line}");
        graphs += usize::from(line == "no deadlock");
    }
    drop(lines);
    // The command exits with 0 when the reader closes the pipe.
    let ended = timeout(PATIENCE, child.wait()).await.expect("in time");
    assert_eq!(ended.expect("dlm exits").code(), Some(0));
}

#[tokio::test]
async fn watch_with_svg_or_dot_requires_an_output_file() {
    for format in ["svg", "dot"] {
        let output = run("127.0.0.1:1", &["graph", "--watch", "--format", format]).await;
        assert_eq!(output.status.code(), Some(2));
        assert_contains(&String::from_utf8_lossy(&output.stderr), &["--output"]);
    }
}
