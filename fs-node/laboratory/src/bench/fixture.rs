//! The fixture of `fs-node bench`: the filesystem nodes that are measured, and their files.

use std::path::{Path, PathBuf};

use dlm_locks::internal::HoldRule;
use fs_node_filesystem::Node;
use fs_node_filesystem::internal::set_hold_rule;

use super::BenchError;
use crate::demo::volume::{node_config, start_node};

/// Some nodes in this process, on one volume.
pub(super) struct Fixture {
    volume: PathBuf,
    nodes: Vec<Node>,
}

impl Fixture {
    /// Starts `count` nodes.
    pub(super) fn start(
        volume: PathBuf,
        endpoint: &str,
        count: usize,
        rule: HoldRule,
    ) -> Result<Self, BenchError> {
        let node = |number| {
            let mut config = node_config(&format!("node{number}"), &volume, endpoint);
            config.hold = rule.time(None);
            start_node(config).inspect(|node| set_hold_rule(node, rule))
        };
        let nodes = (1..=count).map(node).collect::<Result<_, _>>()?;
        Ok(Self { volume, nodes })
    }

    /// Returns the node for single-node cases.
    pub(super) fn first(&self) -> &Node {
        &self.nodes[0]
    }

    pub(super) fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Returns the directory that contains the volume.
    pub(super) fn directory(&self) -> &Path {
        self.volume.parent().expect("a file is in a directory")
    }

    /// Creates a fully allocated file, and returns its inode number.
    pub(super) fn file(&self, name: &str, bytes: usize) -> Result<u64, BenchError> {
        let task = self.first().task("files");
        let inode = task.create_file(task.root(), name)?;
        task.allocate(inode, 0..bytes as u64, false)?;
        Ok(inode)
    }

    /// Stops the nodes. Their tasks and mappings must already be dropped.
    pub(super) fn stop(self) -> Result<(), BenchError> {
        let stopped: Vec<_> = self.nodes.into_iter().map(Node::stop).collect();
        Ok(stopped.into_iter().collect::<Result<_, _>>()?)
    }
}

/// Makes a request to the lock server from a thread that has no runtime.
pub(super) fn block_on<T>(request: impl Future<Output = T>) -> Result<T, BenchError> {
    let runtime = crate::program::runtime().map_err(BenchError::system("starting a runtime"))?;
    Ok(runtime.block_on(request))
}
