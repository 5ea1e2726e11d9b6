//! Tests of `dlm caches`, which lists the nodes' glock counters.

use dlm_locks::State;
use glockwork_testing::wait::PATIENCE;
use serde_json::Value;

use super::fixture::{document, succeeds};
use super::node::Node;
use crate::{join, serve};

#[tokio::test]
async fn grant_from_the_cache_counts_as_a_hit() {
    let (_server, endpoint) = serve().await;
    assert_eq!(
        succeeds(&endpoint, &["caches"]).await,
        "No session caches glocks.\n"
    );
    let a = Node::join(&endpoint, "node1").await;
    let b = Node::join(&endpoint, "node2").await;
    let raw = join(&endpoint, "backup").await;
    for _ in 0..4 {
        drop(a.hold(1, State::Ex).await);
    }
    drop(a.hold(2, State::Sh).await);
    let text = succeeds(&endpoint, &["caches"]).await;
    let rows: Vec<Vec<&str>> = text
        .lines()
        .map(|line| line.split_whitespace().collect())
        .collect();
    assert_eq!(rows.len(), 1 + 2, "{text}");
    let counted = ["1", "node1", "volume", "2", "5", "60.0", "%", "0", "0"];
    assert_eq!(rows[1], counted);
    assert_eq!(rows[2][1..5], ["node2", "volume", "0", "0"]);

    // The second node takes the glock from the first.
    let held = b.hold(1, State::Ex).await;
    let all = document(&endpoint, &["caches", "--json"]).await;
    let first = &all["caches"][0];
    assert_eq!(
        (&first["callbacks"], &first["demotions"]),
        (&1.into(), &1.into())
    );
    assert_eq!((&first["requests"], &first["hits"]), (&5.into(), &3.into()));
    assert_eq!(first["hit_rate"], 0.6);
    assert_eq!(all["silent"], Value::Array(Vec::new()));
    drop((held, raw));
}

#[tokio::test]
async fn a_node_that_is_gone_is_not_listed() {
    let (_server, endpoint) = serve().await;
    let a = Node::join(&endpoint, "node1").await;
    let b = Node::join(&endpoint, "node2").await;
    drop(a.hold(1, State::Ex).await);
    b.leave().await;
    let before = std::time::Instant::now();
    loop {
        let all = document(&endpoint, &["caches", "--json"]).await;
        let caches = all["caches"].as_array().expect("a list").len();
        if caches == 1 && all["silent"].as_array().is_some_and(Vec::is_empty) {
            return;
        }
        assert!(before.elapsed() < PATIENCE, "{all}");
    }
}
