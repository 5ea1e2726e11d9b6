//! Remembers the sizes that the kernel had cached when another node resized a file.
//!
//! The kernel derives two requests from its cached size without saying so: a write with `RWF_APPEND`, and the
//! truncation after a failed direct write. If the size was stale, either request would undo the other node's change.
//! Another thread may have had the size corrected before such a request arrives, so the kernel's present size does not
//! identify the request. The former sizes do.
//!
//! The kernel holds its inode lock from the moment at which it reads the size until the request has its reply. So once
//! a write, a resize or the daemon has that lock, no later request can be based on a size that the kernel no longer has.

use alloc::vec::Vec;
use core::ops::RangeInclusive;

/// If there are more sizes than this, the two oldest entries become one range.
const ENTRIES_MAX: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct StaleSizes {
    sizes: Vec<RangeInclusive<u64>>,
    /// Whether this node has changed the size without learning the result, and has kept the glock since.
    pub(super) is_own_change: bool,
}

impl StaleSizes {
    pub(super) fn contains(&self, size: u64) -> bool {
        self.sizes.iter().any(|it| it.contains(&size))
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.sizes.is_empty()
    }

    pub(super) fn add(&mut self, size: u64) {
        if !self.contains(size) {
            self.sizes.push(size..=size);
        }
        if self.sizes.len() > ENTRIES_MAX {
            let (oldest, next) = (self.sizes.remove(0), &mut self.sizes[0]);
            *next = *oldest.start().min(next.start())..=*oldest.end().max(next.end());
        }
    }

    /// Forgets the sizes that lie outside the present bounds of the kernel's size.
    pub(super) fn keep_within(&mut self, (least, most): (u64, u64)) {
        (self.sizes).retain(|it| *it.start() <= most && least <= *it.end());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_size_is_forgotten_at_the_limit() {
        let mut stale = StaleSizes::default();
        (1..100).for_each(|size| stale.add(10 * size));
        assert_eq!(stale.sizes.len(), ENTRIES_MAX);
        assert!((1..100).all(|size| stale.contains(10 * size)));
        assert!(!stale.contains(985));
    }
}
