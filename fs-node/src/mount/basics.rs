//! The parts of a daemon on which all others build. Each higher part gets them as one argument.

use std::io;
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;

use fs_node_filesystem::Node;
use fs_node_filesystem::for_mount::{Filesystem, filesystem_of};
use fs_node_filesystem::node::Sharing;

use super::activity::counters::Counters;
use super::activity::request_log::RequestLog;
use super::connection::Connection;
use super::connection::bpf::Needs;
use super::connection::own_calls::OwnCalls;
use super::inodes::Inodes;
use super::life::Life;
use super::options::MountOptions;
use super::tasks::Tasks;

pub(super) struct Basics {
    pub(super) node: Node,
    pub(super) parts: Parts,
}

/// What the largest higher parts keep, and dereference to. It lacks the node, which their jobs must not keep alive.
#[derive(Clone)]
pub(crate) struct Parts {
    pub(super) filesystem: Arc<Filesystem>,
    pub(super) options: Arc<MountOptions>,
    /// Whether other nodes can change the volume.
    pub(super) is_shared: bool,
    pub(super) connection: Arc<Connection>,
    pub(super) own_calls: Arc<OwnCalls>,
    pub(super) inodes: Arc<Inodes>,
    pub(super) tasks: Arc<Tasks>,
    pub(super) life: Arc<Life>,
    pub(super) counters: Arc<Counters>,
    pub(super) request_log: Arc<RequestLog>,
}

impl Deref for Basics {
    type Target = Parts;

    fn deref(&self) -> &Parts {
        &self.parts
    }
}

impl Basics {
    pub(super) fn new(node: &Node, at: &Path, options: &MountOptions) -> io::Result<Self> {
        Self::build(node, options, KernelState::new(node, at, options), None)
    }

    /// Returns the parts for a new node, which takes over the FUSE connection and the inodes.
    pub(super) fn successor(&self, node: &Node) -> io::Result<Self> {
        let kernel = KernelState {
            connection: Arc::clone(&self.connection),
            own_calls: Arc::clone(&self.own_calls),
            inodes: Arc::clone(&self.inodes),
        };
        Self::build(node, &self.options, kernel, Some(self))
    }

    /// Returns the parts for a new node, and for a new mount at the same mount point.
    pub(super) fn for_new_mount(&self, node: &Node) -> io::Result<Self> {
        let kernel = KernelState::new(node, self.inodes.mount_point(), &self.options);
        Self::build(node, &self.options, kernel, Some(self))
    }

    fn build(
        node: &Node,
        options: &MountOptions,
        kernel: KernelState,
        previous: Option<&Self>,
    ) -> io::Result<Self> {
        let filesystem = Arc::clone(filesystem_of(node));
        let is_shared = node.sharing() == Sharing::Cluster;
        if is_shared {
            filesystem.directory_turn.get_or_init(|| options.hold);
        }
        let mut options = options.clone();
        options.read_only |= node.sharing() == Sharing::ReadOnly;
        options.atime &= !options.read_only;
        let tasks = Arc::new(Tasks::new(&filesystem, previous.map(|it| &*it.tasks))?);
        let (connection, inodes) = (kernel.connection, kernel.inodes);
        let life = Life::new(node, options.may_rejoin, &connection, &inodes, &tasks);
        let parts = Parts {
            filesystem,
            options: Arc::new(options),
            is_shared,
            connection,
            own_calls: kernel.own_calls,
            inodes,
            tasks,
            life: Arc::new(life),
            counters: previous.map_or_else(Arc::default, |it| Arc::clone(&it.counters)),
            request_log: previous.map_or_else(Arc::default, |it| Arc::clone(&it.request_log)),
        };
        let node = node.clone();
        Ok(Self { node, parts })
    }
}

/// The parts that belong to one mount in the kernel, and not to a node.
struct KernelState {
    connection: Arc<Connection>,
    own_calls: Arc<OwnCalls>,
    inodes: Arc<Inodes>,
}

impl KernelState {
    fn new(node: &Node, at: &Path, options: &MountOptions) -> Self {
        let root = filesystem_of(node).volume.superblock().root;
        let sharing = node.sharing();
        let connection = Arc::new(Connection::new(Needs {
            refuses_directory_locks: sharing == Sharing::Cluster && !options.local_directory_locks,
            // Even without other nodes, a change of a file's size drops its pages.
            detects_lost_reads: sharing != Sharing::ReadOnly && !options.read_only,
        }));
        let inodes = Inodes::new(root, at.into());
        let own_calls = OwnCalls::new(Arc::clone(&connection), inodes.places.clone());
        Self {
            connection,
            own_calls: Arc::new(own_calls),
            inodes: Arc::new(inodes),
        }
    }
}
