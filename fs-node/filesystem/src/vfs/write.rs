//! Writes to regular files. Stuffed data (stored in the inode's block) and journaled data go through the journal. Other
//! data goes through the node's page cache, or directly to the device.
//!
//! A page becomes dirty only once its disk block is known, and block maps change atomically. Otherwise data that one
//! task writes during another task's commit might never reach the volume.

use std::ops::Range;

use dlm_locks::{GlockName, Owner, State};
use fs_core::gfs2::disk::{Dinode, DinodeFlags, FileType};
use fs_core::gfs2::{Error, Transaction, file, inode};
use fs_core::limits::PAGE_BYTES;

use super::Filesystem;
use super::flags::check_writable;
use super::truncating::beside_truncation;
use crate::cache::{CACHED_BYTES_MAX, CachedInode};
use crate::error::IoError;

/// Where a write begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WritePosition {
    /// At this byte.
    At(u64),
    /// At the end of the file, including other nodes' appends.
    End,
}

/// The kind of write that the kernel sends to a FUSE mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteKind {
    Buffered,
    /// The device has the data when the write returns.
    Direct,
    /// The write returns as if an `fsync` had followed it.
    Durable,
    /// Write-back of mapped pages. It never grows the file, and neither a quota nor inode flags that were set after the
    /// stores forbid it.
    WriteBack,
}

impl WritePosition {
    /// Checks that the file allows a write of `len` bytes here, and returns its offset.
    fn check(self, dinode: &Dinode, len: usize) -> Result<u64, Error> {
        let offset = match self {
            Self::At(offset) => offset,
            Self::End => dinode.size,
        };
        check_writable(dinode, offset)?;
        match offset.saturating_add(len as u64) <= i64::MAX as u64 {
            true => Ok(offset),
            false => Err(Error::TooLarge),
        }
    }
}

impl Filesystem {
    /// Writes `data` to a regular file, atomically with respect to readers. Returns the bytes written: a full volume
    /// gives a short count, or an error if no byte fits.
    pub(crate) fn write_bytes(
        &self,
        owner: Owner,
        cached: &CachedInode,
        place: WritePosition,
        data: &[u8],
    ) -> Result<usize, IoError> {
        let _holder = self.hold(owner, cached.number(), State::Ex)?;
        self.write_under_lock(owner, cached, place, data)
    }

    /// Works like [`Self::write_bytes`], for a caller that already holds the file's glock in EX.
    pub(crate) fn write_under_lock(
        &self,
        owner: Owner,
        cached: &CachedInode,
        place: WritePosition,
        data: &[u8],
    ) -> Result<usize, IoError> {
        let dinode = self.regular(cached.number())?;
        let offset = place.check(&dinode, data.len())?;
        self.write_at(
            owner,
            cached,
            &dinode,
            offset,
            data,
            offset < CACHED_BYTES_MAX,
        )
    }

    /// Works like [`Self::write_bytes`], but bypasses the node's page cache. Returns the byte range written.
    pub fn write_from_kernel(
        &self,
        owner: Owner,
        cached: &CachedInode,
        place: WritePosition,
        data: &[u8],
        how: WriteKind,
    ) -> Result<Range<u64>, IoError> {
        let number = cached.number();
        let holder = self.hold(owner, number, State::Ex)?;
        let dinode = self.regular(number)?;
        let (offset, wanted) = match (how, place) {
            (WriteKind::WriteBack, WritePosition::At(offset)) => (
                offset,
                data.len().min(dinode.size.saturating_sub(offset) as usize),
            ),
            _ => (place.check(&dinode, data.len())?, data.len()),
        };
        // A write removes the file's capabilities. Stores through a mapping do not, as on local filesystems.
        if how != WriteKind::WriteBack && wanted > 0 {
            self.drop_capabilities(owner, &dinode)?;
        }
        let write = || self.write_at(owner, cached, &dinode, offset, &data[..wanted], false);
        let written = match how {
            WriteKind::WriteBack => self.groups.reserve.for_write_back(owner, write)?,
            _ => write()?,
        };
        let is_journaled = self.is_journaled(&dinode, offset + written as u64);
        // Release the glock before waiting for the device, so that other tasks can run. A demotion waits for the device
        // itself.
        drop(holder);
        let (glock, is_direct) = (GlockName::inode(number), how == WriteKind::Direct);
        if how == WriteKind::Durable {
            self.sync_file(owner, number)?;
        } else if dinode.flags.contains(DinodeFlags::SYNC) || is_direct && is_journaled {
            self.sync_changes(number)?;
        } else if is_direct {
            self.volume
                .drain(glock)
                .map_err(|error| self.withdraw(&error))?;
        }
        // The part of a page beyond the end of the file counts as written.
        let done = if written == wanted {
            data.len()
        } else {
            written
        };
        Ok(offset..offset + done as u64)
    }

    /// Writes the rest of a write-back that has stopped at `offset`. After a lack of space, later pages may still have
    /// their blocks, so this writes those pages before it returns the error.
    pub fn finish_write_back(
        &self,
        owner: Owner,
        cached: &CachedInode,
        offset: u64,
        data: &[u8],
    ) -> Result<(), IoError> {
        let mut result = Ok(());
        for (at, page) in (offset..).step_by(PAGE_BYTES).zip(data.chunks(PAGE_BYTES)) {
            let holder = self.hold(owner, cached.number(), State::Ex)?;
            let dinode = self.regular(cached.number())?;
            let has_holes = self.hole_bytes(&dinode, at..at + page.len() as u64)? > 0;
            drop(holder);
            if result.is_err() && has_holes {
                continue;
            }
            let place = WritePosition::At(at);
            match self.write_from_kernel(owner, cached, place, page, WriteKind::WriteBack) {
                Ok(written) if written.end == at + page.len() as u64 => {}
                Ok(_) => result = Err(Error::NoSpace.into()),
                Err(error @ IoError::Filesystem(Error::NoSpace | Error::QuotaExceeded)) => {
                    result = Err(error);
                }
                Err(error) => return Err(error),
            }
        }
        result
    }

    /// Makes an inode's transactions and its queued data durable. That needs no glock: a node that has released the
    /// glock has written both.
    pub fn sync_changes(&self, number: u64) -> Result<(), IoError> {
        let synced = self.volume.sync(GlockName::inode(number));
        synced.map_err(|error| self.withdraw(&error))
    }

    /// Checks whether a write up to byte `end` goes through the journal.
    fn is_journaled(&self, dinode: &Dinode, end: u64) -> bool {
        let stays = self.volume.superblock().geometry.stuffed_bytes() as u64;
        dinode.is_stuffed() && end <= stays || dinode.flags.contains(DinodeFlags::JDATA)
    }

    /// Writes through the journal if the data need that. Otherwise writes into the page cache if `caches` is set, and
    /// else to the device. The caller holds EX. Returns the bytes written.
    pub(super) fn write_at(
        &self,
        owner: Owner,
        cached: &CachedInode,
        dinode: &Dinode,
        offset: u64,
        data: &[u8],
        caches: bool,
    ) -> Result<usize, IoError> {
        self.volume.writable()?;
        if data.is_empty() {
            return Ok(0);
        }
        let end = offset + data.len() as u64;
        self.free_before(owner, dinode, end)?;
        if offset > dinode.size {
            // A store into a mapping of the last page may have left data past EOF.
            cached.cut(dinode.size as usize);
            // Zero the gap between the old end and the write's first block. The write itself pads that block.
            let shift = self.block_shift();
            self.zero_tail(owner, cached, dinode, offset >> shift << shift)?;
        }
        let written = match self.is_journaled(dinode, end) {
            true => self.write_journaled(owner, cached, offset, data)?,
            false if caches => self.write_pages(owner, cached, dinode, offset, data)?,
            false => self.write_through(owner, cached, offset, data)?,
        };
        if end > dinode.size {
            // Mapped pages past the old EOF were set to fail on access. Let them fault again.
            cached.clear_refusals();
        }
        Ok(written)
    }

    /// Reads an inode and checks that it is a regular file. The caller holds its glock.
    pub(crate) fn regular(&self, number: u64) -> Result<Dinode, IoError> {
        let dinode = self.inode_for(Owner(0), number)?;
        match dinode.file_type() {
            Some(FileType::Regular) => Ok(dinode),
            Some(FileType::Directory) => Err(IoError::Filesystem(Error::IsDirectory)),
            _ => Err(IoError::Filesystem(Error::Invalid)),
        }
    }

    /// Writes stuffed or journaled data, and updates the page cache at the same moment. Returns the bytes written, and
    /// fails only if there were none.
    pub(super) fn write_journaled(
        &self,
        owner: Owner,
        cached: &CachedInode,
        offset: u64,
        data: &[u8],
    ) -> Result<usize, IoError> {
        let mut done = 0;
        while done < data.len() {
            let at = offset + done as u64;
            let (number, since) = (cached.number(), cached.write_backs());
            let write = |transaction: &mut Transaction<'_>| {
                let mut dinode = inode(transaction, number)?;
                beside_truncation(
                    transaction,
                    &mut dinode,
                    offset + data.len() as u64,
                    |transaction, dinode| file::write(transaction, dinode, at, &data[done..]),
                )
            };
            let update =
                |&bytes: &usize| cached.update(at as usize, &data[done..done + bytes], since);
            match self.change_data(owner, number, None, write, update) {
                Ok(bytes) => done += bytes,
                Err(error) if done == 0 => return Err(error),
                Err(_) => break,
            }
        }
        Ok(done)
    }

    /// Writes unjournaled data into pages, which become dirty once their blocks are allocated. Returns the bytes
    /// written, and fails only if there were none.
    fn write_pages(
        &self,
        owner: Owner,
        cached: &CachedInode,
        dinode: &Dinode,
        offset: u64,
        data: &[u8],
    ) -> Result<usize, IoError> {
        let (start, end) = (offset as usize, offset as usize + data.len());
        let run = start / PAGE_BYTES..end.div_ceil(PAGE_BYTES);
        cached.hold_pages(run.clone(), &overwritten(start..end, dinode.size as usize))?;
        let fill = |bytes: Range<u64>| {
            let (from, to) = (bytes.start as usize, bytes.end as usize);
            cached.copy_into_held(from, &data[from - start..to - start]);
            cached.dirty_pages(from / PAGE_BYTES..to.div_ceil(PAGE_BYTES));
        };
        let range = offset..end as u64;
        let grows = range.end > dinode.size;
        let placed = if grows {
            Ok(false)
        } else {
            self.is_in_place(dinode, range.clone())
        };
        let written = placed.and_then(|placed| {
            if !placed {
                return self.allocate_range(owner, dinode, range.clone(), range.end, fill);
            }
            fill(range.clone());
            cached.touch(crate::volume::now());
            Ok(range.end)
        });
        cached.release_pages(run);
        Ok((written? - offset) as usize)
    }

    /// Returns whether the bytes `range` can be overwritten in place: their blocks are allocated and not journaled.
    pub(super) fn is_in_place(&self, dinode: &Dinode, range: Range<u64>) -> Result<bool, IoError> {
        let there = self.volume.is_writable_in_place(dinode, range);
        there.map_err(|error| self.log_damage(error))
    }
}

/// Returns the pages that need no read before a write of `range`: each of their bytes is overwritten or lies beyond
/// `size`.
fn overwritten(range: Range<usize>, size: usize) -> Range<usize> {
    let first = range.start.div_ceil(PAGE_BYTES);
    let last = match range.end >= size {
        true => range.end.div_ceil(PAGE_BYTES),
        false => range.end / PAGE_BYTES,
    };
    first.min(last)..last
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_partly_overwritten_pages_are_read() {
        assert_eq!(overwritten(0..4096, 10_000), 0..1);
        assert_eq!(overwritten(1..4096, 10_000), 1..1);
        assert_eq!(overwritten(0..4097, 10_000), 0..1);
        assert_eq!(overwritten(0..4097, 4097), 0..2);
        assert_eq!(overwritten(100..200, 10_000), 0..0);
    }
}
