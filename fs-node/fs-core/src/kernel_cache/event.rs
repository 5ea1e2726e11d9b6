//! The inputs and outputs of [`super::KernelCache`], the state machine that keeps the kernel's page cache of one file
//! coherent with other nodes. Its *driver* is the FUSE daemon.
//!
//! The kernel uses cached pages without asking the driver. So while pages may be cached, the node keeps the file's
//! glock (cluster lock). This is called a *loan*. If another node wants the file, a *recall* invalidates the pages and
//! then ends the loan. Programs may refill pages meanwhile, so a recall can take several rounds, called *passes*.
//!
//! A cached page can also miss one of this node's own writes. Such a write is *suspect*, and a *repair* invalidates its
//! pages. Until the repair ends, a *patch* replaces the stale bytes in any write-back of those pages.
//!
//! A *bypass* is direct I/O that runs while none of its pages is cached, and so needs no loan.

use alloc::vec::Vec;
use core::ops::Range;

use glock_core::{State, Tick};

use super::patch::Patch;

/// A FUSE request that can put pages into the page cache, or that can block an invalidation.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Request {
    pub id: u64,
    pub kind: Kind,
    /// The range of the file that the request reads or writes. Empty for `Open` and `Resize`.
    pub bytes: Range<u64>,
}

impl Request {
    /// Creates an empty read that pins the loan: no recall begins until the driver sends `Served` for this read.
    #[must_use]
    pub const fn keep(id: u64) -> Self {
        let (kind, bytes) = (Kind::Read, 0..0);
        Self { id, kind, bytes }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// Opens the file for writing. Once it is served, the handle counts as a writer until [`Input::Closed`].
    Open,
    /// Truncates, allocates or punches a hole. The kernel may suspend write-back until it gets the reply.
    Resize,
    /// Fills pages, which the kernel keeps locked until it gets the reply.
    Read,
    /// Comes from `write(2)`. If `cached`, the kernel has already copied the bytes into its pages, and may keep a
    /// partial last page locked until it gets the reply.
    Write { cached: bool, append: bool },
    /// Writes back pages that were changed through a memory mapping.
    WriteBack,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// Requests must arrive in the order in which the kernel sent them.
    Arrived(Request),
    /// The driver has acquired the glock for [`Output::Acquire`], and holds it until it has executed this step's
    /// outputs.
    Granted,
    /// The driver did not get the glock.
    Refused,
    /// The driver has replied to a request other than a write, or has finished a bypass. For a write-back it may send
    /// `Written` instead.
    Served(u64),
    /// The driver has applied a write, or failed to, and waits for [`Output::Answer`] before it replies.
    Written {
        id: u64,
        /// One patch for each range in which a cached page may now be wrong:
        ///
        /// - the range of a suspect write;
        /// - the range of an append, if the kernel has cached the data at a different offset than where it was written;
        /// - the rest of a page, if its write-back ended before EOF.
        patches: Vec<Patch>,
    },
    /// The kernel has released a writable file handle.
    Closed,
    /// The glock has to change its state, usually for another node, so the loan must end.
    Recalled,
    /// An invalidation has finished, including the write-backs of the dirty pages that it dropped. If the loan ended
    /// before those write-backs, their data would be lost. Since Linux 6.16 the kernel waits for the write-backs. On
    /// older kernels, the driver has to wait for them.
    Invalidated(Purpose),
    /// The kernel has evicted the inode with all its pages.
    Evicted,
    /// A late or spurious timer is harmless.
    Timer,
    /// The node has lost its session with the lock servers, or has stopped using the volume.
    Lost,
}

/// Why pages are invalidated. It also identifies the invalidation in `Input::Invalidated`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Purpose {
    Pass,
    /// The repair of the write with this id. Ids from 2^63 on do not belong to a write. They identify the invalidations
    /// that empty the cache while the node's lease is expired.
    Repair(u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Acquire the inode's glock in this state.
    Acquire(State),
    /// Record the loan's new state with [`glock_core::Glock::lend`], before the next step. UN ends the loan.
    Lend(State),
    /// Take the glock and serve a request. Because of the loan, no other node can delay the request.
    Serve {
        id: u64,
        /// Whether this is a suspect write. If so, read the bytes that it replaces, to make a [`Patch`].
        suspect: bool,
        /// If the request is a write-back, apply these patches to its bytes before writing them.
        patches: Vec<Patch>,
    },
    /// Reply to a write that was applied.
    Answer(u64),
    /// Fail an unserved request with EIO. If it is a write-back, the changes in its pages are lost.
    Fail(u64),
    /// Invalidate these pages, on a thread that serves no request. A range that ends at `u64::MAX` has no upper bound.
    Invalidate(Purpose, Vec<Range<u64>>),
    /// Send [`Input::Timer`] at this time.
    ArmTimer(Tick),
}
