//! Generates the blocks of a journal for a new gfs2 volume. Each is computed from its offset, so none is stored.
//!
//! A journal is a file. Its dinode (on-disk inode) comes first, then the indirect blocks level by level, and then its
//! data, the log, in one extent. Each block of the log is the header of an empty commit, so the journal is clean.

use alloc::vec::Vec;

use crate::gfs2::Block;
use crate::gfs2::disk::fields::put_u64;
use crate::gfs2::disk::{BlockHeader, BlockKind, Dinode, Geometry, LogHeader};
use crate::gfs2::journal::add::empty_header;

/// The size of a journal, and the offsets of its blocks from its dinode.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Shape {
    geometry: Geometry,
    /// The offset in blocks at which each level of the tree starts, from the dinode to the log, followed by the end.
    levels: Vec<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Journal {
    pub(super) shape: Shape,
    pub(super) inode: Dinode,
}

impl Shape {
    /// Computes the shape of a journal with `mib` MiB of log.
    pub(super) fn new(geometry: Geometry, mib: u32) -> Self {
        let mut counts = alloc::vec![mib << (20 - geometry.block_shift())];
        while counts[0] > geometry.dinode_pointers() as u32 {
            counts.insert(0, counts[0].div_ceil(geometry.indirect_pointers() as u32));
        }
        let mut levels = alloc::vec![0, 1];
        for count in counts {
            levels.push(levels[levels.len() - 1] + count);
        }
        Self { geometry, levels }
    }

    /// Returns the total number of blocks, including the dinode and the indirect blocks.
    pub(super) fn blocks(&self) -> u32 {
        self.levels[self.levels.len() - 1]
    }

    /// Returns the offset of the log's first block from the dinode.
    pub(super) fn start(&self) -> u32 {
        self.levels[self.levels.len() - 2]
    }

    /// Returns the number of pointer levels, including the dinode's.
    pub(super) fn height(&self) -> u16 {
        self.levels.len() as u16 - 2
    }
}

impl Journal {
    /// Builds the block at `offset` from the journal's dinode.
    pub(super) fn block(&self, offset: u32) -> Block {
        let mut block = alloc::vec![0; self.shape.geometry.block_bytes()];
        if offset >= self.shape.start() {
            self.log_header(offset).encode(&mut block);
            return block.into();
        }
        let levels = &self.shape.levels;
        let level = levels.partition_point(|&start| start <= offset) - 1;
        let (at, per_block) = match level {
            0 => (Dinode::BYTES, self.shape.geometry.dinode_pointers()),
            _ => (BlockHeader::BYTES, self.shape.geometry.indirect_pointers()),
        };
        match level {
            0 => self.inode.encode(&mut block),
            _ => BlockHeader::encode(&mut block, BlockKind::Indirect),
        }
        let first = levels[level + 1] + (offset - levels[level]) * per_block as u32;
        for (nth, child) in (first..levels[level + 2]).take(per_block).enumerate() {
            let pointer = self.inode.inum.address + u64::from(child);
            put_u64(&mut block, at + nth * 8, pointer);
        }
        block.into()
    }

    fn log_header(&self, offset: u32) -> LogHeader {
        let (journal, position) = (self.inode.inum.address, offset - self.shape.start());
        empty_header(journal, position, journal + u64::from(offset))
    }
}
