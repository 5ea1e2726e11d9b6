//! The state that a node needs in order to share the volume's directories with other nodes.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Instant;

use dlm_locks::{GlockName, Lockspace, Owner};
use tokio::runtime::Handle;

/// The directories that this node has changed, and the means to ask the lock servers about the other nodes.
pub(crate) struct SharedDirectories {
    pub(super) runtime: Handle,
    pub(super) lockspace: String,
    /// When this node last changed each directory that it is going to demote.
    pub(super) changed: Mutex<BTreeMap<u64, Instant>>,
    /// The tasks that have been waiting to change a directory. Between two attempts, they are in no glock's queue.
    pub(super) writers: Mutex<BTreeMap<Owner, GlockName>>,
}

impl SharedDirectories {
    /// Returns `None` for a node without lock servers. Must be called within the node's runtime.
    pub(crate) fn new(lockspace: &Lockspace) -> Option<Self> {
        let has_servers = !lockspace.client().servers().endpoints().is_empty();
        has_servers.then(|| Self {
            runtime: Handle::current(),
            lockspace: lockspace.name().to_owned(),
            changed: Mutex::default(),
            writers: Mutex::default(),
        })
    }
}
