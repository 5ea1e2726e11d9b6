//! Write-back for a gfs2 journal: writes blocks that are committed to the journal in place, to their own addresses on
//! the volume. That lets the journal's tail advance past their copies.

use alloc::vec::Vec;

use glock_core::GlockName;

use super::Log;
use crate::gfs2::Block;

/// Selects the blocks to write back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Which {
    /// The blocks that one glock (cluster lock) covers.
    One(GlockName),
    All,
    /// Up to this many of the blocks whose copies are closest to the journal's tail.
    Oldest(usize),
}

/// A committed block to write in place.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct WriteBack {
    pub number: u64,
    pub block: Block,
    sequence: u64,
}

impl Log {
    /// Starts a write-back and returns its blocks, sorted by address. Skips blocks that are already being written; call
    /// again when those are done. The caller then calls [`Self::written_back`] once the blocks are durable, or
    /// [`Self::not_written_back`] on failure.
    pub fn to_write_back(&mut self, which: Which) -> Vec<WriteBack> {
        let mut numbers = self.waiting(which);
        numbers.sort_unstable();
        let write_back = |number| {
            let (under, committed) = self.committed.find(number)?;
            let sequence = committed.sequence;
            let block = Block::clone(&committed.block);
            self.writing.insert(number, under, sequence);
            Some(WriteBack {
                number,
                block,
                sequence,
            })
        };
        numbers.into_iter().filter_map(write_back).collect()
    }

    /// Lists the selected blocks that are neither being written nor freed.
    fn waiting(&self, which: Which) -> Vec<u64> {
        let is_writable =
            |number: &u64| self.writing.get(*number).is_none() && !self.is_pending(*number);
        match which {
            Which::One(under) => self.committed.of(under).filter(is_writable).collect(),
            Which::All => {
                let all = self.committed.iter().map(|(number, ..)| number);
                all.filter(is_writable).collect()
            }
            Which::Oldest(count) => {
                let copies = self.flushes.iter().flat_map(|(&sequence, flushed)| {
                    let blocks = flushed.blocks.iter();
                    blocks.map(move |&number| (number, sequence))
                });
                let committed = copies.filter(|&(number, sequence)| {
                    let committed = self.committed.get(number);
                    committed.is_some_and(|committed| committed.sequence == sequence)
                });
                let committed = committed.map(|(number, _)| number);
                committed.filter(is_writable).take(count).collect()
            }
        }
    }

    /// Records that the blocks are durable in place.
    pub fn written_back(&mut self, done: Vec<WriteBack>) {
        for WriteBack {
            number, sequence, ..
        } in done
        {
            self.writing.remove(number);
            self.stale.remove(&number);
            let committed = self.committed.get(number);
            if committed.is_some_and(|committed| committed.sequence == sequence) {
                self.drop_committed(number);
            }
        }
    }

    /// Records that a write-back failed, so that its blocks can be written again.
    pub fn not_written_back(&mut self, failed: &[WriteBack]) {
        for WriteBack { number, .. } in failed {
            self.writing.remove(*number);
            self.stale.remove(number);
        }
    }

    /// Drops a block's committed version, which no longer needs a write-back.
    pub(super) fn drop_committed(&mut self, number: u64) {
        if let Some(committed) = self.committed.remove(number) {
            let flushed = self.flushes.get_mut(&committed.sequence);
            flushed.expect("a committed block's flush is listed").left -= 1;
        }
    }
}
