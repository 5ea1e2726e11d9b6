//! A test fixture in one process: a lock server on loopback, and any number of filesystem nodes that share one volume.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use dlm_admin::inspect::{self, ServerStatus};
use dlm_core::SessionId;
use dlm_locks::{Client, ConnectOptions, Servers};
use dlm_server::embedded::Server;
use fs_node::{Mapping, Node, NodeConfig, Policy, Protection, Share, Task, UserBuf};
use glockwork_testing::needs::has;
use glockwork_testing::programs::program;
use glockwork_testing::server_settings;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use crate::volume;
pub use crate::volume::file;

/// Checks for userfaultfd, which every node in a test needs.
#[must_use]
pub fn has_userfaultfd() -> bool {
    has("uffd", fs_node::userfaultfd_available())
}

/// A lock server and a volume for nodes. Dropping it stops the server and removes the volume.
#[derive(Debug)]
pub struct Cluster {
    dir: TempDir,
    server: Option<Server>,
    runtime: Option<Runtime>,
    endpoint: String,
    configure: fn(&mut NodeConfig),
}

impl Cluster {
    /// Starts a lock server on a free port, and creates a volume with `files` files of `bytes` each ([`file()`]).
    #[must_use]
    pub fn new(files: u64, bytes: u64) -> Self {
        Self::on(|path| volume::make(path, files, bytes))
    }

    /// Starts a lock server on a free port, and has `make` create the volume.
    #[must_use]
    pub fn on(make: impl FnOnce(&Path)) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        make(&dir.path().join("volume"));
        let runtime = Runtime::new().expect("a runtime");
        let settings = server_settings!();
        let server = runtime
            .block_on(Server::start_with(&settings))
            .expect("a lock server");
        let endpoint = server.addr().to_string();
        Self {
            dir,
            server: Some(server),
            runtime: Some(runtime),
            endpoint,
            configure: |_| (),
        }
    }

    /// Has `configure` change the settings of every node.
    #[must_use]
    pub fn with_nodes(mut self, configure: fn(&mut NodeConfig)) -> Self {
        self.configure = configure;
        self
    }

    #[must_use]
    pub fn servers(&self) -> Servers {
        servers(&self.endpoint)
    }

    /// Runs `work` on the lock server's runtime.
    pub fn block_on<T>(&self, work: impl Future<Output = T>) -> T {
        self.runtime.as_ref().expect("running").block_on(work)
    }

    /// Opens a session that belongs to no node.
    #[must_use]
    pub fn client(&self, name: &str) -> Client {
        self.block_on(connect(&self.endpoint, name))
    }

    /// Prepares `fs-node WORDS PATH`, with this cluster's lock server.
    #[must_use]
    pub fn command(&self, words: &str, path: &Path) -> Command {
        let mut command = Command::new(program("fs-node"));
        command.args(words.split(' ')).arg(path);
        command.env("GLOCKWORK_ENDPOINTS", &self.endpoint);
        command
    }

    #[must_use]
    pub fn status(&self) -> ServerStatus {
        let status = self.block_on(inspect::status(&self.servers()));
        status.expect("a status")
    }

    /// Returns the lock server's address.
    #[must_use]
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    #[must_use]
    pub fn volume(&self) -> PathBuf {
        self.dir.path().join("volume")
    }

    /// Returns the settings for a node of this cluster.
    #[must_use]
    pub fn config(&self, name: &str, policy: Policy) -> NodeConfig {
        let mut config = NodeConfig {
            lockspace: Some("test".to_owned()),
            policy,
            allow_faults: true,
            ..NodeConfig::new(name, self.volume(), self.servers())
        };
        (self.configure)(&mut config);
        config
    }

    #[must_use]
    pub fn node(&self, name: &str, policy: Policy) -> Node {
        Node::start(self.config(name, policy)).expect("a node")
    }

    /// Starts `count` nodes: `node1`, `node2`, …
    #[must_use]
    pub fn nodes(&self, count: usize, policy: Policy) -> Vec<Node> {
        (1..=count)
            .map(|number| self.node(&format!("node{number}"), policy))
            .collect()
    }

    #[must_use]
    pub fn graph(&self) -> dlm_admin::graph::GraphSnapshot {
        let graph = self.block_on(inspect::graph(&self.servers()));
        graph.expect("the lock graph")
    }

    /// Ends the session of a node that has withdrawn, without a wait for its lease.
    pub fn bury(&self, SessionId(session): SessionId) {
        let servers = self.servers();
        // The session may be dead already.
        let _ = self.block_on(inspect::evict(&servers, session));
        self.block_on(inspect::confirm_unless_fenced(&servers, session))
            .expect("a dead session");
    }

    /// Stops the lock server while the nodes run.
    pub fn stop_server(&mut self) {
        if let (Some(server), Some(runtime)) = (self.server.take(), &self.runtime) {
            runtime.block_on(server.stop());
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.stop_server();
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Opens a session with the servers at `endpoints`, such as `A,B,C`.
pub async fn connect(endpoints: &str, name: &str) -> Client {
    let (servers, name) = (servers(endpoints), name.to_owned());
    let client = Client::connect(ConnectOptions { servers, name }).await;
    client.expect("a session")
}

/// Stops the nodes, one after the other.
#[track_caller]
pub fn stop(nodes: impl IntoIterator<Item = Node>) {
    for node in nodes {
        node.stop().expect("stopping a node");
    }
}

/// Maps the start of a file, for loads and stores.
#[must_use]
#[track_caller]
pub fn map(node: &Node, file: u64, bytes: usize, share: Share) -> Mapping {
    let mapping = node.map(file, 0, bytes, share, Protection::ReadWrite);
    mapping.expect("a mapping")
}

/// Reads through the page cache, and returns the number of bytes.
#[track_caller]
pub fn read_at(task: &Task, file: u64, offset: u64, buf: &mut [u8]) -> usize {
    let read = task.read(file, offset, &[UserBuf::of(buf)]);
    read.expect("read").bytes
}

/// Writes into the page cache, and returns the number of bytes.
#[track_caller]
pub fn write_at(task: &Task, file: u64, offset: u64, data: &mut [u8]) -> usize {
    let written = task.write(file, offset, &[UserBuf::of(data)]);
    written.expect("written").bytes
}

/// Prints the lock graph and ends the test's process, unless it is dropped in time.
#[derive(Debug)]
pub struct Watchdog {
    _alive: Sender<()>,
}

impl Watchdog {
    /// Starts a watchdog that fires after `limit`. `what` describes the test, with its seed if it has one.
    #[must_use]
    pub fn start(endpoint: &str, what: impl Into<String>, limit: Duration) -> Self {
        let (alive, gone) = channel();
        let (endpoint, what) = (endpoint.to_owned(), what.into());
        std::thread::spawn(move || watch(&gone, &endpoint, &what, limit));
        Self { _alive: alive }
    }
}

fn watch(gone: &Receiver<()>, endpoint: &str, what: &str, limit: Duration) {
    if gone.recv_timeout(limit) != Err(RecvTimeoutError::Timeout) {
        return;
    }
    let graph = graph_text(endpoint);
    let mut stderr = std::io::stderr();
    let _ = writeln!(
        stderr,
        "\n*** {what}: not done after {limit:?}. The lock graph:\n{graph}"
    );
    std::process::exit(101);
}

/// Returns the lock graph as text, or the error that prevented fetching it.
fn graph_text(endpoint: &str) -> String {
    let Ok(runtime) = Runtime::new() else {
        return "no runtime".to_owned();
    };
    match runtime.block_on(inspect::graph(&servers(endpoint))) {
        Ok(graph) => dlm_admin::graph::text::render(&graph),
        Err(error) => error.to_string(),
    }
}

fn servers(endpoint: &str) -> Servers {
    Servers::parse(endpoint).expect("an endpoint")
}
