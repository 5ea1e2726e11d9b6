//! The inputs and outputs of [`super::KernelSize`], the state machine that corrects the file size which the kernel has
//! cached under a FUSE mount, after another node has changed it. Its *driver* is the FUSE daemon.
//!
//! The driver *raises* a size with a notification. It lowers one with a *call*, a system call on its own mount. The
//! kernel then *cuts* its cache: it drops the pages past the new end, and zeroes the rest of the last page. The *glock*
//! is the file's cluster lock, the *loan* keeps that on this node, and the *inode lock* is the kernel's `i_rwsem`.

use glock_core::Tick;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Attributes {
    /// 0 for all but regular files.
    pub size: u64,
    /// The permissions: the mode, the user and the group.
    pub rights: [u32; 3],
}

/// The id of a program's thread, if its request has one. The machine uses it only to save work.
pub type Thread = Option<u32>;

/// What a request is about to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Need {
    /// Answers with attributes, a handle or a file lock. Its thread may hold the inode lock.
    Answer,
    /// Grants a file lock, after [`Need::Answer`]. It waits until no cut could make a write under that lock fail.
    Grant,
    /// Fills pages, which the kernel keeps locked meanwhile.
    Pages,
    /// Truncates, allocates, or writes without the cache. Its thread holds the inode lock.
    Change,
    /// Writes bytes that the kernel has copied into its pages. `has_zeros` tells whether any are zero in the range of
    /// `KernelSize::cuts`. A cut may have caused those zeros, so the write may have to be repeated.
    Write { end: u64, has_zeros: bool },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Call {
    /// Sets a timestamp. The kernel takes the inode lock for it, and never discards the answer.
    Locked,
    /// Asks for the attributes.
    Unlocked,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    Applied,
    /// The kernel has discarded the answer, or the machine has refused one.
    Discarded,
    Failed,
}

/// The state machine's decision on whether a request may proceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    Go,
    /// The change must not be made. The program can repeat it.
    Retry,
    /// The driver cannot reach the file through its own mount.
    Unreachable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// The driver has read these attributes, and still holds the glock.
    Seen(Attributes),
    /// The driver answers a lookup with the attributes last seen. Unless `KernelSize::is_exact`, it makes the kernel
    /// discard them. They still take effect if the kernel has just evicted the inode, so either size is possible.
    Offered,
    /// This thread gets an answer that the kernel never discards, as for a truncation, with the attributes last seen.
    Imposed(Thread),
    /// A program's answer carries the attributes last seen, and the machine takes them as applied. That happens if the
    /// inode is new to the kernel, or if nobody has it open and the driver's calls cannot reach it.
    Assumed,
    /// The node has given up the glock, so another node may change the file.
    Revoked,
    /// A thread has sent a request outside a write, so its earlier system calls have ended.
    Heard(Thread),
    /// No handle is open, except one whose `open` has not returned yet.
    Unused,
    /// A request has arrived whose thread holds the inode lock.
    Locked,
    /// The driver begins a change that has got [`Verdict::Go`].
    Changing,
    /// That change has ended. The file reaches `file_end` at least, and the kernel will raise its size to `kernel_end`.
    Changed {
        thread: Thread,
        kernel_end: u64,
        file_end: u64,
    },
    /// The driver answers an append whose `kernel_end` was beyond its `file_end`, so the kernel's size gets too large.
    Overshot,
    /// A direct write that needs no loan begins. The kernel may raise its size to this end.
    DirectBegun(u64),
    DirectEnded(Thread, u64),
    /// A change took effect after its program got an error. The number is the upper bound of the kernel's size then.
    Unanswered(u64),
    /// Whether cached pages still lack the bytes of an append or direct write. Only the kernel's small size hides those
    /// stale pages from programs, so the machine starts no raise for waiting requests meanwhile.
    Hidden(bool),
    /// The request with this id has no `KernelSize::verdict` yet. It gets one [`Output::Release`].
    Wait(u64, Thread, Need),
    /// Ends an [`Output::Raise`].
    Raised(u64),
    /// The call's request has arrived. The driver has sent `Seen`, and keeps the loan until `Ended`.
    Asked(Call),
    /// The thread of [`Call::Unlocked`] sleeps in the kernel. If it has its answer, its cut waits for a page.
    Blocked,
    Ended(Call, Outcome),
    /// Ends an [`Output::Probe`], with the kernel's size if the driver could read it.
    Probed(Option<u64>),
    Timer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send the notification, on a thread that serves no request. It sets the size, and then waits for the last page.
    Raise(u64),
    Start(Call),
    /// Answer the call's request with the attributes of its `Seen`.
    Answer(Call),
    /// Answer the call's request with an error.
    Refuse(Call),
    /// Read the kernel's size without a request.
    Probe,
    /// Ends an [`Input::Wait`]. For all needs but `Answer`, `Go` means that the driver must ask for the verdict again.
    Release(u64, Verdict),
    ArmTimer(Tick),
}
