//! Caches the block maps of large files as extents, like ext4's extent status tree.
//!
//! gfs2 maps a file with indirect blocks, which have one pointer for each data block. Extents describe the same map in
//! a small fraction of the memory. In this file, a *leaf* is an indirect block that points to data.
//!
//! A file's extents are valid while the node has the file's glock, and are dropped with the glock. A transaction drops
//! the extents that it changes.
//!
//! A short request adds extents to the cache only if it has to read the device. Otherwise, random writes into a hole
//! would add one extent for each block without any benefit, since their leaves are in the block cache anyway.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::ops::Range;
use std::sync::Mutex;

use dlm_locks::GlockName;
use fs_core::gfs2::disk::{BlockHeader, Dinode, Geometry};
use fs_core::gfs2::file::{self, Extent};
use fs_core::gfs2::{Block, Blocks, Error};

use super::{CachedOnly, Volume, is_plain};
use crate::budget::BUDGET;
use crate::locked;

/// How many neighbouring leaves a miss reads at once. With the largest blocks, they take 128 KiB and map 64 MiB.
const LEAVES_AHEAD: u64 = 32;
/// Replaces `LEAVES_AHEAD` for a request that covers more than that many leaves.
const LEAVES_AHEAD_MAX: u64 = 128;

#[derive(Debug, Default)]
pub(super) struct ExtentCache {
    map: Mutex<Map>,
    /// Threads that miss the same leaves take the same mutex, so that only the first reads them.
    reading: [Mutex<()>; 31],
}

impl ExtentCache {
    pub(super) fn clear(&self) {
        *locked(&self.map) = Map::default();
    }
}

#[derive(Debug, Default)]
struct Map {
    /// Each extent's end and address, by its inode and its start.
    extents: BTreeMap<(u64, u64), (u64, Option<NonZeroU64>)>,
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

    fn last_before(&self, inode: u64, at: u64) -> Option<Extent> {
        self.starting(inode, 0..at).next_back()
    }

    /// Returns the extent that begins at `at`, or else the range of uncached blocks around `at`.
    fn find(&self, inode: u64, at: u64) -> Result<Extent, Range<u64>> {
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

    fn put(&mut self, inode: u64, Extent { blocks, address }: Extent) {
        self.extents.insert(
            (inode, blocks.start),
            (blocks.end, address.and_then(NonZeroU64::new)),
        );
    }

    fn remove(&mut self, inode: u64, blocks: &Range<u64>) {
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
    fn insert(&mut self, inode: u64, mut extent: Extent) {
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
    fn shrink_to(&mut self, count: usize) {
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

/// Returns whether a file's block map is worth caching. A map that fits into the inode's own block is not.
const fn is_large(inode: &Dinode) -> bool {
    inode.height > 1 && is_plain(inode)
}

impl Volume {
    /// Works like [`file::extent`], but the result may have more than `count` blocks.
    pub(crate) fn extent(&self, inode: &Dinode, at: u64, count: u64) -> Result<Extent, Error> {
        let is_short = count <= self.geometry().indirect_pointers() as u64;
        if is_short && let Ok(extent) = self.cached_extent(inode, at, count) {
            return Ok(extent);
        }
        let found = is_large(inode).then(|| self.find_extent(inode, at, count));
        // Damage in a neighbouring leaf must not fail this request.
        found
            .flatten()
            .map_or_else(|| file::extent(self, inode, at, count), Ok)
    }

    /// Works like [`Self::extent`], but fails instead of reading the device.
    pub(super) fn cached_extent(
        &self,
        inode: &Dinode,
        at: u64,
        count: u64,
    ) -> Result<Extent, Error> {
        let known = is_large(inode).then(|| locked(&self.extents.map).find(inode.inum.address, at));
        known
            .and_then(Result::ok)
            .map_or_else(|| file::extent(&CachedOnly(self), inode, at, count), Ok)
    }

    fn find_extent(&self, inode: &Dinode, at: u64, count: u64) -> Option<Extent> {
        let (number, map) = (inode.inum.address, locked(&self.extents.map));
        let ahead = LEAVES_AHEAD * self.geometry().indirect_pointers() as u64;
        let leaves = match map.find(number, at) {
            Ok(extent) => return Some(extent),
            // Nothing is cached for this file. Do not read ahead, because a file that moves between nodes may get only
            // this one request.
            Err(Range {
                start: 0,
                end: u64::MAX,
            }) => 1,
            Err(_) if count > ahead => LEAVES_AHEAD_MAX,
            // The cache is almost full, so reading ahead would only evict other extents.
            Err(_) if map.extents.len() >= BUDGET.extents() / 8 * 7 => 1,
            Err(_) => LEAVES_AHEAD,
        };
        drop(map);
        let reading = &self.extents.reading;
        let _first =
            (leaves > 1).then(|| locked(&reading[(number + at / ahead) as usize % reading.len()]));
        self.learn(inode, at, leaves)
    }

    /// Returns the extent that begins at `at`. If it is not cached, caches the extents of this many `leaves` around it.
    fn learn(&self, inode: &Dinode, at: u64, leaves: u64) -> Option<Extent> {
        let number = inode.inum.address;
        let known = locked(&self.extents.map).find(number, at);
        let Err(gap) = known else { return known.ok() };
        let length = leaves * self.geometry().indirect_pointers() as u64;
        let first = at / length * length;
        let blocks = Leaves(self, RefCell::default());
        let found = file::extents(
            &blocks,
            inode,
            gap.start.max(first)..gap.end.min(first + length),
        );
        let mut found = Vec::from_iter(found.map_while(Result::ok));
        if let Some(last) = found.last_mut().filter(|it| it.address.is_none())
            && let Ok(Extent {
                blocks,
                address: None,
            }) = file::extent(&CachedOnly(self), inode, last.blocks.end, u64::MAX / 2)
        {
            // A hole can be far longer than all leaves of the volume.
            last.blocks.end = blocks.end;
        }
        let mut map = locked(&self.extents.map);
        found
            .into_iter()
            .for_each(|extent| map.insert(number, extent));
        let extent = map.find(number, at).ok();
        map.shrink_to(BUDGET.extents());
        extent
    }

    /// Drops what is cached about these blocks of a file.
    pub(crate) fn forget_extents(&self, inode: u64, blocks: &Range<u64>) {
        let mut map = locked(&self.extents.map);
        // Drop a hole entirely. Otherwise each write would split it again.
        if let Some(hole) = map.last_before(inode, blocks.end)
            && hole.address.is_none()
            && hole.blocks.end > blocks.start
        {
            map.remove(inode, &hole.blocks);
        }
        map.remove(inode, blocks);
        map.shrink_to(BUDGET.extents());
    }
}

/// A view of the volume that keeps its read-ahead blocks private. Only leaves that contain a hole enter the block
/// cache, because an allocation will need them.
struct Leaves<'a>(&'a Volume, RefCell<BTreeMap<u64, Block>>);

impl Blocks for Leaves<'_> {
    fn geometry(&self) -> Geometry {
        self.0.geometry()
    }

    fn contains(&self, number: u64) -> bool {
        self.0.contains(number)
    }

    fn count_contained(&self, numbers: Range<u64>) -> u64 {
        self.0.count_contained(numbers)
    }

    fn read(&self, number: u64, under: GlockName) -> Result<Block, Error> {
        let Some(block) = self.1.borrow_mut().remove(&number) else {
            return self.0.read(number, under);
        };
        if block[BlockHeader::BYTES..].as_chunks().0.contains(&[0; 8]) {
            self.0.blocks.put(under, number, Block::clone(&block));
        }
        Ok(block)
    }

    fn read_ahead(&self, numbers: &[u64], under: GlockName) {
        self.1.borrow_mut().extend(
            self.0
                .read_missing(numbers.iter().map(|&number| (under, number))),
        );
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
