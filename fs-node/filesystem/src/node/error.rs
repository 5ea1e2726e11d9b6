//! The errors of a node as a whole.

use dlm_locks::{Client, ConnectError, LockError, SessionLost};
use fs_core::limits::PAGE_BYTES;

use crate::cache::OpenError;
use crate::error::IoError;
use crate::store::VolumeError;

/// Why a node cannot start, map a file or stop.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error(transparent)]
    Userfaultfd(#[from] OpenError),
    #[error(transparent)]
    Connect(#[from] ConnectError),
    #[error("cannot open the lockspace: {0}")]
    Lockspace(LockError),
    /// Another node holds an exclusive claim.
    #[error("{0}")]
    Claimed(String),
    /// The session with the cluster is over.
    #[error(transparent)]
    Lost(#[from] SessionLost),
    /// The node was started without `allow_faults`.
    #[error("fault injection is disabled; start the node with --allow-faults")]
    NoFaults,
    /// The range of a mapping is invalid.
    #[error(
        "cannot map inode {inode}: offset {offset} and length {len} must be multiples of {PAGE_BYTES}, and the \
         length must not be 0"
    )]
    Range {
        inode: u64,
        /// The mapping's first byte.
        offset: u64,
        len: usize,
    },
    #[error(transparent)]
    Io(#[from] IoError),
    /// The operating system refused.
    #[error("{what}: {source}")]
    System {
        /// The attempted operation.
        what: &'static str,
        source: std::io::Error,
    },
}

impl NodeError {
    /// Explains why a lockspace cannot be opened. Includes the missing permission if a server has named one.
    pub(super) fn opening(client: &Client, error: LockError) -> Self {
        client.denial().map_or(Self::Lockspace(error), Self::from)
    }
}
