//! Tests the servers' periodic checks of their fence agents, which must not harm the fence that they check.

use std::fs;

use dlm_locks::ClusterOptions;
use glockwork_testing::child::write_program;
use tempfile::TempDir;
use tests::cluster::connect;
use tests::process::{Servers, until};

/// A fence agent that logs the calling server's process, the action and the plug. If the file `off` exists, it reports
/// every host as off. If the file `refuse` exists, it refuses every login.
const AGENT: &str = r#"#!/bin/sh
cd "${0%/*}"
while IFS== read -r key value; do
    case $key in action) action=$value ;; plug) plug=$value ;; esac
done
echo "$PPID $action $plug" >>calls
[ "$action" != metadata ] || exit 0
[ ! -e refuse ] || { echo "Unable to connect/login to fencing device" >&2; exit 1; }
[ "$action" != status ] || [ ! -e off ] || exit 2
"#;

struct Switch {
    servers: Servers,
    dir: TempDir,
}

impl Switch {
    /// Starts three servers. The tables of h1 and h2 allow checks, and the table of h3 does not.
    async fn with(file: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let (agent, config) = (dir.path().join("fence_site"), dir.path().join("config"));
        write_program(&agent, AGENT);
        fs::write(dir.path().join(file), "").unwrap();
        let table = |(number, check): (u32, &str)| {
            format!(
                "[[fence]]\nmachine = 'h{number}'\nserver = 0\nagent = '{}'\n{check}\n\
                 options = {{ ip = 'switch', username = 'fence', plug = {number} }}\n",
                agent.display()
            )
        };
        let tables = [(1, "check = true"), (2, "check = true"), (3, "")];
        fs::write(&config, tables.map(table).concat()).unwrap();
        let servers = Servers::new(3, &["--config", config.to_str().unwrap()]).await;
        Self { servers, dir }
    }

    /// Returns the process, action and plug of each call other than `metadata`.
    fn logins(&self) -> Vec<Vec<String>> {
        let calls = fs::read_to_string(self.dir.path().join("calls")).unwrap_or_default();
        assert!(
            !calls.contains(" 3\n"),
            "an unknown script has run: {calls}"
        );
        let logins = calls.lines().filter(|line| !line.contains("metadata"));
        logins
            .map(|line| line.split(' ').map(String::from).collect())
            .collect()
    }

    async fn until_status_has(&self, words: &str, times: usize) {
        until(words, async || {
            let status = self.servers.printed(&["status"]).await;
            status.is_some_and(|status| status.matches(words).count() == times)
        })
        .await;
    }

    async fn leader(&self) -> usize {
        let status = self.servers.status(1).await.unwrap();
        status["cluster"]["leader"].as_u64().unwrap() as usize
    }
}

#[tokio::test]
async fn only_the_leader_logs_in_and_a_refused_login_is_not_repeated() {
    let mut switch = Switch::with("refuse").await;
    switch.until_status_has("Unable to connect/login", 1).await;
    // Each server has had the time to read its tables, and the leader to check the second table.
    let calls = || fs::read_to_string(switch.dir.path().join("calls")).unwrap();
    until("all servers have read their tables", async || {
        calls().matches("metadata").count() >= 7
    })
    .await;
    let (leader, logins) = (switch.leader().await, switch.logins());
    let leader = switch.servers.process(leader).pid().unwrap();
    assert_eq!(logins, [[&*leader.as_raw_pid().to_string(), "status", "1"]]);
}

#[tokio::test]
async fn no_leader_trusts_an_agent_that_has_reported_a_running_host_as_off() {
    let mut switch = Switch::with("off").await;
    let node = connect(&switch.servers.endpoints(), "h1").await;
    let fenced = ClusterOptions {
        fenced: true,
        ..ClusterOptions::default()
    };
    let _volume = node.lockspace_with("volume", fenced).await.unwrap();
    // All servers learn it. The host h2 has no session, and may be off on purpose.
    switch
        .until_status_has("the agent for h1 has reported it as off", 3)
        .await;
    switch.until_status_has("the agent for h2", 0).await;

    node.abandon("it stalls");
    // No server can find the wrong table out again, so only their logs have the fact.
    switch.servers.kill_all().await;
    switch.servers.restart_all();
    switch.servers.ready().await;
    let endpoints = switch.servers.endpoints();
    let is_evicted = async || {
        switch
            .servers
            .dlm(&endpoints, &["evict", "h1"])
            .await
            .is_some_and(|it| it.status.success())
    };
    until("the session is evicted", is_evicted).await;
    // The three servers warn, and the failed fence gives the same reason.
    switch
        .until_status_has("the agent for h1 has reported it as off", 4)
        .await;
    let has_fenced = |switch: &Switch| switch.logins().iter().any(|call| call[1] == "reboot");
    assert!(!has_fenced(&switch));

    fs::remove_file(switch.dir.path().join("off")).unwrap();
    until("the corrected table fences", async || has_fenced(&switch)).await;
}
