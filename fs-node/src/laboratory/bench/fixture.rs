//! The fixture of `fs-node bench`: the filesystem nodes that are measured, and their files.

use std::path::{Path, PathBuf};

use dlm_locks::internal::HoldRule;
use fs_node::Node;

use super::BenchError;
use crate::laboratory::demo::volume::start_node;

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
        let node = |number| start_node(&format!("node{number}"), &volume, endpoint, None, rule);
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
