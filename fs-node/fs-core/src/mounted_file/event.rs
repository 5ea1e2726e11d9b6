//! The inputs and outputs of the state machine for one file of a FUSE mount. `mod.rs` defines the terms.

use alloc::vec::Vec;
use core::ops::Range;

use glock_core::{State, Tick};

use super::plan::Plan;
use crate::kernel_cache::{self, Patch, Purpose};
use crate::kernel_size::{self, Attributes, Call, Thread};

/// The time of a step, and the mount-wide state at that time. Files store no copy of this state, so that an idle file
/// needs little memory.
#[derive(Clone, Copy, Debug, Hash)]
pub struct Moment {
    pub time: Tick,
    pub page_timing: kernel_cache::Timing,
    pub size_timing: kernel_size::Timing,
    /// Whether other nodes can change the volume.
    pub is_shared: bool,
    pub is_paused: bool,
    /// Whether the mount has failed or is closing. It then still writes back dirty pages, but fills no pages.
    pub has_stopped: bool,
    pub zeroing: Zeroing,
}

/// Whether the kernel's write-back of a file's last page zeroes the part past EOF (`last_page.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Zeroing {
    Never,
    /// The write-back zeroes that part, but this kernel may protect a write's bytes by keeping their page locked.
    Possible,
    /// [`Output::ZeroingProven`] has occurred for at least one file.
    Proven,
}

/// Attributes that the daemon has read from the volume. It holds the glock until the step is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Seen {
    pub attributes: Attributes,
    /// Whether the inode is new to the kernel, which then accepts the attributes unconditionally.
    pub is_first: bool,
}

/// What a handle allows. For the state machine, each level includes the levels before it.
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
    /// Whether the bytes belong at the file's real EOF, regardless of the kernel's cached size.
    pub appends: bool,
}

/// What the kernel has done to its cached pages before it sends a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Route {
    /// The kernel has copied the bytes into its pages.
    Cached,
    /// The kernel has dropped the pages, for `O_DIRECT`.
    Direct,
    /// The state machine cannot assume anything about the pages.
    Uncached,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Request {
    /// Adds a handle, which lasts until [`Input::Closed`].
    Open(Access),
    /// Fills pages, which the kernel keeps locked until it gets the reply.
    Read(Range<u64>),
    Write(Write),
    /// Writes back pages that were changed through a memory mapping.
    WriteBack {
        bytes: Range<u64>,
        /// Whether the mount is paused, or is still executing the requests that were queued during a pause.
        follows_pause: bool,
    },
    /// Truncates, allocates or punches a hole.
    Resize,
    /// Writes without a loan. Until it is served, the kernel caches no page of these bytes.
    DirectWrite(Range<u64>),
    /// The request that results from the daemon's own call. It keeps the loan until [`Input::CallEnded`], because the
    /// kernel zeroes everything past the size in the reply. Without the loan, another node could append there.
    Correction(Call),
    /// Waits until the kernel's cached size is accurate enough for this use.
    Size(Use),
    /// Waits for a loan, which then lasts for its hold time.
    Loan,
    /// Waits until the kernel has written back and dropped the pages of these bytes.
    Drop(Range<u64>),
    /// Works like `Drop`, but keeps the loan and the other pages. Programs may have read the pages again by the reply.
    Discard(Range<u64>),
    /// Waits until the kernel has written back all changes through mappings. That takes a recall.
    Stores,
}

/// What follows a wait for the kernel's size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Use {
    /// A reply with attributes. The kernel may cache them after [`Output::Proceed`], but not after a wait.
    Attributes,
    Open,
    /// The grant of a file lock. It also waits until no truncation of the page cache can make a write under that lock
    /// fail.
    Lock,
    /// A read that bypasses the page cache. The read itself does not need the cached size, but the program's next
    /// system calls do.
    Read,
    /// The failure of a call that holds the inode lock, and that the program may repeat. No earlier size counts as
    /// stale afterwards (`stale_sizes.rs`).
    Repetition,
}

/// What the daemon has found out about a write's exposed bytes (`last_page.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Exposed {
    Intact,
    /// The kernel had zeroed some of the bytes, and the daemon has restored them from the writer's memory.
    Restored,
    /// All the bytes are zeros, and the daemon cannot read the writer's memory.
    Blank,
    /// The bytes contain a zero, the daemon cannot read the writer's memory, and a write-back was under way.
    Doubtful,
}

/// The result of a system call that the daemon has made on its own mount.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum CallEnd {
    /// The kernel has applied the reply, as it always does for [`Call::Locked`].
    Applied,
    /// The kernel now has these attributes. A user or group id is `None` if the daemon's user namespace cannot show it.
    Cached {
        size: u64,
        mode: u32,
        ids: [Option<u32>; 2],
    },
    /// The call had no effect, but a repeated call may succeed.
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
        /// For [`Request::Size`], the file's attributes, unless the state machine already has current attributes.
        seen: Option<Seen>,
    },
    /// A thread has picked up an [`Output::Serve`]. If this step gives the thread no work, the thread returns, and
    /// later outputs continue the job.
    Ready {
        id: u64,
        /// The file's attributes, unless the state machine already has current attributes. Always present for a
        /// correction.
        seen: Option<Seen>,
        /// A write's bytes.
        data: &'a [u8],
        exposed: Exposed,
    },
    /// Completes an [`Output::Apply`]. `landed` is `None` after an error.
    Written {
        id: u64,
        data: &'a [u8],
        landed: Option<Range<u64>>,
        patches: Vec<Patch>,
    },
    /// The daemon has finished a read, a resize, a direct write or a failed correction. The daemon replies to these
    /// requests itself.
    Served(u64),
    /// A read has reached EOF, so the glock can be returned sooner to a writer on another node.
    CaughtUp,
    /// A resize has finished, and the kernel will raise its size to at least this offset. The offset is `None` after an
    /// error.
    Resized(Thread, Option<u64>),
    /// The daemon is about to fail this job's request, because of a pause or because its program was killed. The job
    /// still ends as usual.
    Abandoned(u64),
    /// A write's thread has done one step of a long preparation instead of sending [`Self::Ready`]. The write waits
    /// again, so that another node can have the file before the next step.
    Yielded(u64),
    /// A change took effect after its request was failed. The number is an upper bound for the kernel's size at that
    /// time.
    Unanswered(u64),
    Closed(Access),
    /// This thread has called `fsync`.
    Synced(Thread),

    /// The daemon replies to the request that created the inode.
    Created(Seen),
    /// The daemon replies to a lookup.
    LookedUp(Thread, Seen),
    /// The daemon replies to a change with attributes. The thread holds the inode lock, and the kernel never discards
    /// these attributes.
    Changed(Thread, Seen),
    /// The kernel has evicted the inode with all its pages.
    Evicted,

    /// Completes an [`Output::Acquire`]. The daemon holds the glock until it has executed this step's outputs.
    Granted,
    Denied,
    /// The glock has to change its state, usually for another node.
    Recalled,
    /// The node has given up the glock, so another node may change the file.
    Revoked,
    /// The kernel has no valid attributes, and every thread that has asked for them is done with its cached size. Has no
    /// effect while [`super::MountedFile::is_raising`].
    SizeUnknown,
    /// [`Moment::is_paused`] has changed.
    PauseChanged,
    /// The node has lost its session, or has stopped using the volume.
    Lost,
    /// The node has rejoined the cluster. The file is idle.
    Rejoined,

    /// An [`Output::Invalidate`] has dropped its pages, and may still wait for their write-backs.
    Dropped(Purpose),
    /// An invalidation has finished, including the write-backs of its pages. The number is the time in microseconds
    /// since the invalidation began, or since a later [`Output::Serve`] of a read, write or resize.
    Invalidated(Purpose, u64),
    /// Completes an [`Output::AwaitRepair`].
    RepairAwaited(u64),
    /// The call of an [`Output::AwaitWriter`] has acquired the inode lock, so no `write(2)` is under way.
    WriterLeft(u64),
    /// The call of an `Output::AwaitWriter` has waited so long that the writer may be deadlocked.
    WriterOverdue(u64),
    /// The call of an `Output::AwaitWriter` cannot reach the file.
    WriterUnreachable(u64),
    Raised(u64),
    /// Completes an [`Output::Probe`], with the kernel's size if the daemon could read it.
    Probed(Option<u64>),
    /// The thread of `MountedFile::overshooter` waits for a page.
    WriterBlocked,
    /// The thread of [`Call::Unlocked`] sleeps in the kernel.
    CallBlocked,
    CallEnded(Call, CallEnd),
    Timer(Timer),
}

impl Input<'_> {
    /// Creates the [`Input::Ready`] for a job other than a write.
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
    /// The write-back could undo the changes of another node, which has held the file's glock in the meantime.
    Late,
}

/// The daemon executes a step's outputs in order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output {
    /// Give the job a thread, which sends [`Input::Ready`]. A direct write just runs, and ends with [`Input::Served`].
    Serve {
        id: u64,
        /// Corrections to a write-back's bytes.
        patches: Vec<Patch>,
    },
    /// Read, resize or reply with attributes now. This applies to the job of the step's input, and runs on that job's
    /// thread.
    Proceed,
    /// Write now. Like `Proceed`, this applies to the job of the step's input, and runs on that job's thread.
    Apply(Plan),
    /// Reply to the job's request. For a write, `Ok` stands for the result of its [`Output::Apply`].
    Answer(u64, Result<(), Refusal>),

    Acquire(State),
    /// Record the loan's new state in the glock, before the next step. UN ends the loan.
    Lend(State),

    /// Invalidate these pages, on a thread that serves no request. A range that ends at `u64::MAX` has no upper bound.
    Invalidate(Purpose, Vec<Range<u64>>),
    /// Wait until this write's repair has finished, or is blocked on the page that the writer has locked. The elapsed
    /// time suggests that the repair is blocked, but its thread may only be waiting for a CPU.
    AwaitRepair(u64),
    /// Wait for the inode lock with a system call on the daemon's own mount, to learn when the thread of this append
    /// returns from its `write(2)`.
    AwaitWriter(u64),
    /// Make the kernel drop its cached attributes, and discard the attributes in any replies that are in flight.
    DropAttributes,
    /// Raise the kernel's size with a notification, on a thread that serves no request.
    Raise(u64),
    /// Read the kernel's size without a request.
    Probe,
    Call(Call),
    /// The kernel has zeroed a page during a write into that page. This proves that it can do so for every file.
    ZeroingProven,
    ArmTimer(Timer, Tick),
}
