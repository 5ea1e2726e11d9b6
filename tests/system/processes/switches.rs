//! Tests fencing by power switch if each host runs both a lock server and a filesystem node, so that a fence also kills
//! a server. The test simulates the switches, and plain client sessions stand in for the nodes.

use std::fs;

use dlm_locks::ClusterOptions;
use glockwork_testing::child::write_program;
use tempfile::TempDir;
use tests::cluster::connect;
use tests::process::{Servers, run_alone, until};

use super::LIMIT;

/// A fence agent that writes the calling server's process id to the file `wanted<host>`. It waits until the test has
/// "switched the host off" by killing its server and removing that file.
const AGENT: &str = r#"#!/bin/sh
input=$(cat); cd "$(dirname "$0")"
case $input in action=reboot*) ;; *) exit 0 ;; esac
plug=${input##*=}
echo "$PPID" >"new$plug"; mv "new$plug" "wanted$plug"
while [ -e "wanted$plug" ]; do sleep 0.05; done
"#;

struct Hosts {
    servers: Servers,
    switch: TempDir,
}

impl Hosts {
    /// Starts the servers, and lets the nodes of all hosts die together.
    async fn with_dead_nodes() -> Self {
        let switch = tempfile::tempdir().unwrap();
        let (agent, config) = (switch.path().join("agent"), switch.path().join("config"));
        write_program(&agent, AGENT);
        let agent = agent.display();
        let table = |n| {
            format!(
                "[[fence]]\nmachine = 'h{n}'\nserver = {n}\nagent = '{agent}'\noptions.plug = {n}\n"
            )
        };
        fs::write(&config, [1, 2, 3].map(table).concat()).unwrap();
        let servers = Servers::as_shipped(3, &["--config", config.to_str().unwrap()]).await;
        let mut nodes = Vec::new();
        for number in servers.numbers() {
            let node = connect(&servers.endpoints(), &format!("h{number}")).await;
            let fenced = ClusterOptions {
                fenced: true,
                ..ClusterOptions::default()
            };
            nodes.push(node.lockspace_with("volume", fenced).await.unwrap());
        }
        for node in &nodes {
            node.client().abandon("it dies");
        }
        Self { servers, switch }
    }

    /// Returns the hosts that a fence agent is waiting to switch off.
    fn wanted(&self) -> Vec<usize> {
        let is_wanted = |host: &usize| self.switch.path().join(format!("wanted{host}")).exists();
        self.servers.numbers().filter(is_wanted).collect()
    }
}

#[tokio::test]
async fn hosts_are_fenced_one_at_a_time_and_never_by_their_own_server() {
    run_alone(LIMIT, "fences of all hosts", async {
        let mut hosts = Hosts::with_dead_nodes().await;
        let mut left = vec![1, 2, 3];
        while !left.is_empty() {
            until("an agent runs", async || !hosts.wanted().is_empty()).await;
            let host = hosts.wanted()[0];
            let order = hosts.switch.path().join(format!("wanted{host}"));
            let by = fs::read_to_string(&order).unwrap();
            let own = hosts.servers.process(host).pid().unwrap();
            assert_ne!(
                by.trim(),
                own.as_raw_nonzero().to_string(),
                "h{host} switches itself off"
            );
            hosts.servers.kill(host).await;
            assert_eq!(hosts.wanted(), [host]);
            fs::remove_file(order).unwrap();
            left.retain(|&other| other != host);
            let advice = format!("no majority would remain; start server {host}");
            until("the next fence waits", async || {
                // After an election, the new leader may repeat the last fence.
                let _ = fs::remove_file(hosts.switch.path().join(format!("wanted{host}")));
                assert!(hosts.wanted().iter().all(|&other| other == host));
                let status = hosts.servers.printed(&["status"]).await.unwrap_or_default();
                status.contains(if left.is_empty() {
                    "sessions    none"
                } else {
                    &advice
                })
            })
            .await;
            hosts.servers.restart(host);
        }
    })
    .await;
}
