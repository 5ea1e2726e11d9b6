//! File I/O for programs that link the node as a library: buffered and direct reads and writes, and the page faults of
//! mapped files. A caller's buffer may itself be mapped from a file, and then needs that file's glock (cluster lock).

mod bounce;
mod buffered;
mod direct;
mod page_fault;
mod pieces;
mod read_ahead;
pub(crate) mod retries;
pub(crate) mod why_buffered;

use dlm_locks::Owner;
use dlm_locks::internal::HoldRule;
use fs_core::direct_io::Policy;

pub(crate) use buffered::{buffered_read, buffered_write};
pub(crate) use direct::direct_io;
pub(crate) use page_fault::PageFaultHandler;
pub(crate) use read_ahead::ReadAhead;
use retries::Retries;
use why_buffered::BufferedCounts;

pub use crate::cache::UserBuf;
pub use crate::error::IoError;
use crate::vfs::Filesystem;

/// The parts of a task and its node that one I/O needs.
pub(crate) struct IoContext<'a> {
    pub(crate) filesystem: &'a Filesystem,
    pub(crate) read_ahead: &'a ReadAhead,
    pub(crate) retries: &'a Retries,
    pub(crate) buffered: &'a BufferedCounts,
    pub(crate) owner: Owner,
    pub(crate) policy: Policy,
}

impl IoContext<'_> {
    /// Returns whether the node imitates Linux's gfs2, which `--hold-rule gfs2` asks for.
    fn imitates_gfs2(&self) -> bool {
        self.filesystem.glocks.hold_rule() == HoldRule::Gfs2
    }
}

/// The result and statistics of an I/O.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// Bytes transferred, as read(2) and write(2) return them.
    pub bytes: usize,
    /// How often a direct I/O had to start over with locking and pinning its buffer's pages.
    pub retries: u32,
    pub trylock_failed: u32,
    /// Times that locks were dropped and taken again.
    pub lock_cycles: u32,
    /// Whether some of the data was copied through bounce memory, a temporary buffer of the node.
    pub bounced: bool,
    /// Whether a direct I/O could not lock its buffer's pages, and finished through bounce memory or the page cache.
    pub fallback: bool,
    /// Whether a direct I/O went through the page cache. As on gfs2, it does if it writes to unallocated blocks, or if
    /// the file's data are stuffed or journaled.
    pub buffered: bool,
}

/// The path that the data of a direct I/O took. If parts of the I/O took different paths, the path that comes last in
/// this list is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Route {
    /// Straight between the buffer and the volume.
    Direct,
    /// Through bounce memory, because the buffer is a private mapping, or a mapping of the I/O's own file.
    Bounced,
    /// Through bounce memory or the page cache, because the policy gave up.
    Fallback,
    /// Through the page cache, as under any policy: see [`Outcome::buffered`].
    Buffered,
}

impl Outcome {
    /// Returns the route, if this is the outcome of a direct I/O.
    #[must_use]
    pub const fn route(&self) -> Route {
        match self {
            Self { buffered: true, .. } => Route::Buffered,
            Self { fallback: true, .. } => Route::Fallback,
            Self { bounced: true, .. } => Route::Bounced,
            _ => Route::Direct,
        }
    }
}
