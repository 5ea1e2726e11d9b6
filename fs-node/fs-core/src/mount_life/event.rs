//! The inputs and outputs of the state machine for a FUSE mount's life cycle. `mod.rs` defines the terms.

use core::ops::Range;

use glock_core::Tick;

use super::locks::{LockOwner, Taker};
use super::losses::{Covers, Target};

/// The time of a step, and the state of the lease at that time. The daemon reads both while no other thread can run a
/// step.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    pub time: Tick,
    pub lease: Lease,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Lease {
    Renewed,
    /// Half of the lease has passed without a renewal.
    Unrenewed,
    /// Too little of the lease is left for a write. The servers may still renew the lease, or may have declared the
    /// session dead.
    Expired,
    /// The session is over.
    Ended,
}

/// Which requests the mount admits. Each level includes the ones before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Admission {
    None,
    /// All requests except those for file locks. A file lock must not be released before its killed holder's last write
    /// has been applied.
    AllButLocks,
    #[default]
    All,
}

/// A request that gets its reply before it is executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Early {
    /// The reply reports success, because the kernel does not drop a dirty page before its write-back has succeeded.
    WriteBack,
    /// The reply reports an error, because a killed program cannot exit before its request has a reply.
    Change,
}

/// Background work that needs a thread. Only one job of each kind runs at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BackgroundJob {
    /// Flushes all changes, including stores into memory mappings.
    Save,
    /// Invalidates all attributes in the kernel. Without a directory's attributes, the kernel uses none of the dentries
    /// in that directory.
    DropAttributes,
    /// Writes a disk heartbeat ([`crate::tenure`]), which shows that the volume still belongs to this cluster.
    Beat,
}

#[derive(Clone, Debug)]
pub enum Input {
    /// Only checks the lease. If the process was suspended, the thread that reads a request may be the first to run
    /// afterwards.
    Look,
    /// Arrives at least every 100 ms during a pause, and otherwise before the lease can expire.
    Tick {
        has_recent_heartbeat: bool,
    },
    Done(BackgroundJob),

    Arrived {
        id: u64,
        needs: Admission,
    },
    /// Completes an [`Output::Admit`].
    Admitted,
    /// Takes a request out of the queue.
    Cancelled(u64),
    /// The kernel has received a reply, which it may cache.
    Answered,
    /// Asks whether a request may get its reply early. After [`Output::Proceed`], an [`Input::CarriedOut`] must follow.
    Impatient(Early),
    CarriedOut(Early),

    /// A program's change has been applied, and waits to be acknowledged.
    Changed(Target),
    /// A change has been applied that does not need an immediate flush even if the lease has not been renewed. A
    /// write-back is such a change.
    Unsaved(Target),
    WriteBackFailed(Target),
    /// A flush has finished. It began when [`super::MountLife::last_change`] was `last`.
    Saved {
        last: u64,
        covers: Covers,
    },
    /// An `fsync` of this target is about to succeed.
    Synced {
        target: Target,
        handle: u64,
        process: Option<u32>,
    },
    /// A program has emptied or replaced the target.
    Discarded(Target),

    Locked {
        inode: u64,
        owner: LockOwner,
        range: Range<u64>,
        taker: Taker,
    },
    Unlocked {
        inode: u64,
        owner: LockOwner,
        range: Range<u64>,
    },
    Closed {
        inode: u64,
        handle: u64,
    },

    /// An unmount has begun.
    Closing,
    /// The node has lost its session, or has withdrawn.
    Failed,
    /// The failure has been reported to each file's state machine.
    FilesFailed,
    /// The mount must not rejoin: it was told to withdraw, or could not be replaced.
    Barred,
    /// A new node could not take over the open files.
    AdoptionFailed,
}

/// The daemon executes a step's outputs in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Serve the request of this step's input now, or reply to it early.
    Proceed,
    /// Make the change of this step's input durable before it is acknowledged.
    SaveChange,
    /// Make all changes durable before this change is acknowledged, because the list of unflushed changes is full.
    SaveAll,
    /// Fail the `fsync` of this step's input.
    Report,
    /// Update this target in the local file that holds a copy of the list (`losses.rs`), before the next step.
    Copy(Target),
    /// Begin this queued request, and send [`Input::Admitted`].
    Admit(u64),
    /// Let each file's state machine check whether the mount is paused.
    WakeFiles,
    Start(BackgroundJob),
    /// Make the kernel drop its caches.
    Refresh,
    /// Fail the mount, because its unmount has waited too long for a pause to end.
    GiveUp,
}
