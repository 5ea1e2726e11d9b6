//! A node's cache of a gfs2 volume's metadata blocks. It is keyed by the glock (cluster lock) that covers each block,
//! so that the node can drop the blocks when it loses the glock.

mod groups;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use dlm_locks::GlockName;
use fs_core::gfs2::Block;

pub(crate) use self::groups::GROUPS_AT_ONCE;
use crate::budget::BUDGET;

/// Cached blocks are always current, because a change enters the journal and this cache together.
#[derive(Debug, Default)]
pub(super) struct BlockCache {
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    /// Each block with the value of `uses` at its last use.
    blocks: BTreeMap<(GlockName, u64), (Block, u64)>,
    uses: u64,
    /// The resource groups that passed the consistency check, and have lost no block from the cache since.
    checked: BTreeSet<GlockName>,
    /// The free block counts of resource groups whose headers are not cached. A volume has more headers than fit into
    /// the cache.
    free: BTreeMap<GlockName, u32>,
}

impl BlockCache {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        // Poisoning is harmless: the map is always consistent.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn get(&self, under: GlockName, number: u64) -> Option<Block> {
        let Inner { blocks, uses, .. } = &mut *self.lock();
        let (block, used) = blocks.get_mut(&(under, number))?;
        *uses += 1;
        *used = *uses;
        Some(Block::clone(block))
    }

    pub(super) fn put(&self, under: GlockName, number: u64, block: Block) {
        let mut inner = self.lock();
        if inner.blocks.len() >= BUDGET.blocks() {
            inner.evict();
        }
        inner.free.remove(&under);
        inner.uses += 1;
        let used = inner.uses;
        inner.blocks.insert((under, number), (block, used));
    }

    pub(super) fn clear(&self) {
        *self.lock() = Inner::default();
    }

    /// Drops all blocks that a glock covers.
    pub(super) fn forget(&self, under: GlockName) {
        // Remove them individually: there are few, and the rest of the map stays untouched.
        let mut inner = self.lock();
        inner.checked.remove(&under);
        inner.free.remove(&under);
        let theirs = inner.blocks.range((under, 0)..=(under, u64::MAX));
        let theirs: Vec<_> = theirs.map(|(&place, _)| place).collect();
        for place in theirs {
            inner.blocks.remove(&place);
        }
    }
}

impl Inner {
    /// Drops the least recently used eighth. Any block can be dropped, because the journal keeps those not yet written
    /// in place.
    fn evict(&mut self) {
        let mut uses: Vec<u64> = self.blocks.values().map(|&(_, used)| used).collect();
        let oldest_kept = *uses.select_nth_unstable(self.blocks.len() / 8).1;
        self.blocks.retain(|(under, _), (_, used)| {
            let is_kept = *used >= oldest_kept;
            if !is_kept {
                self.checked.remove(under);
            }
            is_kept
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forgetting_a_glock_drops_only_its_blocks() {
        let cache = BlockCache::default();
        let block = Block::from(vec![0; 512]);
        for inode in [1, 2, 3] {
            for number in [5, u64::MAX] {
                cache.put(GlockName::inode(inode), number, block.clone());
            }
        }
        cache.forget(GlockName::inode(2));
        let known = |inode| cache.get(GlockName::inode(inode), 5).is_some();
        assert_eq!([known(1), known(2), known(3)], [true, false, true]);
    }

    #[test]
    fn new_files_do_not_push_out_the_leaves_of_their_directory() {
        const LEAVES: u64 = 2048;
        let (cache, directory) = (BlockCache::default(), GlockName::inode(1));
        let block = Block::from(vec![0; 512]);
        for leaf in 0..LEAVES {
            cache.put(directory, leaf, block.clone());
        }
        for file in LEAVES..3 * BUDGET.blocks() as u64 {
            cache.put(GlockName::inode(file), file, block.clone());
            assert!(cache.get(directory, file % LEAVES).is_some(), "{file}");
        }
    }

    #[test]
    fn cache_size_is_bounded() {
        let cache = BlockCache::default();
        let block = Block::from(vec![0; 512]);
        for number in 0..3 * BUDGET.blocks() as u64 {
            cache.put(GlockName::inode(1), number, block.clone());
        }
        assert!(cache.lock().blocks.len() <= BUDGET.blocks());
        let newest = cache.get(GlockName::inode(1), 3 * BUDGET.blocks() as u64 - 1);
        assert!(newest.is_some());
    }
}
