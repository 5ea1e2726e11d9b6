//! A test fixture: `fs-node` processes that share one gfs2 image and use a cluster of lock servers.

use std::path::{Path, PathBuf};

use dlm_admin::nodes::{self, FoundNode, NodeHandle};
use glockwork_testing::programs::program;
use tokio::process::Command;
use tokio::time::{Duration, sleep};

use super::{Process, Servers, run};

/// The lockspace that the nodes use by default.
const LOCKSPACE: &str = "glockwork";

/// Room for the files of the test workload: six for three nodes, and one that the nodes write in turn.
const VOLUME_SIZE: &str = "256m";

/// Some nodes, and the volume that they share.
#[derive(Debug)]
pub struct Nodes {
    volume: PathBuf,
    dir: PathBuf,
    endpoints: String,
    arguments: Vec<String>,
    processes: Vec<Process>,
}

impl Nodes {
    /// Starts `count` nodes, named `node1` and so on, on a new volume. Each gets the extra `arguments`.
    pub async fn start(servers: &Servers, count: usize, arguments: &[&str]) -> Self {
        let volume = servers.dir().join("volume");
        let mut mkfs = Command::new(program("fs-node"));
        mkfs.args(["mkfs", "-q", "-j", "6", "-J", "8", "-t", "test:glockwork"]);
        run(mkfs.arg(&volume).arg(VOLUME_SIZE)).await;
        let mut nodes = Self {
            volume,
            dir: servers.dir().to_owned(),
            endpoints: servers.endpoint(1),
            arguments: arguments.iter().copied().map(str::to_owned).collect(),
            processes: Vec::new(),
        };
        for number in 1..=count {
            let process = nodes.spawn(number);
            nodes.processes.push(process);
        }
        nodes
    }

    fn spawn(&self, number: usize) -> Process {
        let name = format!("node{number}");
        let mut node = Command::new(program("fs-node"));
        node.args(["run", "--name", &name])
            // Keep no session ids on disk, so that a restarted node waits for its old lease, as on another machine.
            .env("GLOCKWORK_SESSIONS", "/dev/null")
            .args(["--endpoints", &self.endpoints])
            .args(&self.arguments)
            .arg("--volume")
            .arg(&self.volume);
        let log = self.dir.join(format!("{name}.log"));
        Process::start(&name, &mut node, &log).expect("a node")
    }

    #[must_use]
    pub fn volume(&self) -> &Path {
        &self.volume
    }

    /// Returns a node's process. Nodes are numbered from 1.
    pub fn process(&mut self, number: usize) -> &mut Process {
        &mut self.processes[number - 1]
    }

    /// Sends SIGTERM to each node in turn, and asserts that it exits with 0.
    pub async fn stop(&mut self) {
        for process in &mut self.processes {
            let status = process.terminate().await;
            assert!(status.success(), "{}", process.log_tail());
        }
    }

    /// Restarts a node whose process has exited.
    pub fn start_again(&mut self, number: usize) {
        self.processes[number - 1] = self.spawn(number);
    }

    /// Waits until the cluster lists `count` nodes, none of which has a session in `not`.
    ///
    /// # Panics
    /// If the endpoint is invalid, or fewer than `count` node processes are still running.
    pub async fn found(&mut self, count: usize, not: &[u64]) -> Vec<FoundNode> {
        let servers = dlm_locks::Servers::parse(&self.endpoints).expect("an endpoint");
        loop {
            // A cluster that is just being founded has no lockspace yet.
            let found = nodes::find(&servers, LOCKSPACE).await.unwrap_or_default();
            if found.len() == count && !found.iter().any(|node| not.contains(&node.session)) {
                return found;
            }
            let mut ended = Vec::new();
            for process in &mut self.processes {
                if process.ended().is_some() {
                    ended.push(process.log_tail());
                }
            }
            assert!(self.processes.len() - ended.len() >= count, "{ended:?}");
            sleep(Duration::from_millis(50)).await;
        }
    }

    /// Waits for `count` nodes, and returns a handle for each.
    ///
    /// # Panics
    /// As [`Self::found`].
    pub async fn handles(&mut self, count: usize) -> Vec<NodeHandle> {
        let found = self.found(count, &[]).await;
        let handle = |node: &FoundNode| NodeHandle::new(&node.name, &node.address, None);
        found
            .iter()
            .map(|node| handle(node).expect("a node"))
            .collect()
    }
}
