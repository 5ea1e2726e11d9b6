//! Files whose truncation is unfinished. Such a file has the flag `TRUNCATING`, which tells every node, and the kernel's
//! gfs2, to free all blocks past its size.
//!
//! A write does not wait for that. It frees the old blocks up to its own end, so that they never become part of the
//! file again, and leaves the flag for the rest.

use std::ops::Range;

use dlm_locks::{Owner, State};
use fs_core::gfs2::disk::{Dinode, DinodeFlags};
use fs_core::gfs2::{Blocks, Error, Progress, Transaction, file, inode};

use super::{Filesystem, for_one_step};
use crate::error::IoError;

impl Filesystem {
    /// Runs one step of an open inode's unfinished truncation, if there is one.
    pub fn resume_truncation(&self, owner: Owner, number: u64) -> Result<Progress, IoError> {
        let _holder = self.hold(owner, number, State::Ex)?;
        for_one_step(|| self.free_past_end(owner, number))
    }

    /// Runs the next transaction of an unfinished truncation, if there is one. The caller holds the inode in EX.
    pub(super) fn free_past_end(&self, owner: Owner, number: u64) -> Result<Progress, IoError> {
        self.change(owner, number, |transaction| {
            let mut dinode = inode(transaction, number)?;
            if !dinode.flags.contains(DinodeFlags::TRUNCATING) {
                return Ok(Progress::Done);
            }
            let (size, times) = (dinode.size, (dinode.modified, dinode.changed));
            let progress = file::truncate(transaction, &mut dinode, size)?.progress;
            // Keep the times, because the contents already changed in the truncation's first transaction.
            (dinode.modified, dinode.changed) = times;
            transaction.put_inode(&dinode).map(|()| progress)
        })
    }

    /// Frees the blocks that an unfinished truncation has left before byte `end`. The caller holds EX, and cannot
    /// release the glock between transactions, because the kernel would first have to drop the page that the writer has
    /// locked.
    pub(super) fn free_before(
        &self,
        owner: Owner,
        dinode: &Dinode,
        end: u64,
    ) -> Result<(), IoError> {
        if !dinode.flags.contains(DinodeFlags::TRUNCATING) || end <= dinode.size {
            return Ok(());
        }
        let (number, gap) = (dinode.inum.address, gap(&*self.volume, dinode, end));
        let punch = |transaction: &mut Transaction<'_>| {
            let mut dinode = inode(transaction, number)?;
            without_flag(transaction, &mut dinode, |transaction, dinode| {
                file::punch(transaction, dinode, gap.clone())
            })
        };
        let mut result = Ok(());
        while result.is_ok() && self.change(owner, number, punch)? == Progress::More {
            result = self.check_caller(owner);
        }
        // The background freeing ends if it sees that another task has freed blocks.
        let rest = self.inode(number)?;
        if rest.blocks < dinode.blocks {
            self.notice_truncation(&rest);
        }
        result
    }
}

/// Runs `write`, which writes up to byte `end` and extends the file over all blocks that it allocates. If the
/// truncation has left no old block before `end`, the flag is hidden from `write`. Otherwise `write` sees the flag, and
/// asks for the whole truncation to be finished first.
pub(super) fn beside_truncation<T>(
    transaction: &mut Transaction<'_>,
    dinode: &mut Dinode,
    end: u64,
    write: impl FnOnce(&mut Transaction<'_>, &mut Dinode) -> Result<T, Error>,
) -> Result<T, Error> {
    if dinode.flags.contains(DinodeFlags::TRUNCATING) && is_clear(transaction, dinode, end)? {
        without_flag(transaction, dinode, write)
    } else {
        write(transaction, dinode)
    }
}

/// Returns the blocks that a file gains if it grows to `end` bytes.
fn gap(blocks: &dyn Blocks, dinode: &Dinode, end: u64) -> Range<u64> {
    let block_bytes = blocks.geometry().block_bytes() as u64;
    dinode.size.div_ceil(block_bytes)..end.max(dinode.size).div_ceil(block_bytes)
}

fn is_clear(blocks: &dyn Blocks, dinode: &Dinode, end: u64) -> Result<bool, Error> {
    for extent in file::extents(blocks, dinode, gap(blocks, dinode, end)) {
        if extent?.address.is_some() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Hides the flag from `change`. The transaction commits with the flag, or not at all.
fn without_flag<T>(
    transaction: &mut Transaction<'_>,
    dinode: &mut Dinode,
    change: impl FnOnce(&mut Transaction<'_>, &mut Dinode) -> Result<T, Error>,
) -> Result<T, Error> {
    dinode.flags.remove(DinodeFlags::TRUNCATING);
    transaction.put_inode(dinode)?;
    let result = change(transaction, dinode)?;
    dinode.flags.insert(DinodeFlags::TRUNCATING);
    transaction.put_inode(dinode)?;
    Ok(result)
}
