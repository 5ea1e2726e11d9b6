//! Frees blocks of a gfs2 volume, and marks inodes as linked or unlinked, in the bitmap of their resource group (a
//! region of the volume with its own cluster lock). To *revoke* a block is to keep a journal replay from restoring it.

use core::ops::Range;

use crate::gfs2::disk::{BlockHeader, BlockState, GroupFlags};
use crate::gfs2::{Blocks, Corrupt, Error, Flaw, Need, Transaction};

use super::Bitmap;

impl Transaction<'_> {
    /// Frees data blocks that were never journaled, and drops this transaction's pending data writes to them.
    ///
    /// # Errors
    /// [`Need::Group`] if the caller does not hold their resource group. [`Error::Corrupt`] if they are not in use, or
    /// are not all in one group. A valid extent never spans two groups, because a group's header lies between them.
    pub fn free(&mut self, blocks: Range<u64>) -> Result<(), Error> {
        if blocks.is_empty() {
            return Ok(());
        }
        self.free_in_bitmap(blocks.clone(), BlockState::Used)?;
        if !self.changes.ordered.is_empty() {
            blocks.for_each(|number| drop(self.changes.ordered.remove(&number)));
        }
        Ok(())
    }

    /// Frees and revokes a block of metadata or of journaled data.
    ///
    /// # Errors
    /// As [`Self::free`].
    pub fn free_journaled(&mut self, number: u64) -> Result<(), Error> {
        self.free_all_journaled(number..number.saturating_add(1))
    }

    /// Frees and revokes consecutive blocks, as [`Self::free_journaled`] does for one.
    ///
    /// # Errors
    /// As [`Self::free`].
    pub(crate) fn free_all_journaled(&mut self, blocks: Range<u64>) -> Result<(), Error> {
        if blocks.is_empty() {
            return Ok(());
        }
        self.free_in_bitmap(blocks.clone(), BlockState::Used)?;
        blocks.for_each(|number| self.revoke(number));
        Ok(())
    }

    /// Frees and revokes the block of an unlinked inode ([`Self::mark_unlinked`]).
    ///
    /// # Errors
    /// As [`Self::free`].
    pub fn free_dinode(&mut self, number: u64) -> Result<(), Error> {
        let at = self.free_in_bitmap(number..number.saturating_add(1), BlockState::Unlinked)?;
        self.revoke(number);
        if !self.new_inodes.remove(&number) {
            self.freed_inodes.push(number);
        }
        let mut header = self.group(at)?;
        header.dinodes = header.dinodes.saturating_sub(1);
        self.changes.statfs.dinodes -= 1;
        self.put_group(at, &header)
    }

    /// Frees blocks that this transaction allocated but did not use. They can be reused at once, because their
    /// allocation was never committed.
    ///
    /// # Errors
    /// As [`Self::free`].
    pub(in crate::gfs2) fn deallocate_unused(&mut self, blocks: Range<u64>) -> Result<(), Error> {
        if blocks.is_empty() {
            return Ok(());
        }
        let count = (blocks.end - blocks.start) as u32;
        let at = self.change_state(blocks, BlockState::Used, BlockState::Free)?;
        let mut header = self.group(at)?;
        header.free = header.free.saturating_add(count);
        self.changes.statfs.free += i64::from(count);
        self.longest.remove(&at);
        self.put_group(at, &header)
    }

    /// Marks an inode as unlinked after it lost its last name. It is freed later, once no node has it open.
    ///
    /// # Errors
    /// As [`Self::free`].
    pub fn mark_unlinked(&mut self, number: u64) -> Result<(), Error> {
        let inode = number..number.saturating_add(1);
        self.change_state(inode, BlockState::Dinode, BlockState::Unlinked)?;
        Ok(())
    }

    /// Marks an unlinked inode as linked again, after it got a name.
    ///
    /// # Errors
    /// As [`Self::free`].
    pub(crate) fn mark_linked(&mut self, number: u64) -> Result<(), Error> {
        let inode = number..number.saturating_add(1);
        self.change_state(inode, BlockState::Unlinked, BlockState::Dinode)?;
        Ok(())
    }

    fn revoke(&mut self, number: u64) {
        self.changes.blocks.remove(&number);
        self.changes.revoked.insert(number);
    }

    /// Frees blocks of one resource group that are in state `from`, and returns the group's index.
    fn free_in_bitmap(&mut self, blocks: Range<u64>, from: BlockState) -> Result<usize, Error> {
        let at = self.change_state(blocks.clone(), from, BlockState::Free)?;
        let count = (blocks.end - blocks.start) as u32;
        let mut header = self.group(at)?;
        header.free = header.free.saturating_add(count);
        // The flag says that all of the group's free blocks have been discarded, which is not true of the newly freed
        // blocks.
        header.flags.remove(GroupFlags::TRIMMED);
        self.put_group(at, &header)?;
        self.changes.statfs.free += i64::from(count);
        self.changes.freed.extend(blocks);
        Ok(at)
    }

    /// Changes blocks of one resource group from state `from` to `to` in the bitmap, and returns the group's index. If
    /// the caller does not hold the group's glock, this fails before it changes anything.
    pub(super) fn change_state(
        &mut self,
        blocks: Range<u64>,
        from: BlockState,
        to: BlockState,
    ) -> Result<usize, Error> {
        let at = self.group_held(&blocks)?;
        let group = self.space.index.groups()[at];
        let glock = self.space.index.glock(at);
        let bitmap = Bitmap::new(group, self.geometry());
        let mut offset = (blocks.start - group.data_start) as u32;
        let end = offset + (blocks.end - blocks.start) as u32;
        while offset < end {
            let part = bitmap.part_of(offset);
            let within = offset..end.min(part.blocks.end).max(offset + 1);
            let bits = self.edit(part.block, glock)?;
            BlockHeader::expect(bits, part.block, group.kind_of(part.block))?;
            if let Some(other) = part.find_other(bits, within.clone(), from) {
                let block = group.data_start + u64::from(other);
                return Err(Corrupt::new(block, Flaw::Bitmap).into());
            }
            offset = within.end;
            part.fill(bits, within, to);
        }
        Ok(at)
    }

    /// Returns the index of the resource group that contains these blocks, or fails if the caller does not hold it.
    fn group_held(&self, blocks: &Range<u64>) -> Result<usize, Error> {
        let index = self.space.index;
        let at = index.group_of(blocks.start);
        let at = at.ok_or_else(|| Corrupt::pointer(blocks.start, blocks.start))?;
        let last = blocks.end.saturating_sub(1);
        if last > blocks.start && index.group_of(last) != Some(at) {
            return Err(Corrupt::pointer(last, last).into());
        }
        match self.space.held.contains(&at) {
            true => Ok(at),
            false => Err(Error::Needs(Need::Group(at))),
        }
    }
}
