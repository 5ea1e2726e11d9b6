//! Tracks the state of one inode's cached pages.
//!
//! The data is in a memory file, and the kernel manages user-space mappings. This module only records whether each page
//! is resident, dirty, pinned, being read or being written back. All calls are made under the inode's page lock, which
//! is innermost in the lock order.
//!
//! | from | event | to |
//! |---|---|---|
//! | absent | fill begins | filling |
//! | filling | read from the volume ended | resident, or absent after an error |
//! | resident | written (a write fault, a pin for writing, a copy) | resident, dirty |
//! | resident, dirty | write-back begins | resident, writing |
//! | resident, writing | write-back ended | resident (dirty again after an error, or if written meanwhile) |
//! | resident, not dirty, not writing, no pins | invalidation, reclaim | absent |
//! | resident, not writing, no pins | the file ends before it | absent |
//!
//! Absent pages take no memory, so a file may have any length.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::ops::Range;

/// Whether the page's bytes are in the cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presence {
    Filling,
    Resident,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Page {
    presence: Presence,
    writing: bool,
    pins: u32,
}

impl Page {
    const FILLING: Self = Self {
        presence: Presence::Filling,
        writing: false,
        pins: 0,
    };

    const fn is_busy(&self) -> bool {
        self.pins > 0 || self.writing || matches!(self.presence, Presence::Filling)
    }
}

/// The result of looking up a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// The page is in the cache.
    Resident,
    /// The page was absent. The caller must read it, and other tasks wait for that.
    Fill,
    /// Another task is reading the page. Wait for a change, and look it up again.
    Wait,
}

/// The pages of one inode.
#[derive(Clone, Debug, Default)]
pub struct Pages {
    /// The resident and filling pages, by index.
    pages: BTreeMap<usize, Page>,
    /// The dirty pages, and the pages that are dirty or being written back. Like the tags in the kernel's page cache,
    /// these sets let a write-back skip the clean pages.
    dirty: BTreeSet<usize>,
    unclean: BTreeSet<usize>,
    resident: usize,
    pins: usize,
    generation: u64,
    write_backs: u64,
}

impl Pages {
    /// Creates the state with all pages absent.
    #[must_use]
    pub const fn new() -> Self {
        Self {
            pages: BTreeMap::new(),
            dirty: BTreeSet::new(),
            unclean: BTreeSet::new(),
            resident: 0,
            pins: 0,
            generation: 0,
            write_backs: 0,
        }
    }

    /// Returns the number of pages in the cache.
    #[must_use]
    pub const fn resident(&self) -> usize {
        self.resident
    }

    /// Returns the total number of pins on all pages.
    #[must_use]
    pub const fn pins(&self) -> usize {
        self.pins
    }

    /// Counts how many times pages were dropped. A page that was looked up in an earlier generation may be gone.
    #[must_use]
    pub const fn generation(&self) -> u64 {
        self.generation
    }

    /// Returns the number of finished write-backs.
    #[must_use]
    pub const fn write_backs(&self) -> u64 {
        self.write_backs
    }

    #[must_use]
    pub fn is_resident(&self, index: usize) -> bool {
        let page = self.pages.get(&index);
        page.is_some_and(|page| page.presence == Presence::Resident)
    }

    fn resident_page(&mut self, index: usize) -> &mut Page {
        match self.pages.get_mut(&index) {
            Some(page) if page.presence == Presence::Resident => page,
            _ => panic!("page {index} is used but not resident"),
        }
    }

    /// Looks up page `index`. If the result is [`Lookup::Fill`], the caller must read the page and then call
    /// [`Self::filled`].
    pub fn look_up(&mut self, index: usize) -> Lookup {
        match self.pages.get(&index).map(|page| page.presence) {
            Some(Presence::Resident) => Lookup::Resident,
            Some(Presence::Filling) => Lookup::Wait,
            None => {
                self.pages.insert(index, Page::FILLING);
                Lookup::Fill
            }
        }
    }

    /// Extends the caller's fill of page `index` to the absent pages directly after it, up to `end`. Returns the whole
    /// run, which the caller must read.
    pub fn read_ahead(&mut self, index: usize, end: usize) -> Range<usize> {
        let next = self.pages.range(index + 1..end.max(index + 1)).next();
        let end = next.map_or_else(|| end.max(index + 1), |(&next, _)| next);
        let ahead = (index + 1..end).map(|page| (page, Page::FILLING));
        self.pages.extend(ahead);
        index..end
    }

    /// Returns the first absent page in `range`. A page that is being filled is not absent.
    #[must_use]
    pub fn first_absent(&self, range: Range<usize>) -> Option<usize> {
        let there = self.pages.range(range.start..range.end.max(range.start));
        let is_next = |(at, page): &(usize, usize)| at == page;
        let there = (range.start..).zip(there.map(|(&index, _)| index));
        let first = range.start + there.take_while(is_next).count();
        (first < range.end).then_some(first)
    }

    /// Records the end of the read of `run`, which [`Self::look_up`] and [`Self::read_ahead`] assigned to the caller.
    pub fn filled(&mut self, run: Range<usize>, ok: bool) {
        for index in run {
            let page = self.pages.get_mut(&index);
            let page = page.filter(|page| page.presence == Presence::Filling);
            let page = page.unwrap_or_else(|| panic!("page {index} was not being filled"));
            if ok {
                page.presence = Presence::Resident;
                self.resident += 1;
            } else {
                self.pages.remove(&index);
            }
        }
    }

    /// Records that page `index` was written, or may be written from now on.
    pub fn mark_dirty(&mut self, index: usize) {
        self.resident_page(index);
        if self.dirty.insert(index) {
            self.unclean.insert(index);
        }
    }

    /// Records a write to page `index` that bypassed the cache. That write included the rest of its block as it was
    /// when [`Self::write_backs`] returned `since`. If any write-back has finished since then, or this page's is in
    /// flight, either write may have undone the other. The page then becomes dirty, so that it is written again.
    pub fn mark_bypassed(&mut self, index: usize, since: u64) {
        let others = self.write_backs != since;
        if self.resident_page(index).writing || others {
            self.mark_dirty(index);
        }
    }

    #[must_use]
    pub fn is_dirty(&self, index: usize) -> bool {
        self.dirty.contains(&index)
    }

    /// Pins page `index`, so that it is not dropped until it is unpinned.
    pub fn pin(&mut self, index: usize) {
        self.resident_page(index).pins += 1;
        self.pins += 1;
    }

    /// Unpins page `index`. If it was `written`, it becomes dirty again, because the data may have arrived after a
    /// write-back that ran while it was pinned.
    pub fn unpin(&mut self, index: usize, written: bool) {
        let page = self.resident_page(index);
        assert!(page.pins > 0, "page {index} is not pinned");
        page.pins -= 1;
        self.pins -= 1;
        if written {
            self.mark_dirty(index);
        }
    }

    /// Returns the first run of up to `pages_max` dirty pages in `range` that are not being written back, and marks
    /// them as clean and being written. The caller must then call [`Self::written_back`].
    pub fn begin_write_back(
        &mut self,
        range: Range<usize>,
        pages_max: usize,
    ) -> Option<Range<usize>> {
        let dirty = self.dirty.range(range).copied();
        let mut ready = dirty.filter(|index| !self.pages[index].writing);
        let start = ready.next()?;
        let next = ready.zip(start + 1..start.saturating_add(pages_max));
        let end = start + 1 + next.take_while(|(index, next)| index == next).count();
        for index in start..end {
            self.dirty.remove(&index);
            self.resident_page(index).writing = true;
        }
        Some(start..end)
    }

    /// Records the end of the write-back of `run`. After an error, the pages are dirty again.
    pub fn written_back(&mut self, run: Range<usize>, ok: bool) {
        self.write_backs += 1;
        for index in run {
            let page = self.resident_page(index);
            assert!(page.writing, "page {index} was not being written back");
            page.writing = false;
            if !ok {
                self.dirty.insert(index);
            } else if !self.dirty.contains(&index) {
                self.unclean.remove(&index);
            }
        }
    }

    /// Returns whether any page in `range` is dirty or being written back.
    #[must_use]
    pub fn unclean(&self, range: Range<usize>) -> bool {
        self.unclean.range(range).next().is_some()
    }

    /// Returns whether any page in `range` cannot be dropped now, because it is pinned, being read or being written
    /// back.
    #[must_use]
    pub fn busy(&self, range: Range<usize>) -> bool {
        self.pages.range(range).any(|(_, page)| page.is_busy())
    }

    /// Forgets the resident pages in `range`, and returns their number. The caller has unmapped them, and frees their
    /// data under the same lock.
    ///
    /// # Panics
    /// If one of them is dirty or busy, because data would be lost.
    pub fn drop_range(&mut self, range: Range<usize>) -> usize {
        assert!(!self.unclean(range.clone()), "dirty pages were dropped");
        self.cut_off(range)
    }

    /// Works like [`Self::drop_range`], but also drops dirty pages. Use it for pages that are no longer part of the
    /// file.
    ///
    /// # Panics
    /// If one of them is busy.
    pub fn cut_off(&mut self, range: Range<usize>) -> usize {
        assert!(!self.busy(range.clone()), "pages in use were dropped");
        let gone: Vec<usize> = self.pages.range(range).map(|(&index, _)| index).collect();
        for index in &gone {
            self.pages.remove(index);
            self.dirty.remove(index);
            self.unclean.remove(index);
        }
        self.resident -= gone.len();
        self.generation += u64::from(!gone.is_empty());
        gone.len()
    }

    /// Forgets every page, whatever its state. The node calls this when it gives up the volume, and loses the dirty
    /// data.
    pub fn abandon(&mut self) {
        let generation = self.generation + 1;
        *self = Self {
            generation,
            write_backs: self.write_backs,
            ..Self::new()
        };
    }

    /// Returns the first run of resident pages in `range` that could be dropped now.
    #[must_use]
    pub fn droppable(&self, range: Range<usize>) -> Option<Range<usize>> {
        let idle = |index, page: &Page| !page.is_busy() && !self.is_dirty(index);
        let mut pages = self.pages.range(range);
        let (&start, _) = pages.find(|&(&index, page)| idle(index, page))?;
        let follows = |end: &mut usize, (&index, page): (&usize, &Page)| {
            let goes_on = index == *end && idle(index, page);
            *end += usize::from(goes_on);
            goes_on.then_some(*end)
        };
        let end = pages.scan(start + 1, follows).last();
        Some(start..end.unwrap_or(start + 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn resident(count: usize) -> Pages {
        let mut pages = Pages::new();
        for index in 0..count {
            assert_eq!(pages.look_up(index), Lookup::Fill);
            pages.filled(index..index + 1, true);
        }
        pages
    }

    #[test]
    fn first_absent_skips_resident_and_filling_pages() {
        let mut pages = resident(3);
        assert_eq!(pages.first_absent(0..3), None);
        assert_eq!(pages.first_absent(1..9), Some(3));
        assert_eq!(pages.look_up(4), Lookup::Fill);
        assert_eq!(pages.first_absent(3..9), Some(3));
        assert_eq!(pages.first_absent(4..5), None);
        assert_eq!(pages.first_absent(4..9), Some(5));
        let end = 7;
        assert_eq!(pages.first_absent(9..end), None, "the file was truncated");
    }

    #[test]
    fn the_first_lookup_fills_a_page_and_later_ones_wait() {
        let mut pages = Pages::new();
        assert_eq!(pages.look_up(1), Lookup::Fill);
        assert_eq!(pages.look_up(1), Lookup::Wait);
        assert!(pages.busy(0..2) && !pages.busy(0..1));
        pages.filled(1..2, false);
        assert_eq!(
            pages.look_up(1),
            Lookup::Fill,
            "after an error, the next lookup fills the page"
        );
        pages.filled(1..2, true);
        assert_eq!(pages.look_up(1), Lookup::Resident);
        assert_eq!(pages.resident(), 1);
    }

    #[test]
    fn a_page_written_during_write_back_is_dirty_after_it() {
        let mut pages = resident(4);
        pages.mark_dirty(1);
        pages.mark_dirty(2);
        assert_eq!(pages.begin_write_back(0..4, 8), Some(1..3));
        assert!(pages.unclean(0..4) && !pages.is_dirty(1));
        pages.mark_dirty(2);
        assert_eq!(
            pages.begin_write_back(0..4, 8),
            None,
            "it is being written already"
        );
        pages.written_back(1..3, true);
        assert_eq!(pages.begin_write_back(0..4, 8), Some(2..3));
        pages.written_back(2..3, false);
        assert!(pages.is_dirty(2), "an error loses nothing");
    }

    #[test]
    fn a_bypassing_write_dirties_a_page_only_if_it_raced_a_write_back() {
        let mut pages = resident(2);
        pages.mark_dirty(1);
        assert_eq!(pages.begin_write_back(0..2, 8), Some(1..2));
        let before = pages.write_backs();
        (0..2).for_each(|index| pages.mark_bypassed(index, before));
        assert!(!pages.is_dirty(0) && pages.is_dirty(1));
        pages.written_back(1..2, true);
        assert_eq!(pages.begin_write_back(0..2, 8), Some(1..2));
        pages.written_back(1..2, true);
        pages.mark_bypassed(0, pages.write_backs());
        assert!(!pages.unclean(0..2));
        pages.mark_bypassed(0, before);
        assert!(pages.is_dirty(0), "a write-back finished meanwhile");
    }

    #[test]
    fn a_write_back_stops_at_the_page_limit_and_at_the_end_of_the_range() {
        let mut pages = resident(8);
        (0..8).for_each(|index| pages.mark_dirty(index));
        assert_eq!(pages.begin_write_back(1..7, 4), Some(1..5));
        assert_eq!(pages.begin_write_back(1..7, 4), Some(5..7));
        assert_eq!(pages.begin_write_back(1..7, 4), None);
    }

    #[test]
    fn pins_keep_a_page_and_dirty_it_when_it_was_written() {
        let mut pages = resident(2);
        pages.pin(0);
        pages.pin(0);
        assert!(pages.busy(0..1));
        assert_eq!(pages.droppable(0..2), Some(1..2));
        pages.unpin(0, false);
        pages.unpin(0, true);
        assert!(pages.is_dirty(0) && !pages.busy(0..2));
        assert_eq!(pages.pins(), 0);
    }

    #[test]
    fn dropping_pages_returns_their_count_and_advances_the_generation() {
        let mut pages = resident(3);
        let before = pages.generation();
        assert_eq!(pages.drop_range(1..3), 2);
        assert_eq!(pages.drop_range(1..3), 0);
        assert_eq!(pages.generation(), before + 1);
        assert_eq!(pages.resident(), 1);
    }

    #[test]
    #[should_panic(expected = "dirty pages were dropped")]
    fn dirty_pages_are_not_dropped() {
        let mut pages = resident(1);
        pages.mark_dirty(0);
        pages.drop_range(0..1);
    }

    #[test]
    #[should_panic(expected = "pages in use were dropped")]
    fn pinned_pages_are_not_dropped() {
        let mut pages = resident(1);
        pages.pin(0);
        pages.drop_range(0..1);
    }

    #[test]
    fn read_ahead_claims_only_absent_pages() {
        let mut pages = Pages::new();
        assert_eq!(pages.look_up(7), Lookup::Fill);
        assert_eq!(pages.look_up(2), Lookup::Fill);
        assert_eq!(pages.read_ahead(2, 5), 2..5);
        assert_eq!(pages.look_up(4), Lookup::Wait);
        assert_eq!(pages.look_up(5), Lookup::Fill);
        assert_eq!(pages.read_ahead(5, 100), 5..7);
        assert_eq!(pages.read_ahead(7, 3), 7..8);
        pages.filled(2..5, true);
        pages.filled(5..7, false);
        assert_eq!(pages.resident(), 3);
        assert_eq!(pages.look_up(6), Lookup::Fill);
    }

    #[test]
    fn cut_off_drops_dirty_pages() {
        let mut pages = resident(6);
        (0..6).for_each(|index| pages.mark_dirty(index));
        assert_eq!(pages.cut_off(2..5), 3);
        assert!(pages.is_dirty(1) && pages.is_dirty(5) && !pages.is_resident(2));
        assert_eq!(pages.resident(), 3);
    }
}
