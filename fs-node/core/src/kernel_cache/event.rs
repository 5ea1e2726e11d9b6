//! The inputs and outputs of the machine.

use alloc::vec::Vec;
use core::ops::Range;

use glock_core::{State, Tick};

use super::patch::Patch;

/// A request of the kernel that can put pages into its cache, or that an invalidation can wait for.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Request {
    pub id: u64,
    pub kind: Kind,
    /// The bytes as the kernel named them. Empty for `Open` and `Resize`.
    pub bytes: Range<u64>,
}

impl Request {
    /// Makes a request of the driver's own, which keeps the loan while it is served.
    #[must_use]
    pub const fn keep(id: u64) -> Self {
        let (kind, bytes) = (Kind::Read, 0..0);
        Self { id, kind, bytes }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Kind {
    /// Opens the file for writing. Once it is served, the handle counts until [`Input::Closed`].
    Open,
    /// Truncates, allocates or punches. The kernel may hold write-back until the answer.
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
    /// The driver has the holder that [`Output::Acquire`] asked for. It keeps it until it has acted on the outputs.
    Granted,
    /// The driver did not get the holder.
    Refused,
    /// The driver has answered a request other than a write, or has ended a bypass. For a write-back it may send
    /// `Written` instead.
    Served(u64),
    /// The driver has applied a write, or failed to, and waits for [`Output::Answer`].
    Written {
        id: u64,
        /// The places where the kernel's pages may now be wrong: those of a suspect write, those of a write that the
        /// kernel did not copy to where it landed, and the rest of a page whose write-back ended before the file.
        patches: Vec<Patch>,
    },
    /// The kernel has released a handle that can write.
    Closed,
    /// The glock wants its loan back.
    Recalled,
    /// Stores are lost if this overtakes a write-back. Since Linux 6.16 an invalidation waits for them all, and before
    /// that the driver has to.
    Invalidated(Purpose),
    /// The kernel has evicted the inode with all its pages.
    Evicted,
    /// A late or spurious timer is harmless.
    Timer,
    /// The node has lost its session or has withdrawn.
    Lost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Purpose {
    /// One pass of returning the loan.
    Pass,
    /// Dropping pages that may lack this write. The numbers from 2^63 on are those of a pause's sweeps.
    Repair(u64),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Wait for a holder of the inode's glock.
    Acquire(State),
    /// Call [`glock_core::Glock::lend`], before the next step.
    Lend(State),
    /// Serve a request under a holder of its own. The loan ensures that no other node delays it.
    Serve {
        id: u64,
        /// For a write: the kernel may have pages that lack it, so read the old bytes for a [`Patch`].
        suspect: bool,
        /// For a write-back: apply these to its bytes first.
        patches: Vec<Patch>,
    },
    /// Answer a write that was applied.
    Answer(u64),
    /// Answer a request that was not served with EIO. A write-back's stores are lost.
    Fail(u64),
    /// Invalidate these pages, on a thread that serves no request. A range that ends at `u64::MAX` is open.
    Invalidate(Purpose, Vec<Range<u64>>),
    /// Send [`Input::Timer`] at this time.
    ArmTimer(Tick),
}
