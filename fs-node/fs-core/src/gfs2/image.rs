//! A gfs2 volume in memory, for tests and for building a new volume before writing it to a device.

use alloc::collections::BTreeMap;
use alloc::sync::Arc;
use alloc::vec::Vec;

use glock_core::GlockName;

use super::disk::{Geometry, Time};
use super::space::{Index, Space};
use super::{Block, Blocks, Changes, Corrupt, Error, Transaction};

/// A volume in memory. Blocks that were never written read as zeros.
#[derive(Clone, Debug)]
pub struct Image {
    geometry: Geometry,
    length: u64,
    written: BTreeMap<u64, Block>,
    zeros: Block,
    /// The resource groups. If the index is empty, every block of the volume is a valid target for a pointer.
    pub index: Index,
}

impl Image {
    /// Creates a volume of `length` zeroed blocks.
    #[must_use]
    pub fn new(geometry: Geometry, length: u64) -> Self {
        Self {
            geometry,
            length,
            written: BTreeMap::new(),
            zeros: alloc::vec![0; geometry.block_bytes()].into(),
            index: Index::default(),
        }
    }

    /// Returns the volume's size in blocks.
    #[must_use]
    pub const fn length(&self) -> u64 {
        self.length
    }

    /// Lists the blocks that were ever written, in ascending order.
    pub fn written(&self) -> impl Iterator<Item = (u64, &Block)> {
        self.written.iter().map(|(&number, block)| (number, block))
    }

    /// Writes a block.
    ///
    /// # Panics
    /// If `number` is outside the volume, or `block` does not have the volume's block size.
    pub fn write(&mut self, number: u64, block: Block) {
        assert!(number < self.length, "block {number} of {}", self.length);
        assert_eq!(block.len(), self.geometry.block_bytes());
        self.written.insert(number, block);
    }

    /// Returns the bytes of block `number`, for changing in place.
    ///
    /// # Panics
    /// If `number` is outside the volume.
    pub fn edit(&mut self, number: u64) -> &mut [u8] {
        assert!(number < self.length, "block {number} of {}", self.length);
        let block = self.written.entry(number);
        Arc::make_mut(block.or_insert_with(|| Block::clone(&self.zeros)))
    }

    /// Writes an operation's changes in place at once, without a journal.
    pub fn apply(&mut self, changes: &Changes) {
        for (&number, data) in &changes.ordered {
            self.write(number, Block::clone(data));
        }
        for (&number, changed) in &changes.blocks {
            self.write(number, Block::clone(&changed.block));
        }
    }

    /// Runs an operation as if it held the locks of all resource groups, and applies its changes if it succeeds.
    ///
    /// # Errors
    /// The operation's error. The image is then unchanged.
    pub fn run<T>(
        &mut self,
        now: Time,
        operation: impl FnOnce(&mut Transaction<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let held: Vec<usize> = (0..self.index.groups().len()).collect();
        let space = Space::new(&self.index, &held);
        let mut transaction = Transaction::new(self, space, now);
        let done = operation(&mut transaction)?;
        let changes = transaction.finish();
        self.apply(&changes);
        Ok(done)
    }
}

impl Blocks for Image {
    fn geometry(&self) -> Geometry {
        self.geometry
    }

    fn contains(&self, number: u64) -> bool {
        let any = self.index.groups().is_empty();
        (any && number < self.length) || self.index.group_of(number).is_some()
    }

    fn read(&self, number: u64, _under: GlockName) -> Result<Block, Error> {
        if number >= self.length {
            return Err(Corrupt::pointer(number, number).into());
        }
        let block = self.written.get(&number).unwrap_or(&self.zeros);
        Ok(Block::clone(block))
    }
}
