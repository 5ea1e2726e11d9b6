//! Searches a gfs2 resource group (a part of the volume with its own allocation bitmap) for free blocks.
//!
//! The caller names a *goal* block. The search prefers free blocks at or directly after the goal, however few, because
//! they lengthen the extent that ends there. Otherwise it takes the first long enough run after the goal, wrapping
//! around to the group's start. If the group has no such run, it takes the longest one.

use core::ops::Range;

use crate::gfs2::disk::{BlockState, IndexEntry};
use crate::gfs2::{Block, Blocks, Error, Transaction};

use super::{Bitmap, Part};

/// A run of this many free blocks ends the search, even if the caller wants more. With the largest block size this is 1
/// MiB, and a disk takes longer to read that much than to seek.
const RUN_ENOUGH: u32 = 256;

/// A cursor over a resource group's bitmap, which keeps one bitmap block loaded.
struct Search<'t, 'a> {
    tx: &'t Transaction<'a>,
    at: usize,
    group: IndexEntry,
    part: Part,
    bits: Block,
}

impl Transaction<'_> {
    /// Finds up to `count` consecutive free blocks in the group with index `at`, near the volume's block `goal`.
    /// Returns offsets from the group's first data block.
    pub(super) fn find_run(
        &mut self,
        at: usize,
        goal: u64,
        count: u32,
    ) -> Result<Option<Range<u32>>, Error> {
        let group = self.space.index.groups()[at];
        let goal = goal.checked_sub(group.data_start);
        let goal = goal.filter(|&offset| offset < group.data_blocks.into());
        let goal = goal.map(|offset| offset as u32);
        let longest = self.longest.get(&at).copied().unwrap_or(u32::MAX);
        let enough = count.min(RUN_ENOUGH).min(longest);
        if enough == 0 {
            return Ok(None);
        }
        let mut search = Search::new(self, at)?;
        // The goal is usually the last block allocated, so also try the one after it.
        for next in goal.into_iter().flat_map(|goal| [goal, goal + 1]) {
            let run = search.run_from(next, count)?;
            if !run.is_empty() {
                return Ok(Some(run));
            }
        }
        let start = goal.unwrap_or(0);
        let mut best = search.longest_run(start..group.data_blocks, count, enough)?;
        if best.len() < enough as usize {
            let before = search.longest_run(0..start, count, enough)?;
            if before.len() > best.len() {
                best = before;
            }
        }
        if best.len() < enough as usize {
            // Remember the longest run, so that this transaction does not scan the whole group again for a longer one.
            self.longest.insert(at, best.len() as u32);
        }
        Ok((!best.is_empty()).then_some(best))
    }

    /// Checks whether a block must not be allocated yet, even if the bitmap shows it as free.
    fn is_pending(&self, number: u64) -> bool {
        self.changes.freed.contains(&number) || (self.space.is_pending)(number)
    }
}

impl<'t, 'a> Search<'t, 'a> {
    fn new(tx: &'t Transaction<'a>, at: usize) -> Result<Self, Error> {
        let group = tx.space.index.groups()[at];
        let part = Bitmap::new(group, tx.geometry()).part(0);
        let glock = tx.space.index.glock(at);
        let bits = tx.read_kind(part.block, glock, group.kind_of(part.block))?;
        Ok(Self {
            tx,
            at,
            group,
            part,
            bits,
        })
    }

    /// Loads the bitmap block that covers the group's data block `offset`.
    fn load_part(&mut self, offset: u32) -> Result<(), Error> {
        if !self.part.blocks.contains(&offset) {
            let part = Bitmap::new(self.group, self.tx.geometry()).part_of(offset);
            let glock = self.tx.space.index.glock(self.at);
            let kind = self.group.kind_of(part.block);
            self.bits = self.tx.read_kind(part.block, glock, kind)?;
            self.part = part;
        }
        Ok(())
    }

    fn is_pending(&self, offset: u32) -> bool {
        let number = self.group.data_start + u64::from(offset);
        self.tx.is_pending(number)
    }

    /// Returns the first allocation window of another file that ends after `offset`, or else an empty range at the
    /// group's end.
    fn next_window(&self, offset: u32) -> Range<u32> {
        let IndexEntry {
            data_start,
            data_blocks,
            ..
        } = self.group;
        let window = self
            .tx
            .windows
            .and_then(|it| it.next_foreign(data_start + u64::from(offset), self.tx.growing));
        let offset_of =
            |block: u64| block.saturating_sub(data_start).min(data_blocks.into()) as u32;
        window.map_or(data_blocks..data_blocks, |it| {
            offset_of(it.start)..offset_of(it.end)
        })
    }

    /// Returns the run of up to `count` allocatable blocks that starts at `first`. It may be empty.
    fn run_from(&mut self, first: u32, count: u32) -> Result<Range<u32>, Error> {
        let last = first
            .saturating_add(count)
            .min(self.next_window(first).start);
        let mut end = first;
        while end < last {
            self.load_part(end)?;
            let here = end..last.min(self.part.blocks.end).max(end + 1);
            let used = self
                .part
                .find_other(&self.bits, here.clone(), BlockState::Free);
            let free = here.start..used.unwrap_or(here.end);
            end = free.end;
            let pending = free.into_iter().find(|&offset| self.is_pending(offset));
            if used.is_some() || pending.is_some() {
                end = pending.unwrap_or(end);
                break;
            }
        }
        Ok(first..end)
    }

    /// Returns the first run of at least `enough` free blocks that starts in `within`, or else the longest run, which
    /// may be empty. A run is limited to `count` blocks.
    fn longest_run(
        &mut self,
        within: Range<u32>,
        count: u32,
        enough: u32,
    ) -> Result<Range<u32>, Error> {
        let mut best = 0..0;
        let mut offset = within.start;
        while offset < within.end {
            self.load_part(offset)?;
            let here = offset..within.end.min(self.part.blocks.end).max(offset + 1);
            let Some(first) = self.part.find(&self.bits, here.clone(), BlockState::Free) else {
                offset = here.end;
                continue;
            };
            let window = self.next_window(first);
            if window.contains(&first) {
                offset = window.end;
                continue;
            }
            let run = self.run_from(first, count)?;
            offset = run.end.max(first + 1);
            if run.len() > best.len() {
                best = run;
                if best.len() >= enough as usize {
                    break;
                }
            }
        }
        Ok(best)
    }
}
