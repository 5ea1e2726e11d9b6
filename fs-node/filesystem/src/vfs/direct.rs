//! Direct I/O for the FUSE mount, with any number of requests in flight.
//!
//! If each request held the file's glock in EX during its transfer, a file's requests would run one at a time. So reads
//! and overwrites hold the glock in DF, a state that any number of tasks and nodes can share. A write that needs new
//! blocks holds EX, but only while it allocates them. If the node already has the glock cached in EX, no request holds
//! the glock during its transfer (see `volume/behind.rs`).
//!
//! The functions whose names begin with `try` prepare an asynchronous transfer, for which no thread waits. They return
//! `None` if the glock or the file's block map is not cached.

use std::ops::Range;

use dlm_locks::glocks::Holder;
use dlm_locks::{HolderFlags, Owner, State};
use fs_core::gfs2::disk::{Dinode, DinodeFlags, FileType, Time};
use fs_core::gfs2::{Blocks, Error, inode};

use super::attributes::has_capabilities;
use super::through::pages;
use super::{Filesystem, SHORT_TAIL_BYTES};
use crate::cache::CachedInode;
use crate::error::IoError;
use crate::volume::{Buffer, CachedOnly, Transfer, is_plain, now, segments};

/// The data of a write that has allocated blocks, in the write-behind queue.
pub struct Queued {
    /// `None` if no single transfer can write the data now, so that the caller has to drain the queue.
    pub transfer: Option<Transfer>,
}

impl Filesystem {
    /// Reads `len` bytes, or fewer at the end of the file, concurrently with [`Self::overwrite`].
    pub fn read_direct(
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
    pub fn overwrite(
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
    pub fn try_read(&self, cached: &CachedInode, offset: u64, buffer: &Buffer) -> Option<Transfer> {
        let (holder, dinode) = self.try_hold(Owner(0), cached, State::Df, HolderFlags::ANY)?;
        let at = self.place_of(&dinode, range_of(offset, buffer))?;
        self.volume.try_read(holder, at, buffer.raw())
    }

    /// Prepares the asynchronous form of [`Self::overwrite`].
    pub fn try_overwrite(
        &self,
        cached: &CachedInode,
        offset: u64,
        data: &Buffer,
    ) -> Option<Transfer> {
        let (holder, dinode) = self.try_hold(Owner(0), cached, State::Df, HolderFlags::empty())?;
        let at = self.place_of(&dinode, range_of(offset, data))?;
        if !is_ordinary(&CachedOnly(&self.volume), &dinode).ok()? {
            return None;
        }
        if sets_time(&holder, &dinode)? {
            cached.touch(now());
        }
        self.volume.try_overwrite(holder, at, data.raw())
    }

    /// Allocates the missing blocks of a write, and puts its data into the write-behind queue. Returns `None` if it has
    /// not queued all of the data.
    ///
    /// The allocation may block, for example on a resource group or until the journal has room.
    pub fn try_allocating_write(
        &self,
        owner: Owner,
        cached: &CachedInode,
        offset: u64,
        data: &Buffer,
    ) -> Option<Queued> {
        let range = range_of(offset, data);
        let covers_whole_blocks = (range.start | range.end).is_multiple_of(1 << self.block_shift());
        if !covers_whole_blocks {
            return None;
        }
        let (_holder, dinode) = self.try_hold(owner, cached, State::Ex, HolderFlags::empty())?;
        let may_need_steps = offset > dinode.size + SHORT_TAIL_BYTES;
        if may_need_steps || !is_ordinary(&CachedOnly(&self.volume), &dinode).ok()? {
            return None;
        }
        let found = segments(&CachedOnly(&self.volume), &dinode, range.clone()).ok()?;
        let has_hole = found.iter().any(|segment| segment.at.is_none());
        if !has_hole {
            return None;
        }
        let written = self.write_at(owner, cached, &dinode, offset, data, false);
        if written.ok()? != data.len() {
            return None;
        }
        // The allocation has changed the inode, so read it again.
        let transfer = inode(&CachedOnly(&self.volume), cached.number())
            .ok()
            .and_then(|dinode| self.place_of(&dinode, range))
            .and_then(|at| self.volume.try_write_queued(at, data.len()));
        Some(Queued { transfer })
    }

    /// Takes the glock of a regular file whose data is stored in separate data blocks, and is not in the node's page
    /// cache.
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
        if !is_regular || !is_plain(&dinode) || cached.resident() != 0 {
            return None;
        }
        Some((holder, dinode))
    }

    /// Returns where these bytes of a file lie on the device, if one transfer can reach them all.
    fn place_of(&self, dinode: &Dinode, range: Range<u64>) -> Option<u64> {
        if range.end > dinode.size || !self.is_aligned(&range) {
            return None;
        }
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

/// Returns whether a write to this file is allowed, needs no sync, and need not clear its setuid bit, setgid bit or
/// capabilities.
fn is_ordinary(blocks: &dyn Blocks, dinode: &Dinode) -> Result<bool, Error> {
    let flags = DinodeFlags::IMMUTABLE | DinodeFlags::APPEND_ONLY | DinodeFlags::SYNC;
    let is_special =
        dinode.flags.intersects(flags) || dinode.mode & (libc::S_ISUID | libc::S_ISGID) != 0;
    Ok(!is_special && !has_capabilities(blocks, dinode)?)
}

/// Returns whether an overwrite sets the modification time, which needs EX. With only DF, an overwrite leaves the time
/// unchanged if it is at most a second out of date. `None` means that the write has to take EX.
fn sets_time(holder: &Holder, dinode: &Dinode) -> Option<bool> {
    const SECOND: u32 = 1_000_000_000;
    let nanos =
        |time: Time| i128::from(time.seconds) * i128::from(SECOND) + i128::from(time.nanoseconds);
    let time = now();
    let sets_time = holder.cached_state() == State::Ex && dinode.modified <= time;
    let is_recent = nanos(dinode.modified).abs_diff(nanos(time)) < SECOND.into();
    (sets_time || is_recent).then_some(sets_time)
}
