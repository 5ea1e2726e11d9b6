//! A lock server, a volume, and nodes in this process or in their own.

use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use dlm_locks::{Client, ConnectOptions, HoldTime, Servers};
use dlm_server::embedded::Server;
use fs_node::{CACHE_PAGES_DEFAULT, Node, NodeConfig, OnWithdraw, Policy, QuotaMode};
use glockwork_testing::programs::program;
use tempfile::TempDir;
use tests::cluster::has_userfaultfd;
use tokio::runtime::Runtime;

/// Set if a test has re-executed itself in another environment, such as the guest.
pub(crate) const INSIDE: &str = "GLOCKWORK_TEST_INSIDE";

pub(crate) struct Stage {
    pub(crate) volume: PathBuf,
    server: Server,
    pub(crate) runtime: Runtime,
    _directory: TempDir,
}

/// A child process that is killed on drop.
pub(crate) struct Running(pub(crate) Child);

impl Stage {
    pub(crate) fn new() -> Option<Self> {
        if !has_userfaultfd() {
            return None;
        }
        let directory = tempfile::tempdir().expect("a directory");
        let runtime = Runtime::new().expect("a runtime");
        let server = runtime.block_on(Server::start(([127, 0, 0, 1], 0).into()));
        let stage = Self {
            volume: directory.path().join("volume"),
            server: server.expect("a server"),
            runtime,
            _directory: directory,
        };
        ends(stage.command("mkfs -j 2 -J 8", &stage.volume).arg("48m"), 0);
        Some(stage)
    }

    pub(crate) fn endpoint(&self) -> String {
        self.server.addr().to_string()
    }

    fn servers(&self) -> Servers {
        Servers::parse(&self.endpoint()).expect("an address")
    }

    /// Prepares `fs-node WORDS PATH`.
    pub(crate) fn command(&self, words: &str, path: &Path) -> Command {
        let mut command = Command::new(program("fs-node"));
        command.args(words.split(' ')).arg(path);
        command.env("GLOCKWORK_ENDPOINTS", self.endpoint());
        command
    }

    pub(crate) fn client(&self, name: String) -> Client {
        let servers = self.servers();
        let connecting = Client::connect(ConnectOptions { servers, name });
        self.runtime.block_on(connecting).expect("a session")
    }

    pub(crate) fn node(&self, name: &str) -> Node {
        Node::start(NodeConfig {
            name: name.to_owned(),
            volume: self.volume.clone(),
            servers: self.servers(),
            lockspace: None,
            fenced: false,
            policy: Policy::Ordered,
            hold: HoldTime::default(),
            cache_pages_max: CACHE_PAGES_DEFAULT,
            quotas: QuotaMode::Off,
            allow_faults: false,
            on_withdraw: OnWithdraw::default(),
        })
        .expect("a node")
    }
}

impl Running {
    /// Starts `fs-node run`, and waits until it has mounted.
    pub(crate) fn node(command: &mut Command) -> Self {
        let mut node = Self(command.stderr(Stdio::piped()).spawn().expect("a process"));
        let mut log = BufReader::new(node.0.stderr.as_mut().expect("piped"));
        let mut said = String::new();
        while !said.contains("has joined") {
            assert_ne!(log.read_line(&mut said).expect("text"), 0, "{said}");
        }
        node
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs a command, checks its exit code, and returns its standard error.
pub(crate) fn ends(command: &mut Command, code: i32) -> String {
    let output = command.output().expect("the program starts");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{command:?}: {said}");
    said
}
