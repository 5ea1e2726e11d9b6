//! Tests of `dlm history`, which shows a resource's recent events.

use dlm_locks::{Mode, State};
use serde_json::Value;

use super::fixture::{fails, run, succeeds, wait_for_output};
use super::node::Node;
use crate::{open, serve};

fn kinds(history: &str) -> Vec<Value> {
    let document: Value = serde_json::from_str(history).expect("a document");
    let events = document["events"].as_array().expect("a list");
    let of_locks = events.iter().filter(|event| event["kind"] != "recovered");
    of_locks.map(|event| event["kind"].clone()).collect()
}

#[tokio::test]
async fn history_lists_events_in_order() {
    let (_server, endpoint) = serve().await;
    let jobs = open(&endpoint, "backup", "jobs").await;
    let mut guard = jobs.lock("nightly", Mode::Ex).await.unwrap();
    guard.convert(Mode::Pr).await.expect("a down-conversion");
    drop(guard);
    let text = wait_for_output(&endpoint, &["history", "jobs", "nightly"], "released").await;
    let lines: Vec<&str> = text.lines().collect();
    assert!(lines[0].starts_with("jobs \"nightly\": slot "), "{text}");
    let assert_event = |kind: &str, how: &str| {
        let mut lines = lines.iter();
        let line = lines.find(|line| line.contains(kind));
        let line = line.unwrap_or_else(|| panic!("{kind} is missing: {text}"));
        assert!(line.contains("backup") && line.contains(how), "{line}");
    };
    assert_event("granted", "EX");
    assert_event("demoted", "EX to PR");
    assert_event("released", "PR, held ");
    let document = succeeds(&endpoint, &["history", "jobs", "nightly", "--json"]).await;
    assert_eq!(kinds(&document), ["granted", "demoted", "released"]);
}

#[tokio::test]
async fn history_accepts_the_glock_names_that_listings_show() {
    let (_server, endpoint) = serve().await;
    let node = Node::join(&endpoint, "node1").await;
    let _held = node.hold(0x2a, State::Ex).await;
    for name in ["inode 0x2a", "2/2a", "       2              2a"] {
        let document = succeeds(&endpoint, &["history", "volume", name, "--json"]).await;
        assert_eq!(kinds(&document), ["granted"], "{name}");
    }
    // A name that only looks like a glock's is used literally if that glock has no history.
    let volume = open(&endpoint, "backup", "volume").await;
    let _odd = volume
        .lock("2/2b", Mode::Pr)
        .await
        .expect("the lock is free");
    let text = succeeds(&endpoint, &["history", "volume", "2/2b"]).await;
    assert!(text.starts_with("volume \"2/2b\": "), "{text}");
}

#[tokio::test]
async fn history_handles_unknown_lockspaces_and_resources() {
    let (_server, endpoint) = serve().await;
    let said = fails(&endpoint, &["history", "nowhere", "nightly"]).await;
    assert!(said.contains("nowhere"), "{said}");
    let _jobs = open(&endpoint, "backup", "jobs").await;
    let text = succeeds(&endpoint, &["history", "jobs", "nightly"]).await;
    assert!(!text.contains("granted"), "{text}");
    let long = "a".repeat(65);
    let output = run(&endpoint, &["history", "jobs", &long]).await;
    assert_eq!(output.status.code(), Some(2));
}
