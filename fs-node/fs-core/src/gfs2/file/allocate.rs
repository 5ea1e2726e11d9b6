//! Allocation of a gfs2 file's data blocks, from the resource groups (regions of the volume) whose locks are held.
//!
//! Data blocks are allocated before their indirect blocks, so that the data stays contiguous even if it needs several
//! indirect blocks.

use alloc::vec::Vec;
use core::ops::Range;

use glock_core::GlockName;

use super::unstuff::unstuff_data;
use super::{BYTES_MAX, Extent, blocks_of, check_changeable, extents};
use crate::gfs2::disk::fields::{put_u64, u64_at};
use crate::gfs2::disk::{BlockHeader, BlockKind, Dinode, DinodeFlags};
use crate::gfs2::limits::TRANSACTION_BLOCKS_MAX;
use crate::gfs2::placement::{Jump, Remap};
use crate::gfs2::{Blocks, Corrupt, Error, Transaction};

/// The result of an allocation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct Allocated {
    /// The new blocks, in file order.
    pub new: Vec<Extent>,
    /// The requested range has no holes before this block of the file. If the range extends further, the caller commits
    /// and requests the rest.
    pub end: u64,
}

/// Fills the holes in a range of a file's data blocks. Stops early if the transaction is full
/// ([`TRANSACTION_BLOCKS_MAX`]) or the held resource groups run out of free blocks. First moves any data that is
/// stuffed into the inode's own block to a data block. Does not change the file's size.
///
/// The new blocks contain stale data. Before the commit, the caller must overwrite each completely in place, with zeros
/// past the end of the file. If the file's data is journaled, this function zeroes them, and the caller uses
/// [`super::write()`]. The block that receives the stuffed data is already written and is not reported as new.
///
/// # Errors
/// [`super::super::Need::Space`] if nothing could be filled, [`super::super::Need::Truncation`]; [`Error::TooLarge`]
/// beyond the maximum file size, [`Error::IsDirectory`], [`Error::Corrupt`], [`Error::Io`].
pub fn allocate(
    tx: &mut Transaction<'_>,
    inode: &mut Dinode,
    blocks: Range<u64>,
) -> Result<Allocated, Error> {
    check_changeable(inode)?;
    let mut changed = inode.clone();
    let allocated = fill(tx, &mut changed, blocks)?;
    tx.put_inode(&changed)?;
    *inode = changed;
    Ok(allocated)
}

/// Allocates like [`allocate`], but leaves writing the inode to the caller.
pub(super) fn fill(
    tx: &mut Transaction<'_>,
    inode: &mut Dinode,
    blocks: Range<u64>,
) -> Result<Allocated, Error> {
    if blocks.end > blocks_of(tx.geometry(), BYTES_MAX) {
        return Err(Error::TooLarge);
    }
    tx.growing = Some(inode.inum.address);
    let sequel = (!inode.is_stuffed()).then(|| inode.goal_data.saturating_add(1));
    if inode.is_stuffed() {
        unstuff_data(tx, inode)?;
    }
    let mut allocation = Allocation {
        tx,
        inode,
        new: Vec::new(),
    };
    let mut at = blocks.start;
    while at < blocks.end {
        let Some((hole, goal)) = allocation.next_hole(at..blocks.end)? else {
            at = blocks.end;
            break;
        };
        at = hole.start;
        let filled = allocation.fill(hole, goal)?;
        if filled == at {
            break;
        }
        at = filled;
    }
    let new = allocation.new;
    if let Some(last) = new.last() {
        let jump = Jump {
            next: inode.goal_data + 1,
            file_blocks: inode.blocks,
        };
        tx.remaps.push(Remap {
            inode: inode.inum.address,
            blocks: blocks.start..at,
            jump: (sequel.is_some() && last.address != sequel).then_some(jump),
        });
    }
    Ok(Allocated {
        new,
        end: at.max(blocks.start),
    })
}

/// An allocation under way.
struct Allocation<'t, 'a> {
    tx: &'t mut Transaction<'a>,
    inode: &'t mut Dinode,
    new: Vec<Extent>,
}

impl Allocation<'_, '_> {
    /// Finds the first hole in `blocks`, and the volume address near which to allocate its data.
    fn next_hole(&self, blocks: Range<u64>) -> Result<Option<(Range<u64>, u64)>, Error> {
        let mut goal = self.inode.goal_data;
        // Include the preceding block, because its address is the best place to continue allocating.
        let from = blocks.start.saturating_sub(1);
        for extent in extents(self.tx, self.inode, from..blocks.end) {
            let extent = extent?;
            let hole = extent.blocks.start.max(blocks.start)..extent.blocks.end;
            match extent.address {
                Some(address) => goal = address + extent.length() - 1,
                None if hole.is_empty() => (),
                None => return Ok(Some((hole, goal))),
            }
        }
        Ok(None)
    }

    /// Fills a prefix of the hole and returns its end. The prefix is empty only if earlier calls filled something, and
    /// the transaction or the held groups are now full.
    fn fill(&mut self, hole: Range<u64>, goal: u64) -> Result<u64, Error> {
        let mut at = hole.start;
        let is_journaled = self.inode.flags.contains(DinodeFlags::JDATA);
        let room = TRANSACTION_BLOCKS_MAX.saturating_sub(self.tx.size());
        if room == 0 && !self.new.is_empty() {
            return Ok(at);
        }
        // The transaction must have room for the blocks themselves if they are journaled, and otherwise for their
        // pointers.
        let each = match is_journaled {
            true => 1,
            false => self.tx.geometry().indirect_pointers(),
        };
        let wanted = (hole.end - at).min((room.max(1) * each) as u64) as u32;
        let mut run = match self.tx.allocate(goal, wanted) {
            Err(Error::Needs(_)) if !self.new.is_empty() => return Ok(at),
            run => run?,
        };
        while !run.is_empty() {
            let has_allocated = !self.new.is_empty();
            if has_allocated && self.tx.size() >= TRANSACTION_BLOCKS_MAX {
                break;
            }
            let (number, byte) = match self.pointer_slot(at, run.end - 1) {
                // The data took the space needed for indirect blocks, so give one block back.
                Err(Error::Needs(_)) if run.end - run.start > 1 => {
                    run.end -= 1;
                    self.tx.deallocate_unused(run.end..run.end + 1)?;
                    continue;
                }
                Err(Error::Needs(_)) if has_allocated => break,
                slot => slot?,
            };
            let glock = GlockName::inode(self.inode.inum.address);
            let pointers = &mut self.tx.edit(number, glock)?[byte..];
            let count = (pointers.len() as u64 / 8).min(run.end - run.start);
            let taken = run.start..run.start + count;
            for (place, number) in pointers.chunks_exact_mut(8).zip(taken.clone()) {
                put_u64(place, 0, number);
            }
            if is_journaled {
                for number in taken.clone() {
                    self.tx.create_data(number, glock);
                }
            }
            self.add(at, taken);
            run.start += count;
            at += count;
        }
        self.tx.deallocate_unused(run)?;
        Ok(at)
    }

    /// Records that the blocks `taken` on the volume now hold the file's data, starting at its data block `at`.
    fn add(&mut self, at: u64, taken: Range<u64>) {
        let count = taken.end - taken.start;
        self.inode.blocks = self.inode.blocks.saturating_add(count);
        self.inode.goal_data = taken.end - 1;
        self.inode.goal_metadata = taken.end - 1;
        let extent = Extent {
            blocks: at..at + count,
            address: Some(taken.start),
        };
        if !self.new.last_mut().is_some_and(|last| last.join(&extent)) {
            self.new.push(extent);
        }
    }

    /// Returns the block and byte offset of the pointer to data block `at`, and creates missing indirect blocks near
    /// `goal`. If space runs out, only the tree's height may have changed.
    fn pointer_slot(&mut self, at: u64, goal: u64) -> Result<(u64, usize), Error> {
        let geometry = self.tx.geometry();
        while at >= geometry.reach(self.inode.height.into()) {
            self.increase_height(goal)?;
        }
        let own = self.inode.inum.address;
        let glock = GlockName::inode(own);
        let per_block = geometry.indirect_pointers() as u64;
        let (mut number, mut kind, mut start) = (own, BlockKind::Dinode, Dinode::BYTES);
        let mut rest = at;
        let mut spare = Vec::new();
        for level in (0..u32::from(self.inode.height)).rev() {
            let span = per_block.saturating_pow(level);
            let byte = start + (rest / span) as usize * 8;
            rest %= span;
            if level == 0 {
                return Ok((number, byte));
            }
            let mut pointer = u64_at(&self.tx.read_kind(number, glock, kind)?, byte);
            if pointer == 0 {
                // All lower levels are missing too, and each needs one block.
                if spare.is_empty() {
                    spare = self.allocate_indirect(goal, level)?;
                }
                pointer = spare.pop().expect("one spare block per level");
                self.tx.create(pointer, glock, BlockKind::Indirect);
                put_u64(self.tx.edit(number, glock)?, byte, pointer);
            } else if !self.tx.contains(pointer) {
                return Err(Corrupt::pointer(number, pointer).into());
            }
            (number, kind, start) = (pointer, BlockKind::Indirect, BlockHeader::BYTES);
        }
        Err(Corrupt::field(own, "di_height", 0).into())
    }

    /// Increases the tree's height by one, and moves the dinode's pointers, if it has any, into a new indirect block.
    fn increase_height(&mut self, goal: u64) -> Result<(), Error> {
        let own = self.inode.inum.address;
        let glock = GlockName::inode(own);
        let block = self.tx.read_kind(own, glock, BlockKind::Dinode)?;
        let pointers = &block[Dinode::BYTES..];
        // An empty tree grows without a new block.
        if pointers.iter().any(|&byte| byte != 0) {
            let top = self.allocate_indirect(goal, 1)?[0];
            // The pointers fit, since an indirect block holds more than an inode's block.
            let indirect = self.tx.create(top, glock, BlockKind::Indirect);
            indirect[BlockHeader::BYTES..][..pointers.len()].copy_from_slice(pointers);
            let block = self.tx.edit(own, glock)?;
            block[Dinode::BYTES..].fill(0);
            put_u64(block, Dinode::BYTES, top);
        }
        self.inode.height += 1;
        Ok(())
    }

    /// Allocates exactly `count` indirect blocks, or none. Returns them in reverse order, for `pop`.
    fn allocate_indirect(&mut self, goal: u64, count: u32) -> Result<Vec<u64>, Error> {
        let mut taken: Vec<u64> = Vec::new();
        while taken.len() < count as usize {
            match self.tx.allocate(goal, count - taken.len() as u32) {
                Ok(run) => taken.extend(run),
                Err(error) => {
                    for number in taken {
                        self.tx.deallocate_unused(number..number + 1)?;
                    }
                    return Err(error);
                }
            }
        }
        taken.reverse();
        self.inode.blocks = self.inode.blocks.saturating_add(count.into());
        Ok(taken)
    }
}
