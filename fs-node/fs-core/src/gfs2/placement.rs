//! Allocation windows, which keep the blocks of concurrently growing files contiguous, and the information about block
//! placement that a transaction exchanges with its node.
//!
//! If several files grew at the same time, their blocks would be interleaved on the volume. So when a file's new blocks
//! cannot directly follow its previous blocks, the file gets a *window*: a range after the new blocks that the node's
//! other files avoid. This is similar to a block reservation in the kernel's gfs2.
//!
//! A window exists only in memory. Its blocks stay free on the volume, and an operation that is short of space ignores
//! all windows.

use alloc::vec::Vec;
use core::ops::Range;

/// A window is as long as its file, within these bounds. With the largest block size, they are 128 KiB and 16 MiB.
const WINDOW_BLOCKS_MIN: u64 = 32;
const WINDOW_BLOCKS_MAX: u64 = 4096;

/// The maximum number of windows. At this limit, a new window replaces the oldest.
const WINDOWS_MAX: usize = 256;

/// Data blocks of a file whose addresses a transaction may have changed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Remap {
    pub inode: u64,
    pub blocks: Range<u64>,
    pub(super) jump: Option<Jump>,
}

/// An allocation that is not contiguous with its file's previous allocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Jump {
    /// The volume's first block after the newly allocated blocks.
    pub(super) next: u64,
    pub(super) file_blocks: u64,
}

#[derive(Clone, Debug)]
struct Window {
    inode: u64,
    blocks: Range<u64>,
    serial: u64,
}

/// A node's windows.
#[derive(Clone, Debug, Default)]
pub struct Windows {
    /// Sorted by address. No two windows overlap.
    all: Vec<Window>,
    opened: u64,
}

impl Windows {
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns the updated windows after a change to a file, or `None` if the windows stay the same.
    #[must_use]
    pub fn after(&self, remap: &Remap) -> Option<Self> {
        let is_own = |window: &Window| window.inode == remap.inode;
        let is_truncation = remap.blocks.end == u64::MAX;
        let differs = match remap.jump {
            Some(jump) => !self
                .from(jump.next)
                .first()
                .is_some_and(|it| is_own(it) && it.blocks.start <= jump.next),
            None => is_truncation && self.all.iter().any(is_own),
        };
        let mut new = differs.then(|| self.clone())?;
        new.all.retain(|window| !is_own(window));
        if let Some(jump) = remap.jump {
            new.open(remap.inode, jump);
        }
        Some(new)
    }

    fn open(&mut self, inode: u64, Jump { next, file_blocks }: Jump) {
        let wanted = next + file_blocks.clamp(WINDOW_BLOCKS_MIN, WINDOW_BLOCKS_MAX);
        let end = self
            .from(next)
            .first()
            .map_or(wanted, |other| wanted.min(other.blocks.start));
        if end <= next {
            return;
        }
        if self.all.len() == WINDOWS_MAX {
            let oldest = self.all.iter().map(|window| window.serial).min();
            self.all.retain(|window| Some(window.serial) != oldest);
        }
        self.opened += 1;
        let window = Window {
            inode,
            blocks: next..end,
            serial: self.opened,
        };
        self.all
            .insert(self.all.len() - self.from(next).len(), window);
    }

    /// Returns the windows that end after this block.
    fn from(&self, block: u64) -> &[Window] {
        &self.all[self
            .all
            .partition_point(|window| window.blocks.end <= block)..]
    }

    /// Returns the first window that ends after `block`, and does not belong to `inode`.
    pub(super) fn next_foreign(&self, block: u64, inode: Option<u64>) -> Option<Range<u64>> {
        let window = self
            .from(block)
            .iter()
            .find(|window| Some(window.inode) != inode);
        window.map(|window| window.blocks.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn jump(inode: u64, next: u64) -> Remap {
        Remap {
            inode,
            blocks: 0..1,
            jump: Some(Jump {
                next,
                file_blocks: 100,
            }),
        }
    }

    #[test]
    fn a_window_ends_before_the_next_and_goes_with_its_file() {
        let windows = Windows::default()
            .after(&jump(1, 500))
            .unwrap()
            .after(&jump(2, 450))
            .unwrap();
        assert_eq!(windows.next_foreign(0, None), Some(450..500));
        assert_eq!(windows.next_foreign(0, Some(2)), Some(500..600));
        assert!(windows.after(&jump(1, 550)).is_none());
        let emptied = Remap {
            inode: 1,
            blocks: 0..u64::MAX,
            jump: None,
        };
        assert_eq!(
            windows.after(&emptied).unwrap().next_foreign(0, Some(2)),
            None
        );
    }

    #[test]
    fn the_oldest_window_makes_room() {
        let open = |windows: Windows, inode| windows.after(&jump(inode, inode * 1000)).unwrap();
        let windows = (0..=WINDOWS_MAX as u64).fold(Windows::default(), open);
        assert_eq!(windows.next_foreign(0, None), Some(1000..1100));
    }
}
