//! Reads and writes many blocks of a volume at once, bypassing all caches. Consecutive blocks share a transfer.

use std::io;

use fs_core::gfs2::{Block, Blocks};

use super::Volume;
use super::buffer::{BUFFER_BYTES, Buffer};
use crate::store::{Direction, Part, RawBuf};

/// How many buffers one batch fills.
const BUFFERS_MAX: usize = 4;

/// Aligned memory for some blocks, in their order.
struct Staging {
    buffers: Vec<Buffer>,
    parts: Vec<Part>,
    block_bytes: usize,
}

impl Staging {
    fn new(numbers: &[u64], block_bytes: usize) -> Self {
        let (mut buffers, mut parts) = (Vec::new(), Vec::new());
        for numbers in numbers.chunks(BUFFER_BYTES / block_bytes) {
            let buffer = Buffer::new(numbers.len() * block_bytes);
            let mut addr = buffer.raw().addr;
            for run in numbers.chunk_by(|one, next| one + 1 == *next) {
                let len = run.len() * block_bytes;
                parts.push((run[0] * block_bytes as u64, RawBuf { addr, len }));
                addr += len;
            }
            buffers.push(buffer);
        }
        Self {
            buffers,
            parts,
            block_bytes,
        }
    }

    fn blocks(&mut self) -> impl Iterator<Item = &mut [u8]> {
        self.buffers
            .iter_mut()
            .flat_map(|it| it.chunks_mut(self.block_bytes))
    }
}

impl Volume {
    /// Returns how many blocks are transferred together.
    pub(super) fn batch_blocks(&self) -> usize {
        BUFFERS_MAX * BUFFER_BYTES / self.geometry().block_bytes()
    }

    pub(super) fn read_scattered(&self, numbers: &[u64]) -> io::Result<Vec<Block>> {
        let mut blocks = Vec::with_capacity(numbers.len());
        for numbers in numbers.chunks(self.batch_blocks()) {
            let mut staging = Staging::new(numbers, self.geometry().block_bytes());
            self.store.transfer_all(&staging.parts, Direction::Read)?;
            blocks.extend(staging.blocks().map(|bytes| Block::from(&*bytes)));
        }
        Ok(blocks)
    }

    /// Writes different blocks, in any order.
    pub(super) fn write_scattered<'a>(
        &self,
        blocks: impl Iterator<Item = (u64, &'a Block)>,
    ) -> io::Result<()> {
        let (numbers, blocks): (Vec<u64>, Vec<&Block>) = blocks.unzip();
        let mut blocks = blocks.into_iter();
        for numbers in numbers.chunks(self.batch_blocks()) {
            let mut staging = Staging::new(numbers, self.geometry().block_bytes());
            for (bytes, block) in staging.blocks().zip(&mut blocks) {
                bytes.copy_from_slice(block);
            }
            self.store.transfer_all(&staging.parts, Direction::Write)?;
        }
        Ok(())
    }
}
