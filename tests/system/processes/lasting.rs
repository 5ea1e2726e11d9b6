//! Tests with real servers and clients under faults that stay. No session may end, and the views must name the link.

use serde_json::Value;
use tests::process::{ServersOptions, Stage, StageOptions, run_alone, until};

use super::{LIMIT, assert_only_ended};

async fn stage() -> Stage {
    let flags = ["--allow-faults", "--http-listen", "127.0.0.1:0"];
    let servers = ServersOptions::new(3, &flags);
    Stage::start(StageOptions {
        servers,
        ..StageOptions::default()
    })
    .await
}

async fn until_warns(stage: &mut Stage, server: usize, words: &str) {
    let warns = |status: &Value| status["warnings"].to_string().contains(words);
    stage.servers.until(server, words, warns).await;
}

async fn until_health(stage: &Stage, server: usize, code: &str) {
    let head = format!("HTTP/1.1 {code}");
    until(&head, async || {
        stage
            .servers
            .get(server, "/health")
            .await
            .starts_with(&head)
    })
    .await;
}

#[tokio::test]
async fn sessions_go_through_another_server_while_a_link_is_cut_and_then_return() {
    run_alone(LIMIT, "a partial partition", async {
        let mut stage = stage().await;
        let leader = stage.leader().await;
        let (near, far) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        // The clients reach one follower, which does not reach the other.
        for link in [
            format!("client,{leader}"),
            format!("client,{far}"),
            format!("{near},{far}"),
        ] {
            stage
                .servers
                .fault(leader, &["partition", &link], true)
                .await;
        }
        until_warns(
            &mut stage,
            near,
            &format!("server {near}: it cannot reach server {far}"),
        )
        .await;
        until_warns(&mut stage, near, &format!("between {far} and client")).await;
        until_warns(&mut stage, leader, "cannot reach this server directly").await;
        stage.until_all_granted("through relays").await;
        let newcomer = stage.client("newcomer").await;
        newcomer.lockspace("new").await.unwrap();
        newcomer.close().await;
        let metric =
            format!(r#"glockwork_link_trouble{{kind="unreachable",peer="server {far}"}} 1"#);
        until("the metric", async || {
            stage.servers.metrics(near).await.contains(&metric)
        })
        .await;

        stage.servers.fault(leader, &["heal"], true).await;
        let is_calm = |status: &Value| status["warnings"].as_array().is_none_or(Vec::is_empty);
        stage.servers.until(leader, "has no warning", is_calm).await;
        stage.until_all_granted("directly again").await;
        assert_only_ended(&stage.verify().await, &[]);
    })
    .await;
}

#[tokio::test]
async fn a_late_leader_leaves_the_lead_and_its_slots_to_the_others() {
    run_alone(LIMIT, "a late server", async {
        let mut stage = stage().await;
        let late = stage.leader().await;
        for other in stage.servers.numbers().filter(|&other| other != late) {
            stage
                .servers
                .fault(other, &["delay", &format!("{late},{other}"), "200ms"], true)
                .await;
        }
        stage.until_drained(late).await;
        stage.until_all_granted("without it").await;
        until_warns(&mut stage, late % 3 + 1, &format!("server {late} is late")).await;
        until_warns(&mut stage, late % 3 + 1, "it takes no slots").await;
        until_health(&stage, late, "503").await;
        stage.servers.fault(late, &["heal"], true).await;
        stage.until_balanced().await;
        until_health(&stage, late, "200").await;
        assert_only_ended(&stage.verify().await, &[]);
    })
    .await;
}
