//! A program's request to take, test or release a file lock.

use std::ops::Range;

use fs_node_filesystem::{END, LockKind};

pub(crate) struct LockRequest {
    /// The number by which the kernel interrupts the request.
    pub(crate) id: u64,
    pub(crate) inode: u64,
    /// Differs for each open file.
    pub(crate) handle: u64,
    pub(crate) owner: u64,
    pub(crate) pid: u32,
    pub(crate) thread: u32,
    /// `None` unlocks.
    pub(crate) kind: Option<LockKind>,
    pub(crate) first: u64,
    /// The last byte of the range, inclusive.
    pub(crate) last: u64,
    pub(crate) wait: bool,
}

impl LockRequest {
    pub(super) fn range(&self) -> Option<Range<u64>> {
        Some(self.first..self.last.min(END - 1) + 1).filter(|range| !range.is_empty())
    }
}
