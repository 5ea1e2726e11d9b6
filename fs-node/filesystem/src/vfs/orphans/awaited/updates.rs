//! Updates the record of unlinked inodes as programs unlink and close files, and as the node frees them.

use std::time::Instant;

use dlm_locks::glocks::GlockError;
use dlm_locks::{GlockName, HolderFlags, Owner, State};
use fs_core::gfs2::disk::Dinode;
use fs_core::gfs2::quota::QuotaId;

use super::{Entry, Status};
use crate::locked;
use crate::trylock::Trylock;
use crate::vfs::Filesystem;
use crate::vfs::orphans::announcements::{Announcement, Scope, nondisk};
use crate::vfs::orphans::queues::Work;

/// Returns the glock that a node holds in SH while it has an unlinked file open. The iopen glock cannot tell that,
/// because a node also holds it for an inode that it is about to evict.
const fn open_glock(number: u64) -> GlockName {
    nondisk(1 << 62 | number)
}

impl Filesystem {
    /// Returns whether a program has a file open or mapped through this node's mount.
    fn is_open(&self, number: u64) -> bool {
        (self.retirement.kernel()).is_some_and(|kernel| kernel.is_open(number))
    }

    /// Lists the scopes in which freeing this inode makes room.
    pub(in crate::vfs) fn scopes_of(&self, dinode: &Dinode) -> Vec<Scope> {
        let mut scopes = vec![Scope::Volume];
        if self.quotas.is_some() {
            let ids = [QuotaId::user(dinode.uid), QuotaId::group(dinode.gid)];
            scopes.extend(ids.map(Scope::Quota));
        }
        scopes
    }

    /// Announces space that is about to become free. Blocks while it takes glocks.
    pub(in crate::vfs::orphans) fn announce(&self, scopes: &[Scope]) -> Announcement {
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
    pub(in crate::vfs) fn note_unlinked(&self, number: u64, scopes: &[Scope]) {
        // The entry must exist before the check, or a concurrent close would announce nothing.
        let since = Some(Instant::now());
        (self.orphans.awaited).enter(number, |entry| entry.unqueued_since = since);
        if !self.is_open(number) {
            self.announce_inode(number, scopes);
        }
    }

    /// Records that the thread that frees inodes is about to receive this inode.
    pub(in crate::vfs::orphans) fn note_queued(&self, number: u64) {
        (self.orphans.awaited).enter(number, |entry| entry.unqueued_since = None);
        self.note_closed(number);
    }

    /// Records that no node can open this inode any more, and that its freeing begins.
    pub(in crate::vfs::orphans) fn note_freeing(&self, dinode: &Dinode) {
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
    pub fn note_closed(&self, number: u64) {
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
    pub(in crate::vfs) fn note_all_closed(&self) {
        let numbers = Vec::from_iter(locked(&self.orphans.awaited.record).inodes.keys().copied());
        numbers.into_iter().for_each(|it| self.note_closed(it));
    }

    /// Handles an unlinked inode that is in use on this node. If it is open, tells all nodes not to wait for it, and
    /// returns true.
    pub(in crate::vfs::orphans) fn note_in_use(&self, number: u64) -> bool {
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
    pub(in crate::vfs::orphans) fn retract_if_open_elsewhere(&self, number: u64) {
        // DF conflicts with SH, but not with the same check on a third node.
        let (name, flags) = (
            open_glock(number),
            Trylock::Optional.quiet() | HolderFlags::NOCACHE,
        );
        let tried = self.lock_glock(Owner::HOUSEKEEPING, name, State::Df, flags);
        self.glocks.free(name);
        if matches!(tried, Err(GlockError::TryFailed)) {
            self.orphans.awaited.remove(number);
        }
    }
}
