//! The test fixture: a lock server, a volume created by mkfs.gfs2, and nodes.

use std::fs::File;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::Command;

use dlm_locks::{HoldTime, Servers};
use dlm_server::embedded::Server;
use fs_node::{CACHE_PAGES_DEFAULT, Node, NodeConfig, OnWithdraw, Policy, QuotaMode};
use glockwork_volume::quotacheck::Quotacheck;
use tempfile::TempDir;
use tokio::runtime::Runtime;

/// Stops the server and deletes the volume on drop.
pub(crate) struct Stage {
    directory: TempDir,
    pub(crate) runtime: Runtime,
    server: Option<Server>,
    endpoint: String,
}

impl Stage {
    pub(crate) fn new(journals: usize) -> Option<Self> {
        Self::with(journals, &[])
    }

    /// Creates a stage with extra options for mkfs.gfs2.
    pub(crate) fn with(journals: usize, options: &[&str]) -> Option<Self> {
        Self::sized(200 << 20, journals, options)
    }

    pub(crate) fn sized(bytes: u64, journals: usize, options: &[&str]) -> Option<Self> {
        let directory = tempfile::tempdir().expect("a directory");
        let path = directory.path().join("volume");
        let file = File::create(&path).expect("a file");
        file.set_len(bytes).expect("a size");
        let journals = journals.to_string();
        let made = Command::new("mkfs.gfs2")
            .args([
                "-O",
                "-q",
                "-K",
                "-p",
                "lock_dlm",
                "-t",
                "test:test",
                "-J",
                "8",
                "-j",
                &journals,
            ])
            .args(options)
            .arg(&path)
            .output()
            .expect("mkfs.gfs2");
        assert!(made.status.success(), "{made:?}");
        let runtime = Runtime::new().expect("a runtime");
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let server = runtime.block_on(Server::start(any)).expect("a server");
        Some(Self {
            directory,
            endpoint: server.addr().to_string(),
            runtime,
            server: Some(server),
        })
    }

    pub(crate) fn volume(&self) -> PathBuf {
        self.directory.path().join("volume")
    }

    pub(crate) fn servers(&self) -> Servers {
        Servers::parse(&self.endpoint).expect("an address")
    }

    pub(crate) fn node(&self, name: &str) -> Node {
        self.node_counting(name, QuotaMode::Account)
    }

    pub(crate) fn node_counting(&self, name: &str, quotas: QuotaMode) -> Node {
        Node::start(NodeConfig {
            name: name.to_owned(),
            volume: self.volume(),
            servers: self.servers(),
            lockspace: None,
            fenced: false,
            policy: Policy::Ordered,
            hold: HoldTime::default(),
            cache_pages_max: CACHE_PAGES_DEFAULT,
            quotas,
            allow_faults: true,
            on_withdraw: OnWithdraw::default(),
        })
        .expect("a node")
    }

    pub(crate) fn nodes(&self, count: usize) -> Vec<Node> {
        (1..=count)
            .map(|number| self.node(&format!("node{number}")))
            .collect()
    }

    pub(crate) fn end(&self, nodes: Vec<Node>) {
        for node in nodes {
            node.stop().expect("stopped");
        }
        self.check();
    }

    pub(crate) fn check(&self) {
        let checked = Command::new("fsck.gfs2")
            .arg("-n")
            .arg(self.volume())
            .output()
            .expect("fsck.gfs2");
        let (out, err) = (
            String::from_utf8_lossy(&checked.stdout),
            String::from_utf8_lossy(&checked.stderr),
        );
        assert!(checked.status.success() && err.is_empty(), "{out}{err}");
        println!("{out}");
        assert_eq!(self.wrong_quotas(), "[]\n");
    }

    /// Returns the quotas that differ from the actual usage, as JSON.
    pub(crate) fn wrong_quotas(&self) -> String {
        let check = Quotacheck {
            image: self.volume(),
            dry_run: true,
            json: true,
        };
        let mut out = Vec::new();
        check.run(&mut out).expect("a count");
        String::from_utf8(out).expect("a text")
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        if let Some(server) = self.server.take() {
            self.runtime.block_on(server.stop());
        }
    }
}
