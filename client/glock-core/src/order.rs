//! The order in which every node takes the filesystem's cluster locks (glocks), so that they cannot deadlock.
//!
//! The order is: rename glock, directories, regular inodes by [`Key`], quotas and resource groups, transaction, page. A
//! direct I/O locks only regular inodes, so the protocol for page faults during direct I/O needs only the order of the
//! keys. The page lock (the mutex of the inode's cache) is innermost: its holder waits for nothing but the page's own
//! read from the volume.

use core::fmt;

/// A regular inode's position in the lock order: by volume, then by inode number.
///
/// bcachefs orders by the address of the mapping, which means nothing on another host. A cluster needs a key that is
/// the same on every node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    /// One I/O can touch mappings of files on two volumes.
    pub volume: u32,
    /// The inode number within the volume.
    pub inode: u64,
}

impl Key {
    #[must_use]
    pub const fn new(volume: u32, inode: u64) -> Self {
        Self { volume, inode }
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{:x}", self.volume, self.inode)
    }
}
