//! Volume access without glocks or the node's cache, for replaying other nodes' journals before their locks are
//! released.

use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

use dlm_locks::GlockName;
use fs_core::gfs2::disk::Geometry;
use fs_core::gfs2::journal::Store;
use fs_core::gfs2::{Block, Blocks, Corrupt, Error};

use super::Volume;
use crate::budget::BUDGET;
use crate::store::VolumeError;

/// A view of the volume that keeps its read-ahead blocks, so it must be used for a single job only.
pub(crate) struct Uncached<'a> {
    volume: &'a Volume,
    ahead: RefCell<HashMap<u64, Block>>,
    traffic: Option<&'a Traffic>,
}

#[derive(Debug, Default)]
pub(crate) struct Traffic {
    pub(crate) read_bytes: AtomicU64,
    pub(crate) written_bytes: AtomicU64,
}

impl<'a> Uncached<'a> {
    pub(crate) fn new(volume: &'a Volume) -> Self {
        Self {
            volume,
            ahead: RefCell::default(),
            traffic: None,
        }
    }

    /// Works like [`Self::new`], and adds all transfers to `traffic`.
    pub(crate) fn counting(volume: &'a Volume, traffic: &'a Traffic) -> Self {
        Self {
            traffic: Some(traffic),
            ..Self::new(volume)
        }
    }

    fn fetch(&self, numbers: &[u64]) -> io::Result<Vec<Block>> {
        let blocks = self.volume.read_scattered(numbers)?;
        self.count(|it| &it.read_bytes, numbers.len());
        Ok(blocks)
    }

    fn count(&self, counter: fn(&Traffic) -> &AtomicU64, blocks: usize) {
        if let Some(traffic) = self.traffic {
            counter(traffic).fetch_add(
                (blocks * self.geometry().block_bytes()) as u64,
                Ordering::Relaxed,
            );
        }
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
        let kept = self.ahead.borrow().get(&number).cloned();
        let block = kept.or_else(|| self.fetch(&[number]).ok()?.pop());
        block.ok_or(Error::Io { block: number })
    }

    fn read_ahead(&self, numbers: &[u64], _under: GlockName) {
        let mut ahead = self.ahead.borrow_mut();
        if ahead.len() > BUDGET.journaled_blocks() {
            ahead.clear();
        }
        let mut missing = numbers.to_vec();
        missing.retain(|&number| self.volume.reaches(number) && !ahead.contains_key(&number));
        // Ignore errors here, because the later read of each single block reports them.
        let blocks = self.fetch(&missing).unwrap_or_default();
        ahead.extend(missing.into_iter().zip(blocks));
    }
}

impl Store for Uncached<'_> {
    type Error = VolumeError;

    fn error(&self, source: Error) -> VolumeError {
        source.into()
    }

    fn write(&self, number: u64, block: Block) -> Result<(), VolumeError> {
        self.write_batch(&[(number, block)])
    }

    fn write_batch(&self, blocks: &[(u64, Block)]) -> Result<(), VolumeError> {
        for (number, _) in blocks {
            self.ahead.borrow_mut().remove(number);
        }
        let written = self
            .volume
            .write_scattered(blocks.iter().map(|(number, block)| (*number, block)));
        written.map_err(VolumeError::Write)?;
        self.count(|it| &it.written_bytes, blocks.len());
        Ok(())
    }

    fn flush(&self) -> Result<(), VolumeError> {
        self.volume.store().flush().map_err(VolumeError::Write)
    }
}
