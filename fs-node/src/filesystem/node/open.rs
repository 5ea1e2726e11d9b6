//! Open inodes, which keep their contents after the last unlink.

use std::sync::Arc;

use super::Task;
use crate::filesystem::cache::CachedInode;
use crate::filesystem::error::IoError;

/// An open inode. After the last unlink, it keeps its contents and blocks until no node has it open. Drop this before
/// stopping the node.
#[derive(Debug)]
pub struct Open {
    inode: Arc<CachedInode>,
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
