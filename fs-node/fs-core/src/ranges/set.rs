//! The byte ranges that one owner has locked in one file with fcntl(2).

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use super::LockKind;

/// Disjoint byte ranges, each with a lock kind. Adjacent ranges of the same kind are always merged.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Ranges {
    /// Maps each range's start to its exclusive end and its kind.
    ranges: BTreeMap<u64, (u64, LockKind)>,
}

impl Ranges {
    /// Locks `range` as `kind`, or unlocks it if `kind` is `None`. As in fcntl(2), this replaces the owner's earlier
    /// locks on those bytes. An empty range changes nothing.
    pub fn set(&mut self, range: Range<u64>, kind: Option<LockKind>) {
        if range.is_empty() {
            return;
        }
        self.clear(&range);
        let Some(kind) = kind else { return };
        let Range { mut start, mut end } = range;
        if let Some((&before, &(at, same))) = self.ranges.range(..start).next_back()
            && (at, same) == (start, kind)
        {
            self.ranges.remove(&before);
            start = before;
        }
        if let Some(&(behind, same)) = self.ranges.get(&end)
            && same == kind
        {
            self.ranges.remove(&end);
            end = behind;
        }
        self.ranges.insert(start, (end, kind));
    }

    /// Unlocks `hole`, and trims or splits the ranges that overlap it.
    fn clear(&mut self, hole: &Range<u64>) {
        let reaching = self.ranges.range(..hole.end).rev();
        let reaching = reaching.take_while(|&(_, &(end, _))| end > hole.start);
        let reaching: Vec<_> = reaching.map(|(&start, &rest)| (start, rest)).collect();
        for (start, (end, kind)) in reaching {
            self.ranges.remove(&start);
            if start < hole.start {
                self.ranges.insert(start, (hole.start, kind));
            }
            if end > hole.end {
                self.ranges.insert(hole.end, (end, kind));
            }
        }
    }

    /// Iterates over the ranges in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = (Range<u64>, LockKind)> {
        let ranges = self.ranges.iter();
        ranges.map(|(&start, &(end, kind))| (start..end, kind))
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Returns the first range that conflicts with another owner's request to lock `range` as `kind`.
    #[must_use]
    pub fn in_the_way(&self, range: &Range<u64>, kind: LockKind) -> Option<(Range<u64>, LockKind)> {
        let meets = |own: &Range<u64>| own.start < range.end && range.start < own.end;
        let mut all = self.iter();
        all.find(|(own, had)| meets(own) && had.excludes(kind))
    }
}
