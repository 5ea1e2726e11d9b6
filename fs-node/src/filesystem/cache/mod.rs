//! The node's page cache, and the memory mappings of its pages. The node serves the page faults of those mappings
//! itself (`io/page_fault.rs`).
//!
//! This file, `inode.rs` and `mapping.rs` import each other because they are one linked structure, like the kernel's
//! address space and its VMAs: a mapping finds its pages through its inode, an inode write-protects pages in all its
//! mappings, and both are entered in the cache's tables.

mod access;
mod backing;
mod bare;
mod inode;
pub(crate) mod mapping;
mod memfd;
mod userfaultfd;
mod write_back;

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, RwLock, Weak};

use fs_core::limits::PAGE_BYTES;

pub use bare::{BareFaults, BareMapping};
pub(crate) use inode::{AHEAD, ALL, CachedInode};
pub use mapping::Mapping;
pub(crate) use mapping::{Pager, Vma};
pub(crate) use memfd::{Memory, zero_user};
pub use memfd::{Protection, Share};
pub use userfaultfd::OpenError;
pub(crate) use userfaultfd::{AbortOnPanic, Fault, Userfaultfd, thread_number};

pub use crate::filesystem::error::BusError;
pub use crate::filesystem::store::AlignedBuf;
use crate::filesystem::volume::Volume;

/// The limit on cached inodes. Each has a mapped memory file, and a process may have only 65,530 mappings.
const INODES_MAX: usize = 8192;

/// Reads and writes beyond this offset bypass the cache, because the cache's mapping of a file needs address space for
/// every byte.
pub(crate) const CACHED_BYTES_MAX: u64 = 1 << 40;

/// Counts of cache events since the node started.
#[derive(Debug, Default)]
pub(crate) struct CacheCounters {
    pub(crate) faults: AtomicU64,
    pub(crate) fills: AtomicU64,
    pub(crate) write_backs: AtomicU64,
    pub(crate) invalidations: AtomicU64,
    pub(crate) io_errors: AtomicU64,
    /// Inodes whose dirty pages were discarded because their glock was lost.
    pub(crate) losses: AtomicU64,
}

/// The page cache of one node: every inode in use, and every mapping of user space.
#[derive(Debug)]
pub(crate) struct Cache {
    pub(crate) volume: Arc<Volume>,
    pub(crate) uffd: Arc<Userfaultfd>,
    /// Set if page protection is used instead of userfaultfd.
    pub(crate) pager: OnceLock<Weak<dyn Pager>>,
    /// See [`crate::internal::skip_write_backs`].
    pub(crate) skips_write_backs: AtomicBool,
    pub(crate) counters: Arc<CacheCounters>,
    inodes: Mutex<BTreeMap<u64, Arc<CachedInode>>>,
    vmas: RwLock<BTreeMap<usize, Arc<Vma>>>,
    /// Pages in the cache, all inodes together.
    resident: Arc<AtomicUsize>,
    pages_max: usize,
    /// The inode count that triggers a reclaim. It exceeds [`INODES_MAX`] while many inodes cannot be evicted, so that
    /// not every operation attempts a futile reclaim.
    inodes_max: AtomicUsize,
    /// Counts uses, to tell which inode was used least recently.
    clock: AtomicU64,
}

impl Cache {
    pub(crate) fn new(volume: Arc<Volume>, uffd: Arc<Userfaultfd>, pages_max: usize) -> Self {
        backing::prepare();
        Self {
            volume,
            uffd,
            pager: OnceLock::new(),
            skips_write_backs: AtomicBool::new(false),
            counters: Arc::default(),
            inodes: Mutex::default(),
            vmas: RwLock::default(),
            resident: Arc::default(),
            pages_max,
            inodes_max: AtomicUsize::new(INODES_MAX),
            clock: AtomicU64::new(0),
        }
    }

    fn inodes(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<CachedInode>>> {
        self.inodes.lock().expect("the inode table")
    }

    /// Finds or creates the cache entry for inode `number`. Whether that inode exists is known only under its glock.
    pub(crate) fn inode(&self, number: u64) -> io::Result<Arc<CachedInode>> {
        let mut inodes = self.inodes();
        let now = self.clock.fetch_add(1, Ordering::Relaxed);
        if let Some(inode) = inodes.get(&number) {
            inode.used(now);
            return Ok(inode.clone());
        }
        let inode = Arc::new(CachedInode::new(number, self)?);
        inode.used(now);
        inodes.insert(number, inode.clone());
        Ok(inode)
    }

    /// Returns inode `number` if it is already cached.
    pub(crate) fn cached(&self, number: u64) -> Option<Arc<CachedInode>> {
        self.inodes().get(&number).cloned()
    }

    /// Finds the mapping that contains `addr`.
    pub(crate) fn vma_at(&self, addr: usize) -> Option<Arc<Vma>> {
        let vmas = self.vmas.read().expect("the mapping table");
        let (_, vma) = vmas.range(..=addr).next_back()?;
        (addr < vma.end()).then(|| vma.clone())
    }

    /// Returns the start of the first mapping at or above `addr`.
    pub(crate) fn next_vma_start(&self, addr: usize) -> Option<usize> {
        let vmas = self.vmas.read().expect("the mapping table");
        vmas.range(addr..).next().map(|(&start, _)| start)
    }

    pub(crate) fn insert_vma(&self, vma: Arc<Vma>) {
        self.vmas
            .write()
            .expect("the mapping table")
            .insert(vma.addr(), vma);
    }

    pub(crate) fn remove_vma(&self, addr: usize) {
        self.vmas.write().expect("the mapping table").remove(&addr);
    }

    /// Checks whether page `index` of inode `number` is cached.
    pub(crate) fn is_resident(&self, number: u64, index: usize) -> bool {
        self.cached(number)
            .is_some_and(|inode| inode.is_resident(index))
    }

    /// Lists the inodes with unwritten modification times.
    pub(crate) fn with_pending_time(&self) -> Vec<Arc<CachedInode>> {
        let mut inodes = self.all();
        inodes.retain(|inode| inode.pending_time().is_some());
        inodes
    }

    /// Checks whether unwritten modification times keep so many inodes cached that they should be written now.
    pub(crate) fn has_many_touched(&self) -> bool {
        self.inodes_max.load(Ordering::Relaxed) > INODES_MAX
            && self.with_pending_time().len() > INODES_MAX / 8
    }

    fn all(&self) -> Vec<Arc<CachedInode>> {
        self.inodes().values().cloned().collect()
    }

    /// Keeps the cache within its limits. Writes back and drops pages of the least recently used inodes, and evicts
    /// inodes without pages or users. `spare`, the inode in use, comes last. The caller must hold no page lock.
    pub(crate) fn reclaim(&self, spare: u64) {
        let inodes = self.inodes().len();
        let is_full = self.resident.load(Ordering::Relaxed) > self.pages_max;
        let has_too_many = inodes > self.inodes_max.load(Ordering::Relaxed);
        if !is_full && !has_too_many {
            return;
        }
        // Free an eighth at once, so that not every new page or inode triggers a reclaim.
        let kept = |most: usize| most - most / 8;
        let surplus = match has_too_many {
            true => inodes - kept(INODES_MAX),
            false => 0,
        };
        let pages_kept = match is_full {
            true => kept(self.pages_max),
            false => usize::MAX,
        };
        let mut oldest = self.all();
        oldest.sort_by_cached_key(|inode| (inode.number() == spare, inode.last_use()));
        for (nth, inode) in oldest.iter().enumerate() {
            let resident = self.resident.load(Ordering::Relaxed);
            if nth < surplus {
                inode.reclaim(usize::MAX);
            } else if resident > pages_kept {
                inode.reclaim(resident - pages_kept);
            } else {
                break;
            }
        }
        drop(oldest);
        // An inode that only the table references has no mapping and no user. Keep it if it has an unwritten time,
        // which would otherwise be lost.
        let mut inodes = self.inodes();
        inodes.retain(|_, inode| {
            Arc::strong_count(inode) > 1 || inode.resident() > 0 || inode.pending_time().is_some()
        });
        let next = INODES_MAX.max(inodes.len() + inodes.len() / 8);
        self.inodes_max.store(next, Ordering::Relaxed);
    }

    /// Checks that an inode has no user on this node. It may still be cached.
    pub(crate) fn is_idle(&self, number: u64) -> bool {
        let inodes = self.inodes();
        let inode = inodes.get(&number);
        inode.is_none_or(|inode| Arc::strong_count(inode) == 1)
    }

    /// Evicts an unlinked inode if it has no user, and discards its dirty pages, which will never be read. Returns
    /// whether it is gone.
    pub(crate) fn forget_idle(&self, number: u64) -> bool {
        let mut inodes = self.inodes();
        let Some(inode) = inodes.get(&number) else {
            return true;
        };
        let idle = Arc::strong_count(inode) == 1;
        if idle {
            inode.cut(0);
            inodes.remove(&number);
        }
        idle
    }

    /// Writes back an inode's dirty pages, and evicts it if it has no user and no unwritten time. Returns whether it is
    /// gone.
    pub(crate) fn evict(&self, number: u64) -> bool {
        let Some(inode) = self.cached(number) else {
            return true;
        };
        inode.reclaim(usize::MAX);
        drop(inode);
        let mut inodes = self.inodes();
        let inode = inodes.get(&number);
        let idle = inode.is_none_or(|inode| {
            Arc::strong_count(inode) == 1 && inode.resident() == 0 && inode.pending_time().is_none()
        });
        if idle {
            inodes.remove(&number);
        }
        idle
    }

    /// Writes every dirty page back. Stops at the first I/O error, and unwritten pages stay dirty.
    pub(crate) fn sync_all(&self) -> io::Result<()> {
        for inode in self.all() {
            inode.write_back(ALL)?;
        }
        Ok(())
    }

    /// Returns whether there are dirty pages, or any were lost.
    pub(crate) fn has_unsaved(&self) -> bool {
        self.all().iter().any(|inode| inode.is_unclean())
            || self.counters.losses.load(Ordering::SeqCst) > 0
    }

    /// Releases all iopen holders, so that no inode counts as in use on this node.
    pub(crate) fn close_all(&self) {
        for inode in self.all() {
            inode.iopen().take();
        }
    }

    /// Makes every mapping inaccessible, so that no thread reads zeros once the userfaultfd is closed.
    pub(crate) fn revoke_mappings(&self) {
        for vma in self.vmas.read().expect("the mapping table").values() {
            vma.make_inaccessible();
        }
    }
}

/// Returns the index of the page that contains byte `offset`.
pub(crate) const fn page_of(offset: usize) -> usize {
    offset / PAGE_BYTES
}

/// Splits `offset..offset + len` at page boundaries into offsets and lengths.
pub(crate) fn by_page(offset: usize, len: usize) -> impl Iterator<Item = (usize, usize)> {
    let end = offset + len;
    let mut from = offset;
    std::iter::from_fn(move || {
        let here = from;
        from = end.min((here / PAGE_BYTES + 1) * PAGE_BYTES);
        (here < end).then(|| (here, from - here))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_cut_at_pages() {
        let parts: Vec<_> = by_page(4000, 4300).collect();
        assert_eq!(parts, [(4000, 96), (4096, 4096), (8192, 108)]);
        assert_eq!(by_page(5, 0).count(), 0);
    }
}
