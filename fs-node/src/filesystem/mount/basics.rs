//! The basic parts of a daemon, as one argument for the constructors of the other parts. Each constructor takes only
//! what its part uses, and no part keeps this value.

use std::sync::Arc;

use super::activity::counters::Counters;
use super::activity::request_log::RequestLog;
use super::connection::Connection;
use super::connection::own_calls::OwnCalls;
use super::inodes::Inodes;
use super::life::Life;
use super::options::MountOptions;
use super::tasks::Tasks;
use crate::filesystem::node::Node;
use crate::filesystem::vfs::Filesystem;

pub(super) struct Basics {
    pub(super) node: Node,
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
