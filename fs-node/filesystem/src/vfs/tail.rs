//! Zeroes the space past EOF: the rest of a file's last block, and its preallocated blocks.
//!
//! That space can contain stale data. For example:
//!
//! 1. An append writes its data past EOF.
//! 2. The node crashes before the new size is committed, so the file keeps its old size.
//! 3. A later truncation extends the file, which would expose the data of the lost append instead of zeros.
//!
//! So an operation that extends a file over bytes that it does not write must zero those bytes first.
//!
//! Zeroing many preallocated blocks can take minutes. So an extension first zeroes them in *steps*, between which other
//! nodes can have the file's glock, and only then changes the size. The steps change nothing that a program can see.
//!
//! But between two steps, another node may append and crash, which leaves stale data in blocks that are already zeroed.
//! The inode does not show that. The glock's value block does, because the lock servers invalidate it if a node dies
//! with the glock in EX. So the steps put a random *mark* into the value, and start over unless that mark is still
//! there.

use std::ops::Range;
use std::time::Instant;

use dlm_locks::glocks::{GlockValue, Holder};
use dlm_locks::{GlockName, Owner, State};
use fs_core::gfs2::disk::{Dinode, DinodeFlags, FileType};
use fs_core::gfs2::limits::TRANSACTION_BLOCKS_MAX;
use fs_core::gfs2::{Blocks, Progress, file};
use fs_core::limits::PAGE_BYTES;

use super::{Filesystem, STEP_TIME};
use crate::cache::CachedInode;
use crate::error::IoError;
use crate::locked;
use crate::volume::{Buffer, ZEROED_BYTES_MIN, is_plain};

/// An extension zeroes up to this many bytes without steps.
pub const SHORT_TAIL_BYTES: u64 = 4 << 20;

/// The range of the *pieces* in which a step zeroes blocks. A step begins with the shortest piece.
const PIECE_BYTES: Range<u64> = 1 << 20..64 << 20;

/// The mark's place in the value block. gfs2's own fields lie before it.
const MARK: Range<usize> = 16..24;

/// Returns the mark in a glock's value, if the value is valid and has one.
fn mark_in(value: &GlockValue) -> Option<u64> {
    let mark = u64::from_be_bytes(value.bytes[MARK].try_into().expect("eight bytes"));
    Some(mark).filter(|&mark| value.valid && mark != 0)
}

/// Returns the glock's mark, and sets a new mark if there is none. Concurrent extensions share a mark, because they
/// would otherwise make each other start over for ever. Returns `None` if the lockspace has no values.
fn ensure_mark(holder: &Holder) -> Option<u64> {
    let value = holder.value();
    mark_in(&value).or_else(|| {
        let mut bytes = if value.valid {
            value.bytes
        } else {
            GlockValue::NONE.bytes
        };
        let mark = rand::random::<u64>() | 1;
        bytes[MARK].copy_from_slice(&mark.to_be_bytes());
        holder.set_value(bytes).ok().map(|()| mark)
    })
}

impl Filesystem {
    /// Takes the next step before a file is extended over the bytes up to `until`. After [`Progress::Done`], the
    /// extension itself has little left to zero.
    pub fn prepare_extension(
        &self,
        owner: Owner,
        number: u64,
        until: u64,
    ) -> Result<Progress, IoError> {
        if until <= SHORT_TAIL_BYTES {
            return Ok(Progress::Done);
        }
        let cached = self.open_inode(number)?;
        let holder = self.hold(owner, number, State::Ex)?;
        let dinode = self.inode_for(owner, number)?;
        self.prepare_held(owner, (&holder, &cached), &dinode, until)
    }

    /// Works like [`Self::prepare_extension`] for a caller that holds the file in EX.
    pub(super) fn prepare_held(
        &self,
        owner: Owner,
        (holder, cached): (&Holder, &CachedInode),
        dinode: &Dinode,
        until: u64,
    ) -> Result<Progress, IoError> {
        // The blocks that a truncation has left are freed instead.
        let keeps_blocks = dinode.file_type() == Some(FileType::Regular)
            && !dinode.is_stuffed()
            && !dinode.flags.contains(DinodeFlags::TRUNCATING);
        let rest =
            self.first_unzeroed(cached, dinode)..until.min(i64::MAX as u64) >> self.block_shift();
        if !keeps_blocks || self.is_short(&rest) {
            return Ok(Progress::Done);
        }
        self.volume.writable()?;
        let Some(mark) = ensure_mark(holder) else {
            return Ok(Progress::Done);
        };
        let reached = self.zero_for_one_step(owner, dinode, rest.clone())?;
        *locked(&cached.zeroed) = Some((mark, reached));
        Ok(if reached < rest.end {
            Progress::More
        } else {
            Progress::Done
        })
    }

    fn is_short(&self, blocks: &Range<u64>) -> bool {
        blocks.end.saturating_sub(blocks.start) <= SHORT_TAIL_BYTES >> self.block_shift()
    }

    /// Returns the first block past the file's last page. The steps leave that page alone, because a store into a
    /// mapping can change its part past EOF at any time.
    fn past_last_page(&self, dinode: &Dinode) -> u64 {
        dinode.size.next_multiple_of(PAGE_BYTES as u64) >> self.block_shift()
    }

    /// Returns the first block past the file's last page that no step is known to have zeroed. The caller holds EX.
    fn first_unzeroed(&self, cached: &CachedInode, dinode: &Dinode) -> u64 {
        let (first, zeroed) = (self.past_last_page(dinode), *locked(&cached.zeroed));
        let mark_now = || mark_in(&self.glocks.held_value(GlockName::inode(cached.number())));
        match zeroed {
            Some((mark, reached)) if mark_now() == Some(mark) => reached.max(first),
            _ => first,
        }
    }

    /// Zeroes the allocated blocks in a range of the file for the time of one step, and returns how far it has come.
    fn zero_for_one_step(
        &self,
        owner: Owner,
        dinode: &Dinode,
        blocks: Range<u64>,
    ) -> Result<u64, IoError> {
        let (mut at, mut piece, since) = (blocks.start, PIECE_BYTES.start, Instant::now());
        loop {
            let extent = self.volume.extent(dinode, at, blocks.end - at);
            let extent = extent.map_err(|error| self.log_damage(error))?;
            let mut end = extent.blocks.end.min(blocks.end);
            if extent.address.is_some() {
                let began = Instant::now();
                end = end.min(at + (piece >> self.block_shift()));
                self.zero_range(owner, dinode, at..end)?;
                // Queued zeros would take no time now, but would delay the glock's demotion.
                let drained = self.volume.drain(GlockName::inode(dinode.inum.address));
                drained.map_err(|error| self.withdraw(&error))?;
                if began.elapsed() < STEP_TIME / 4 && (end - at) << self.block_shift() == piece {
                    piece = (2 * piece).min(PIECE_BYTES.end);
                }
            }
            at = end;
            if at == blocks.end || since.elapsed() > STEP_TIME {
                return Ok(at);
            }
        }
    }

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
        let last_page = blocks.start..self.past_last_page(dinode).min(blocks.end);
        let mut rest = self.first_unzeroed(cached, dinode).min(blocks.end)..blocks.end;
        if rest.start == last_page.end && self.is_short(&rest) {
            return self.zero_range(owner, dinode, blocks);
        }
        self.zero_range(owner, dinode, last_page)?;
        // Much is left only if the caller could not release the glock between steps.
        while !self.is_short(&rest) {
            self.check_caller(owner)?;
            rest.start = self.zero_for_one_step(owner, dinode, rest.clone())?;
        }
        self.zero_range(owner, dinode, rest)
    }

    /// Zeroes the bytes past EOF in the allocated blocks of a range of the file.
    fn zero_range(&self, owner: Owner, dinode: &Dinode, blocks: Range<u64>) -> Result<(), IoError> {
        let shift = self.block_shift();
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
                let zeroed = self
                    .volume
                    .zero(GlockName::inode(dinode.inum.address), whole);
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
