//! Works around the faults and gaps of particular kernels. A row can go once we support none of its versions.
//!
//! | Linux | the kernel | where |
//! |---|---|---|
//! | before 6.5 | cannot put a mount beneath another | the *cover* in `../fuse/replacement.rs` |
//! | before 6.6 | writes no dirty page back for a read past its cache | the users of [`Abilities::maps_any_handle`] |
//! | before 6.16 | drops a page before its write-back has ended | `late_write_backs.rs` |
//! | before 6.18 | evicts no inode on request | the users of [`Abilities::prunes`] |
//! | 6.12 and later, not 6.1 | repeats a short read of io_uring at the same offset | `short_reads.rs` |
//! | since 6.17 | zeroes a write behind the end of a page that it writes back | `last_page.rs` |
//! | all so far | hides `RWF_APPEND` | `append_flag.rs` |
//! | all so far | truncates to its cached size after a failed direct write | `rollbacks.rs` |

mod append_flag;
pub(super) mod last_page;
mod late_write_backs;
pub(super) mod rollbacks;
pub(super) mod short_reads;

/// What differs between the kernels that we support.
#[derive(Clone, Copy, Default)]
pub(crate) struct Abilities {
    /// Since Linux 6.6, a handle that bypasses the cache can be mapped shared.
    pub(crate) maps_any_handle: bool,
    /// Whether io_uring may try a read without `O_NONBLOCK` before it uses a worker. Linux 6.1 does not, and 6.12 does.
    pub(crate) tries_reads_first: bool,
    /// Since Linux 6.16, an invalidation waits for write-backs that it has not started itself.
    pub(crate) awaits_write_backs: bool,
    /// Since Linux 6.17, a write-back zeroes its page behind the file's end. 6.16 has the same version of FUSE.
    pub(crate) zeroes_last_page: bool,
    /// Since Linux 6.18, the daemon can have unused inodes evicted.
    pub(crate) prunes: bool,
}

impl Abilities {
    /// Takes the minor version of the kernel's FUSE protocol.
    pub(super) const fn of(minor: u32, maps_any_handle: bool) -> Self {
        Self {
            maps_any_handle,
            tries_reads_first: minor >= 40,
            awaits_write_backs: minor >= 44,
            zeroes_last_page: minor >= 44,
            prunes: minor >= 45,
        }
    }
}
