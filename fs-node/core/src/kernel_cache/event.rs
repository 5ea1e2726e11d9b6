//! The inputs and outputs of [`super::KernelCache`], the state machine that keeps the kernel's page cache of one file
//! coherent with other nodes. Its *driver* is the FUSE daemon.
//!
//! The kernel uses cached pages without asking the driver. So while pages may be cached, the node keeps the file's
//! *glock* (cluster lock), which is called the *loan*. If another node wants the file, a *recall* invalidates the pages
//! and then ends the loan. Programs may refill pages meanwhile, so a recall can take several rounds, called *passes*.
//!
//! A cached page can also lack the bytes of one of this node's own writes. Such a write is *suspect*, and a *repair*
//! invalidates its pages. Until the repair ends, a *patch* replaces the stale bytes in any write-back of those pages.
//!
//! A *bypass* is direct I/O that runs while none of its pages is cached, and so needs no loan.

use alloc::vec::Vec;
use core::ops::Range;

use glock_core::{State, Tick};

use super::patch::Patch;

/// A request of the kernel that can put pages into its cache, or that an invalidation can wait for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Request {
    pub id: u64,
    pub kind: Kind,
    /// The range of the file that the request reads or writes. Empty for `Open` and `Resize`.
    pub bytes: Range<u64>,
}

impl Request {
    /// Makes an empty read, by which the driver holds on to the loan: no recall begins until it sends `Served`.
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
    /// Truncates, allocates or punches a hole. The kernel may suspend write-back until the answer.
    Resize,
    /// Fills pages, which the kernel keeps locked until the answer.
    Read,
    /// Comes from `write(2)`. If `cached`, the kernel has already copied the bytes into its pages, and may keep a
    /// partial last page locked until the answer.
    Write { cached: bool, append: bool },
    /// Saves pages that were changed through a mapping.
    WriteBack,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// Requests must arrive in the order in which the kernel sent them.
    Arrived(Request),
    /// The driver has got the glock for [`Output::Acquire`], and holds it until it has acted on this step's outputs.
    Granted,
    /// The driver did not get the glock.
    Refused,
    /// The driver has answered a request other than a write, or has ended a bypass. For a write-back it may send
    /// `Written` instead.
    Served(u64),
    /// The driver has applied a write, or failed to, and waits for [`Output::Answer`].
    Written {
        id: u64,
        /// One patch for each range in which a cached page may now be wrong:
        ///
        /// - the range of a suspect write;
        /// - the range of an append, if the kernel has cached it at another offset than the one at which it landed;
        /// - the rest of a page, if its write-back ended before the end of the file.
        patches: Vec<Patch>,
    },
    /// The kernel has released a handle that can write.
    Closed,
    /// The glock has to change its state, usually for another node, so the loan must end.
    Recalled,
    /// An invalidation has ended, and so have the write-backs of the dirty pages that it dropped. If the loan ended
    /// before those write-backs, their data would be lost. Since Linux 6.16 the kernel waits for them, and before that
    /// the driver has to.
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
    /// The repair of the write with this id. Ids from 2^63 on belong to no write: they name the invalidations that
    /// empty the cache while the node's lease has run out.
    Repair(u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Acquire the inode's glock in this state.
    Acquire(State),
    /// Record the loan's new state with [`glock_core::Glock::lend`], before the next step. UN ends the loan.
    Lend(State),
    /// Take the glock and serve a request. The loan ensures that no other node delays it.
    Serve {
        id: u64,
        /// Whether this is a suspect write. If so, read the bytes that it replaces, to make a [`Patch`].
        suspect: bool,
        /// If the request is a write-back, apply these patches to its bytes before writing them.
        patches: Vec<Patch>,
    },
    /// Answer a write that was applied.
    Answer(u64),
    /// Fail an unserved request with EIO. If it is a write-back, the changes in its pages are lost.
    Fail(u64),
    /// Invalidate these pages, on a thread that serves no request. A range that ends at `u64::MAX` has no upper bound.
    Invalidate(Purpose, Vec<Range<u64>>),
    /// Send [`Input::Timer`] at this time.
    ArmTimer(Tick),
}
