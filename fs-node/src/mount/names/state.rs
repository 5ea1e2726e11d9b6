//! What a mount remembers between operations on names: the work on cached dentries, the scans of directories, and the
//! inodes that have lost their last name.

use std::collections::{HashMap, VecDeque};
use std::time::{Duration, Instant};

use dlm_locks::{Owner, State};
use fs_core::gfs2::directory::Found;
use fs_core::gfs2::disk::{FileType, Inum};
use fs_core::kernel_names::{KernelNames, Verdict};
use parking_lot::Mutex;

/// How long the kernel may cache a dentry of a shared volume. A search waits this long if a sweep cannot drop the
/// dentry.
pub(crate) const NAME_LIFETIME: Duration = Duration::from_secs(2);

/// The kernel counts a lifetime in ticks of up to 10 ms, and rounds up at both ends.
const ROUNDING: Duration = Duration::from_millis(30);

type Waiter = Box<dyn FnOnce(Verdict) + Send>;

/// The state machine and the requests that wait for it. Lock order: an inode's state first, then these mutexes.
pub(crate) struct Dentries {
    pub(super) machine: Mutex<KernelNames>,
    pub(super) waiters: Mutex<HashMap<u64, Waiter>>,
}

impl Default for Dentries {
    fn default() -> Self {
        let lifetime = (NAME_LIFETIME + ROUNDING).as_micros() as u64;
        Self {
            machine: Mutex::new(KernelNames::new(lifetime)),
            waiters: Mutex::default(),
        }
    }
}

/// How many inodes may be prefetched for each one that is used.
const CREDIT_PER_NAME: usize = 4;

/// The most inodes that are prefetched for a thread that uses a directory's files one by one, as `ls -l` does.
pub(super) const AHEAD_MAX: usize = 256;
/// After this many removals in a row, the daemon assumes that the thread will also remove the remaining files.
const REMOVALS_MIN: u32 = 4;
/// After lookups of this many unseen files in one directory, a thread counts as scanning although it has no listing.
const UNSEEN_MIN: u32 = 3;

pub(super) struct Scans {
    pub(super) threads: Mutex<HashMap<u32, Scan>>,
    /// The task that requests the glocks.
    pub(super) task: Owner,
}

#[derive(Default)]
pub(super) struct Scan {
    /// How many files, and how many directories, may be fetched.
    pub(super) credits: [usize; 2],
    /// The last inode that the thread has used. `missed` is the last inode that has caused a prefetch.
    last: u64,
    pub(super) missed: u64,
    /// Whether the last file that the thread used still exists. If so, `removals` restarts at 0 when the thread moves
    /// on to another file.
    is_last_kept: bool,
    removals: u32,
    /// The last directory in which the thread has looked up unseen files, and their number.
    unseen: (u64, u32),
}

impl Scans {
    pub(crate) fn new(task: Owner) -> Self {
        Self {
            threads: Mutex::default(),
            task,
        }
    }
}

impl Scan {
    pub(super) fn state(&self) -> State {
        match self.removals >= REMOVALS_MIN {
            true => State::Ex,
            false => State::Sh,
        }
    }

    /// Counts a lookup of a file that the mount has not seen, and returns whether the thread counts as scanning.
    pub(super) const fn note_unseen(&mut self, directory: u64) -> bool {
        if self.unseen.0 != directory {
            self.unseen = (directory, 0);
        }
        self.unseen.1 = self.unseen.1.saturating_add(1);
        self.unseen.1 >= UNSEEN_MIN
    }

    pub(super) fn note(&mut self, found: Found, removes: bool) {
        let is_directory = found.kind == FileType::Directory;
        if self.last != found.inum.address {
            self.last = found.inum.address;
            let credit = &mut self.credits[usize::from(is_directory)];
            *credit = AHEAD_MAX.min(*credit + CREDIT_PER_NAME);
            if !is_directory && std::mem::replace(&mut self.is_last_kept, true) {
                self.removals = 0;
            }
        }
        if removes && std::mem::take(&mut self.is_last_kept) {
            self.removals = self.removals.saturating_add(1);
        }
    }
}

#[derive(Default)]
pub(crate) struct Unlinked {
    /// The inodes that were removed or pruned less than [`GRACE`] ago, oldest first.
    pub(super) recent: Mutex<VecDeque<(Instant, Inum)>>,
    /// The inodes that the pool `freeing` has to pass on to the filesystem.
    pub(super) to_free: Mutex<Vec<Inum>>,
}
