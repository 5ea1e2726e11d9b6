//! Direct I/O of a FUSE mount at any depth. Reads and overwrites hold the file's glock (cluster lock) in DF, the state
//! that any number of tasks and nodes can share. A write that needs new blocks holds EX, but only while it allocates.
//! If the node has the glock cached in EX, none of them holds it during its transfer (`volume/behind.rs`).
//!
//! The functions that begin with `try` prepare a transfer for which no thread waits. They give up if the glock or the
//! file's block map is not cached.

use std::ops::Range;

use dlm_locks::glocks::Holder;
use dlm_locks::{HolderFlags, Owner, State};
use fs_core::gfs2::disk::{Dinode, DinodeFlags, FileType, Time};
use fs_core::gfs2::{Blocks, Error, inode};

use super::Filesystem;
use super::attributes::has_capabilities;
use super::through::pages;
use crate::filesystem::cache::CachedInode;
use crate::filesystem::error::IoError;
use crate::filesystem::volume::{Buffer, CachedOnly, Transfer, is_plain, now, segments};

/// The data of a write that has allocated blocks, in the write-behind queue.
pub(crate) struct Queued {
    /// `None` if no single transfer can take them now, so that the caller has to drain the queue.
    pub(crate) transfer: Option<Transfer>,
}

impl Filesystem {
    /// Reads `len` bytes, or fewer at the end of the file, concurrently with [`Self::overwrite`].
    pub(crate) fn read_direct(
        &self,
        owner: Owner,
        cached: &CachedInode,
        offset: u64,
        len: usize,
    ) -> Result<Buffer, IoError> {
        let holder = self.hold_with(owner, cached.number(), State::Df, HolderFlags::ANY)?;
        let (dinode, range) = (self.regular(cached.number())?, offset..offset + len as u64);
        if !is_plain(&dinode) || range.end > dinode.size || !self.is_aligned(&range) {
            return self.read_held(cached, offset, len, Buffer::copy_of);
        }
        cached.write_back(pages(&range))?;
        let found = self
            .volume
            .segments(&dinode, range)
            .map_err(|error| self.log_damage(error))?;
        let mut data = Buffer::new(len);
        self.volume.read_direct(holder, &found, &mut data)?;
        Ok(data)
    }

    /// Writes to the device under DF. Returns false, and does nothing, if the write would have to change the inode.
    pub(crate) fn overwrite(
        &self,
        owner: Owner,
        cached: &CachedInode,
        offset: u64,
        data: &Buffer,
    ) -> Result<bool, IoError> {
        let holder = self.hold(owner, cached.number(), State::Df)?;
        let (dinode, range) = (self.regular(cached.number())?, range_of(offset, data));
        self.volume.writable()?;
        let is_ordinary = is_ordinary(&*self.volume, &dinode);
        let is_ordinary = is_ordinary.map_err(|error| self.log_damage(error))?;
        let Some(sets_time) = sets_time(&holder, &dinode) else {
            return Ok(false);
        };
        if !is_ordinary || !self.is_aligned(&range) || !self.is_in_place(&dinode, range.clone())? {
            return Ok(false);
        }
        cached.clear(pages(&range))?;
        let found = self
            .volume
            .segments(&dinode, range)
            .map_err(|error| self.log_damage(error))?;
        if sets_time {
            cached.touch(now());
        }
        self.volume
            .write_direct(holder, &found, data)
            .map_err(|error| self.withdraw(&error))?;
        Ok(true)
    }

    /// Prepares a read that fills `buffer`.
    pub(crate) fn try_read(
        &self,
        cached: &CachedInode,
        offset: u64,
        buffer: &Buffer,
    ) -> Option<Transfer> {
        let (holder, dinode) = self.try_hold(Owner(0), cached, State::Df, HolderFlags::ANY)?;
        let at = self.place_of(&dinode, range_of(offset, buffer))?;
        self.volume.try_read(holder, at, buffer.raw())
    }

    /// Prepares what [`Self::overwrite`] does.
    pub(crate) fn try_overwrite(
        &self,
        cached: &CachedInode,
        offset: u64,
        data: &Buffer,
    ) -> Option<Transfer> {
        let (holder, dinode) = self.try_hold(Owner(0), cached, State::Df, HolderFlags::empty())?;
        let at = self.place_of(&dinode, range_of(offset, data))?;
        is_ordinary(&CachedOnly(&self.volume), &dinode)
            .ok()?
            .then_some(())?;
        if sets_time(&holder, &dinode)? {
            cached.touch(now());
        }
        self.volume.try_overwrite(holder, at, data.raw())
    }

    /// Allocates the missing blocks of a write, and puts its data into the write-behind queue. Returns `None` if it has
    /// not queued all of them.
    ///
    /// The allocation can wait, as for a resource group or for room in the journal.
    pub(crate) fn try_allocating_write(
        &self,
        owner: Owner,
        cached: &CachedInode,
        offset: u64,
        data: &Buffer,
    ) -> Option<Queued> {
        let range = range_of(offset, data);
        (range.start | range.end)
            .is_multiple_of(1 << self.block_shift())
            .then_some(())?;
        let (_holder, dinode) = self.try_hold(owner, cached, State::Ex, HolderFlags::empty())?;
        is_ordinary(&CachedOnly(&self.volume), &dinode)
            .ok()?
            .then_some(())?;
        let found = segments(&CachedOnly(&self.volume), &dinode, range.clone()).ok()?;
        found.iter().find(|segment| segment.at.is_none())?;
        let written = self.write_at(owner, cached, &dinode, offset, data, false);
        (written.ok()? == data.len()).then_some(())?;
        let transfer = || {
            let dinode = inode(&CachedOnly(&self.volume), cached.number()).ok()?;
            (self.volume).try_write_queued(self.place_of(&dinode, range)?, data.len())
        };
        Some(Queued {
            transfer: transfer(),
        })
    }

    /// Takes the glock of a regular file whose data lie in blocks of their own, and not in the node's page cache.
    fn try_hold(
        &self,
        owner: Owner,
        cached: &CachedInode,
        state: State,
        flags: HolderFlags,
    ) -> Option<(Holder, Dinode)> {
        let (number, flags) = (cached.number(), flags | HolderFlags::NOBLOCK);
        let holder = self.hold_with(owner, number, state, flags).ok()?;
        let dinode = inode(&CachedOnly(&self.volume), number).ok()?;
        let is_regular = dinode.file_type() == Some(FileType::Regular);
        (is_regular && is_plain(&dinode) && cached.resident() == 0).then_some((holder, dinode))
    }

    /// Returns where these bytes of a file lie on the device, if one transfer can reach them all.
    fn place_of(&self, dinode: &Dinode, range: Range<u64>) -> Option<u64> {
        (range.end <= dinode.size && self.is_aligned(&range)).then_some(())?;
        match &self.volume.cached_segments(dinode, range).ok()?[..] {
            [only] => only.at,
            _ => None,
        }
    }

    fn is_aligned(&self, range: &Range<u64>) -> bool {
        (range.start | range.end).is_multiple_of(self.volume.store().alignment() as u64)
    }
}

fn range_of(offset: u64, data: &[u8]) -> Range<u64> {
    offset..offset + data.len() as u64
}

/// Returns whether a write to this file is allowed, needs no sync, and takes no privilege from it.
fn is_ordinary(blocks: &dyn Blocks, dinode: &Dinode) -> Result<bool, Error> {
    let flags = DinodeFlags::IMMUTABLE | DinodeFlags::APPEND_ONLY | DinodeFlags::SYNC;
    let is_special =
        dinode.flags.intersects(flags) || dinode.mode & (libc::S_ISUID | libc::S_ISGID) != 0;
    Ok(!is_special && !has_capabilities(blocks, dinode)?)
}

/// Returns whether an overwrite sets the modification time, which needs EX. With only DF, it leaves a time alone that
/// is at most a second off. `None` means that the write has to take EX.
fn sets_time(holder: &Holder, dinode: &Dinode) -> Option<bool> {
    const SECOND: u32 = 1_000_000_000;
    let nanos =
        |time: Time| i128::from(time.seconds) * i128::from(SECOND) + i128::from(time.nanoseconds);
    let time = now();
    let sets_time = holder.cached_state() == State::Ex && dinode.modified <= time;
    (sets_time || nanos(dinode.modified).abs_diff(nanos(time)) < SECOND.into()).then_some(sets_time)
}
