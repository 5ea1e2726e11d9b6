//! A node's record of the unlinked inodes whose space is about to become free. Allocations and freezes wait for them.
//!
//! An inode enters the record before its unlink returns, and leaves it once it is freed or left to other nodes. Nobody
//! should wait for a file that a program has open, so the node announces the inode (`announcements.rs`) only while no
//! handle is open. For example:
//!
//! 1. Node A unlinks a file that is open on node B, announces it, and asks B to release it.
//! 2. B takes the file's `open_glock`. A sees that, and retracts its announcement.
//! 3. At the last close, B announces the file and frees it.

mod updates;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use dlm_locks::glocks::Holder;

use super::announcements::{Announcement, Announcer};
use crate::locked;

/// How long an inode stays announced while something other than a mount's file handle uses it, such as a working
/// directory or a task of the library. The node does not learn when such a use will end.
pub(super) const PATIENCE: Duration = Duration::from_secs(3);

#[derive(Debug, Default)]
pub struct Awaited {
    record: Mutex<Record>,
    announcer: Announcer,
}

#[derive(Debug, Default)]
struct Record {
    inodes: BTreeMap<u64, Entry>,
    is_closed: bool,
}

#[derive(Debug)]
struct Entry {
    status: Status,
    /// When the inode was unlinked, unless the thread that frees inodes has received it.
    unqueued_since: Option<Instant>,
    /// Whether a freeze waits for the inode.
    is_marked: bool,
}

#[derive(Debug)]
enum Status {
    /// A program may have the file open. The value holds its `open_glock`.
    Open(Option<Holder>),
    Announced {
        _announcement: Announcement,
        has_owner: bool,
    },
}

impl Status {
    const fn is_announced(&self) -> bool {
        matches!(self, Self::Announced { .. })
    }
}

impl Awaited {
    /// Adds an inode if it is missing. Returns the result of `look` for its entry, unless the record is closed.
    fn enter<T>(&self, number: u64, look: impl FnOnce(&mut Entry) -> T) -> Option<T> {
        let mut record = locked(&self.record);
        if record.is_closed {
            return None;
        }
        Some(look(record.inodes.entry(number).or_insert(Entry {
            status: Status::Open(None),
            unqueued_since: None,
            is_marked: false,
        })))
    }

    /// Replaces an inode's status and returns the old one, unless the inode has been freed in the meantime.
    fn set(&self, number: u64, status: Status) -> Option<Status> {
        let mut record = locked(&self.record);
        let entry = record.inodes.get_mut(&number)?;
        Some(std::mem::replace(&mut entry.status, status))
    }

    /// Adds an inode that a search has found, under the search's announcement.
    pub(super) fn add_found(&self, number: u64, search: &Announcement) {
        self.enter(number, |entry| {
            if !entry.status.is_announced() {
                entry.status = Status::Announced {
                    _announcement: search.clone(),
                    has_owner: false,
                };
            }
        });
    }

    pub(super) fn remove(&self, number: u64) {
        locked(&self.record).inodes.remove(&number);
    }

    /// Returns whether the inode is unlinked, and is waiting for its last close.
    pub fn awaits_close(&self, number: u64) -> bool {
        let record = locked(&self.record);
        (record.inodes.get(&number)).is_some_and(|it| !it.status.is_announced())
    }

    /// Marks the inodes that are announced now.
    pub(crate) fn mark(&self) {
        for entry in locked(&self.record).inodes.values_mut() {
            entry.is_marked = entry.status.is_announced();
        }
    }

    /// Returns whether a marked inode is still about to be freed.
    pub(crate) fn has_marked(&self) -> bool {
        let record = locked(&self.record);
        (record.inodes.values()).any(|it| it.is_marked && it.status.is_announced())
    }

    /// Removes the inodes that a mount has not passed on to be freed, because its kernel still uses them.
    pub(crate) fn retract_if_stuck(&self) {
        let is_stuck = |it: &Entry| it.unqueued_since.is_some_and(|at| at.elapsed() > PATIENCE);
        locked(&self.record).inodes.retain(|_, it| !is_stuck(it));
    }

    /// Releases all glocks permanently.
    pub(super) fn close(&self) {
        let mut record = locked(&self.record);
        record.is_closed = true;
        record.inodes.clear();
    }
}
