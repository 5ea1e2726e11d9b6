//! The inputs and outputs of a [`LockSet`](super::LockSet), which tracks the cluster locks of one direct I/O.
//!
//! The I/O holds the glock (gfs2's cached cluster lock) of its file, the *target*, in DF, the state for direct I/O. It
//! scans its buffer page by page. A page that is mapped from another file needs that file's glock too. To avoid a
//! deadlock, the I/O may do a *lock cycle*: it releases locks and takes them again in lock order. The *driver* is the
//! caller that executes the actions.

use crate::{HolderFlags, State};

use crate::order::Key;

/// Whether the I/O reads or writes its target file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Direction {
    /// Volume to memory: the buffer's pages are written.
    Read,
    /// Memory to volume: the buffer's pages are read.
    Write,
}

impl Direction {
    /// Returns the access that the I/O makes to its buffer.
    #[must_use]
    pub const fn access(self) -> Access {
        match self {
            Self::Read => Access::Write,
            Self::Write => Access::Read,
        }
    }
}

/// The kind of access to a mapped page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Access {
    /// The page is read.
    Read,
    /// The page is written and becomes dirty.
    Write,
}

impl Access {
    /// Returns the glock state that this access needs.
    #[must_use]
    pub const fn state(self) -> State {
        match self {
            Self::Read => State::Sh,
            Self::Write => State::Ex,
        }
    }
}

/// The kind of trylock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Trial {
    /// Asks the cluster without queueing, and sends conflicting holders one callback (gfs2's `TRY_1CB`).
    OneCallback,
    /// Succeeds only if the cached state allows it, and sends no message (gfs2's `NOBLOCK`).
    Local,
}

/// An inode's glock, and the state in which it is held or requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct InodeLock {
    pub key: Key,
    pub state: State,
}

impl InodeLock {
    /// Returns the flags for this lock's holder. Only the target is taken in DF. Every other glock is taken for a page
    /// of the buffer.
    #[must_use]
    pub const fn flags(self) -> HolderFlags {
        match self.state {
            State::Df => HolderFlags::empty(),
            _ => HolderFlags::BUFFER,
        }
    }
}

/// Why the I/O falls back from direct I/O to another method.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Why {
    /// The buffer lies in a mapping of the target itself.
    SameMapping,
    /// The policy reached its limit of retries without progress. Counts as a fallback.
    OutOfRounds,
    /// A write under the policy `nofault` made no progress, and finishes as buffered I/O as in gfs2. Counts as a
    /// fallback.
    Buffered,
    /// The target needs EX, but a lock set takes it only in DF. As in gfs2, every policy switches to buffered I/O.
    Exclusive,
}

/// An input from the driver. The first is [`Event::Begin`], the last [`Event::End`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Event {
    /// The I/O starts.
    Begin,
    /// The scan of the buffer reached a page of `mapping`.
    Page {
        /// The inode that the page belongs to.
        mapping: Key,
        access: Access,
        /// Whether the page is in the cache now, with that access, under the glock's cached state.
        resident: bool,
    },
    /// [`Action::Revalidate`] found that the I/O writes into a hole or past EOF, which needs EX. The driver skips the
    /// remaining actions, and sends this event instead of the response to them.
    NeedsExclusive,
    /// The requested lock is held.
    Granted,
    /// The trylock failed.
    Refused,
    /// The driver submitted and unpinned the pinned pages, which transferred `bytes`.
    Submitted { bytes: usize },
    /// The driver faulted in `bytes` of the buffer: zero if the first page failed.
    Prefaulted { bytes: usize },
    /// The scan reached the end of the buffer or the limit on pinned pages, and the driver submitted and unpinned the
    /// pages.
    ChunkDone,
    /// The I/O finished, failed or was interrupted: release everything. Allowed at any time, even instead of a
    /// response.
    End,
}

/// An instruction to the driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Action {
    /// Wait for this lock. Response: [`Event::Granted`].
    Lock(InodeLock),
    /// Do a trylock on this lock. Response: [`Event::Granted`] or [`Event::Refused`].
    Try(InodeLock, Trial),
    /// Release this lock.
    Unlock {
        key: Key,
        /// The lock is released for a lock cycle, so a pending demotion skips the minimum hold time.
        cycle: bool,
    },
    /// Unpin all pages without submitting them, because their locks are about to be released.
    UnpinAll,
    /// The target's lock was just taken: check size and extents, write back and drop its cached pages in the range.
    Revalidate,
    /// The lock for the page is held: fault the page in, pin it, and continue with the next page.
    Pin,
    /// Locks were released, so scan the buffer again from the first byte that was not submitted.
    Rewalk,
    /// Submit the pinned pages, then unpin them. Response: [`Event::Submitted`].
    Submit,
    /// With no lock held, fault in the buffer from the first byte that was not submitted. Response:
    /// [`Event::Prefaulted`].
    Prefault {
        /// The maximum number of bytes to fault in.
        bytes: usize,
    },
    /// Everything is released: finish the I/O by another path.
    Leave(Why),
    /// Everything is released, and the buffer's next page is unavailable: return a short count or EFAULT.
    Stop,
}

/// The counters of one lock set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Stats {
    /// How often the scan of the buffer was restarted.
    pub retries: u32,
    /// Trylocks that failed at the cluster.
    pub trylock_failed: u32,
    /// Times that locks were dropped and taken again.
    pub lock_cycles: u32,
}

impl Stats {
    pub(super) const NONE: Self = Self {
        retries: 0,
        trylock_failed: 0,
        lock_cycles: 0,
    };
}
