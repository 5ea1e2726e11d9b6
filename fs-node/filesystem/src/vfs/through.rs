//! File reads and writes that bypass the node's own page cache. FUSE mounts use them, because the kernel caches their
//! pages. They are also used at very large offsets, because the in-memory file that backs the node's cache cannot be as
//! long as a sparse file.

use std::ops::Range;

use dlm_locks::{GlockName, Owner, State};
use fs_core::gfs2::disk::Dinode;
use fs_core::gfs2::{Transaction, file, inode};
use fs_core::limits::PAGE_BYTES;

use super::Filesystem;
use crate::cache::CachedInode;
use crate::error::IoError;
use crate::volume::{Buffer, is_plain, now, segments};

impl Filesystem {
    /// Reads `len` bytes, or fewer at the end of the file, and calls `with` while the glock is still held.
    pub fn read_bytes<T>(
        &self,
        owner: Owner,
        cached: &CachedInode,
        offset: u64,
        len: usize,
        with: impl FnOnce(&[u8]) -> T,
    ) -> Result<T, IoError> {
        let _holder = self.hold(owner, cached.number(), State::Sh)?;
        self.read_held(cached, offset, len, with)
    }

    pub(super) fn read_held<T>(
        &self,
        cached: &CachedInode,
        offset: u64,
        len: usize,
        with: impl FnOnce(&[u8]) -> T,
    ) -> Result<T, IoError> {
        let dinode = self.regular(cached.number())?;
        let len = dinode.size.saturating_sub(offset).min(len as u64);
        if len == 0 {
            return Ok(with(&[]));
        }
        let range = offset..offset + len;
        cached.write_back(pages(&range))?;
        let whole = self.whole_blocks(&range);
        let bytes = (whole.end - whole.start) as usize;
        let mut buffer = Buffer::new(bytes);
        self.read_blocks(&dinode, whole.start, &mut buffer)?;
        Ok(with(
            &buffer[(offset - whole.start) as usize..][..len as usize],
        ))
    }

    fn whole_blocks(&self, range: &Range<u64>) -> Range<u64> {
        let block = 1 << self.block_shift();
        range.start / block * block..range.end.next_multiple_of(block)
    }

    /// Reads whole blocks into aligned memory. Bytes past the end of the file are zeros.
    fn read_blocks(&self, dinode: &Dinode, offset: u64, to: &mut [u8]) -> Result<(), IoError> {
        let there = dinode.size.saturating_sub(offset).min(to.len() as u64) as usize;
        if !is_plain(dinode) {
            file::read(&*self.volume, dinode, offset, to)
                .map_err(|error| self.log_damage(error))?;
        } else if there > 0 {
            let found = self
                .volume
                .segments(dinode, offset..offset + to.len() as u64);
            let found = found.map_err(|error| self.log_damage(error))?;
            self.volume.read_segments(&found, to)?;
        }
        to[there..].fill(0);
        Ok(())
    }

    /// Queues unjournaled data for the device. The caller holds EX. Returns the bytes written, and fails only if there
    /// were none.
    pub(super) fn write_through(
        &self,
        owner: Owner,
        cached: &CachedInode,
        offset: u64,
        data: &[u8],
    ) -> Result<usize, IoError> {
        let (number, range) = (cached.number(), offset..offset + data.len() as u64);
        cached.clear(pages(&range))?;
        let mut dinode = self.inode(number)?;
        if dinode.is_stuffed() && dinode.size > 0 {
            // Move the data out of the inode's block (unstuff it) in a separate transaction. Otherwise the old first
            // block would be written after the new one.
            dinode = self.unstuff_into_queue(owner, &dinode)?;
        }
        let whole = self.whole_blocks(&range);
        let padded = (whole != range)
            .then(|| self.pad(&dinode, &range, data))
            .transpose()?;
        let blocks = padded.as_deref().unwrap_or(data);
        let found = self.volume.segments(&dinode, whole.clone());
        let found = found.map_err(|error| self.log_damage(error))?;
        let allocates = found.iter().any(|segment| segment.at.is_none());
        let (glock, time) = (GlockName::inode(number), now());
        // A plain overwrite needs no transaction: `touch` records the modification time, to be written later. But it
        // cannot move that time backwards.
        if !allocates && range.end <= dinode.size && dinode.modified <= time {
            let queued = self.volume.queue_segments(glock, &found, blocks);
            queued.map_err(|error| self.withdraw(&error))?;
            cached.touch(time);
            return Ok(data.len());
        }
        let mut at = whole.start;
        while at < whole.end {
            let place = |transaction: &mut Transaction<'_>| {
                let (dinode, placed) =
                    super::pages::extend(transaction, number, at..range.end, range.end)?;
                let end = placed.end << self.block_shift();
                Ok((end, segments(transaction, &dinode, at..end)?))
            };
            let rest = &blocks[(at - whole.start) as usize..];
            let is_first = at == whole.start;
            let step = self.change_after(
                owner,
                dinode.goal_data,
                allocates && is_first,
                place,
                |(_, found)| self.volume.queue_segments(glock, found, rest),
            );
            match step {
                Ok((end, _)) => at = end,
                Err(error) if is_first => return Err(error),
                Err(_) => break,
            }
        }
        Ok((at.min(range.end) - offset) as usize)
    }

    /// Moves a stuffed inode's data into a block, and returns the changed inode. The block goes into the write-behind
    /// queue, where the write that follows finds it. Writing it to the device and reading it back would cost two waits.
    fn unstuff_into_queue(&self, owner: Owner, stuffed: &Dinode) -> Result<Dinode, IoError> {
        let number = stuffed.inum.address;
        let unstuff = |transaction: &mut Transaction<'_>| {
            let mut dinode = inode(transaction, number)?;
            let address = file::unstuff(transaction, &mut dinode)?;
            let block = address.and_then(|it| transaction.take_ordered(it));
            Ok((dinode, address.zip(block)))
        };
        let (dinode, _) =
            self.change_after(owner, stuffed.goal_data, true, unstuff, |(_, moved)| {
                let Some((address, block)) = moved else {
                    return Ok(());
                };
                self.volume.queue_at(
                    GlockName::inode(number),
                    address << self.block_shift(),
                    block,
                )
            })?;
        Ok(dinode)
    }

    /// Surrounds `data` with the rest of its first and last block.
    fn pad(&self, dinode: &Dinode, range: &Range<u64>, data: &[u8]) -> Result<Buffer, IoError> {
        let (whole, block) = (self.whole_blocks(range), 1 << self.block_shift());
        let skip = (range.start - whole.start) as usize;
        let last = (whole.end - whole.start) as usize - block;
        let mut buffer = Buffer::new(last + block);
        if skip > 0 && last > 0 {
            self.read_blocks(dinode, whole.start, &mut buffer[..block])?;
        }
        if range.end < whole.end || last == 0 {
            self.read_blocks(
                dinode,
                whole.start + last as u64,
                &mut buffer[last..][..block],
            )?;
        }
        buffer[skip..][..data.len()].copy_from_slice(data);
        Ok(buffer)
    }
}

pub(super) const fn pages(bytes: &Range<u64>) -> Range<usize> {
    bytes.start as usize / PAGE_BYTES..(bytes.end as usize).div_ceil(PAGE_BYTES)
}
