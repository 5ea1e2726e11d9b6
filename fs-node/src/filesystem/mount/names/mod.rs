//! The names in a mount's directories. `entries.rs` serves the requests, `directories.rs` and `moved.rs` keep the
//! kernel's cached names coherent with other nodes, and `walks.rs` fetches inodes ahead of a listing's reader.

pub(super) mod directories;
pub(super) mod entries;
pub(super) mod moved;
mod walks;

use std::sync::Mutex;

use dlm_locks::glocks::Glocks;
use fs_core::gfs2::disk::Inum;

use self::walks::Walks;

/// The work that belongs to one node. What the kernel caches outlasts a rejoin, and is with the inodes.
pub(crate) struct NameWork {
    walks: Walks,
    /// Unlinked inodes that the kernel has forgotten, for the pool `freeing` to free.
    to_free: Mutex<Vec<Inum>>,
}

impl NameWork {
    pub(super) fn new(glocks: &Glocks) -> Self {
        Self {
            walks: Walks::new(glocks.task("read-ahead")),
            to_free: Mutex::default(),
        }
    }
}
