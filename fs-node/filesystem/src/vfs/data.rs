//! The filesystem operations `setattr` (with truncation), `lseek` for holes and data, and `fsync`.
//! `number` is always an inode number, and `owner` is the task that takes the glocks (cluster locks).

use std::ops::Range;
use std::time::Instant;

use dlm_locks::{GlockName, HolderFlags, Owner, State};
use fs_core::gfs2::disk::{Dinode, DinodeFlags, FileType, LogFlags, Time};
use fs_core::gfs2::{Error, Progress, Transaction, file, inode};

use super::flags::check_changeable;
use super::{Filesystem, STEP_TIME, acl, for_one_step};
use crate::cache::ALL;
use crate::error::IoError;

/// Changes to an inode's attributes. `None` leaves that attribute unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SetAttributes {
    /// The lower twelve bits of the mode.
    pub permissions: Option<u32>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    /// The length of a regular file.
    pub size: Option<u64>,
    /// The access time.
    pub accessed: Option<Time>,
    /// The modification time.
    pub modified: Option<Time>,
}

impl Filesystem {
    /// Changes an inode's attributes, starting with its size. After a large truncation, the inode still has the flag
    /// `TRUNCATING`, and [`Self::resume_truncation`] frees the rest of its blocks.
    ///
    /// # Errors
    /// [`Error::NotPermitted`], [`Error::TooLarge`], [`Error::IsDirectory`], or a volume or lock error.
    pub fn set_attributes(
        &self,
        owner: Owner,
        number: u64,
        set: &SetAttributes,
    ) -> Result<Dinode, IoError> {
        let cached = self.open_inode(number)?;
        let _holder = self.hold_to_change(owner, number)?;
        let dinode = self.inode_for(owner, number)?;
        if dinode.flags.contains(DinodeFlags::IMMUTABLE) {
            return Err(IoError::Filesystem(Error::NotPermitted));
        }
        if set.permissions.or(set.uid).or(set.gid).is_some() {
            check_changeable(&dinode)?;
        }
        if let Some(size) = set.size {
            self.resize(owner, number, size)?;
        }
        let pending_time = *cached.pending_time();
        let dinode = self.change(owner, number, |transaction| {
            let mut dinode = inode(transaction, number)?;
            if let Some(permissions) = set.permissions {
                dinode.mode = dinode.mode & !0o7777 | permissions & 0o7777;
                acl::follow_mode(transaction, &mut dinode)?;
            }
            dinode.uid = set.uid.unwrap_or(dinode.uid);
            dinode.gid = set.gid.unwrap_or(dinode.gid);
            dinode.accessed = set.accessed.unwrap_or(dinode.accessed);
            let modified = pending_time.map_or(dinode.modified, |time| dinode.modified.max(time));
            dinode.modified = set.modified.unwrap_or(modified);
            dinode.changed = transaction.now();
            transaction.put_inode(&dinode)?;
            Ok(dinode)
        })?;
        // The modification time that was pending in memory has been written or overridden.
        *cached.pending_time() = None;
        Ok(dinode)
    }

    /// Sets a file's size. The caller holds EX.
    fn resize(&self, owner: Owner, number: u64, size: u64) -> Result<(), IoError> {
        let dinode = self.regular(number)?;
        check_changeable(&dinode)?;
        self.volume.writable()?;
        if size > i64::MAX as u64 {
            return Err(IoError::Filesystem(Error::TooLarge));
        }
        self.drop_capabilities(owner, &dinode)?;
        let cached = self.open_inode(number)?;
        // Zero everything beyond the smaller of the two sizes, in the cache and, after write-back, on the volume.
        let kept = size.min(dinode.size);
        self.zero_rest(owner, number, kept)?;
        let end = usize::try_from(kept).unwrap_or(usize::MAX);
        if self.volume.log().has_uncommitted(GlockName::inode(number)) {
            // A commit may still assign these pages' blocks to the file, and the node may crash before the truncation
            // commits.
            cached.write_back(end / fs_core::limits::PAGE_BYTES..ALL.end)?;
        }
        cached.cut(end);
        self.zero_tail(owner, &cached, &dinode, size)?;
        // The zeros must reach the volume before the new size does.
        let data_of = Some(number).filter(|_| crate::volume::is_plain(&dinode));
        let truncate = |transaction: &mut Transaction<'_>| {
            let mut dinode = inode(transaction, number)?;
            if size == dinode.size && !dinode.is_stuffed() {
                // The flag causes the blocks that were allocated past EOF to be freed.
                dinode.flags.insert(DinodeFlags::TRUNCATING);
            }
            Ok(file::truncate(transaction, &mut dinode, size)?.progress)
        };
        // A journaled last block is zeroed through the journal.
        let since = cached.write_backs();
        let last = kept as usize / fs_core::limits::PAGE_BYTES;
        let cut = |_: &Progress| {
            if data_of.is_none() {
                cached.bypassed(last, since);
            }
        };
        let step = || self.change_data(owner, dinode.goal_data, data_of, truncate, cut);
        // A file grows only after an earlier truncation has ended.
        while for_one_step(step)? == Progress::More && size > dinode.size {}
        cached.clear_refusals();
        Ok(())
    }

    /// Zeroes the rest of the block that contains `end`, which the kernel's gfs2 would expose if it grew the file.
    fn zero_rest(&self, owner: Owner, number: u64, end: u64) -> Result<(), IoError> {
        let block = 1 << self.block_shift();
        let dinode = self.inode(number)?;
        let last = end.next_multiple_of(block).min(dinode.size);
        if !crate::volume::is_plain(&dinode) || end >= last {
            return Ok(());
        }
        // These zeros are wrong unless the truncation follows.
        self.note_change(owner);
        self.write_zeros(owner, number, end..last)
    }

    pub(super) fn write_zeros(
        &self,
        owner: Owner,
        number: u64,
        range: Range<u64>,
    ) -> Result<(), IoError> {
        let cached = self.open_inode(number)?;
        let dinode = self.inode(number)?;
        if !self.is_in_place(&dinode, range.clone())? {
            // A hole already reads as zeros.
            return Ok(());
        }
        let zeros = vec![0; (range.end - range.start) as usize];
        let mut done = 0;
        while done < zeros.len() {
            done +=
                self.write_through(owner, &cached, range.start + done as u64, &zeros[done..])?;
        }
        Ok(())
    }

    /// Finds the first byte of data, or of a hole, at or after `offset`. EOF counts as a hole. Between its steps, the
    /// search releases the glock and checks whether its program `is_killed`.
    pub fn seek(
        &self,
        owner: Owner,
        number: u64,
        offset: u64,
        hole: bool,
        is_killed: impl Fn() -> bool,
    ) -> Result<Option<u64>, IoError> {
        let (shift, mut at) = (self.block_shift(), offset);
        loop {
            // Direct I/O need not stop for this.
            let _holder = self.hold_with(owner, number, State::Sh, HolderFlags::ANY)?;
            let (dinode, since) = (self.regular(number)?, Instant::now());
            if dinode.is_stuffed() {
                return Ok((offset < dinode.size).then_some(if hole {
                    dinode.size
                } else {
                    offset
                }));
            }
            let end = dinode.size.div_ceil(1 << shift);
            loop {
                if at >= dinode.size {
                    return Ok((hole && offset < dinode.size).then_some(dinode.size));
                }
                let extent = self
                    .volume
                    .extent(&dinode, at >> shift, end - (at >> shift));
                let extent = extent.map_err(|error| self.log_damage(error))?;
                if extent.address.is_none() == hole {
                    return Ok(Some(at));
                }
                at = extent.blocks.end.min(end) << shift;
                if since.elapsed() > STEP_TIME {
                    break;
                }
            }
            if is_killed() {
                return Err(IoError::Interrupted);
            }
        }
    }

    /// Makes the contents and metadata of a file or directory durable, except for a modification time that an overwrite
    /// has changed only within the same second. This exception halves the device writes of a database's commit.
    pub fn sync_file(&self, owner: Owner, number: u64) -> Result<(), IoError> {
        self.sync_inode(owner, number, false)
    }

    /// Works like [`Self::sync_file`], but always makes the modification time durable if `is_exact`.
    pub fn sync_inode(&self, owner: Owner, number: u64, is_exact: bool) -> Result<(), IoError> {
        let cached = self.open_inode(number)?;
        // Direct I/O on other nodes need not stop for this.
        let _holder = self.hold_with(owner, number, State::Sh, HolderFlags::ANY)?;
        let written = cached.write_back(ALL);
        written.map_err(|error| self.withdraw(&error))?;
        let pending_time = *cached.pending_time();
        if let Some(time) = pending_time
            && (is_exact || time.seconds != self.inode(number)?.modified.seconds)
            && self.glocks.cached(GlockName::inode(number)) == State::Ex
        {
            let flushed = cached.flush_time();
            flushed.map_err(|error| self.withdraw(&error))?;
        }
        self.sync_changes(number)
    }

    /// Commits all completed operations by flushing the journal.
    pub fn commit(&self) -> Result<(), IoError> {
        let flushed = self.volume.log().flush(&self.volume, LogFlags::NORMAL);
        flushed.map_err(|error| self.withdraw(&error))
    }

    /// Works like [`Self::commit`], and makes overwritten data durable too, which no transaction covers. Dirty pages in
    /// the node's own page cache are not written, but a FUSE mount has none. An idle node does no I/O.
    pub(crate) fn commit_with_data(&self) -> Result<(), IoError> {
        self.commit()?;
        let flushed = self.volume.flush_if_written();
        flushed.map_err(|error| self.withdraw(&error))
    }

    /// Makes all of this node's changes durable, including dirty pages.
    pub(crate) fn sync_all(&self) -> Result<(), IoError> {
        let written = self.cache.sync_all();
        let flushed = written.and_then(|()| {
            self.volume.log().flush(&self.volume, LogFlags::SYNC)?;
            self.volume.store().flush()
        });
        flushed.map_err(|error| self.withdraw(&error))
    }

    /// Checks that the inode exists and is a regular file.
    pub(crate) fn check_mappable(&self, number: u64) -> Result<(), IoError> {
        let _holder = self.hold(Owner(0), number, State::Sh)?;
        match self.inode(number)?.file_type() {
            Some(FileType::Regular) => Ok(()),
            Some(FileType::Directory) => Err(IoError::Filesystem(Error::IsDirectory)),
            _ => Err(IoError::Filesystem(Error::Invalid)),
        }
    }
}
