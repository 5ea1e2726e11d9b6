//! Patches, which keep the write-back of a stale cached page from undoing a write.
//!
//! The kernel may have cached a page without the bytes of a recent FUSE write. If a program dirties that page through a
//! mapping, the write-back carries the old bytes, so the FUSE daemon patches it before it reaches the disk.

use alloc::vec::Vec;
use core::ops::Range;

/// The stale bytes that a cached page may have, and the fresh bytes that belong there.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Patch {
    offset: u64,
    end: u64,
    /// `stale` and `fresh` are both empty if the patch only serves to invalidate pages.
    stale: Vec<u8>,
    fresh: Vec<u8>,
}

impl Patch {
    /// Pads the shorter of `stale` and `fresh` with zeros, as the kernel pads a page at EOF.
    #[must_use]
    pub fn new(offset: u64, mut stale: Vec<u8>, mut fresh: Vec<u8>) -> Self {
        let len = stale.len().max(fresh.len());
        stale.resize(len, 0);
        fresh.resize(len, 0);
        Self {
            offset,
            end: offset + len as u64,
            stale,
            fresh,
        }
    }

    /// Creates a patch that changes no byte, and only causes the pages of `bytes` to be invalidated.
    #[must_use]
    pub fn dropping(bytes: Range<u64>) -> Self {
        Self {
            end: bytes.end,
            ..Self::new(bytes.start, Vec::new(), Vec::new())
        }
    }

    /// Replaces the stale bytes in `data`, which begins at `offset`. A byte that differs from its stale value comes
    /// from a later store, and is kept.
    pub fn apply(&self, offset: u64, data: &mut [u8]) {
        for at in self.within(&(offset..offset + data.len() as u64)) {
            let byte = &mut data[(self.offset + at as u64 - offset) as usize];
            if *byte == self.stale[at] {
                *byte = self.fresh[at];
            }
        }
    }

    pub(super) fn bytes(&self) -> Range<u64> {
        self.offset..self.end
    }

    /// Stops patching `bytes`, of which the kernel now has a newer copy.
    pub(super) fn forget(&mut self, bytes: &Range<u64>) {
        let part = self.within(bytes);
        self.stale[part.clone()].copy_from_slice(&self.fresh[part]);
    }

    fn within(&self, bytes: &Range<u64>) -> Range<usize> {
        let own = self.offset..self.offset + self.stale.len() as u64;
        let index = |byte: u64| (byte.clamp(own.start, own.end) - own.start) as usize;
        index(bytes.start)..index(bytes.end)
    }
}
