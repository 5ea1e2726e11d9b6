//! Tests of `dlm watch`, which prints lock events live.

use dlm_locks::{Mode, State};
use glockwork_testing::child;
use rustix::process::Signal;
use serde_json::Value;
use tokio::io::{BufReader, Lines, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::{Child, ChildStdout};
use tokio::task::JoinSet;

use super::fixture::{hold_nightly, lines_of, next_line, spawn};
use super::node::{Node, during_deadlock};
use crate::{open, serve};

/// A running `dlm watch`.
struct Watching {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
}

impl Watching {
    /// Starts the command, and waits until it reports that it covers all 256 slots (shards) of the lock table.
    async fn start(endpoint: &str, arguments: &[&str]) -> Self {
        let arguments = [&["watch", "--json"], arguments].concat();
        let mut child = spawn(endpoint, &arguments);
        let lines = lines_of(&mut child);
        let mut watching = Self { child, lines };
        let first = watching.next().await;
        assert_eq!(
            (&first["type"], &first["slots"]),
            (&"coverage".into(), &256.into())
        );
        watching
    }

    async fn next(&mut self) -> Value {
        let line = next_line(&mut self.lines).await;
        serde_json::from_str(&line).expect("a document")
    }

    /// Returns the next line of this type.
    async fn next_of(&mut self, kind: &str) -> Value {
        loop {
            let line = self.next().await;
            if line["type"] == kind {
                return line;
            }
        }
    }

    async fn interrupt(mut self) -> Option<i32> {
        child::signal(&self.child, Signal::INT);
        self.child.wait().await.expect("dlm exits").code()
    }
}

#[tokio::test]
async fn watch_prints_matching_events_until_ctrl_c() {
    let (_server, endpoint) = serve().await;
    let asked = [
        "--resource",
        "night*",
        "--node",
        "backup",
        "--kind",
        "granted,released",
    ];
    let mut watching = Watching::start(&endpoint, &asked).await;
    let jobs = open(&endpoint, "backup", "jobs").await;
    let others = open(&endpoint, "other", "jobs").await;
    drop(others.lock("nightly", Mode::Pr).await.unwrap());
    drop(jobs.lock("daily", Mode::Ex).await.unwrap());
    let mut guard = jobs.lock("nightly", Mode::Ex).await.unwrap();
    guard.convert(Mode::Pr).await.expect("a down-conversion");
    let token = guard.token().0;
    drop(guard);
    let granted = watching.next().await;
    assert_eq!(granted["type"], "event");
    assert_eq!(
        (&granted["kind"], &granted["mode"]),
        (&"granted".into(), &"EX".into())
    );
    assert_eq!(
        (&granted["name"], &granted["session_name"]),
        (&"nightly".into(), &"backup".into())
    );
    assert!(granted["token"].as_u64() <= Some(token), "{granted}");
    assert_eq!(watching.next().await["kind"], "released");
    assert_eq!(watching.interrupt().await, Some(130));
}

#[tokio::test]
async fn watch_reports_the_start_and_end_of_a_deadlock() {
    let (_server, endpoint) = serve().await;
    let a = Node::join(&endpoint, "node1").await;
    let b = Node::join(&endpoint, "node2").await;
    let mut watching = Watching::start(&endpoint, &["--kind", "moved"]).await;
    let a_held = a.hold(1, State::Df).await;
    let b_held = b.hold(2, State::Df).await;
    let reports = async {
        let deadlock = watching.next_of("deadlock").await;
        // A watch that starts now reports the existing deadlock too.
        let mut later = Watching::start(&endpoint, &["--kind", "moved"]).await;
        [deadlock, later.next_of("deadlock").await]
    };
    for report in during_deadlock(&a, &b, reports).await {
        assert_eq!(
            report["edges"].as_array().map(Vec::len),
            Some(2),
            "{report}"
        );
    }
    let gone = watching.next_of("deadlock-gone").await;
    assert_eq!(gone["edges"].as_array().map(Vec::len), Some(2));
    drop((a_held, b_held));
}

/// Forwards connections to `server`, and closes them all when the future is dropped.
async fn forward(listener: TcpListener, server: String) {
    let mut connections = JoinSet::new();
    loop {
        let (mut near, _) = listener.accept().await.unwrap();
        let mut far = TcpStream::connect(&server).await.unwrap();
        connections.spawn(async move { copy_bidirectional(&mut near, &mut far).await });
    }
}

#[tokio::test]
async fn watch_switches_to_another_server_if_its_server_is_lost() {
    // Both endpoints must belong to one cluster. They lead to the same server, so that no slot has to move.
    let (_server, other) = serve().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    let first = tokio::spawn(forward(listener, other.clone()));
    let mut watching = Watching::start(&format!("{endpoint},{other}"), &[]).await;
    first.abort();
    assert_eq!(watching.next_of("lost").await["endpoint"], endpoint[..]);
    assert_eq!(watching.next_of("back").await["endpoint"], other[..]);
    let _guard = hold_nightly(&other).await;
    loop {
        let event = watching.next_of("event").await;
        if event["name"] == "nightly" {
            assert_eq!(event["kind"], "granted");
            return;
        }
    }
}

#[tokio::test]
async fn text_output_has_a_header_and_a_line_for_each_event() {
    let (_server, endpoint) = serve().await;
    let mut child = spawn(&endpoint, &["watch", "--kind", "granted"]);
    let mut lines = lines_of(&mut child);
    assert!(next_line(&mut lines).await.starts_with("TIME (UTC)"));
    assert_eq!(next_line(&mut lines).await, "* all servers are reporting");
    let _guard = hold_nightly(&endpoint).await;
    let line = next_line(&mut lines).await;
    let words: Vec<&str> = line.split_whitespace().collect();
    assert_eq!(
        words[1..],
        ["granted", "backup", "jobs", "\"nightly\"", "EX"],
        "{line}"
    );
}
