//! Serves a mount's directories. `entries.rs` handles the FUSE requests, `directories.rs` and `moved.rs` keep the
//! kernel's dentries coherent with other nodes, and `scans.rs` prefetches inodes for a program that works through a
//! directory listing.

pub(super) mod directories;
pub(super) mod entries;
pub(super) mod moved;
mod scans;

use std::sync::Mutex;

use dlm_locks::glocks::Glocks;
use fs_core::gfs2::disk::Inum;

use self::scans::Scans;

/// The directory work that belongs to one node. The record of what the kernel caches must survive a rejoin, so it is
/// stored with the inodes instead.
pub(crate) struct NameWork {
    scans: Scans,
    /// Unlinked inodes that the kernel has forgotten, for the pool `freeing` to free.
    to_free: Mutex<Vec<Inum>>,
}

impl NameWork {
    pub(super) fn new(glocks: &Glocks) -> Self {
        Self {
            scans: Scans::new(glocks.task("read-ahead")),
            to_free: Mutex::default(),
        }
    }
}
