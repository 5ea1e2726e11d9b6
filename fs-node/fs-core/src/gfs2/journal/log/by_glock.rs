//! A map of blocks that is also indexed by the glock (cluster lock) that covers each. The journal uses it to find a
//! glock's blocks before that glock goes to another node.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;

use glock_core::GlockName;

/// Maps block numbers to values, and records the glock that covers each block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ByGlock<T> {
    blocks: BTreeMap<u64, (GlockName, T)>,
    owners: BTreeSet<(GlockName, u64)>,
}

impl<T> Default for ByGlock<T> {
    fn default() -> Self {
        Self {
            blocks: BTreeMap::new(),
            owners: BTreeSet::new(),
        }
    }
}

impl<T> ByGlock<T> {
    pub(super) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.blocks.len()
    }

    pub(super) fn get(&self, number: u64) -> Option<&T> {
        self.find(number).map(|(_, value)| value)
    }

    /// Returns a block's glock and value.
    pub(super) fn find(&self, number: u64) -> Option<(GlockName, &T)> {
        let (under, value) = self.blocks.get(&number)?;
        Some((*under, value))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (u64, GlockName, &T)> {
        let blocks = self.blocks.iter();
        blocks.map(|(&number, (under, value))| (number, *under, value))
    }

    /// Lists the numbers of the blocks in a range.
    pub(super) fn within(&self, numbers: Range<u64>) -> Vec<u64> {
        self.blocks
            .range(numbers)
            .map(|(&number, _)| number)
            .collect()
    }

    /// Lists the numbers of the blocks that a glock covers.
    pub(super) fn of(&self, under: GlockName) -> impl Iterator<Item = u64> + '_ {
        let of = self.owners.range((under, 0)..=(under, u64::MAX));
        of.map(|&(_, number)| number)
    }

    pub(super) fn insert(&mut self, number: u64, under: GlockName, value: T) -> Option<T> {
        let before = self.remove(number);
        self.owners.insert((under, number));
        self.blocks.insert(number, (under, value));
        before
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<T> {
        let (under, value) = self.blocks.remove(&number)?;
        self.owners.remove(&(under, number));
        Some(value)
    }
}

impl<T> IntoIterator for ByGlock<T> {
    type Item = (u64, (GlockName, T));
    type IntoIter = alloc::collections::btree_map::IntoIter<u64, (GlockName, T)>;

    fn into_iter(self) -> Self::IntoIter {
        self.blocks.into_iter()
    }
}
