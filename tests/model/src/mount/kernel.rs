//! A model of the Linux kernel's side of one FUSE file without the writeback cache: pages, their locks, write-back and
//! invalidation. The model checker for page cache coherence between nodes runs the FUSE daemon's logic against it. A
//! *cell* is half a page, the unit of the file's contents and size. A *store* is a program's write to a mapped page.
//!
//! A function returns `None`, with nothing changed, if the kernel would block.

use std::ops::Range;

use fs_core::kernel_cache::{Kind, Purpose};

use super::file::{CELLS, Cells, PAGES, cells_of, pages_of};

/// The kernel versions, which differ in how they write a page back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Linux {
    /// Sends a copy. An invalidation waits only for the write-back that it starts itself.
    V6_1,
    /// Sends the page itself, and every invalidation waits for the answer.
    #[default]
    V6_16,
    /// Also zeroes the page beyond the size that it knows.
    V6_17,
}

/// A request to the daemon.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct FuseRequest {
    pub(super) kind: Kind,
    /// For a resize, the cells from the new size on.
    pub(super) cells: Range<usize>,
    pub(super) data: Cells,
}

impl FuseRequest {
    pub(super) const fn new(kind: Kind, cells: Range<usize>) -> Self {
        let data = [0; CELLS];
        Self { kind, cells, data }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Page {
    pub(super) is_valid: bool,
    pub(super) is_dirty: bool,
    pub(super) is_locked: bool,
    /// True from the start of a write-back until its answer.
    pub(super) is_saving: bool,
    /// The running write has copied into this page, and will send the bytes that the page holds at that time.
    pub(super) carries_write: bool,
    /// The running write waits for this page's write-back, which was under way when it copied.
    pub(super) delays_write: bool,
    /// The running write has overwritten the whole page, which made it valid without a read request to the daemon.
    pub(super) is_unasked: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Invalidation {
    pub(super) purpose: Purpose,
    /// One bit for each page that is still to be dropped.
    pub(super) pages: u8,
    /// Whether the invalidation has locked the first of those pages, and waits for its write-back.
    pub(super) launders: bool,
    /// Whether the daemon knows that all pages are dropped, and that only their write-backs remain.
    pub(super) is_draining: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Kernel {
    pub(super) linux: Linux,
    pub(super) cells: Cells,
    pub(super) pages: [Page; PAGES],
    pub(super) size: usize,
    /// Reads and write-backs that the daemon has not received.
    pub(super) queue: Vec<FuseRequest>,
    /// The write-backs that a running truncation holds back.
    pub(super) held: Option<Vec<FuseRequest>>,
    /// The request that a write is building.
    pub(super) write: Option<FuseRequest>,
    pub(super) is_inode_locked: bool,
    pub(super) invalidations: Vec<Invalidation>,
}

pub(super) fn only_if(condition: bool) -> Option<()> {
    condition.then_some(())
}

impl Kernel {
    /// Locks a missing page and up to `ahead` missing pages after it, and sends a read request for them.
    pub(super) fn read(&mut self, first: usize, ahead: usize) -> Option<()> {
        let pages = self.pages[first..].iter_mut().take(1 + ahead);
        let mut end = first;
        for page in pages.take_while(|page| !page.is_valid && !page.is_locked) {
            page.is_locked = true;
            end += 1;
        }
        only_if(end > first)?;
        self.send(FuseRequest::new(Kind::Read, 2 * first..2 * end));
        Some(())
    }

    /// Ends a read with the file's contents and size, or with an error.
    pub(super) fn fill(&mut self, cells: &Range<usize>, file: Option<(&Cells, usize)>) {
        for page in &mut self.pages[pages_of(cells)] {
            (page.is_locked, page.is_valid) = (false, file.is_some());
        }
        if let Some((data, size)) = file {
            self.cells[cells.clone()].copy_from_slice(&data[cells.clone()]);
            if size < cells.end && !self.is_inode_locked {
                self.size = self.size.min(size.max(cells.start));
            }
        }
    }

    pub(super) fn store(&mut self, cell: usize, value: u8) {
        let page = &mut self.pages[cell / 2];
        (self.cells[cell], page.is_dirty) = (value, true);
        if let Some(write) = &mut self.write
            && page.carries_write
            && write.cells.contains(&cell)
        {
            write.data[cell] = value;
        }
    }

    /// Copies the part of a write that lies in one page. An uncached page becomes valid only if the write covers it
    /// all. Otherwise the page stays locked until the daemon answers. Returns whether it does.
    pub(super) fn copy(&mut self, kind: Kind, cells: Range<usize>, value: u8) -> Option<bool> {
        let page = &mut self.pages[cells.start / 2];
        only_if(!page.is_locked)?;
        page.is_unasked = !page.is_valid && cells.len() == 2;
        page.is_valid |= page.is_unasked;
        page.is_locked = !page.is_valid;
        (page.carries_write, page.delays_write) = (true, page.is_saving);
        if page.is_valid {
            self.cells[cells.clone()].fill(value);
        }
        let new = || FuseRequest::new(kind, cells.clone());
        let write = self.write.get_or_insert_with(new);
        write.cells.end = cells.end;
        write.data[cells].fill(value);
        Some(page.is_locked)
    }

    /// Returns the write's request, once the earlier write-backs of its pages are answered.
    pub(super) fn send_write(&mut self) -> Option<FuseRequest> {
        only_if(self.pages.iter().all(|page| !page.delays_write))?;
        self.write.take()
    }

    /// Applies the answer to a write, and unlocks the page `locked`. A failed write leaves its pages invalid.
    pub(super) fn end_write(&mut self, locked: Option<usize>, is_ok: bool) {
        for (index, page) in self.pages.iter_mut().enumerate() {
            page.is_valid &= is_ok || !page.carries_write;
            page.is_locked &= locked != Some(index);
            (page.carries_write, page.is_unasked) = (false, false);
        }
    }

    /// Starts the write-back of a dirty page.
    pub(super) fn flush(&mut self, index: usize) -> Option<()> {
        let page = &mut self.pages[index];
        only_if(page.is_dirty && !page.is_locked)?;
        (page.is_dirty, page.is_saving) = (false, true);
        let mut sent = FuseRequest::new(Kind::WriteBack, cells_of(index));
        for cell in cells_of(index) {
            if self.linux == Linux::V6_17 && cell >= self.size {
                self.cells[cell] = 0;
            }
            sent.data[cell] = self.cells[cell];
        }
        self.write_back(sent);
        Some(())
    }

    /// Sends the part of a write-back that lies within the size, unless a running truncation holds it back.
    pub(super) fn write_back(&mut self, mut sent: FuseRequest) {
        sent.cells.end = sent.cells.end.min(self.size);
        match &mut self.held {
            Some(held) => held.push(sent),
            None if sent.cells.is_empty() => self.saved(&sent.cells),
            None => self.send(sent),
        }
    }

    /// Applies the answer to a write-back.
    pub(super) const fn saved(&mut self, cells: &Range<usize>) {
        let page = &mut self.pages[cells.start / 2];
        (page.is_saving, page.delays_write) = (false, false);
    }

    /// Queues a request. The daemon may receive requests in any order, so sorting them merges equal states.
    fn send(&mut self, sent: FuseRequest) {
        self.queue.push(sent);
        self.queue.sort_by_key(|sent| sent.cells.start);
    }

    /// Hands a queued request to the daemon. A read waits for the write-backs of its pages. Newer kernels do not copy a
    /// page for write-back, so the daemon gets the bytes that the page has now.
    pub(super) fn receive(&mut self, at: usize) -> Option<FuseRequest> {
        let sent = &self.queue[at];
        let mut pages = self.pages[pages_of(&sent.cells)].iter();
        only_if(sent.kind != Kind::Read || pages.all(|page| !page.is_saving))?;
        let mut sent = self.queue.remove(at);
        if sent.kind == Kind::WriteBack && self.linux != Linux::V6_1 {
            sent.data[sent.cells.clone()].copy_from_slice(&self.cells[sent.cells.clone()]);
        }
        Some(sent)
    }

    /// Tries to drop an invalidation's next page. If the page must be written back first, locks it, and drops it in a
    /// later call once the write-back is answered.
    pub(super) fn invalidate(&mut self, at: usize) -> Option<()> {
        let index = self.invalidations[at].pages.trailing_zeros() as usize;
        let page = self.pages[index];
        let launders = self.invalidations[at].launders;
        only_if(if launders {
            !page.is_saving
        } else {
            !page.is_locked
        })?;
        let waits = self.flush(index).is_some() || (page.is_saving && self.linux != Linux::V6_1);
        self.invalidations[at].launders = waits;
        self.pages[index].is_locked = waits;
        if !waits {
            self.invalidations[at].pages &= !(1 << index);
            self.drop_page(index);
        }
        Some(())
    }

    /// Writes a page back for a direct read, if the kernel does that. Returns whether the read can be sent.
    pub(super) fn prepare_direct_read(&mut self, index: usize) -> Option<bool> {
        let page = self.pages[index];
        if self.linux == Linux::V6_1 || !(page.is_dirty || page.is_saving) {
            return Some(true);
        }
        self.flush(index).map(|()| false)
    }

    /// Starts the write-back of one dirty page of these cells, or drops all their pages if none is dirty. Returns
    /// whether it dropped them.
    pub(super) fn launder(&mut self, cells: &Range<usize>) -> Option<bool> {
        if pages_of(cells).any(|index| self.flush(index).is_some()) {
            return Some(false);
        }
        let mut pages = self.pages[pages_of(cells)].iter();
        only_if(pages.all(|page| !page.is_locked && !page.is_saving))?;
        pages_of(cells).for_each(|index| self.drop_page(index));
        Some(true)
    }

    /// Drops the clean pages of an asynchronous direct write, as the newest kernels do without a lock on the file.
    pub(super) fn end_direct_write(&mut self, cells: &Range<usize>) {
        for index in pages_of(cells) {
            let page = self.pages[index];
            if self.linux != Linux::V6_1 && !(page.is_locked || page.is_dirty || page.is_saving) {
                self.drop_page(index);
            }
        }
    }

    /// Drops the cached data beyond `size`. In the page that stays, that zeroes the bytes of an unsent write too.
    pub(super) fn cut(&mut self, size: usize) -> Option<()> {
        let mut pages = self.pages[size / 2..].iter();
        only_if(pages.all(|page| !page.is_locked && !page.is_saving))?;
        self.cells[size..].fill(0);
        if let Some(write) = &mut self.write
            && size % 2 == 1
            && self.pages[size / 2].carries_write
        {
            write.data[size] = 0;
        }
        (size.div_ceil(2)..PAGES).for_each(|index| self.drop_page(index));
        Some(())
    }

    pub(super) fn drop_page(&mut self, index: usize) {
        let page = &mut self.pages[index];
        (page.is_valid, page.is_dirty, page.carries_write) = (false, false, false);
        page.is_unasked &= page.is_saving;
        self.cells[cells_of(index)].fill(0);
    }
}
