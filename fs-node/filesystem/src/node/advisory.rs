//! A task's calls for advisory locks: flock(2), and the byte ranges of fcntl(2).

use std::ops::Range;
use std::sync::Arc;

use fs_core::gfs2::Error;

use super::{Node, Task};
use crate::advisory::{END, FlockGuard, HeldRanges, IfHeld, LockKind, RangeLock, RangeLocks};
use crate::error::IoError;

impl Node {
    pub(crate) fn range_locks(&self) -> &Arc<RangeLocks> {
        &self.inner.ranges
    }
}

impl Task {
    /// Locks a whole file against the tasks of all nodes, as flock(2) does. Each call acts as a separate open file, so
    /// a task that locks twice may wait for itself. Range locks are independent of this lock.
    ///
    /// The lock is released when the guard is dropped, or when the node is dead and fenced. Drop the guard before
    /// [`crate::Node::stop`], which waits for it.
    ///
    /// # Errors
    /// [`IoError::WouldBlock`], [`IoError::Interrupted`], [`IoError::SessionLost`]; [`Error::NotFound`] if the inode
    /// does not exist.
    pub fn flock(
        &self,
        inode: u64,
        kind: LockKind,
        if_held: IfHeld,
    ) -> Result<FlockGuard, IoError> {
        FlockGuard::new(self.filesystem(), inode, kind, if_held)
    }

    /// Locks bytes of a file, as `fcntl(F_SETLK)` and `F_SETLKW` do. The lock atomically replaces the task's earlier
    /// locks in the range, which the task keeps while it waits. A range that ends with [`END`] is unbounded.
    ///
    /// Locking a whole file costs one message, and a range a few in parallel. A request fails if the task's ranges
    /// become too many or too fragmented ([`fs_core::ranges::BLOCKS_MAX`]). Dropping the task releases its locks.
    ///
    /// # Errors
    /// [`IoError::WouldBlock`] if another task holds part of the range or is just being granted it, or if the holder is
    /// unknown during the recovery of a server or node. [`IoError::Deadlock`], [`IoError::Interrupted`],
    /// [`IoError::TooManyLocks`], [`IoError::SessionLost`]; [`Error::Invalid`] if the range is empty or exceeds
    /// [`END`].
    pub fn lock_range(
        &self,
        inode: u64,
        range: Range<u64>,
        kind: LockKind,
        if_held: IfHeld,
    ) -> Result<(), IoError> {
        check(&range)?;
        let mut all = self.held_ranges().borrow_mut();
        let cached = self.filesystem().open_inode(inode)?;
        let held = all.entry(inode).or_insert_with(|| HeldRanges::new(cached));
        let locks = self.range_locks();
        let done = locks.change(held, inode, self.owner(), range, Some(kind), if_held);
        if held.is_empty() {
            all.remove(&inode);
        }
        done
    }

    /// Unlocks bytes of a file, as `fcntl(F_SETLK)` with `F_UNLCK` does. To emulate close(2), unlock the whole file.
    ///
    /// # Errors
    /// [`IoError::SessionLost`] if the locks were already lost; [`IoError::TooManyLocks`] if the remaining ranges are
    /// too fragmented; [`Error::Invalid`].
    pub fn unlock_range(&self, inode: u64, range: Range<u64>) -> Result<(), IoError> {
        check(&range)?;
        let mut all = self.held_ranges().borrow_mut();
        let Some(held) = all.get_mut(&inode) else {
            return Ok(());
        };
        let locks = self.range_locks();
        let done = locks.change(held, inode, self.owner(), range, None, IfHeld::Wait);
        if held.is_empty() {
            all.remove(&inode);
        }
        done
    }

    /// Finds a conflicting lock, as `fcntl(F_GETLK)` does. That lock may be gone when this returns.
    ///
    /// This lists all range locks on the servers, which is expensive if there are many.
    ///
    /// # Errors
    /// [`IoError::Lock`] if a server does not reply; [`Error::Invalid`].
    pub fn range_in_the_way(
        &self,
        inode: u64,
        range: Range<u64>,
        kind: LockKind,
    ) -> Result<Option<RangeLock>, IoError> {
        check(&range)?;
        let locks = self.range_locks();
        let ending = locks.end_delegations(inode, self.owner(), kind);
        locks.runtime.block_on(ending)?;
        let looking = locks.in_the_way(inode, self.owner(), &range, kind);
        locks.runtime.block_on(looking)
    }
}

fn check(range: &Range<u64>) -> Result<(), IoError> {
    if range.is_empty() || range.end > END {
        return Err(IoError::Filesystem(Error::Invalid));
    }
    Ok(())
}
