//! Counts why direct I/Os went through the page cache. Such an I/O bypasses the direct-I/O policy, which surprises a
//! user who is testing the policy, and each reason has a different remedy.

use std::sync::atomic::{AtomicU64, Ordering};

use fs_core::gfs2::disk::{Dinode, DinodeFlags};

/// Why a direct I/O could not go straight to the device. gfs2 falls back to buffered I/O in the same cases.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WhyBuffered {
    /// A write goes into a hole or past EOF.
    Unallocated,
    /// The file is so small that its data is stored inside its inode.
    Stuffed,
    /// The file's data goes through the journal.
    Journaled,
}

impl WhyBuffered {
    pub const ALL: [Self; 3] = [Self::Unallocated, Self::Stuffed, Self::Journaled];

    /// Returns the reason for an I/O on `file` that cannot be direct. `extends` is set for a write past EOF.
    pub(crate) fn of(file: &Dinode, extends: bool) -> Self {
        if file.flags.contains(DinodeFlags::JDATA) {
            Self::Journaled
        } else if file.is_stuffed() && !extends {
            Self::Stuffed
        } else {
            Self::Unallocated
        }
    }

    /// Explains the reason and its remedy.
    #[must_use]
    pub const fn advice(self) -> &'static str {
        match self {
            Self::Unallocated => {
                "a direct write into a hole or past EOF is buffered, so the policy does not apply to it; preallocate \
                 the file with fallocate"
            }
            Self::Stuffed => {
                "direct I/O on a file that fits into its inode is buffered, so the policy does not apply to it; make \
                 the file at least one block long"
            }
            Self::Journaled => {
                "direct I/O on a file with journaled data is buffered, so the policy does not apply to it; use a file \
                 without the attribute j (see chattr)"
            }
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct BufferedCounts([AtomicU64; 3]);

impl BufferedCounts {
    pub(crate) fn add(&self, why: WhyBuffered) {
        self.0[why as usize].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn counts(&self) -> [u64; 3] {
        WhyBuffered::ALL.map(|why| self.0[why as usize].load(Ordering::Relaxed))
    }
}
