//! Volume access without caches or glocks, for replaying other nodes' journals before their locks are released.

use std::cell::RefCell;
use std::io;

use dlm_locks::GlockName;
use fs_core::gfs2::disk::Geometry;
use fs_core::gfs2::journal::Store;
use fs_core::gfs2::{Block, Blocks, Corrupt, Error};

use super::Volume;
use crate::filesystem::cache::AlignedBuf;
use crate::filesystem::store::{RawBuf, VolumeError, write_blocks};

/// The read-ahead for sequential reads. A journal has many thousands of blocks, and other nodes wait for its replay.
const AHEAD_BYTES: usize = 1 << 20;

pub(crate) struct Uncached<'a> {
    volume: &'a Volume,
    ahead: RefCell<Ahead>,
}

/// The run of consecutive blocks that was read last.
#[derive(Default)]
struct Ahead {
    first: u64,
    blocks: Vec<Block>,
    /// The block after the one that was asked for last.
    next: u64,
}

impl<'a> Uncached<'a> {
    pub(crate) fn new(volume: &'a Volume) -> Self {
        Self {
            volume,
            ahead: RefCell::default(),
        }
    }

    /// Reads `count` blocks, or fewer at the end of the device.
    fn read_run(&self, first: u64, count: usize) -> io::Result<Vec<Block>> {
        let bytes = self.geometry().block_bytes();
        let left = self.volume.length().saturating_sub(first);
        let wanted = left.min(count as u64) as usize * bytes;
        let buf = AlignedBuf::new(wanted);
        let raw = RawBuf {
            addr: buf.addr(),
            len: wanted,
        };
        let done = self.volume.store().read(first * bytes as u64, &[raw])?;
        let blocks = buf[..done.min(wanted)].chunks_exact(bytes);
        Ok(blocks.map(Block::from).collect())
    }
}

impl Blocks for Uncached<'_> {
    fn geometry(&self) -> Geometry {
        self.volume.geometry()
    }

    fn contains(&self, number: u64) -> bool {
        self.volume.contains(number)
    }

    fn read(&self, number: u64, _under: GlockName) -> Result<Block, Error> {
        if !self.volume.reaches(number) {
            return Err(Corrupt::pointer(number, number).into());
        }
        let mut ahead = self.ahead.borrow_mut();
        let is_next = ahead.next == number;
        ahead.next = number + 1;
        let there = number.checked_sub(ahead.first);
        if let Some(block) = there.and_then(|at| ahead.blocks.get(at as usize)) {
            return Ok(Block::clone(block));
        }
        let count = if is_next {
            AHEAD_BYTES / self.geometry().block_bytes()
        } else {
            1
        };
        let read = self.read_run(number, count);
        ahead.blocks = read.map_err(|_| Error::Io { block: number })?;
        ahead.first = number;
        let block = ahead.blocks.first().map(Block::clone);
        block.ok_or(Error::Io { block: number })
    }
}

impl Store for Uncached<'_> {
    type Error = VolumeError;

    fn error(&self, source: Error) -> VolumeError {
        source.into()
    }

    fn write(&self, number: u64, block: Block) -> Result<(), VolumeError> {
        // The read-ahead buffer may contain this block.
        self.ahead.borrow_mut().blocks.clear();
        let bytes = self.geometry().block_bytes();
        let written = write_blocks(self.volume.store(), bytes, [(number, &block)]);
        written.map_err(VolumeError::Write)
    }

    fn flush(&self) -> Result<(), VolumeError> {
        self.volume.store().flush().map_err(VolumeError::Write)
    }
}
