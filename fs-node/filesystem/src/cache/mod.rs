//! The node's page cache, and the memory mappings of its pages. The node serves the page faults of those mappings
//! itself (`io/page_fault.rs`).
//!
//! The cache, its inodes and their mappings are one linked structure, like the kernel's address space and its VMAs. A
//! mapping finds its pages through its inode, and an inode write-protects pages in all its mappings.
//!
//! # An inode's pages
//!
//! Two locks protect the pages. The inode's glock keeps them coherent with other nodes: a thread holds the glock while
//! it fills, maps or pins a page, and the pages are revoked for another node only when the glock has no holder. The
//! page lock (the mutex in this file) makes each step atomic among this node's threads. No thread waits while it holds
//! the page lock.
//!
//! # Mappings
//!
//! A mapping is the library's equivalent of mmap(2), and maps a volume's file into this process. The node serves the
//! page faults of these mappings from its own page cache, through userfaultfd.
//!
//! Where userfaultfd is unavailable, the node can use page protection instead. A page is then *closed* (protected)
//! unless the cache has the page ready for that kind of access. An access through [`Mapping`] catches the resulting
//! signal, asks the [`Pager`] to serve the fault, and is retried. An access through a raw address would crash the
//! process, so only the nodes of `fs-node run`, the demo and the benchmark use this mode.

mod access;
mod backing;
mod bare;
mod memfd;
mod userfaultfd;
mod write_back;

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, Weak};

use dlm_locks::glocks::Holder;
use fs_core::direct_io::Access;
use fs_core::gfs2::disk::{Dinode, Time};
use fs_core::gfs2::file;
use fs_core::limits::PAGE_BYTES;
use fs_core::page::{Lookup, Pages};

use self::memfd::UserMemory;
pub use crate::error::BusError;
pub use crate::store::AlignedBuf;
use crate::store::RawBuf;
use crate::volume::Volume;
pub use bare::{BareFaults, BareMapping};
pub(crate) use memfd::{Memory, zero_user};
pub use memfd::{Protection, Share};
pub(crate) use userfaultfd::{AbortOnPanic, Fault, Userfaultfd, thread_number};
pub use userfaultfd::{OpenError, userfaultfd_available};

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
#[doc(hidden)]
pub struct Cache {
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
    pub fn cached(&self, number: u64) -> Option<Arc<CachedInode>> {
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

/// Every page that an inode can have.
pub(crate) const ALL: Range<usize> = 0..usize::MAX / PAGE_BYTES;

/// Pages to read ahead: 128 KiB, the kernel's default.
pub(crate) const AHEAD: usize = (128 << 10) / PAGE_BYTES;

/// How many bytes the memory file may grow beyond the pages being read. Growing ahead avoids a remap for each page.
const GROWN_MAX: usize = 1 << 30;

/// The limit on the refused pages of an inode. Each costs the process up to two of its VMAs.
const REFUSED_MAX: usize = 256;

/// The state under the page lock.
#[derive(Debug)]
struct Inner {
    pages: Pages,
    vmas: Vec<Arc<Vma>>,
    /// Mapped pages that were made to fail with SIGBUS because the file had no such page. Such a *refusal*
    /// stays in its mapping until `clear_refusals`.
    refused: Vec<(Arc<Vma>, usize)>,
    /// Counts the calls of `clear_refusals`.
    clearings: u64,
}

/// An inode in the cache.
#[derive(Debug)]
#[doc(hidden)]
pub struct CachedInode {
    number: u64,
    memory: Memory,
    inner: Mutex<Inner>,
    /// Signalled when a fill or write-back ends, or a page is unpinned.
    changed: Condvar,
    last_use: AtomicU64,
    /// The holder of the iopen glock, which shows other nodes that this node uses the inode.
    iopen: Mutex<Option<Holder>>,
    /// A modification time that is not yet written to the volume.
    pending_time: Mutex<Option<Time>>,
    /// The progress of an extension that zeroes the blocks past EOF in steps (`vfs/tail.rs`): the mark in the glock's
    /// value, and the first block that is not zeroed yet.
    pub(crate) zeroed: Mutex<Option<(u64, u64)>>,
    /// Where the last buffered or mapped read ended. A read that starts there is sequential.
    read_until: AtomicUsize,
    /// The path that the lock graph shows, if a program has given one.
    pub(crate) path: Mutex<Option<String>>,
    pub(crate) volume: Arc<Volume>,
    uffd: Arc<Userfaultfd>,
    counters: Arc<CacheCounters>,
    resident: Arc<AtomicUsize>,
}

impl CachedInode {
    pub(crate) fn new(number: u64, cache: &Cache) -> io::Result<Self> {
        Ok(Self {
            number,
            memory: Memory::new(c"glockwork-inode", 0)?,
            inner: Mutex::new(Inner {
                pages: Pages::new(),
                vmas: Vec::new(),
                refused: Vec::new(),
                clearings: 0,
            }),
            changed: Condvar::new(),
            last_use: AtomicU64::new(0),
            iopen: Mutex::default(),
            pending_time: Mutex::default(),
            zeroed: Mutex::default(),
            read_until: AtomicUsize::new(0),
            path: Mutex::default(),
            volume: cache.volume.clone(),
            uffd: cache.uffd.clone(),
            counters: cache.counters.clone(),
            resident: cache.resident.clone(),
        })
    }

    pub const fn number(&self) -> u64 {
        self.number
    }

    pub(crate) const fn memory(&self) -> &Memory {
        &self.memory
    }

    pub(crate) fn iopen(&self) -> MutexGuard<'_, Option<Holder>> {
        self.iopen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn pending_time(&self) -> MutexGuard<'_, Option<Time>> {
        self.pending_time
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn used(&self, now: u64) {
        self.last_use.store(now, Ordering::Relaxed);
    }

    pub(crate) fn last_use(&self) -> u64 {
        self.last_use.load(Ordering::Relaxed)
    }

    pub(crate) fn resident(&self) -> usize {
        self.lock().pages.resident()
    }

    pub(crate) fn is_resident(&self, index: usize) -> bool {
        self.lock().pages.is_resident(index)
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("a page lock's holder panicked")
    }

    fn wait<'a>(&self, inner: MutexGuard<'a, Inner>) -> MutexGuard<'a, Inner> {
        self.changed
            .wait(inner)
            .expect("a page lock's holder panicked")
    }

    /// Reads the on-disk inode. The caller holds its glock.
    pub(crate) fn dinode(&self) -> io::Result<Dinode> {
        self.volume.inode(self.number).map_err(io::Error::other)
    }

    /// Makes page `index` resident, reading up to `ahead` following pages with it, and returns with the page lock held.
    /// The caller holds the glock in a state that covers `access`. For a write, the page must already have its blocks,
    /// and becomes dirty.
    fn page(
        &self,
        index: usize,
        access: Access,
        ahead: usize,
    ) -> io::Result<MutexGuard<'_, Inner>> {
        let mut inner = self.lock();
        loop {
            match inner.pages.look_up(index) {
                Lookup::Resident => break,
                Lookup::Wait => inner = self.wait(inner),
                Lookup::Fill => {
                    let run = inner.pages.read_ahead(index, index + 1 + ahead);
                    drop(inner);
                    let result = self.fill(run.clone());
                    inner = self.lock();
                    inner.pages.filled(run.clone(), result.is_ok());
                    self.changed.notify_all();
                    result?;
                    self.resident.fetch_add(run.len(), Ordering::Relaxed);
                }
            }
        }
        if access == Access::Write {
            inner.pages.mark_dirty(index);
        }
        Ok(inner)
    }

    /// Reads pages from the volume. Holes and bytes past the end of the file read as zeros.
    fn fill(&self, run: Range<usize>) -> io::Result<()> {
        let dinode = self.dinode()?;
        let (offset, len) = (run.start * PAGE_BYTES, run.len() * PAGE_BYTES);
        let size = usize::try_from(dinode.size).unwrap_or(usize::MAX);
        self.memory
            .grow(size.clamp(offset + len, offset + len + GROWN_MAX))?;
        if !crate::volume::is_plain(&dinode) {
            let mut bytes = vec![0; len];
            let read = file::read(&*self.volume, &dinode, offset as u64, &mut bytes);
            read.map_err(io::Error::other)?;
            self.memory.copy_from(offset, &bytes);
        } else {
            let buf = RawBuf {
                addr: self.memory.address(offset, len),
                len,
            };
            let read = self
                .volume
                .read_data(&dinode, offset as u64, &[buf], zero_user);
            if read? < len {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            // The volume's contents past the end of the file are undefined.
            self.memory
                .zero(size.clamp(offset, offset + len)..offset + len);
        }
        self.counters
            .fills
            .fetch_add(run.len() as u64, Ordering::Relaxed);
        Ok(())
    }

    /// Makes page `index` resident without pinning or mapping it. A miss also reads up to `ahead` following pages.
    pub(crate) fn fault_in(&self, index: usize, access: Access, ahead: usize) -> io::Result<()> {
        self.page(index, access, ahead).map(drop)
    }

    /// Finds the first page in `range` that is neither resident nor being read.
    pub(crate) fn first_absent(&self, range: Range<usize>) -> Option<usize> {
        self.lock().pages.first_absent(range)
    }

    /// Serves a user-space fault: makes the page resident and maps it at `addr`.
    pub(crate) fn map_page(
        &self,
        index: usize,
        access: Access,
        vma: &Vma,
        addr: usize,
        protected: bool,
    ) -> io::Result<()> {
        let inner = self.page(index, access, 0)?;
        self.map_and_unlock(inner, access, vma, addr, protected)
    }

    /// Works like [`Self::map_page`], but returns `None` instead of waiting if the page is not resident.
    pub(crate) fn map_resident_page(
        &self,
        index: usize,
        access: Access,
        vma: &Vma,
        addr: usize,
        protected: bool,
    ) -> Option<io::Result<()>> {
        let mut inner = self.lock();
        if !inner.pages.is_resident(index) {
            return None;
        }
        if access == Access::Write {
            inner.pages.mark_dirty(index);
        }
        Some(self.map_and_unlock(inner, access, vma, addr, protected))
    }

    /// Maps a resident page. The page lock prevents an invalidation between the lookup and the mapping.
    fn map_and_unlock(
        &self,
        inner: MutexGuard<'_, Inner>,
        access: Access,
        vma: &Vma,
        addr: usize,
        protected: bool,
    ) -> io::Result<()> {
        let result = if vma.has_pager() {
            let stores = access == Access::Write || !vma.needs_protection();
            vma.memory().open_page(addr, stores)
        } else if protected && access == Access::Write {
            self.uffd.protect(addr, PAGE_BYTES, false)
        } else if access == Access::Read && vma.needs_protection() {
            vma.map_protected(&self.uffd, addr)
        } else {
            self.uffd.map_page(addr, PAGE_BYTES, false)
        };
        drop(inner);
        match result {
            // The mapping was removed meanwhile, which woke the faulting threads.
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => Ok(()),
            other => other,
        }
    }

    pub(crate) fn clearings(&self) -> u64 {
        self.lock().clearings
    }

    /// Makes accesses to `addr` in `vma` fail until the file grows, because it had no page there. Does nothing if the
    /// file may have grown since [`Self::clearings`] returned `since`, because another thread may be using the page.
    pub(crate) fn refuse_page(&self, vma: &Arc<Vma>, addr: usize, since: u64) -> io::Result<()> {
        let mut inner = self.lock();
        if inner.refused.len() >= REFUSED_MAX {
            self.restore_refused(&mut inner);
        }
        if inner.clearings == since {
            vma.memory().bar_page(addr)?;
            inner.refused.push((Arc::clone(vma), addr));
        }
        Ok(())
    }

    /// Clears all refusals so that the pages fault again, because the file may have grown.
    pub(crate) fn clear_refusals(&self) {
        let mut inner = self.lock();
        inner.clearings += 1;
        self.restore_refused(&mut inner);
    }

    /// A page that cannot be restored for lack of resources stays refused until the next call.
    fn restore_refused(&self, inner: &mut Inner) {
        let (uffd, refused) = (&*self.uffd, &mut inner.refused);
        if !refused.is_empty() {
            let stays = |(vma, addr): &(Arc<Vma>, usize)| vma.clear_refusal(uffd, *addr).is_err();
            let _ = uffd.while_reading(|| refused.retain(stays));
        }
    }

    /// Makes page `index` resident and pins it. A miss also reads up to `ahead` following pages.
    pub(crate) fn pin(&self, index: usize, access: Access, ahead: usize) -> io::Result<()> {
        self.page(index, access, ahead)?.pages.pin(index);
        Ok(())
    }

    pub(crate) fn unpin(&self, index: usize, access: Access) {
        self.lock().pages.unpin(index, access == Access::Write);
        self.changed.notify_all();
    }

    /// Copies from the cache, within the page that contains `offset`. A miss also reads up to `ahead` following pages.
    pub(crate) fn copy_out(&self, offset: usize, to: &mut [u8], ahead: usize) -> io::Result<()> {
        let inner = self.page(offset / PAGE_BYTES, Access::Read, ahead)?;
        self.memory.copy_to(offset, to);
        drop(inner);
        Ok(())
    }

    /// Works like [`Self::copy_out`], but returns false instead of reading a missing page. The caller needs no glock:
    /// as for a load from a mapping, a page is resident only while the node has the glock.
    pub(crate) fn copy_out_if_resident(&self, offset: usize, to: &mut [u8]) -> bool {
        let inner = self.lock();
        let is_resident = inner.pages.is_resident(offset / PAGE_BYTES);
        if is_resident {
            self.memory.copy_to(offset, to);
        }
        is_resident
    }

    /// Copies into a single page, which must already have its blocks.
    pub(crate) fn copy_in(&self, offset: usize, from: &[u8]) -> io::Result<()> {
        let inner = self.page(offset / PAGE_BYTES, Access::Write, 0)?;
        self.memory.copy_from(offset, from);
        drop(inner);
        Ok(())
    }

    /// Copies into pages that [`Self::hold_pages`] pinned, and whose blocks are about to be allocated. Does not mark
    /// them dirty.
    pub(crate) fn copy_into_held(&self, offset: usize, from: &[u8]) {
        let _inner = self.lock();
        self.memory.copy_from(offset, from);
    }

    /// Returns the number of finished write-backs, to pass as `since` to [`Self::update`] and [`Self::bypassed`]. Call
    /// it before reading the volume.
    pub(crate) fn write_backs(&self) -> u64 {
        self.lock().pages.write_backs()
    }

    /// Records that an operation has just written a block of page `index` to the journal, bypassing the cache. Apart
    /// from the operation's changes, the block has the contents from when `write_backs` returned `since`.
    pub(crate) fn bypassed(&self, index: usize, since: u64) {
        let mut inner = self.lock();
        if inner.pages.is_resident(index) {
            inner.pages.mark_bypassed(index, since);
        }
    }

    /// Copies bytes that have just entered the journal into the resident pages. The rest of their journaled blocks has
    /// the contents from when `write_backs` returned `since`.
    pub(crate) fn update(&self, offset: usize, data: &[u8], since: u64) {
        let mut inner = self.lock();
        let mut done = 0;
        while done < data.len() {
            let at = offset + done;
            let part = (PAGE_BYTES - at % PAGE_BYTES).min(data.len() - done);
            if inner.pages.is_resident(at / PAGE_BYTES) {
                self.memory.copy_from(at, &data[done..done + part]);
                inner.pages.mark_bypassed(at / PAGE_BYTES, since);
            }
            done += part;
        }
    }

    /// Makes the pages of `run` resident and pins them. Pages in `whole` are not read, since they are about to be
    /// overwritten completely. After an error nothing is pinned.
    pub(crate) fn hold_pages(&self, run: Range<usize>, whole: &Range<usize>) -> io::Result<()> {
        for index in run.clone() {
            let page = if whole.contains(&index) {
                self.blank_page(index)
            } else {
                self.page(index, Access::Read, 0)
            };
            match page {
                Ok(mut inner) => inner.pages.pin(index),
                Err(error) => {
                    self.release_pages(run.start..index);
                    return Err(error);
                }
            }
        }
        Ok(())
    }

    fn blank_page(&self, index: usize) -> io::Result<MutexGuard<'_, Inner>> {
        self.memory.grow((index + 1) * PAGE_BYTES)?;
        let mut inner = self.lock();
        loop {
            match inner.pages.look_up(index) {
                Lookup::Resident => return Ok(inner),
                Lookup::Wait => inner = self.wait(inner),
                Lookup::Fill => {
                    // Touch the page, so that it can be mapped.
                    self.memory
                        .zero(index * PAGE_BYTES..(index + 1) * PAGE_BYTES);
                    inner.pages.filled(index..index + 1, true);
                    self.resident.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
    }

    /// Marks held pages dirty, once their blocks are allocated.
    pub(crate) fn dirty_pages(&self, run: Range<usize>) {
        let mut inner = self.lock();
        run.for_each(|index| inner.pages.mark_dirty(index));
    }

    /// Unpins the pages that `hold_pages` pinned.
    pub(crate) fn release_pages(&self, run: Range<usize>) {
        let mut inner = self.lock();
        run.for_each(|index| inner.pages.unpin(index, false));
        self.changed.notify_all();
    }

    /// Returns how many pages to read ahead for a read of `bytes` at `offset`: more if it is sequential.
    pub(crate) fn pages_to_read_ahead(&self, offset: usize, bytes: usize) -> usize {
        let pages = bytes.div_ceil(PAGE_BYTES);
        if self.continues_last_read(offset, bytes) {
            pages + AHEAD
        } else {
            pages
        }
    }

    /// Records an access, and returns whether it starts where the previous one ended.
    pub(crate) fn continues_last_read(&self, offset: usize, bytes: usize) -> bool {
        self.read_until.swap(offset + bytes, Ordering::Relaxed) == offset
    }

    fn drop_pages(&self, inner: &mut Inner, range: Range<usize>) {
        let dropped = inner.pages.drop_range(range.clone());
        self.dropped(inner, dropped, range);
    }

    /// Truncates the cache to `size` bytes: drops later pages, also from every mapping, and zeroes the rest of the last
    /// page.
    pub(crate) fn cut(&self, size: usize) {
        let gone = size.div_ceil(PAGE_BYTES)..usize::MAX / PAGE_BYTES;
        let mut inner = self.lock();
        while inner.pages.busy(gone.clone()) {
            inner = self.wait(inner);
        }
        let dropped = inner.pages.cut_off(gone.clone());
        self.dropped(&inner, dropped, gone.start..self.memory.len() / PAGE_BYTES);
        let mut vmas = inner.vmas.iter();
        vmas.try_for_each(|vma| vma.discard_copies(gone.clone()))
            .expect("dropping pages of a mapping");
        let last = size / PAGE_BYTES;
        if !size.is_multiple_of(PAGE_BYTES) && inner.pages.is_resident(last) {
            self.memory.zero(size..(last + 1) * PAGE_BYTES);
        }
    }

    /// Punches a hole over the bytes in `range`: drops the pages inside it, and zeroes its part of the pages at the
    /// edges.
    pub(crate) fn punch(&self, range: Range<usize>) {
        let whole = range.start.div_ceil(PAGE_BYTES)..range.end / PAGE_BYTES;
        let mut inner = self.lock();
        if !whole.is_empty() {
            while inner.pages.busy(whole.clone()) {
                inner = self.wait(inner);
            }
            let dropped = inner.pages.cut_off(whole.clone());
            self.dropped(&inner, dropped, whole);
        }
        for edge in [range.start, range.end] {
            let page = edge / PAGE_BYTES * PAGE_BYTES..(edge / PAGE_BYTES + 1) * PAGE_BYTES;
            let part = page.start.max(range.start)..page.end.min(range.end);
            let cut = part.start < part.end && part != page;
            if cut && inner.pages.is_resident(edge / PAGE_BYTES) {
                self.memory.zero(part);
            }
        }
    }

    fn dropped(&self, inner: &Inner, count: usize, range: Range<usize>) {
        if count == 0 {
            return;
        }
        self.resident.fetch_sub(count, Ordering::Relaxed);
        // This removes the pages from all mappings at once; only a private mapping's own copies stay. A failure is
        // fatal, because stale pages would remain readable without a lock.
        let mut vmas = inner.vmas.iter();
        vmas.try_for_each(|vma| vma.before_drop(range.clone()))
            .and_then(|()| self.memory.punch(range))
            .expect("dropping pages of a memory file");
    }

    pub(crate) fn is_unclean(&self) -> bool {
        self.lock().pages.unclean(ALL)
    }

    /// Drops every page, also from every mapping, before the glock is released. A page that is still dirty could not be
    /// written back, and is lost.
    pub(crate) fn invalidate(&self) {
        let there = 0..self.memory.len() / PAGE_BYTES;
        let mut inner = self.lock();
        while inner.pages.busy(ALL) {
            inner = self.wait(inner);
        }
        if inner.pages.unclean(ALL) {
            let resident = inner.pages.resident();
            inner.pages.abandon();
            self.dropped(&inner, resident, there);
        } else {
            let dropped = inner.pages.drop_range(ALL);
            self.dropped(&inner, dropped, there);
        }
        drop(inner);
        self.clear_refusals();
    }

    /// Registers a new mapping, so that revocation reaches it.
    pub(crate) fn add_vma(&self, vma: Arc<Vma>) {
        self.lock().vmas.push(vma);
    }

    pub(crate) fn remove_vma(&self, addr: usize) {
        let mut inner = self.lock();
        inner.vmas.retain(|vma| vma.addr() != addr);
        inner.refused.retain(|(vma, _)| vma.addr() != addr);
    }
}

/// Serves faults on the faulting thread.
pub(crate) trait Pager: Send + Sync {
    /// Takes the glock, and opens the page at `addr`.
    fn fault(&self, vma: &Vma, addr: usize, write: bool) -> Result<(), BusError>;
}

/// The node's record of one mapping of an inode.
#[derive(Debug)]
pub(crate) struct Vma {
    memory: UserMemory,
    /// Keeps the inode in the cache while it is mapped.
    inode: Arc<CachedInode>,
    /// The file page at which the mapping starts.
    first_page: usize,
    share: Share,
    protection: Protection,
    /// Set if page protection is used instead of userfaultfd.
    pager: Option<Weak<dyn Pager>>,
}

impl Vma {
    pub(crate) const fn addr(&self) -> usize {
        self.memory.addr()
    }

    pub(crate) const fn end(&self) -> usize {
        self.memory.addr() + self.memory.len()
    }

    pub(crate) fn inode(&self) -> u64 {
        self.inode.number()
    }

    pub(crate) fn cached(&self) -> &Arc<CachedInode> {
        &self.inode
    }

    pub(crate) const fn share(&self) -> Share {
        self.share
    }

    pub(crate) fn writable(&self) -> bool {
        self.protection == Protection::ReadWrite
    }

    pub(crate) const fn memory(&self) -> &UserMemory {
        &self.memory
    }

    /// Returns the file offset that is mapped at `addr`.
    pub(crate) const fn offset_at(&self, addr: usize) -> usize {
        self.first_page * PAGE_BYTES + (addr - self.memory.addr())
    }

    const fn has_pager(&self) -> bool {
        self.pager.is_some()
    }

    /// Performs an access within the page at `offset`. Without userfaultfd, also serves the resulting faults.
    fn touch<T>(
        &self,
        offset: usize,
        write: bool,
        mut access: impl FnMut() -> Result<T, BusError>,
    ) -> Result<T, BusError> {
        loop {
            let result = access();
            let (Err(BusError), Some(pager)) = (&result, &self.pager) else {
                return result;
            };
            let page = self.addr() + offset / PAGE_BYTES * PAGE_BYTES;
            pager.upgrade().ok_or(BusError)?.fault(self, page, write)?;
        }
    }

    /// Copies out of the mapping by plain loads.
    pub(crate) fn copy_to(&self, offset: usize, to: &mut [u8]) -> Result<(), BusError> {
        by_page(offset, to.len()).try_for_each(|(at, len)| {
            self.touch(at, false, || {
                self.memory.copy_to(at, &mut to[at - offset..][..len])
            })
        })
    }

    /// Copies into the mapping by plain stores. The caller has checked that it is writable.
    pub(crate) fn copy_from(&self, offset: usize, from: &[u8]) -> Result<(), BusError> {
        by_page(offset, from.len()).try_for_each(|(at, len)| {
            self.touch(at, true, || {
                self.memory.copy_from(at, &from[at - offset..][..len])
            })
        })
    }

    /// Returns the address and the length of this mapping's part of a file's `pages`.
    fn part(&self, pages: Range<usize>) -> Option<(usize, usize)> {
        let last = self.first_page + self.memory.len() / PAGE_BYTES;
        let shown = pages.start.max(self.first_page)..pages.end.min(last);
        let addr = || self.addr() + (shown.start - self.first_page) * PAGE_BYTES;
        (!shown.is_empty()).then(|| (addr(), shown.len() * PAGE_BYTES))
    }

    /// Prepares for the cache to drop `pages`. Without userfaultfd, the kernel would map zeros in their place.
    fn before_drop(&self, pages: Range<usize>) -> io::Result<()> {
        let part = self.part(pages).filter(|_| self.has_pager());
        part.map_or(Ok(()), |(addr, len)| self.memory.close_pages(addr, len))
    }

    /// Discards a private mapping's own copies of `pages`, which a truncation has removed. The kernel does the same, so
    /// that an access past EOF always raises SIGBUS.
    fn discard_copies(&self, pages: Range<usize>) -> io::Result<()> {
        let part = self.part(pages.clone());
        let Some((addr, len)) = part.filter(|_| self.share == Share::Private) else {
            return Ok(());
        };
        self.before_drop(pages)?;
        self.memory.forget_pages(addr, len);
        Ok(())
    }

    /// Makes the next store to this mapping's part of `pages` fault. A private mapping needs no protection, since only
    /// its own copies are writable.
    pub(crate) fn protect(&self, uffd: &Userfaultfd, pages: Range<usize>) -> io::Result<()> {
        let Some((addr, len)) = self.part(pages).filter(|_| self.share == Share::Shared) else {
            return Ok(());
        };
        if self.has_pager() {
            return self.memory.close_pages(addr, len);
        }
        match uffd.protect(addr, len, true) {
            // A refused page is not registered, and needs no protection. It also splits the kernel's VMA.
            Err(error) if error.raw_os_error() == Some(libc::ENOENT) => (addr..addr + len)
                .step_by(PAGE_BYTES)
                .filter_map(|page| uffd.protect(page, PAGE_BYTES, true).err())
                .find(|error| error.raw_os_error() != Some(libc::ENOENT))
                .map_or(Ok(()), Err),
            other => other,
        }
    }

    /// Checks whether a page mapped for a load must be write-protected. The kernel itself maps a private page
    /// read-only, and copies it on the first store without involving the node.
    pub(crate) fn needs_protection(&self) -> bool {
        self.share == Share::Shared && self.writable()
    }

    /// Maps the cached page at `addr` so that a store faults.
    ///
    /// Before Linux 6.4, mapping and protecting are two calls, and another thread's store between them would never be
    /// written back. On those kernels both are done at a temporary address, and the page is then moved into place. The
    /// move blocks until its userfaultfd message is read, so the thread that reads messages must not call this.
    pub(crate) fn map_protected(&self, uffd: &Userfaultfd, addr: usize) -> io::Result<()> {
        if uffd.maps_protected() {
            return uffd.map_page(addr, PAGE_BYTES, true);
        }
        let page = self.page_aside(uffd, addr)?;
        uffd.map_page(page.addr(), PAGE_BYTES, false)?;
        uffd.protect(page.addr(), PAGE_BYTES, true)?;
        self.memory.replace_page(addr, page)
    }

    /// Maps the page for `addr` at a temporary address, and registers it.
    fn page_aside(&self, uffd: &Userfaultfd, addr: usize) -> io::Result<UserMemory> {
        let (memory, offset) = (self.inode.memory(), self.offset_at(addr));
        let page = memory.map_user(offset, PAGE_BYTES, self.share, self.protection)?;
        uffd.register(page.addr(), PAGE_BYTES)?;
        Ok(page)
    }

    /// Lets a refused page fault again. It is registered before it is moved into place, because the kernel would
    /// satisfy an access to an unregistered page with zeros. See [`Userfaultfd::while_reading`].
    fn clear_refusal(&self, uffd: &Userfaultfd, addr: usize) -> io::Result<()> {
        self.memory.replace_page(addr, self.page_aside(uffd, addr)?)
    }

    pub(crate) fn make_inaccessible(&self) {
        self.memory.make_inaccessible();
    }
}

/// A mapping of part of an inode into this process. Loads and stores take real page faults and are coherent across
/// nodes. Dropping it unmaps it; stored data stays in the cache and is written back when the glock is released.
///
/// Threads can share it. As with any shared mapping, racing accesses see each other's bytes.
#[derive(Debug)]
pub struct Mapping {
    vma: Arc<Vma>,
    cache: Arc<Cache>,
}

impl Mapping {
    pub(crate) fn new(
        cache: &Arc<Cache>,
        inode: Arc<CachedInode>,
        offset: usize,
        len: usize,
        share: Share,
        protection: Protection,
    ) -> io::Result<Self> {
        access::install();
        let memory = inode.memory().map_user(offset, len, share, protection)?;
        let pager = cache.pager.get().cloned();
        match pager {
            Some(_) => memory.close_pages(memory.addr(), memory.len())?,
            None => cache.uffd.register(memory.addr(), memory.len())?,
        }
        let first_page = offset / PAGE_BYTES;
        let vma = Arc::new(Vma {
            memory,
            inode: inode.clone(),
            first_page,
            share,
            protection,
            pager,
        });
        inode.add_vma(vma.clone());
        cache.insert_vma(vma.clone());
        Ok(Self {
            vma,
            cache: cache.clone(),
        })
    }

    /// Returns the start address.
    #[must_use]
    pub fn addr(&self) -> usize {
        self.vma.addr()
    }

    /// Returns the length in bytes.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "a mapping has at least a page")]
    pub fn len(&self) -> usize {
        self.vma.memory.len()
    }

    /// Loads the word at `offset`, a multiple of 8.
    ///
    /// # Errors
    /// [`BusError`] if the page is unavailable: a program would get SIGBUS.
    pub fn try_load_u64(&self, offset: usize) -> Result<u64, BusError> {
        self.vma
            .touch(offset, false, || self.vma.memory.load(offset))
    }

    /// Stores a word at `offset`, a multiple of 8.
    ///
    /// # Errors
    /// [`BusError`] if the page is unavailable: a program would get SIGBUS.
    ///
    /// # Panics
    /// If the mapping is read-only: a program would get SIGSEGV.
    pub fn try_store_u64(&self, offset: usize, value: u64) -> Result<(), BusError> {
        assert!(self.vma.writable(), "a store into a read-only mapping");
        self.vma
            .touch(offset, true, || self.vma.memory.store(offset, value))
    }

    /// Loads a word like [`Self::try_load_u64`].
    ///
    /// # Panics
    /// If a program would get SIGBUS.
    #[must_use]
    pub fn load_u64(&self, offset: usize) -> u64 {
        self.try_load_u64(offset).expect("a load from a mapping")
    }

    /// Stores a word like [`Self::try_store_u64`].
    ///
    /// # Panics
    /// If a program would get SIGBUS or SIGSEGV.
    pub fn store_u64(&self, offset: usize, value: u64) {
        self.try_store_u64(offset, value)
            .expect("a store into a mapping");
    }

    /// Returns part of the mapping as an I/O buffer.
    #[must_use]
    pub fn buf(&self, offset: usize, len: usize) -> UserBuf {
        assert!(offset + len <= self.len(), "a buffer outside the mapping");
        UserBuf {
            addr: self.addr() + offset,
            len,
        }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        let addr = self.vma.addr();
        self.cache.remove_vma(addr);
        self.vma.cached().remove_vma(addr);
        // An I/O in flight may keep the address range a little longer. It must not be accessed without a fault handler.
        self.vma.make_inaccessible();
        // Wakes the threads that sleep in a fault here. The pages stay cached.
        let _ = self.cache.uffd.unregister(addr, self.vma.memory.len());
    }
}

/// A piece of user memory: plain memory, or a part of a mapping of any inode of the volume, or both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UserBuf {
    pub addr: usize,
    pub len: usize,
}

impl UserBuf {
    /// Describes a slice of plain memory.
    #[must_use]
    pub fn of(memory: &mut [u8]) -> Self {
        Self {
            addr: memory.as_mut_ptr() as usize,
            len: memory.len(),
        }
    }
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
