//! Maps positions in a gfs2 journal, which is a file used as a circular log, to blocks of the volume.

use alloc::vec::Vec;

use glock_core::GlockName;

use crate::gfs2::disk::Geometry;
use crate::gfs2::{Block, Blocks, Corrupt, Error, JournalFiles, file, inode};

/// The smallest and largest journal that the kernel accepts (`gfs2_jdesc_check`).
const BYTES_MIN: u64 = 8 << 20;
const BYTES_MAX: u64 = 1 << 30;

/// A journal's block map. A *position* is a block number within the journal. Positions start at 0 and wrap around.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Journal {
    /// The journal's inode, and the per-node files that belong to it.
    pub files: JournalFiles,
    geometry: Geometry,
    length: u32,
    runs: Vec<Run>,
    /// Each run's first volume address and its length in blocks, sorted by address.
    extents: Vec<(u64, u32)>,
}

/// Consecutive blocks of the volume, which hold the journal from `position` up to the next run's position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Run {
    position: u32,
    address: u64,
}

impl Journal {
    /// Reads a journal's block map from its inode. The caller holds the journal's lock.
    ///
    /// # Errors
    /// [`Error::Corrupt`] if the file has holes, no data blocks or an invalid size; [`Error::Io`].
    pub fn find(blocks: &dyn Blocks, files: JournalFiles) -> Result<Self, Error> {
        let file = inode(blocks, files.journal)?;
        let geometry = blocks.geometry();
        if !(BYTES_MIN..=BYTES_MAX).contains(&file.size) || file.is_stuffed() {
            return Err(Corrupt::field(files.journal, "di_size", file.size).into());
        }
        let length = file.size >> geometry.block_shift();
        let mut runs = Vec::new();
        for extent in file::extents(blocks, &file, 0..length) {
            let extent = extent?;
            let hole = || Corrupt::pointer(files.journal, 0);
            runs.push(Run {
                position: extent.blocks.start as u32,
                address: extent.address.ok_or_else(hole)?,
            });
        }
        Ok(Self::of_runs(files, geometry, length as u32, runs))
    }

    /// Creates the map of a contiguous journal of `length` blocks that starts at `address`, as on a new volume.
    ///
    /// # Panics
    /// If `length` is 0.
    #[must_use]
    pub fn new(files: JournalFiles, geometry: Geometry, address: u64, length: u32) -> Self {
        assert!(length > 0, "a journal has blocks");
        let runs = alloc::vec![Run {
            position: 0,
            address
        }];
        Self::of_runs(files, geometry, length, runs)
    }

    fn of_runs(files: JournalFiles, geometry: Geometry, length: u32, runs: Vec<Run>) -> Self {
        let ends = runs.iter().skip(1).map(|run| run.position);
        let ends = ends.chain([length]);
        let extents = runs.iter().zip(ends);
        let extents = extents.map(|(run, end)| (run.address, end - run.position));
        let mut extents: Vec<(u64, u32)> = extents.collect();
        extents.sort_unstable();
        Self {
            files,
            geometry,
            length,
            runs,
            extents,
        }
    }

    #[must_use]
    pub const fn geometry(&self) -> Geometry {
        self.geometry
    }

    /// Returns the journal's length in blocks.
    #[must_use]
    pub const fn length(&self) -> u32 {
        self.length
    }

    /// Returns the volume address of a position.
    ///
    /// # Panics
    /// If the journal has no such position.
    #[must_use]
    pub fn address(&self, position: u32) -> u64 {
        assert!(position < self.length, "position {position}");
        let after = self.runs.partition_point(|run| run.position <= position);
        let run = self.runs[after - 1];
        run.address + u64::from(position - run.position)
    }

    /// Checks whether the volume's block `number` belongs to the journal.
    #[must_use]
    pub fn has(&self, number: u64) -> bool {
        let after = self.extents.partition_point(|&(first, _)| first <= number);
        let run = after.checked_sub(1).map(|before| self.extents[before]);
        run.is_some_and(|(first, count)| number - first < u64::from(count))
    }

    /// Returns the position `count` blocks after `position`, wrapping around. `count` must be less than the length.
    #[must_use]
    pub const fn after(&self, position: u32, count: u32) -> u32 {
        let rest = self.length - position;
        if count < rest {
            position + count
        } else {
            count - rest
        }
    }

    /// Counts the blocks from `from` forward to `to`, wrapping around.
    #[must_use]
    pub const fn distance(&self, from: u32, to: u32) -> u32 {
        if from <= to {
            to - from
        } else {
            self.length - from + to
        }
    }

    /// Announces reads of `count` blocks from a position on. `count` must not exceed the length.
    pub(super) fn read_ahead(&self, blocks: &dyn Blocks, position: u32, count: u32) {
        self.announce(blocks, (0..count).map(|nth| self.after(position, nth)));
    }

    pub(super) fn announce(&self, blocks: &dyn Blocks, positions: impl Iterator<Item = u32>) {
        let numbers = Vec::from_iter(positions.map(|position| self.address(position)));
        blocks.read_ahead(&numbers, GlockName::inode(self.files.journal));
    }

    /// Reads the block at a position.
    ///
    /// # Errors
    /// As [`Blocks::read`].
    ///
    /// # Panics
    /// If the journal has no such position.
    pub fn read(&self, blocks: &dyn Blocks, position: u32) -> Result<Block, Error> {
        blocks.read(self.address(position), GlockName::inode(self.files.journal))
    }
}
