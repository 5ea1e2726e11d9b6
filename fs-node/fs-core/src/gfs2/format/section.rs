//! Builds the header and allocation bitmap of one resource group, a region of a gfs2 volume that is being formatted or
//! grown.

use alloc::vec::Vec;

use crate::gfs2::Block;
use crate::gfs2::disk::{
    BlockHeader, BlockKind, BlockState, Geometry, Group, GroupFlags, IndexEntry,
};
use crate::gfs2::space::Bitmap;

/// A resource group and its allocated blocks, which are contiguous from its first data block on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Section {
    pub(super) entry: IndexEntry,
    /// The distance in blocks to the next group's header, or 0 in the last group.
    pub(super) skip: u32,
    /// The number of allocated data blocks.
    pub(super) taken: u32,
    /// The allocated blocks that are dinodes, as offsets from the first data block.
    pub(super) dinodes: Vec<u32>,
}

impl Section {
    pub(super) const fn new(entry: IndexEntry, skip: u32) -> Self {
        Self {
            entry,
            skip,
            taken: 0,
            dinodes: Vec::new(),
        }
    }

    pub(super) const fn free(&self) -> u32 {
        self.entry.data_blocks - self.taken
    }

    /// Builds block `nth` of the group's header and bitmap. Block 0 has the header.
    pub(super) fn block(&self, geometry: Geometry, nth: u32) -> Block {
        /// A bitmap byte that marks four blocks as used.
        const USED: u8 = 0x55;
        let part = Bitmap::new(self.entry, geometry).part(nth);
        let mut block = alloc::vec![0; geometry.block_bytes()];
        let taken = part.blocks.start..self.taken.clamp(part.blocks.start, part.blocks.end);
        let bytes = (taken.end - taken.start) / 4;
        block[part.bytes.start..part.bytes.start + bytes as usize].fill(USED);
        for offset in taken.start + bytes * 4..taken.end {
            part.set(&mut block, offset, BlockState::Used);
        }
        for &offset in self.dinodes.iter().filter(|offset| taken.contains(offset)) {
            part.set(&mut block, offset, BlockState::Dinode);
        }
        if nth > 0 {
            BlockHeader::encode(&mut block, BlockKind::Bitmap);
            return block.into();
        }
        let header = Group {
            flags: GroupFlags::empty(),
            free: self.free(),
            dinodes: self.dinodes.len() as u32,
            skip: self.skip,
            generation: 0,
            data_start: self.entry.data_start,
            data_blocks: self.entry.data_blocks,
            bitmap_bytes: self.entry.bitmap_bytes,
        };
        header.encode(&mut block);
        block.into()
    }
}
