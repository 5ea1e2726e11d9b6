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
use std::ops::Range;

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
