//! Tests of the filters and the `--watch` option of `dlm graph`, which shows who holds and who waits for each lock.

use std::fs;
use std::time::Instant;

use dlm_client::Mode;
use glockwork_testing::wait::PATIENCE;
use serde_json::Value;
use tokio::time::timeout;

use super::stage::{lines_of, next_line, run, spawn, succeeds};
use crate::{eventually, join, serve};

/// Three sessions: one holds a lock, one waits for it, and one holds another lock.
struct Scene {
    _server: dlm_server::embedded::Server,
    endpoint: String,
    _guards: Vec<dlm_client::Guard>,
    waiting: tokio::task::JoinHandle<()>,
}

impl Scene {
    async fn new() -> Self {
        let (server, endpoint) = serve().await;
        let mut guards = Vec::new();
        for (name, job) in [("holder", "nightly"), ("other", "daily")] {
            let client = join(&endpoint, name).await;
            let jobs = client.lockspace("jobs").await.expect("the lockspace opens");
            guards.push(jobs.lock(job, Mode::Ex).await.expect("the lock is free"));
        }
        let waiter = join(&endpoint, "waiter").await;
        let jobs = waiter.lockspace("jobs").await.expect("the lockspace opens");
        let waiting = tokio::spawn(async move {
            let _ = jobs.lock("nightly", Mode::Pr).await;
        });
        let scene = Self {
            _server: server,
            endpoint,
            _guards: guards,
            waiting,
        };
        let before = Instant::now();
        while !scene.graph(&[]).await.contains("waiter") {
            assert!(before.elapsed() < PATIENCE, "the waiter never appears");
        }
        scene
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
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(said.contains("--output"), "{said}");
    }
}
