//! What the daemon records about a file for the sake of reads that bypass the page cache. `contents/buffers.rs`
//! explains [`DirtyPages`], and `kernels/short_reads.rs` explains [`Repetition`].

use std::ops::Range;
use std::time::Instant;

use crate::mount::callers::caller::Caller;

/// The request ids of a file's last write-back, and of the last write-back whose pages may have been dropped since.
#[derive(Default)]
pub(crate) struct DirtyPages {
    pub(crate) last_written_back: u64,
    pub(crate) last_dropped: u64,
    /// How many invalidations of the file's pages are in progress.
    pub(crate) dropping: u32,
    /// Threads whose read has put data into pages that a write-back had marked clean, each with the time of the reply.
    /// An invalidation waits until these threads have marked the pages dirty again, or it would drop the data that was
    /// just read.
    pub(crate) readers: Vec<(Caller, Instant)>,
}

impl DirtyPages {
    /// Returns whether no invalidation is running, and a new invalidation would not have to wait.
    pub(crate) const fn is_idle(&self) -> bool {
        self.dropping == 0 && self.readers.is_empty()
    }
}

/// What the daemon remembers about a thread's reads through a handle, in order to recognise a repetition.
pub(crate) struct Repetition {
    pub(crate) thread: u32,
    pub(crate) handle: u64,
    pub(crate) stage: Stage,
}

pub(crate) enum Stage {
    /// The daemon has refused the first attempt at these bytes, so a worker's read of them will not be repeated.
    Refused(Range<u64>),
    /// A run whose last request has got all its bytes. `starts` covers the offsets of its requests.
    Running {
        starts: Range<u64>,
        end: u64,
        is_final: bool,
    },
    /// A short read, whose remainder io_uring may request. A kernel with the bug reads at the start of `got` or at one
    /// of the `earlier` offsets of the run. A correct kernel reads at the end of `got`.
    Short {
        earlier: Range<u64>,
        got: Range<u64>,
        missing: u64,
    },
}
