//! Traverses a gfs2 inode's tree of block pointers. Block mapping, seeking, truncation, hole punching and deallocation
//! all use this code.
//!
//! The disk's contents are not trusted, so the traversal validates each pointer. It also reads ahead, so that it waits
//! for the device once for many indirect blocks instead of once for each block.

use alloc::vec::Vec;
use core::ops::Range;

use glock_core::GlockName;

use crate::gfs2::disk::fields::u64_at;
use crate::gfs2::disk::{BlockHeader, BlockKind, Dinode};
use crate::gfs2::{Block, Blocks, Corrupt, Error};

/// How many indirect blocks a traversal reads at once.
const AHEAD_BLOCKS_MAX: usize = 128;

/// A block of pointers: the dinode or an indirect block.
pub(super) struct Node {
    pub(super) number: u64,
    glock: GlockName,
    block: Block,
    /// The byte offset of its first pointer.
    pub(super) start: usize,
    /// The index in the file of the first data block that it covers.
    pub(super) first: u64,
    /// The number of levels of indirect blocks below it: 0 if it points to data blocks.
    pub(super) level: u32,
    /// The number of data blocks that each pointer covers.
    pub(super) span: u64,
    /// The index of the first pointer whose block was not read ahead yet.
    announced: usize,
}

impl Node {
    /// Reads the root of an inode that is not stuffed.
    pub(super) fn root(blocks: &dyn Blocks, inode: &Dinode) -> Result<Self, Error> {
        let (number, level) = (inode.inum.address, u32::from(inode.height) - 1);
        let glock = GlockName::inode(number);
        Ok(Self {
            number,
            glock,
            block: blocks.read_kind(number, glock, BlockKind::Dinode)?,
            start: Dinode::BYTES,
            first: 0,
            level,
            span: span(blocks, level),
            announced: 0,
        })
    }

    /// Reads the indirect block that pointer `index` refers to, for a traversal that ends before the file's data block
    /// `end`.
    pub(super) fn child(
        &mut self,
        blocks: &dyn Blocks,
        index: usize,
        end: u64,
    ) -> Result<Self, Error> {
        let number = self.checked(blocks, self.pointer(index).unwrap_or(0))?;
        if index >= self.announced {
            // The read-ahead batches have fixed boundaries, so that many short traversals read the same batches as one
            // long traversal.
            self.announced = (index + 1)
                .next_multiple_of(AHEAD_BLOCKS_MAX)
                .min(self.within(&(0..end)).end);
            if self.announced > index + 1 {
                let pointers = (index..self.announced).filter_map(|index| self.pointer(index));
                blocks.read_ahead(&Vec::from_iter(pointers.filter(|&it| it != 0)), self.glock);
            }
        }
        Ok(Self {
            number,
            glock: self.glock,
            block: blocks.read_kind(number, self.glock, BlockKind::Indirect)?,
            start: BlockHeader::BYTES,
            first: self
                .first
                .saturating_add(self.span.saturating_mul(index as u64)),
            level: self.level - 1,
            span: span(blocks, self.level - 1),
            announced: 0,
        })
    }

    /// Checks that `pointer`, which comes from this block, leads into a resource group.
    pub(super) fn checked(&self, blocks: &dyn Blocks, pointer: u64) -> Result<u64, Error> {
        match blocks.contains(pointer) {
            true => Ok(pointer),
            false => Err(Corrupt::pointer(self.number, pointer).into()),
        }
    }

    pub(super) fn pointer(&self, index: usize) -> Option<u64> {
        let at = self.start + index * 8;
        (at + 8 <= self.block.len()).then(|| u64_at(&self.block, at))
    }

    pub(super) fn pointers(&self) -> impl ExactSizeIterator<Item = u64> + '_ {
        self.block[self.start..]
            .chunks_exact(8)
            .map(|at| u64_at(at, 0))
    }

    /// Returns the indices of the pointers that cover any of these data blocks.
    pub(super) fn within(&self, blocks: &Range<u64>) -> Range<usize> {
        let start = blocks.start.saturating_sub(self.first) / self.span;
        let end = blocks.end.saturating_sub(self.first).div_ceil(self.span);
        let count = self.pointers().len() as u64;
        start.min(count) as usize..end.min(count) as usize
    }
}

fn span(blocks: &dyn Blocks, level: u32) -> u64 {
    (blocks.geometry().indirect_pointers() as u64).saturating_pow(level)
}
