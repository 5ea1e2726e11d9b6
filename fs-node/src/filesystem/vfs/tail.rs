//! Zeroes the space past EOF: the rest of a file's last block, and its preallocated blocks.
//!
//! That space can contain stale data. For example:
//!
//! 1. An append writes its data past EOF.
//! 2. The node crashes before the new size is committed, so the file keeps its old size.
//! 3. A later truncation extends the file, which would expose the data of the lost append instead of zeros.
//!
//! So an operation that extends a file over bytes that it does not write must zero those bytes first.

use std::ops::Range;

use dlm_locks::{GlockName, Owner};
use fs_core::gfs2::disk::{Dinode, DinodeFlags};
use fs_core::gfs2::limits::TRANSACTION_BLOCKS_MAX;
use fs_core::gfs2::{Blocks, file};
use fs_core::limits::PAGE_BYTES;

use super::Filesystem;
use crate::filesystem::cache::CachedInode;
use crate::filesystem::error::IoError;
use crate::filesystem::volume::{Buffer, ZEROED_BYTES_MIN, is_plain};

impl Filesystem {
    /// Zeroes a file's blocks from its end up to the block that begins at or after byte `until`. The caller holds EX.
    /// The zeros are durable no later than the caller's next change.
    pub(super) fn zero_tail(
        &self,
        owner: Owner,
        cached: &CachedInode,
        dinode: &Dinode,
        until: u64,
    ) -> Result<(), IoError> {
        // Stuffed data, which lies in the inode's own block, is zeroed by the transaction that extends it.
        if until <= dinode.size || dinode.is_stuffed() {
            return Ok(());
        }
        self.volume.writable()?;
        let (shift, page) = (self.block_shift(), dinode.size as usize / PAGE_BYTES);
        // The device may not have the last block yet.
        cached.write_back(page..page + 1)?;
        // The whole blocks that a truncation has left are freed before the file grows over them.
        let end = match dinode.flags.contains(DinodeFlags::TRUNCATING) {
            true => dinode.size,
            false => until,
        };
        let blocks = dinode.size >> shift..end.div_ceil(1 << shift);
        for extent in file::extents(&*self.volume, dinode, blocks) {
            let extent = extent.map_err(|error| self.log_damage(error))?;
            let Some(first) = extent.address else {
                continue;
            };
            let mut kept = dinode.size.saturating_sub(extent.blocks.start << shift) as usize;
            let mut end = first + extent.length();
            if is_plain(dinode) && extent.length() << shift > ZEROED_BYTES_MIN {
                let whole = first + u64::from(kept > 0)..end;
                end = whole.start;
                let zeroed = self.volume.zero(GlockName::inode(cached.number()), whole);
                zeroed.map_err(|error| self.withdraw(&error))?;
            }
            for from in (first..end).step_by(TRANSACTION_BLOCKS_MAX) {
                let run = from..end.min(from + TRANSACTION_BLOCKS_MAX as u64);
                self.zero_blocks(owner, dinode, run, std::mem::take(&mut kept))?;
            }
        }
        Ok(())
    }

    /// Zeroes consecutive blocks of the volume, except for the first `kept` bytes (less than a block).
    fn zero_blocks(
        &self,
        owner: Owner,
        dinode: &Dinode,
        run: Range<u64>,
        kept: usize,
    ) -> Result<(), IoError> {
        let glock = GlockName::inode(dinode.inum.address);
        let is_zero = |bytes: &[u8]| bytes.iter().all(|&byte| byte == 0);
        if !is_plain(dinode) {
            return self.change(owner, dinode.goal_data, |transaction| {
                for number in run.clone() {
                    let from = if number == run.start { kept } else { 0 };
                    if !is_zero(&transaction.read(number, glock)?[from..]) {
                        transaction.edit_data(number, glock)?[from..].fill(0);
                    }
                }
                Ok(())
            });
        }
        let shift = self.block_shift();
        let (at, len) = (
            run.start << shift,
            ((run.end - run.start) << shift) as usize,
        );
        let bytes = &mut *Buffer::new(len);
        // Read first: the bytes are already zero unless there was a crash, and a read does not wear the disk.
        self.volume.read_at(at, bytes)?;
        if is_zero(&bytes[kept..]) {
            return Ok(());
        }
        bytes[kept..].fill(0);
        let queued = self.volume.queue_at(glock, at, bytes);
        queued.map_err(|error| self.withdraw(&error))
    }
}
