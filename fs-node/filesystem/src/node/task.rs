//! *Tasks*, through which a program that embeds a node reads, writes and opens files. Each task is one lock owner.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use dlm_locks::Owner;
use fs_core::direct_io::Direction;

use super::{Inner, Node};
use crate::advisory::{HeldRanges, RangeLocks};
use crate::cache::CachedInode;
use crate::io::{self, IoContext, IoError, Outcome, UserBuf};
use crate::vfs::Filesystem;

impl Node {
    /// Creates a task for the calling thread. Listings of lock holders and waiters show it as `name`.
    #[must_use]
    pub fn task(&self, name: &str) -> Task {
        let owner = self.inner.filesystem.glocks.task(name);
        let task = Task {
            inner: self.inner.clone(),
            owner,
            thread: Cell::new(0),
            ranges: RefCell::default(),
        };
        task.enter();
        task
    }
}

/// The owner of I/O and locks, like a thread of a user's program. One thread uses it at a time.
pub struct Task {
    inner: Arc<Inner>,
    owner: Owner,
    /// The thread last registered with the page-fault handler.
    thread: Cell<i32>,
    /// The task's range locks, by inode.
    ranges: RefCell<BTreeMap<u64, HeldRanges>>,
}

impl Task {
    /// Reads by direct I/O from `offset` of `inode` into `bufs`, one after the other.
    ///
    /// # Errors
    /// [`IoError`] if no byte was transferred. A later failure gives a short count.
    pub fn direct_read(
        &self,
        inode: u64,
        offset: u64,
        bufs: &[UserBuf],
    ) -> Result<Outcome, IoError> {
        io::direct_io(&self.begin_io(), Direction::Read, inode, offset, bufs)
    }

    /// Writes `bufs` by direct I/O to `inode` at `offset`.
    ///
    /// # Errors
    /// As [`Self::direct_read`].
    pub fn direct_write(
        &self,
        inode: u64,
        offset: u64,
        bufs: &[UserBuf],
    ) -> Result<Outcome, IoError> {
        io::direct_io(&self.begin_io(), Direction::Write, inode, offset, bufs)
    }

    /// Reads through the page cache.
    ///
    /// # Errors
    /// As [`Self::direct_read`].
    pub fn read(&self, inode: u64, offset: u64, bufs: &[UserBuf]) -> Result<Outcome, IoError> {
        io::buffered_read(&self.begin_io(), inode, offset, bufs)
    }

    /// Writes into the page cache.
    ///
    /// # Errors
    /// As [`Self::direct_read`].
    pub fn write(&self, inode: u64, offset: u64, bufs: &[UserBuf]) -> Result<Outcome, IoError> {
        io::buffered_write(&self.begin_io(), inode, Some(offset), bufs)
    }

    /// Appends to the file. Up to 256 KiB are atomic with respect to appends on all nodes.
    ///
    /// # Errors
    /// As [`Self::direct_read`].
    pub fn append(&self, inode: u64, bufs: &[UserBuf]) -> Result<Outcome, IoError> {
        io::buffered_write(&self.begin_io(), inode, None, bufs)
    }

    fn begin_io(&self) -> IoContext<'_> {
        self.enter();
        IoContext {
            filesystem: &self.inner.filesystem,
            read_ahead: &self.inner.read_ahead,
            retries: &self.inner.retries,
            buffered: &self.inner.buffered,
            owner: self.owner,
            policy: self.inner.policy(),
        }
    }

    /// Attributes the calling thread's page faults to this task.
    fn enter(&self) {
        let thread = crate::cache::thread_number();
        if self.thread.replace(thread) != thread {
            self.inner.faults.register(thread, self.owner);
        }
    }

    pub(crate) fn filesystem(&self) -> &Filesystem {
        &self.inner.filesystem
    }

    pub(crate) const fn held_ranges(&self) -> &RefCell<BTreeMap<u64, HeldRanges>> {
        &self.ranges
    }

    pub(crate) fn range_locks(&self) -> &Arc<RangeLocks> {
        &self.inner.ranges
    }

    pub(crate) const fn owner(&self) -> Owner {
        self.owner
    }
}

/// An open inode. After the last unlink, it keeps its contents and blocks until no node has it open. Drop this before
/// stopping the node.
#[derive(Debug)]
pub struct Open {
    pub(super) inode: Arc<CachedInode>,
}

impl Open {
    /// Returns the inode number, for a task's operations.
    #[must_use]
    pub fn inode(&self) -> u64 {
        self.inode.number()
    }
}

impl Task {
    /// Opens the entry `name` of a directory.
    ///
    /// # Errors
    /// As [`Self::look_up`].
    pub fn open(&self, directory: u64, name: impl AsRef<[u8]>) -> Result<Open, IoError> {
        let name = name.as_ref();
        let mut number = self.look_up(directory, name)?;
        loop {
            let inode = self.filesystem().open_inode(number)?;
            // Before it was open, the inode could have been unlinked and its number reused.
            let found = self.look_up(directory, name)?;
            if found == number {
                return Ok(Open { inode });
            }
            number = found;
        }
    }
}
