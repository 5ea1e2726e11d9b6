//! The blocks of a gfs2 volume, and the interface for reading them.

use alloc::sync::Arc;
use core::ops::Range;

use glock_core::GlockName;

use super::Error;
use super::disk::{BlockHeader, BlockKind, Geometry};

/// An immutable snapshot of one block. A writer changes a copy, so readers keep the version that they read.
pub type Block = Arc<[u8]>;

/// A source of a volume's blocks: a cache over a device, an image in memory, or a [`super::Transaction`].
pub trait Blocks {
    /// Returns the volume's block size and the sizes derived from it.
    fn geometry(&self) -> Geometry;

    /// Checks whether block `number` is a valid target for a pointer, which means that a resource group's bitmap covers
    /// it.
    fn contains(&self, number: u64) -> bool;

    /// Counts the blocks at the start of a range that [`Self::contains`] accepts.
    fn count_contained(&self, numbers: Range<u64>) -> u64 {
        numbers.take_while(|&number| self.contains(number)).count() as u64
    }

    /// Reads block `number`. The caller holds the glock (cluster lock) `under`, which covers the block.
    ///
    /// The result always has the volume's block size.
    ///
    /// # Errors
    /// [`Error::Io`]; [`Error::Corrupt`] if the volume has no such block.
    fn read(&self, number: u64, under: GlockName) -> Result<Block, Error>;

    /// Announces that the caller is about to read these blocks, so that a slow source can fetch them at once. The
    /// numbers may be invalid.
    fn read_ahead(&self, _numbers: &[u64], _under: GlockName) {}

    /// Reads block `number`, and checks that it is metadata of this kind.
    ///
    /// # Errors
    /// As [`Self::read`], and [`Error::Corrupt`] if the block is not of this kind.
    fn read_kind(&self, number: u64, under: GlockName, kind: BlockKind) -> Result<Block, Error> {
        let block = self.read(number, under)?;
        BlockHeader::expect(&block, number, kind)?;
        Ok(block)
    }
}
