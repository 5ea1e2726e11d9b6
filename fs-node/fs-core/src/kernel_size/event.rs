//! The inputs and outputs of [`super::KernelSize`], the state machine that corrects the file size which the kernel has
//! cached under a FUSE mount, after another node has changed the file. Its *driver* is the FUSE daemon.
//!
//! The driver *raises* the cached size with a FUSE notification. It lowers the cached size with a *call*, which is a
//! system call on its own mount. The kernel then truncates the page cache: it drops the pages past the new EOF, and
//! zeroes the rest of the last page. A *loan* keeps the file's glock (cluster lock) on this node meanwhile. The *inode
//! lock* is the kernel's `i_rwsem`.

use glock_core::Tick;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Attributes {
    /// 0 for all but regular files.
    pub size: u64,
    /// The permissions: the mode, the user and the group.
    pub rights: [u32; 3],
}

/// The id of a program's thread, if the request carries a thread id. The state machine uses it only as an optimization.
pub type Thread = Option<u32>;

/// What a request is about to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Need {
    /// Replies with attributes, a handle or a file lock. The requesting thread may hold the inode lock.
    Answer,
    /// Grants a file lock, after [`Need::Answer`]. The request waits until no truncation of the page cache could make a
    /// write under that lock fail.
    Grant,
    /// Fills pages, which the kernel keeps locked meanwhile.
    Pages,
    /// Truncates, allocates, or writes without the cache. Its thread holds the inode lock.
    Change,
    /// Writes bytes that the kernel has copied into its pages. `has_zeros` tells whether any of the bytes in the range
    /// of `KernelSize::cuts` are zero. A truncation of the page cache may have caused those zeros, so the write may
    /// have to be repeated.
    Write { end: u64, has_zeros: bool },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Call {
    /// Sets a timestamp. The kernel takes the inode lock for this call, and never discards the attributes in the reply.
    Locked,
    /// Asks for the attributes.
    Unlocked,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Outcome {
    Applied,
    /// The kernel has discarded the attributes in the reply, or the state machine has refused to send them.
    Discarded,
    Failed,
}

/// The state machine's decision on whether a request may proceed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Verdict {
    Go,
    /// The request must fail. The program or the kernel can repeat it.
    Retry,
    /// The driver cannot reach the file through its own mount.
    Unreachable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Input {
    /// The driver has read these attributes, and still holds the glock.
    Seen(Attributes),
    /// The driver replies to a lookup with the attributes last seen. Unless `KernelSize::is_exact` is true, the driver
    /// makes the kernel discard them. They still take effect if the kernel has just evicted the inode, so the kernel
    /// may then have either the old or the new size.
    Offered,
    /// This thread gets the attributes last seen, in a reply that the kernel never discards, such as the reply to a
    /// truncation.
    Imposed(Thread),
    /// A reply to a program carries the attributes last seen, and the state machine assumes that the kernel applies
    /// them. That happens if the inode is new to the kernel, or if nobody has it open and the driver's calls cannot
    /// reach it.
    Assumed,
    /// The node has given up the glock, so another node may change the file.
    Revoked,
    /// A thread has sent a request outside a write, so its earlier system calls have ended.
    Heard(Thread),
    /// No handle is open, except one whose `open` has not returned yet.
    Unused,
    /// A request has arrived whose thread holds the inode lock.
    Locked,
    /// The driver begins a change for which the state machine has returned [`Verdict::Go`].
    Changing,
    /// The change has finished. The file's size is at least `file_end`, and the kernel will raise its cached size to
    /// `kernel_end`. For a write, `kernel_start` is the offset in its request.
    Changed {
        thread: Thread,
        kernel_start: u64,
        kernel_end: u64,
        file_end: u64,
    },
    /// The driver replies to an append whose `kernel_end` was beyond its `file_end`, so the kernel's size becomes too
    /// large.
    Overshot,
    /// The thread that has got that reply waits for the page of a delayed read.
    WriterBlocked,
    /// A direct write that needs no loan begins. The kernel may raise its size to this end offset.
    DirectBegun(u64),
    DirectEnded(Thread, u64),
    /// A change took effect after its program got an error. The number is an upper bound for the kernel's size at that
    /// time.
    Unanswered(u64),
    /// Whether cached pages still lack the bytes of an append or direct write. Programs cannot see those stale pages
    /// only because the kernel's cached size is still too small. So the state machine starts no raise for waiting
    /// requests meanwhile.
    Hidden(bool),
    /// The request with this id has to wait, because `KernelSize::verdict` has no result for it yet. The request gets
    /// one [`Output::Release`].
    Wait(u64, Thread, Need),
    /// Ends the wait of this request at once, with [`Verdict::Retry`].
    Cancel(u64),
    /// Completes an [`Output::Raise`].
    Raised(u64),
    /// The call's request has arrived. The driver has sent `Seen`, and keeps the loan until `Ended`.
    Asked(Call),
    /// The thread of [`Call::Unlocked`] is sleeping in the kernel. If it already has its reply, its truncation of the
    /// page cache is blocked on a page.
    Blocked,
    Ended(Call, Outcome),
    /// Completes an [`Output::Probe`], with the kernel's size if the driver could read it.
    Probed(Option<u64>),
    Timer,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// Send the notification, on a thread that serves no request. It sets the size, and then waits for the last page.
    Raise(u64),
    Start(Call),
    /// Reply to the call's request with the attributes of its `Seen`.
    Answer(Call),
    /// Reply to the call's request with an error.
    Refuse(Call),
    /// Read the kernel's size without a request.
    Probe,
    /// Ends an [`Input::Wait`]. For all needs except `Answer`, `Go` means that the driver must call
    /// `KernelSize::verdict` again.
    Release(u64, Verdict),
    ArmTimer(Tick),
}
