//! A node's record of the unlinked inodes whose space is about to become free. Allocations and freezes wait for them.
//!
//! An inode enters the record before its unlink returns, and leaves it once it is freed or left to other nodes. Nobody
//! should wait for a file that a program has open, so the node announces the inode (`announcements.rs`) only while no
//! handle is open. For example:
//!
//! 1. Node A unlinks a file that is open on node B, announces it, and asks B to release it.
//! 2. B takes the file's [`open_glock`]. A sees that, and retracts its announcement.
//! 3. At the last close, B announces the file and frees it.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use dlm_locks::glocks::{GlockError, Holder};
use dlm_locks::{GlockName, HolderFlags, Owner, State};
use fs_core::gfs2::disk::Dinode;
use fs_core::gfs2::quota::QuotaId;

use super::announcements::{Announcement, Announcer, Scope, nondisk};
use super::queues::Work;
use crate::filesystem::locked;
use crate::filesystem::vfs::Filesystem;

/// How long an inode stays announced while something other than a mount's file handle uses it, such as a working
/// directory or a task of the library. The node does not learn when such a use will end.
pub(super) const PATIENCE: Duration = Duration::from_secs(3);

/// Returns the glock that a node holds in SH while it has an unlinked file open. The iopen glock cannot tell that,
/// because a node also holds it for an inode that it is about to evict.
const fn open_glock(number: u64) -> GlockName {
    nondisk(1 << 62 | number)
}

#[derive(Debug, Default)]
pub(crate) struct Awaited {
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
    /// A program may have the file open. The value holds its [`open_glock`].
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
    pub(crate) fn awaits_close(&self, number: u64) -> bool {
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

impl Filesystem {
    /// Returns whether a program has a file open or mapped through this node's mount.
    fn is_open(&self, number: u64) -> bool {
        (self.retirement.kernel()).is_some_and(|kernel| kernel.is_open(number))
    }

    /// Lists the scopes in which freeing this inode makes room.
    pub(in crate::filesystem::vfs) fn scopes_of(&self, dinode: &Dinode) -> Vec<Scope> {
        let mut scopes = vec![Scope::Volume];
        if self.quotas.is_some() {
            let ids = [QuotaId::user(dinode.uid), QuotaId::group(dinode.gid)];
            scopes.extend(ids.map(Scope::Quota));
        }
        scopes
    }

    /// Announces space that is about to become free. Blocks while it takes glocks.
    pub(super) fn announce(&self, scopes: &[Scope]) -> Announcement {
        if self.volume.store().is_read_only() {
            return Announcement::default();
        }
        let announcer = &self.orphans.awaited.announcer;
        announcer.announce(&self.glocks, self.groups.journal(), scopes)
    }

    /// Announces an inode of the record, and returns its previous status.
    fn announce_inode(&self, number: u64, scopes: &[Scope]) -> Option<Status> {
        let status = Status::Announced {
            _announcement: self.announce(scopes),
            has_owner: scopes != [Scope::Unknown],
        };
        self.orphans.awaited.set(number, status)
    }

    /// Records an inode that has just lost its last name.
    pub(in crate::filesystem::vfs) fn note_unlinked(&self, number: u64, scopes: &[Scope]) {
        // The entry must exist before the check, or a concurrent close would announce nothing.
        let since = Some(Instant::now());
        (self.orphans.awaited).enter(number, |entry| entry.unqueued_since = since);
        if !self.is_open(number) {
            self.announce_inode(number, scopes);
        }
    }

    /// Records that the thread that frees inodes is about to receive this inode.
    pub(super) fn note_queued(&self, number: u64) {
        (self.orphans.awaited).enter(number, |entry| entry.unqueued_since = None);
        self.note_closed(number);
    }

    /// Records that no node can open this inode any more, and that its freeing begins.
    pub(super) fn note_freeing(&self, dinode: &Dinode) {
        let number = dinode.inum.address;
        let lacks_owner = |entry: &mut Entry| {
            entry.unqueued_since = None;
            !matches!(entry.status, Status::Announced { has_owner, .. } if has_owner)
        };
        if self.orphans.awaited.enter(number, lacks_owner) == Some(true) {
            self.announce_inode(number, &self.scopes_of(dinode));
        }
    }

    /// Announces an unlinked file if its last handle on this node has been closed.
    pub(crate) fn note_closed(&self, number: u64) {
        if self.orphans.awaited.awaits_close(number)
            && !self.is_open(number)
            && let Some(Status::Open(Some(_))) = self.announce_inode(number, &[Scope::Unknown])
        {
            // The thread that frees inodes has taken that glock, and would look at the file again only after a pause.
            self.orphans.enqueue(Work::Closed(number));
        }
    }

    /// Announces all files that have just been closed. The mount does that too, but in the background, so a program's
    /// next write could overtake it.
    pub(in crate::filesystem::vfs) fn note_all_closed(&self) {
        let numbers = Vec::from_iter(locked(&self.orphans.awaited.record).inodes.keys().copied());
        numbers.into_iter().for_each(|it| self.note_closed(it));
    }

    /// Handles an unlinked inode that is in use on this node. If it is open, tells all nodes not to wait for it, and
    /// returns true.
    pub(super) fn note_in_use(&self, number: u64) -> bool {
        let (awaited, is_open) = (&self.orphans.awaited, self.is_open(number));
        let lacks_glock = |entry: &mut Entry| !matches!(entry.status, Status::Open(Some(_)));
        if is_open && awaited.enter(number, lacks_glock) == Some(true) {
            let name = open_glock(number);
            let holder = self.lock_glock(Owner(0), name, State::Sh, HolderFlags::NOCACHE);
            self.glocks.free(name);
            awaited.set(number, Status::Open(holder.ok()));
        }
        self.note_closed(number);
        is_open
    }

    /// Retracts the announcement of an inode that another node holds, if that node has the file open.
    pub(super) fn retract_if_open_elsewhere(&self, number: u64) {
        // DF conflicts with SH, but not with the same check on a third node.
        let (name, flags) = (open_glock(number), HolderFlags::TRY | HolderFlags::NOCACHE);
        let tried = self.lock_glock(Owner::HOUSEKEEPING, name, State::Df, flags);
        self.glocks.free(name);
        if matches!(tried, Err(GlockError::TryFailed)) {
            self.orphans.awaited.remove(number);
        }
    }
}
