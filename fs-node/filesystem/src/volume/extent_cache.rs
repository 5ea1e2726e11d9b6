//! The cached block maps of files. `extents.rs` fills the cache from the inodes' trees.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Mutex;

use fs_core::gfs2::file::Extent;

use crate::locked;

#[derive(Debug, Default)]
pub(super) struct ExtentCache {
    pub(super) map: Mutex<Map>,
    /// Threads that miss the same leaves take the same mutex, so that only the first reads them.
    pub(super) reading: [Mutex<()>; 31],
}

impl ExtentCache {
    pub(super) fn clear(&self) {
        *locked(&self.map) = Map::default();
    }
}

#[derive(Debug, Default)]
pub(super) struct Map {
    /// Each extent's end and address, by its inode and its start.
    pub(super) extents: BTreeMap<(u64, u64), (u64, Option<NonZeroU64>)>,
    /// Where the next eviction begins.
    hand: (u64, u64),
}

/// Returns the part of an extent from the file's block `at` on.
fn rest_of(extent: &Extent, at: u64) -> Extent {
    Extent {
        blocks: at..extent.blocks.end,
        address: extent
            .address
            .map(|first| first + (at - extent.blocks.start)),
    }
}

impl Map {
    /// Lists the extents that start in a range.
    fn starting(
        &self,
        inode: u64,
        blocks: Range<u64>,
    ) -> impl DoubleEndedIterator<Item = Extent> + '_ {
        let found = self
            .extents
            .range((inode, blocks.start)..(inode, blocks.end));
        found.map(|(&(_, start), &(end, address))| Extent {
            blocks: start..end,
            address: address.map(NonZeroU64::get),
        })
    }

    pub(super) fn last_before(&self, inode: u64, at: u64) -> Option<Extent> {
        self.starting(inode, 0..at).next_back()
    }

    /// Returns the extent that begins at `at`, or else the range of uncached blocks around `at`.
    pub(super) fn find(&self, inode: u64, at: u64) -> Result<Extent, Range<u64>> {
        let start = match self.last_before(inode, at + 1) {
            Some(extent) if at < extent.blocks.end => return Ok(rest_of(&extent, at)),
            before => before.map_or(0, |it| it.blocks.end),
        };
        Err(start
            ..self
                .starting(inode, at..u64::MAX)
                .next()
                .map_or(u64::MAX, |it| it.blocks.start))
    }

    pub(super) fn put(&mut self, inode: u64, Extent { blocks, address }: Extent) {
        self.extents.insert(
            (inode, blocks.start),
            (blocks.end, address.and_then(NonZeroU64::new)),
        );
    }

    pub(super) fn remove(&mut self, inode: u64, blocks: &Range<u64>) {
        while let Some(mut extent) = self.last_before(inode, blocks.end)
            && extent.blocks.end > blocks.start
        {
            self.extents.remove(&(inode, extent.blocks.start));
            if extent.blocks.end > blocks.end {
                self.put(inode, rest_of(&extent, blocks.end));
            }
            if extent.blocks.start < blocks.start {
                extent.blocks.end = blocks.start;
                self.put(inode, extent);
            }
        }
    }

    /// Adds an extent, and merges it with its neighbours.
    pub(super) fn insert(&mut self, inode: u64, mut extent: Extent) {
        let Range { start, end } = extent.blocks;
        self.remove(inode, &extent.blocks);
        if let Ok(next) = self.find(inode, end)
            && rest_of(&extent, end).address == next.address
        {
            self.extents.remove(&(inode, end));
            extent.blocks.end = next.blocks.end;
        }
        if let Some(before) = self.last_before(inode, start)
            && before.blocks.end == start
            && rest_of(&before, start).address == extent.address
        {
            (extent.blocks.start, extent.address) = (before.blocks.start, before.address);
        }
        self.put(inode, extent);
    }

    /// Evicts extents in round-robin order until at most `count` are left.
    pub(super) fn shrink_to(&mut self, count: usize) {
        while self.extents.len() > count {
            self.hand = self
                .extents
                .range(self.hand..)
                .next()
                .map_or((0, 0), |(&key, _)| key);
            self.extents.remove(&self.hand);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tries each pair of an insertion and a removal in a file of six blocks, between two other files.
    #[test]
    fn the_map_agrees_with_a_table_of_single_blocks() {
        let ranges = || (0..6).flat_map(|start| (start + 1..=6).map(move |end| start..end));
        for (added, removed) in
            ranges().flat_map(|one| ranges().map(move |other| (one.clone(), other)))
        {
            for base in [None, Some(100), Some(200)] {
                let mut map = Map::default();
                (1..=3).for_each(|inode| {
                    map.insert(
                        inode,
                        Extent {
                            blocks: 0..6,
                            address: Some(100),
                        },
                    )
                });
                map.insert(
                    2,
                    Extent {
                        blocks: added.clone(),
                        address: base.map(|it| it + added.start),
                    },
                );
                assert!(
                    base != Some(100) || map.extents.len() == 3,
                    "not merged: {map:?}"
                );
                map.remove(2, &removed);
                for at in 0..6 {
                    let base = if added.contains(&at) { base } else { Some(100) };
                    let expected = (!removed.contains(&at)).then_some(base.map(|it| it + at));
                    let found =
                        [1, 2, 3].map(|inode| map.find(inode, at).ok().map(|it| it.address));
                    assert_eq!(
                        found,
                        [Some(Some(100 + at)), expected, Some(Some(100 + at))]
                    );
                }
                map.shrink_to(1);
                assert_eq!(map.extents.len(), 1);
            }
        }
    }
}
