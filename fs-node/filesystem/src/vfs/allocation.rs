//! Preallocates a file's blocks, as `fallocate` does. That can take minutes, so it runs in *steps*, between which other
//! tasks and nodes can have the file's glock (cluster lock). The first steps only find out whether the request fits.

use std::io;
use std::ops::Range;
use std::time::Instant;

use dlm_locks::{GlockName, Owner, State};
use fs_core::gfs2::disk::Dinode;
use fs_core::gfs2::{Error, Progress, Transaction, file};

use super::change::Room;
use super::flags::check_writable;
use super::pages::extend;
use super::{Filesystem, STEP_TIME};
use crate::cache::CachedInode;
use crate::error::IoError;
use crate::volume::is_plain;

/// A step continues while fewer than this many bytes remain, so a small request is atomic.
const REST_BYTES_MIN: u64 = 4 << 20;

/// A request for zeroed blocks, and its progress.
pub struct Allocation {
    range: Range<u64>,
    /// Whether blocks past the end of the file stay there. Otherwise the file grows over them.
    keeps_size: bool,
    /// The offset at which the current stage continues.
    at: u64,
    stage: Stage,
}

enum Stage {
    /// Counting the missing blocks. The value is the number found so far.
    Counting(u64),
    Fitting(Room),
    /// Allocating blocks. The value is the file's size after the last step.
    Allocating(u64),
}

impl Allocation {
    pub const fn new(range: Range<u64>, keeps_size: bool) -> Self {
        Self {
            at: range.start,
            range,
            keeps_size,
            stage: Stage::Counting(0),
        }
    }

    fn must_pause(&self, since: Instant) -> bool {
        self.range.end.saturating_sub(self.at) > REST_BYTES_MIN && since.elapsed() > STEP_TIME
    }
}

impl Filesystem {
    /// Takes an allocation's next step.
    ///
    /// # Errors
    /// [`Error::NoSpace`], after a partial allocation only if others have taken the space meanwhile. Others as
    /// [`Self::set_attributes`].
    pub fn allocate(
        &self,
        owner: Owner,
        number: u64,
        work: &mut Allocation,
    ) -> Result<Progress, IoError> {
        if work.range.is_empty() {
            return Err(Error::Invalid.into());
        }
        let cached = self.open_inode(number)?;
        let holder = self.hold(owner, number, State::Ex)?;
        let (mut dinode, since) = (self.regular(number)?, Instant::now());
        check_writable(&dinode, dinode.size)?;
        if work.range.end > i64::MAX as u64 {
            return Err(Error::TooLarge.into());
        }
        self.volume.writable()?;
        if let Stage::Counting(missing) = work.stage {
            self.count_missing(&dinode, work, missing)?;
        }
        match &mut work.stage {
            Stage::Counting(_) => return Ok(Progress::More),
            Stage::Fitting(room) => {
                if self.check_room(owner, room)? == Progress::More {
                    return Ok(Progress::More);
                }
                work.at = work.range.start;
            }
            // A truncation has undone the earlier steps.
            Stage::Allocating(size) if dinode.size < *size => work.at = work.range.start,
            Stage::Allocating(_) => {}
        }
        let until = if work.keeps_size { 0 } else { work.range.end };
        if self.prepare_held(owner, (&holder, &cached), &dinode, until)? == Progress::More {
            work.stage = Stage::Allocating(dinode.size);
            return Ok(Progress::More);
        }
        self.drop_capabilities(owner, &dinode)?;
        let progress = loop {
            dinode = self.allocate_piece(owner, &cached, &dinode, work)?;
            if work.at >= work.range.end {
                break Progress::Done;
            } else if work.must_pause(since) {
                break Progress::More;
            }
        };
        work.stage = Stage::Allocating(dinode.size);
        let drained = self.volume.drain(GlockName::inode(number));
        drained.map_err(|error| self.withdraw(&error))?;
        Ok(progress)
    }

    /// Continues to count the blocks that the range lacks.
    fn count_missing(
        &self,
        dinode: &Dinode,
        work: &mut Allocation,
        mut missing: u64,
    ) -> Result<(), IoError> {
        let (shift, since) = (self.block_shift(), Instant::now());
        let blocks = work.at >> shift..work.range.end.div_ceil(1 << shift);
        if dinode.is_stuffed() {
            missing += blocks.end - blocks.start;
        }
        for extent in file::extents(&*self.volume, dinode, blocks) {
            let extent = extent.map_err(|error| self.log_damage(error))?;
            missing += extent.address.map_or_else(|| extent.length(), |_| 0);
            (work.at, work.stage) = (extent.blocks.end << shift, Stage::Counting(missing));
            if work.must_pause(since) {
                return Ok(());
            }
        }
        let pointers = self.volume.superblock().geometry.indirect_pointers() as u64;
        work.stage = Stage::Fitting(self.room_for(missing + missing / pointers, dinode.goal_data));
        Ok(())
    }

    /// Allocates as many blocks as fit into one transaction and as the device can zero in a short time. This bounds how
    /// long their resource group stays locked. Returns the changed inode.
    fn allocate_piece(
        &self,
        owner: Owner,
        cached: &CachedInode,
        dinode: &Dinode,
        work: &mut Allocation,
    ) -> Result<Dinode, IoError> {
        let (number, at) = (cached.number(), work.at);
        let end = (work.range.end).min((at + 1).next_multiple_of(self.volume.piece_bytes()));
        let size = if work.keeps_size { 0 } else { end };
        if size > dinode.size {
            // A store into a mapping of the last page may have left data past EOF.
            cached.cut(dinode.size as usize);
            self.zero_tail(owner, cached, dinode, size)?;
            cached.clear_refusals();
        }
        let place = |transaction: &mut Transaction<'_>| extend(transaction, number, at..end, size);
        let zero = |placed: &_| self.zero_new_blocks(placed);
        let (dinode, placed) = self.change_after(owner, dinode.goal_data, false, place, zero)?;
        work.at = placed.end << self.block_shift();
        Ok(dinode)
    }

    fn zero_new_blocks(&self, (dinode, placed): &(Dinode, file::Allocated)) -> io::Result<()> {
        // The transaction zeroes journaled data.
        let mut new = placed.new.iter().filter(|_| is_plain(dinode));
        new.try_for_each(|extent| {
            let first = extent.address.expect("a new extent has blocks");
            let glock = GlockName::inode(dinode.inum.address);
            self.volume.zero(glock, first..first + extent.length())
        })
    }
}
