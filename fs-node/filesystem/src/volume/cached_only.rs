//! A view of only the cached blocks of a volume, for callers that must not wait for the device. This file also formats
//! the inode and resource group lines of a dump of glocks (cluster locks), as in gfs2's debugfs file `glocks`.

use std::ops::Range;

use dlm_locks::GlockName;
use fs_core::gfs2::disk::{Dinode, Geometry, Group};
use fs_core::gfs2::{Block, Blocks, Error, inode};
use fs_core::limits::PAGE_BYTES;

use super::{Volume, is_plain};

/// A volume that reads only from its cache. Results are valid under the glocks that the caller holds. An error only
/// means a cache miss.
pub(crate) struct CachedOnly<'a>(pub(crate) &'a Volume);

impl CachedOnly<'_> {
    /// Returns whether an inode has page `index` and, if `writes`, whether the page's blocks are allocated. Returns
    /// `false` on a cache miss.
    pub(crate) fn has_page(&self, number: u64, index: usize, writes: bool) -> bool {
        let Ok(inode) = inode(self, number) else {
            return false;
        };
        let start = (index * PAGE_BYTES) as u64;
        start < inode.size && (!writes || self.has_place(&inode, start))
    }

    fn has_place(&self, inode: &Dinode, start: u64) -> bool {
        if !is_plain(inode) {
            return false;
        }
        let segments = self
            .0
            .cached_segments(inode, start..inode.size.min(start + PAGE_BYTES as u64));
        segments.is_ok_and(|all| all.iter().all(|segment| segment.at.is_some()))
    }
}

impl Blocks for CachedOnly<'_> {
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
        let block = self.0.blocks.get(under, number);
        block.ok_or(Error::Io { block: number })
    }
}

impl Volume {
    /// Formats an inode's line: formal and real number, type, flags, size, cached pages.
    pub(crate) fn dump_inode(&self, number: u64, pages: impl FnOnce() -> usize) -> Option<String> {
        let block = self.blocks.get(GlockName::inode(number), number)?;
        let inode = Dinode::decode(&block, number).ok()?;
        Some(format!(
            "I: n:{}/{} t:{} f:0x00 d:0x{:08x} s:{} p:{}",
            inode.inum.formal,
            number,
            inode.mode >> 12,
            inode.flags.bits(),
            inode.size,
            pages()
        ))
    }

    /// Formats a resource group's line: flags, free blocks, inodes.
    pub(crate) fn dump_group(&self, name: GlockName) -> Option<String> {
        let block = self.blocks.get(name, name.number)?;
        let group = Group::decode(&block, name.number).ok()?;
        Some(format!(
            "R: n:{} f:{:02x} b:{}/{} i:{} r:0 e:0",
            name.number,
            group.flags.bits(),
            group.free,
            group.free,
            group.dinodes
        ))
    }
}
