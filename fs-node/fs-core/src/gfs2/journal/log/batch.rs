//! A batch: the filesystem operations that one flush (commit) of a gfs2 journal makes durable together.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;

use super::ByGlock;
use crate::gfs2::disk::BlockHeader;
use crate::gfs2::{Block, Changed};

/// Checks whether a block is journaled as data. That includes any metadata block without a metadata header: journaled
/// as metadata, it would make the whole journal impossible to replay.
pub(super) fn goes_as_data(changed: &Changed) -> bool {
    changed.is_data || BlockHeader::decode(&changed.block).is_none()
}

/// The merged changes of complete operations.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Batch {
    pub(super) blocks: ByGlock<Changed>,
    /// How many of `blocks` are journaled as data.
    data: usize,
    /// Data that is written in place before the commit.
    pub(super) ordered: BTreeMap<u64, Block>,
    /// Blocks whose copies in the journal must not be replayed.
    pub(super) revoked: BTreeSet<u64>,
    pub(super) freed: Runs,
}

impl Batch {
    pub(super) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
            && self.ordered.is_empty()
            && self.revoked.is_empty()
            && self.freed.is_empty()
    }

    pub(super) fn has(&self, number: u64) -> bool {
        self.blocks.get(number).is_some()
    }

    pub(super) fn latest(&self, number: u64) -> Option<&Block> {
        let changed = self.blocks.get(number).map(|changed| &changed.block);
        changed.or_else(|| self.ordered.get(&number))
    }

    /// Counts the metadata blocks and the data blocks.
    pub(super) fn counts(&self) -> (usize, usize) {
        (self.blocks.len() - self.data, self.data)
    }

    /// Stores a block's newest version, and cancels any revoke of it in this batch.
    pub(super) fn put(&mut self, number: u64, mut changed: Changed) {
        changed.is_data = goes_as_data(&changed);
        self.revoked.remove(&number);
        self.data += usize::from(changed.is_data);
        let before = self.blocks.insert(number, changed.under, changed);
        self.data -= usize::from(before.is_some_and(|before| before.is_data));
    }

    /// Records freed blocks, and drops their contents.
    pub(super) fn free(&mut self, run: Range<u64>) {
        for number in self.blocks.within(run.clone()) {
            let before = self.blocks.remove(number);
            self.data -= usize::from(before.is_some_and(|before| before.is_data));
        }
        while let Some((&number, _)) = self.ordered.range(run.clone()).next() {
            self.ordered.remove(&number);
        }
        self.freed.insert(run);
    }

    /// Returns either the data blocks or the metadata blocks.
    pub(super) fn copies(&self, is_data: bool) -> Vec<(u64, &Block)> {
        let blocks = self.blocks.iter();
        let some = blocks.filter(|(_, _, changed)| changed.is_data == is_data);
        some.map(|(number, _, changed)| (number, &changed.block))
            .collect()
    }
}

/// A flush in progress.
#[derive(Clone, Debug)]
pub(super) struct Flushing {
    pub(super) batch: Batch,
    /// The position in the journal of the flush's first block.
    pub(super) first: u32,
    /// The position in the journal at which a replay starts once this flush is durable.
    pub(super) tail: u32,
    /// The sequence number of the oldest flush that a replay still reads once this flush is durable.
    pub(super) oldest: u64,
}

/// A set of blocks, as the start and the end of each run. A batch can free many millions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Runs {
    ends: BTreeMap<u64, u64>,
    blocks: u64,
}

impl Runs {
    fn insert(&mut self, mut run: Range<u64>) {
        while let Some((&start, &end)) = self.ends.range(..=run.end).next_back()
            && end >= run.start
        {
            self.ends.remove(&start);
            self.blocks -= end - start;
            run = start.min(run.start)..end.max(run.end);
        }
        self.ends.insert(run.start, run.end);
        self.blocks += run.end - run.start;
    }

    pub(super) fn contains(&self, number: u64) -> bool {
        self.ends
            .range(..=number)
            .next_back()
            .is_some_and(|(_, &end)| number < end)
    }

    pub(super) const fn len(&self) -> usize {
        self.blocks as usize
    }

    const fn is_empty(&self) -> bool {
        self.blocks == 0
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = Range<u64>> + '_ {
        self.ends.iter().map(|(&start, &end)| start..end)
    }
}
