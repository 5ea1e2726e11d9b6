//! Serves a mount's directories. `entries.rs` handles the FUSE requests, `directories.rs` and `moved.rs` keep the
//! kernel's dentries coherent with other nodes, `scans.rs` prefetches inodes for a program that works through a
//! directory listing, and `unlinked.rs` decides when to free an inode that has lost its last name.

mod creation;
pub(super) mod directories;
pub(super) mod entries;
pub(super) mod moved;
mod scans;
mod searches;
mod unlinked;

use dlm_locks::glocks::Glocks;

use self::scans::Scans;
use self::unlinked::Unlinked;

/// The directory work that belongs to one node. The record of what the kernel caches must survive a rejoin, so it is
/// stored with the inodes instead.
pub(crate) struct NameWork {
    scans: Scans,
    unlinked: Unlinked,
}

impl NameWork {
    pub(super) fn new(glocks: &Glocks) -> Self {
        Self {
            scans: Scans::new(glocks.task("read-ahead")),
            unlinked: Unlinked::default(),
        }
    }
}
