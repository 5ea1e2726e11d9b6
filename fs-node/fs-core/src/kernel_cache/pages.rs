//! Sets of a file's page numbers, kept as ranges. They track which pages the kernel may have cached.

use alloc::vec::Vec;
use core::ops::Range;

pub(super) const PAGE: u64 = crate::limits::PAGE_BYTES as u64;
pub(super) const ALL: Range<u64> = 0..u64::MAX;

/// If a set has more ranges than this, it merges them into one. The extra pages only cause a needless invalidation.
const RUNS_MAX: usize = 16;

/// Disjoint ranges of pages, in ascending order.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct PageSet(pub(super) Vec<Range<u64>>);

impl PageSet {
    pub(super) fn add(&mut self, mut new: Range<u64>) {
        if new.is_empty() {
            return;
        }
        let is_full = self.0.len() >= RUNS_MAX;
        self.0.retain(|run| {
            let joins = is_full || (run.start <= new.end && new.start <= run.end);
            if joins {
                new = new.start.min(run.start)..new.end.max(run.end);
            }
            !joins
        });
        let at = self.0.partition_point(|run| run.start < new.start);
        self.0.insert(at, new);
    }

    pub(super) fn remove(&mut self, gone: &Range<u64>) {
        let rest = self.0.iter().flat_map(|run| {
            [
                run.start..run.end.min(gone.start),
                run.start.max(gone.end)..run.end,
            ]
        });
        self.0 = rest.filter(|run| !run.is_empty()).collect();
    }

    pub(super) fn overlaps(&self, pages: &Range<u64>) -> bool {
        self.0.iter().any(|run| overlap(run, pages))
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

pub(super) fn overlap(one: &Range<u64>, other: &Range<u64>) -> bool {
    one.start.max(other.start) < one.end.min(other.end)
}

/// Returns the pages that hold any of `bytes`.
pub(super) const fn touched(bytes: &Range<u64>) -> Range<u64> {
    bytes.start / PAGE..bytes.end.div_ceil(PAGE)
}

/// Returns the pages that lie wholly within `bytes`.
pub(super) const fn covered(bytes: &Range<u64>) -> Range<u64> {
    bytes.start.div_ceil(PAGE)..bytes.end / PAGE
}
