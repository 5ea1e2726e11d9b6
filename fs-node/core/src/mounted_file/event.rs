//! The inputs and outputs of the state machine for one file of a FUSE mount. `mod.rs` defines the terms.

use alloc::vec::Vec;
use core::ops::Range;

use glock_core::{State, Tick};

use super::plan::Plan;
use crate::kernel_cache::{self, Patch, Purpose};
use crate::kernel_size::{self, Attributes, Call, Thread};

/// The time of a step, and what holds for the whole mount then. No file stores a copy, so that an idle one is small.
#[derive(Clone, Copy, Debug, Hash)]
pub struct Moment {
    pub time: Tick,
    pub page_timing: kernel_cache::Timing,
    pub size_timing: kernel_size::Timing,
    /// Whether other nodes can change the volume.
    pub is_shared: bool,
    pub is_paused: bool,
    /// Whether the mount has failed or is closing. It then still saves dirty pages, but fills none.
    pub has_stopped: bool,
    pub zeroing: Zeroing,
}

/// Whether the kernel's write-back of a file's last page zeroes the part behind the end (`last_page.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Zeroing {
    Never,
    /// It does, but this kernel may protect a write's bytes by keeping their page locked.
    Possible,
    /// Some file has had [`Output::ZeroingProven`].
    Proven,
}

/// Attributes that the daemon has read from the volume. It holds the glock until the step is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Seen {
    pub attributes: Attributes,
    /// Whether the inode is new to the kernel, which then takes them as they are.
    pub is_first: bool,
}

/// What a handle allows. Each level includes the ones before it, as far as the machine is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Access {
    Read,
    Write,
    /// A writable shared mapping.
    Map,
}

/// A request of `write(2)`.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Write {
    pub bytes: Range<u64>,
    pub route: Route,
    /// Whether the bytes belong at the end of the file, wherever the kernel believes that to be.
    pub appends: bool,
}

/// What the kernel has done to its cached pages before it sends a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Route {
    /// It has copied the bytes into them.
    Cached,
    /// It has dropped them, for `O_DIRECT`.
    Direct,
    /// Nothing that the machine may rely on.
    Uncached,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Request {
    /// Adds a handle, which lasts until [`Input::Closed`].
    Open(Access),
    /// Fills pages, which the kernel keeps locked until the answer.
    Read(Range<u64>),
    Write(Write),
    /// Saves pages that were changed through a mapping.
    WriteBack {
        bytes: Range<u64>,
        /// Whether the mount is paused, or is still working off the requests of a pause.
        follows_pause: bool,
    },
    /// Truncates, allocates or punches a hole.
    Resize,
    /// Writes without a loan. Until it is served, the kernel caches no page of these bytes.
    DirectWrite(Range<u64>),
    /// The request of the daemon's own call. It keeps the loan until [`Input::CallEnded`], because the kernel zeroes
    /// all behind the answer's size, where another node could otherwise append.
    Correction(Call),
    /// Waits until the kernel's size is right for this use.
    Size(Use),
    /// Waits for a loan, which then lasts for its hold time.
    Loan,
    /// Waits until the kernel has written back and dropped the pages of these bytes.
    Drop(Range<u64>),
    /// Waits until the kernel has written back all changes through mappings. That takes a recall.
    Stores,
}

/// What follows a wait for the kernel's size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Use {
    /// An answer with attributes. The kernel may cache them after [`Output::Proceed`], but not after a wait.
    Attributes,
    Open,
    /// The grant of a file lock. It also waits until no cut can fail a write under that lock.
    Lock,
    /// A read past the cache. It needs no size itself, but the program's next calls do.
    Read,
}

/// What the daemon has found out about a write's exposed bytes (`last_page.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Exposed {
    Intact,
    /// The kernel had zeroed some, and the daemon has restored them from the writer's memory.
    Restored,
    /// All are zeros, and the daemon cannot see the writer's memory.
    Blank,
}

/// How an own call has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CallEnd {
    /// The kernel has applied the answer, as it always does for [`Call::Locked`].
    Applied,
    /// The kernel now has these attributes. An id is `None` if the daemon's user namespace cannot show it.
    Cached {
        size: u64,
        mode: u32,
        ids: [Option<u32>; 2],
    },
    /// The call had no effect, but another one may.
    Discarded,
    Failed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Timer {
    Pages,
    Size,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Input<'a> {
    /// Begins a job, in the order in which the kernel sent the requests. Its id is below 2^62.
    Arrived {
        id: u64,
        thread: Thread,
        request: Request,
        /// For [`Request::Size`], the attributes, unless the machine's are current.
        seen: Option<Seen>,
    },
    /// A thread has taken up an [`Output::Serve`]. Unless this step gives it work, it leaves the job to later outputs.
    Ready {
        id: u64,
        /// The attributes, unless the machine's are current. A correction always has them.
        seen: Option<Seen>,
        /// A write's bytes.
        data: &'a [u8],
        exposed: Exposed,
    },
    /// Ends an [`Output::Apply`]. `landed` is `None` after an error.
    Written {
        id: u64,
        data: &'a [u8],
        landed: Option<Range<u64>>,
        patches: Vec<Patch>,
    },
    /// The daemon has ended a read, a resize, a direct write or a failed correction, which it answers itself.
    Served(u64),
    /// A read has reached the end of the file, so a writer on another node may have the file back sooner.
    CaughtUp,
    /// A resize is over, and the kernel will raise its size to at least this end. It is `None` after an error.
    Resized(Thread, Option<u64>),
    /// The daemon is about to fail this job's request because of a pause. The job still ends as usual.
    Abandoned(u64),
    /// A change took effect after its request was failed. The number is the upper bound of the kernel's size then.
    Unanswered(u64),
    Closed(Access),
    /// This thread has called `fsync`.
    Synced(Thread),

    /// The daemon answers the request that made the inode.
    Created(Seen),
    /// The daemon answers a lookup.
    LookedUp(Thread, Seen),
    /// The daemon answers a change with attributes. The thread holds the inode lock, and the kernel never discards
    /// them.
    Changed(Thread, Seen),
    /// The kernel has evicted the inode with all its pages.
    Evicted,

    /// Ends an [`Output::Acquire`]. The daemon holds the glock until it has acted on this step's outputs.
    Granted,
    Denied,
    /// The glock has to change its state, usually for another node.
    Recalled,
    /// The node has given up the glock, so another node may change the file.
    Revoked,
    /// [`Moment::is_paused`] has changed.
    PauseChanged,
    /// The node has lost its session, or has stopped using the volume.
    Lost,
    /// The node has rejoined the cluster. The file is idle.
    Rejoined,

    /// An [`Output::Invalidate`] has dropped its pages, and may still wait for their write-backs.
    Dropped(Purpose),
    /// Those have ended too. The number is the invalidation's duration in microseconds.
    Invalidated(Purpose, u64),
    /// Ends an [`Output::AwaitRepair`].
    RepairAwaited(u64),
    /// The call of an [`Output::AwaitWriter`] has got the inode lock, so the `write(2)` has ended.
    WriterLeft(u64),
    /// That call has waited so long that the writer may be in a deadlock.
    WriterOverdue(u64),
    Raised(u64),
    /// Ends an [`Output::Probe`], with the kernel's size if the daemon could read it.
    Probed(Option<u64>),
    /// The thread of [`Call::Unlocked`] sleeps in the kernel.
    CallBlocked,
    CallEnded(Call, CallEnd),
    Timer(Timer),
}

impl Input<'_> {
    /// Makes the [`Input::Ready`] of a job that is no write.
    #[must_use]
    pub const fn ready(id: u64, seen: Option<Seen>) -> Self {
        Self::Ready {
            id,
            seen,
            data: &[],
            exposed: Exposed::Intact,
        }
    }
}

/// Why a request fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// The mount has stopped, the glock was denied, or the job was abandoned.
    Failed,
    /// Nothing was changed, and the caller can repeat its call.
    Retry,
    /// The daemon cannot reach the file through its own mount, and so cannot correct its size.
    Unreachable,
    /// The write-back could undo the changes of another node, which has had the file since.
    Late,
}

/// The daemon carries out a step's outputs in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Give the job a thread, which sends [`Input::Ready`]. A direct write just runs, and ends with [`Input::Served`].
    Serve {
        id: u64,
        /// Corrections to a write-back's bytes.
        patches: Vec<Patch>,
    },
    /// Read, resize or answer with attributes now. This is for the job of the step's input, and its thread.
    Proceed,
    /// Write now, likewise.
    Apply(Plan),
    /// Answer the job's request. For a write, `Ok` stands for the result of its [`Output::Apply`].
    Answer(u64, Result<(), Refusal>),

    Acquire(State),
    /// Record the loan's new state in the glock, before the next step. UN ends the loan.
    Lend(State),

    /// Invalidate these pages, on a thread that serves no request. A range that ends at `u64::MAX` has no upper bound.
    Invalidate(Purpose, Vec<Range<u64>>),
    /// Wait until this write's repair has ended, or is blocked on the page that the writer has locked. The machine
    /// suspects that from the elapsed time, but the repair's thread may only be waiting for a CPU.
    AwaitRepair(u64),
    /// Queue for the inode lock with an own call, to learn when the thread of this append leaves its `write(2)`.
    AwaitWriter(u64),
    /// Make the kernel drop its cached attributes, and discard those in the answers under way.
    DropAttributes,
    /// Raise the kernel's size with a notification, on a thread that serves no request.
    Raise(u64),
    /// Read the kernel's size without a request.
    Probe,
    Call(Call),
    /// The kernel has zeroed a page during a write into it. That holds for all files.
    ZeroingProven,
    ArmTimer(Timer, Tick),
}
