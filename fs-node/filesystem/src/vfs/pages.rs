//! Allocates blocks for pages that are about to be written, like gfs2's `page_mkwrite` and buffered writes. A FUSE mount
//! allocates only at the write-back (`mount/contents/holes.rs`), and uses this file to find the holes in its pages.

use std::ops::Range;

use dlm_locks::{HolderFlags, Owner, State};
use fs_core::direct_io::Access;
use fs_core::gfs2::disk::{Dinode, DinodeFlags};
use fs_core::gfs2::{Blocks, Error, Transaction, file, inode};
use fs_core::limits::PAGE_BYTES;

use super::Filesystem;
use super::truncating::beside_truncation;
use crate::cache::CachedInode;
use crate::error::IoError;

impl Filesystem {
    /// Checks that an inode has page `index` and, for a store, allocates the page's blocks. The caller holds the
    /// inode's glock in the state that `access` needs. Returns the inode's page count.
    ///
    /// # Errors
    /// [`IoError::NoPage`] beyond the end of the file. Also fails if the volume is full or fails.
    pub(crate) fn prepare_page(
        &self,
        owner: Owner,
        cached: &CachedInode,
        index: usize,
        access: Access,
    ) -> Result<usize, IoError> {
        let dinode = self.volume.inode(cached.number());
        let dinode = dinode.map_err(|error| self.log_damage(error))?;
        if (index * PAGE_BYTES) as u64 >= dinode.size {
            let inode = cached.number();
            return Err(IoError::NoPage { inode, index });
        }
        if access == Access::Write {
            self.volume.writable()?;
            self.allocate_pages(owner, cached, &dinode, index..index + 1)?;
            cached.touch(crate::volume::now());
        }
        Ok(dinode.size.div_ceil(PAGE_BYTES as u64) as usize)
    }

    /// Allocates the missing blocks of the pages `run`, up to the end of the file. Dirties the pages, so that the
    /// blocks' old contents are never exposed.
    fn allocate_pages(
        &self,
        owner: Owner,
        cached: &CachedInode,
        dinode: &Dinode,
        run: Range<usize>,
    ) -> Result<(), IoError> {
        let bytes = |page: usize| (page * PAGE_BYTES) as u64;
        let range = bytes(run.start)..bytes(run.end).min(dinode.size);
        let there = self.volume.is_writable_in_place(dinode, range.clone());
        if range.is_empty() || there.map_err(|error| self.log_damage(error))? {
            return Ok(());
        }
        cached.hold_pages(run.clone(), &(0..0))?;
        let dirty = |bytes: Range<u64>| {
            let pages =
                bytes.start as usize / PAGE_BYTES..(bytes.end as usize).div_ceil(PAGE_BYTES);
            cached.dirty_pages(pages);
        };
        let placed = self.allocate_range(owner, dinode, range, dinode.size, dirty);
        cached.release_pages(run);
        placed.map(drop)
    }

    /// Allocates the missing blocks of a byte range, extending the file as it goes, up to `size`. Calls `fill` for each
    /// part, atomically with its allocation: new blocks must be written in full, or they expose old contents. Returns
    /// the end of the allocated part, and fails only if that is empty.
    pub(super) fn allocate_range(
        &self,
        owner: Owner,
        dinode: &Dinode,
        range: Range<u64>,
        size: u64,
        fill: impl Fn(Range<u64>),
    ) -> Result<u64, IoError> {
        let (number, shift) = (dinode.inum.address, self.block_shift());
        let is_plain = !dinode.flags.contains(DinodeFlags::JDATA);
        let mut at = range.start;
        while at < range.end {
            let step = self.change_data(
                owner,
                dinode.goal_data,
                Some(number).filter(|_| is_plain),
                |transaction| {
                    let (_, placed) = extend(transaction, number, at..range.end, size)?;
                    Ok(range.end.min(placed.end << shift))
                },
                |&end| fill(at..end),
            );
            match step {
                Ok(end) => at = end,
                Err(error) if at == range.start => return Err(error),
                Err(_) => break,
            }
        }
        Ok(at)
    }

    /// Returns how many bytes of `data`, which was read from the block-aligned `offset`, lie in holes. The caller holds
    /// the inode's glock.
    pub fn missing_bytes(&self, number: u64, offset: u64, data: &[u8]) -> Result<u64, IoError> {
        let may_be_hole = |block: &[u8]| block.iter().take(8).all(|&byte| byte == 0);
        match data.chunks(1 << self.block_shift()).any(may_be_hole) {
            true => self.hole_bytes(&self.inode(number)?, offset..offset + data.len() as u64),
            false => Ok(0),
        }
    }

    /// Returns how many bytes of `range` lie before EOF and need a new block if they are written.
    pub(super) fn hole_bytes(&self, dinode: &Dinode, range: Range<u64>) -> Result<u64, IoError> {
        if dinode.is_stuffed() {
            return Ok(0);
        }
        let found = (self.volume).segments(dinode, range.start..range.end.min(dinode.size));
        let found = found.map_err(|error| self.log_damage(error))?;
        let holes = found.iter().filter(|it| it.at.is_none());
        Ok(holes.map(|it| it.bytes.end - it.bytes.start).sum())
    }

    /// Returns whether any byte of `range` lies before EOF and outside a hole.
    pub fn has_data(&self, owner: Owner, number: u64, range: Range<u64>) -> Result<bool, IoError> {
        // Direct I/O on other nodes need not stop for this.
        let _holder = self.hold_with(owner, number, State::Sh, HolderFlags::ANY)?;
        let dinode = self.regular(number)?;
        let within = range.end.min(dinode.size).saturating_sub(range.start);
        Ok(self.hole_bytes(&dinode, range)? < within)
    }

    /// Returns whether `range` is known to have no holes. This waits for no glock.
    pub fn is_filled(&self, owner: Owner, number: u64, range: Range<u64>) -> bool {
        let holes = |_holder| self.hole_bytes(&self.inode(number)?, range);
        let holder = self.hold_with(owner, number, State::Sh, HolderFlags::NOBLOCK);
        matches!(holder.and_then(holes), Ok(0))
    }

    pub fn block_shift(&self) -> u32 {
        self.volume.superblock().geometry.block_shift()
    }
}

/// Allocates as many of the missing blocks of `bytes` as fit into one transaction, sets the file's times, and extends
/// the file over these blocks, up to `size`.
pub(super) fn extend(
    transaction: &mut Transaction<'_>,
    number: u64,
    bytes: Range<u64>,
    size: u64,
) -> Result<(Dinode, file::Allocated), Error> {
    let shift = transaction.geometry().block_shift();
    let mut dinode = inode(transaction, number)?;
    let blocks = bytes.start >> shift..bytes.end.div_ceil(1 << shift);
    let allocate = |transaction: &mut Transaction<'_>, dinode: &mut Dinode| {
        file::allocate(transaction, dinode, blocks)
    };
    // An unfinished truncation would free any new block that stays past EOF.
    let placed = match bytes.end <= size {
        true => beside_truncation(transaction, &mut dinode, bytes.end, allocate)?,
        false => allocate(transaction, &mut dinode)?,
    };
    dinode.size = dinode
        .size
        .max(size.min(bytes.end).min(placed.end << shift));
    (dinode.modified, dinode.changed) = (transaction.now(), transaction.now());
    transaction.put_inode(&dinode)?;
    Ok((dinode, placed))
}
