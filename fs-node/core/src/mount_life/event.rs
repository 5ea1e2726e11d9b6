//! The inputs and outputs of the state machine for a FUSE mount's life. `mod.rs` defines the terms.

use core::ops::Range;

use glock_core::Tick;

use super::locks::{LockOwner, Taker};
use super::losses::{Covers, Target};

/// The time of a step, and the lease then. The daemon reads both while no other thread can take a step.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    pub time: Tick,
    pub lease: Lease,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Lease {
    Renewed,
    /// Half of it has passed without a renewal.
    Unrenewed,
    /// Too little is left for a write. The servers may renew it, or may have declared the session dead.
    Expired,
    /// The session is over.
    Ended,
}

/// Which requests the mount admits. Each level includes the ones before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Admission {
    None,
    /// All but those about file locks, which must not be released before a killed holder's last write has landed.
    AllButLocks,
    #[default]
    All,
}

/// A request that is answered before it is carried out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Early {
    /// It gets a success, because the kernel drops no dirty page before that.
    WriteBack,
    /// It gets an error, because the kernel ends no killed program before that.
    Change,
}

/// Work that needs a thread. Only one of each kind runs at a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum BackgroundJob {
    /// Makes all changes durable, with the stores into mappings.
    Save,
    /// Makes the kernel drop all attributes. Without a directory's, it uses none of the names there.
    DropAttributes,
    /// Writes a heartbeat ([`crate::tenure`]), which shows that the volume still belongs to this cluster.
    Beat,
}

#[derive(Clone, Debug)]
pub enum Input {
    /// Only looks at the lease. The thread that reads a request may be the first to run after the process was stopped.
    Look,
    /// Comes at least every 100 ms in a pause, and otherwise before the lease can expire.
    Tick {
        has_recent_heartbeat: bool,
    },
    Done(BackgroundJob),

    Arrived {
        id: u64,
        needs: Admission,
    },
    /// Ends an [`Output::Admit`].
    Admitted,
    /// Takes a request out of the queue.
    Cancelled(u64),
    /// The kernel has got an answer, which it may cache.
    Answered,
    /// Asks whether a request may be answered early. After [`Output::Proceed`], an [`Input::CarriedOut`] must follow.
    Impatient(Early),
    CarriedOut(Early),

    /// A program's change has been applied, and waits to be acknowledged.
    Changed(Target),
    /// A change has been applied that need not be durable even without a renewal, such as a write-back.
    Unsaved(Target),
    WriteBackFailed(Target),
    /// A save has ended, which began when [`super::MountLife::last_change`] was `last`.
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
    /// Each file's machine knows of that.
    FilesFailed,
    /// The mount must not rejoin: it was told to withdraw, or could not be replaced.
    Barred,
    /// A new node could not take the open files over.
    AdoptionFailed,
}

/// The daemon carries out a step's outputs in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Serve the request of this step's input now, or answer it early.
    Proceed,
    /// Make the change of this step's input durable before it is acknowledged.
    SaveChange,
    /// Likewise for all changes, because the list is full.
    SaveAll,
    /// Fail the `fsync` of this step's input.
    Report,
    /// Bring this target up to date in the list's copy, before the next step.
    Copy(Target),
    /// Begin this queued request, and send [`Input::Admitted`].
    Admit(u64),
    /// Let each file's machine see whether the mount is paused.
    WakeFiles,
    Start(BackgroundJob),
    /// Make the kernel drop its caches.
    Refresh,
    /// Fail the mount, because its unmount has waited too long for a pause.
    GiveUp,
}
