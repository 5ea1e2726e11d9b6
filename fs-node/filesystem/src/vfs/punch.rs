//! Punches holes into files, as `fallocate` with `FALLOC_FL_PUNCH_HOLE` does.
//!
//! Freeing a block needs the glock of its resource group, which a dead node may have cached. The kernel blocks all
//! writes to a file during a hole punch, so one trim would stop a virtual machine until the fence. A hole punch
//! therefore waits for a group only briefly, and then overwrites that group's blocks with zeros. The blocks stay with
//! the file until a later hole punch or truncation frees them, so nothing has to be remembered or recovered.
//!
//! The zeros are ordinary writes. The device's zeroing command is tested with a pattern (`volume/zeros.rs`), which a
//! crash could leave in the file.

use std::ops::Range;

use dlm_locks::{Owner, State};
use fs_core::gfs2::disk::Dinode;
use fs_core::gfs2::{Error, Need, Progress, file, inode};

use super::flags::check_changeable;
use super::{Filesystem, for_one_step};
use crate::cache::ALL;
use crate::error::IoError;
use crate::volume::{is_plain, now};

/// How many bytes a hole punch zeroes before it asks for their resource group again.
const ZEROED_BYTES_MAX: u64 = 1 << 20;

impl Filesystem {
    /// Takes the next step in turning a byte range into a hole. The file keeps its size.
    ///
    /// # Errors
    /// As [`Self::set_attributes`].
    pub fn punch_hole(
        &self,
        owner: Owner,
        number: u64,
        range: Range<u64>,
    ) -> Result<Progress, IoError> {
        if range.is_empty() {
            return Err(IoError::Filesystem(Error::Invalid));
        }
        let mut rest = range.clone();
        loop {
            let progress = self.punch_step(owner, number, &mut rest)?;
            // The caller repeats the whole range, and would find any zeroed blocks again. So once there are such
            // blocks, the remaining steps run here.
            if progress == Progress::Done || rest == range {
                return Ok(progress);
            }
            self.check_caller(owner)?;
        }
    }

    /// Runs one step. If the step leaves blocks allocated, it moves the start of `range` past them.
    fn punch_step(
        &self,
        owner: Owner,
        number: u64,
        range: &mut Range<u64>,
    ) -> Result<Progress, IoError> {
        let cached = self.open_inode(number)?;
        let _holder = self.hold(owner, number, State::Ex)?;
        let dinode = self.regular(number)?;
        check_changeable(&dinode)?;
        self.volume.writable()?;
        self.drop_capabilities(owner, &dinode)?;
        cached.touch(now());
        let shift = self.block_shift();
        let block = 1 << shift;
        let [start, end] = [range.start, range.end].map(|at| at.min(i64::MAX as u64));
        let first = start.next_multiple_of(block);
        let mut last = end / block * block;
        if end >= dinode.size {
            // A partial last block can be freed entirely.
            last = last.max(dinode.size.next_multiple_of(block));
        }
        let bytes = start.min(dinode.size)..end.min(dinode.size);
        if dinode.is_stuffed() || first > last {
            self.overwrite_zeros(owner, number, bytes)?;
            return Ok(Progress::Done);
        }
        // Each partial block is zeroed separately, because only one of the two may be a hole.
        self.overwrite_zeros(owner, number, bytes.start..first.min(bytes.end))?;
        self.overwrite_zeros(owner, number, last.min(bytes.end)..bytes.end)?;
        if first == last {
            return Ok(Progress::Done);
        }
        cached.write_back(ALL)?;
        cached.punch(bytes.start as usize..bytes.end as usize);
        let mut blocks = first >> shift..last >> shift;
        let progress = for_one_step(|| self.free_or_zero(owner, &dinode, &mut blocks))?;
        if blocks.start << shift > first {
            range.start = blocks.start << shift;
        }
        Ok(if range.is_empty() {
            Progress::Done
        } else {
            progress
        })
    }

    /// Frees as many of a file's `blocks` as fit into a transaction. If their group is not granted in time, zeroes some
    /// of them instead, and removes those from `blocks`. The caller holds EX.
    fn free_or_zero(
        &self,
        owner: Owner,
        dinode: &Dinode,
        blocks: &mut Range<u64>,
    ) -> Result<Progress, IoError> {
        let number = dinode.inum.address;
        let wait_max = |group| self.groups.punch_wait_max(group);
        let freed = self.change_within(owner, dinode.goal_data, &wait_max, |transaction| {
            let mut dinode = inode(transaction, number)?;
            file::punch(transaction, &mut dinode, blocks.clone())
        });
        let Err(IoError::Filesystem(Error::Needs(Need::Group(group)))) = freed else {
            return freed;
        };
        if self.groups.note_timeout(group) {
            tracing::warn!(
                inode = number,
                group,
                "a hole punch zeroes blocks instead of freeing them, because another node does not release their \
                 resource group; punch the hole again later to free the space"
            );
        }
        blocks.start = self.zero_first_extent(owner, number, blocks.clone(), group)?;
        Ok(if blocks.is_empty() {
            Progress::Done
        } else {
            Progress::More
        })
    }

    /// Zeroes the beginning of the first extent among a file's `blocks`, unless the punch has needed `group` for an
    /// earlier block. Returns the block at which the punch continues.
    fn zero_first_extent(
        &self,
        owner: Owner,
        number: u64,
        blocks: Range<u64>,
        group: usize,
    ) -> Result<u64, IoError> {
        let (dinode, shift) = (self.inode(number)?, self.block_shift());
        for extent in file::extents(&*self.volume, &dinode, blocks.clone()) {
            let extent = extent.map_err(|error| self.log_damage(error))?;
            let Some(address) = extent.address else {
                continue;
            };
            let first = extent.blocks.start;
            if first > blocks.start && self.volume.index().group_of(address) != Some(group) {
                // The group has an indirect block that has become empty. That block stays, as in the kernel's gfs2.
                return Ok(first);
            }
            if first << shift >= dinode.size {
                // Blocks past EOF are zeroed when the file grows over them.
                return Ok(extent.blocks.end);
            }
            let count = if is_plain(&dinode) {
                ZEROED_BYTES_MAX >> shift
            } else {
                1
            };
            let end = extent.blocks.end.min(first + count);
            self.overwrite_zeros(
                owner,
                number,
                first << shift..(end << shift).min(dinode.size),
            )?;
            return Ok(end);
        }
        Ok(blocks.end)
    }

    /// Zeroes existing bytes within one block of a file, or within one extent if its data is not journaled. Leaves a
    /// hole alone, because filling it would fail on a full volume. The caller holds EX.
    fn overwrite_zeros(&self, owner: Owner, number: u64, range: Range<u64>) -> Result<(), IoError> {
        if range.start >= range.end {
            return Ok(());
        }
        let dinode = self.inode(number)?;
        if is_plain(&dinode) {
            return self.write_zeros(owner, number, range);
        }
        if !dinode.is_stuffed() {
            let block = file::extent(&*self.volume, &dinode, range.start >> self.block_shift(), 1);
            if block
                .map_err(|error| self.log_damage(error))?
                .address
                .is_none()
            {
                return Ok(());
            }
        }
        let zeros = vec![0; (range.end - range.start) as usize];
        let cached = self.open_inode(number)?;
        self.write_journaled(owner, &cached, range.start, &zeros)
            .map(drop)
    }
}
