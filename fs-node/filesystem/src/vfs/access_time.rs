//! Updates access times, as the kernel's `relatime` does.
//!
//! The update needs the inode's glock in EX. If the node kept that state and then died, no other node could read the
//! file until the fence, although nobody has written to it. So the node demotes the glock to SH soon afterwards.

use std::time::{Duration, Instant};

use dlm_locks::glocks::HolderRequest;
use dlm_locks::{GlockName, HolderFlags, Owner, State};
use fs_core::gfs2::disk::{Dinode, DinodeFlags, Time};
use fs_core::gfs2::inode;

use super::Filesystem;
use crate::trylock::Trylock;
use crate::volume::now;
use crate::{glock_request, locked};

/// An access time older than this is always updated: a day, as with the kernel's `relatime`.
const ACCESSED_SECONDS_MAX: i64 = 24 * 60 * 60;

/// The maximum number of files that wait for their demotion. Further files stay in EX.
const ACCESSED_MAX: usize = 1 << 16;

/// How many glocks are demoted at once, because each demotion takes a thread, and for how long in one call.
const DEMOTED_AT_ONCE: usize = 16;
const DEMOTING_MAX: Duration = Duration::from_millis(500);

/// Returns whether a read should set the access time: it is no later than the last change, or is a day old.
pub fn needs_access_time(dinode: &Dinode) -> bool {
    let is_stale = dinode.accessed <= dinode.modified
        || dinode.accessed <= dinode.changed
        || dinode.accessed.seconds <= now().seconds - ACCESSED_SECONDS_MAX;
    is_stale && !dinode.flags.contains(DinodeFlags::NO_ATIME)
}

impl Filesystem {
    /// Returns the trylock request for an access time update. Returns `None` if the volume is frozen, because a reader
    /// must not block on a freeze. The trylock fails if another node has the glock, because taking the glock would
    /// invalidate that node's cache.
    pub fn try_for_access(&self, owner: Owner, number: u64) -> Option<HolderRequest> {
        let request = glock_request(
            GlockName::inode(number),
            State::Ex,
            Trylock::Optional.quiet(),
            owner,
        );
        (!self.volume.barriers().removals.is_closed()).then_some(request)
    }

    /// Updates the access time after a read, if that is due and [`Self::try_for_access`] succeeds.
    pub fn accessed(&self, owner: Owner, dinode: &Dinode) {
        if !needs_access_time(dinode) {
            return;
        }
        let (now, number) = (now(), dinode.inum.address);
        let was_cached = self.has_exclusively(number);
        let request = self.try_for_access(owner, number);
        let holder = request.map(|request| self.glocks.lock(request));
        if let Some(Ok(_holder)) = holder {
            if dinode.is_directory() {
                self.note_directory_change(number, was_cached);
            } else if !was_cached {
                self.note_access(number);
            }
            // A failure that withdraws the node is reported by the withdrawal.
            let _ = self.change(owner, number, |transaction| {
                let mut dinode = inode(transaction, number)?;
                dinode.accessed = now;
                transaction.put_inode(&dinode)
            });
        }
    }

    /// Records that the node takes a file's glock in EX only to update the access time.
    pub fn note_access(&self, number: u64) {
        let mut accessed = locked(&self.accessed_files);
        if self.directories.is_some() && accessed.len() < ACCESSED_MAX {
            accessed.insert(number, now());
        }
    }

    /// Demotes the glocks that the node has taken only for access times from EX to SH.
    pub(crate) fn share_accessed_files(&self) {
        let until = Instant::now() + DEMOTING_MAX;
        while Instant::now() < until {
            let some = {
                let mut accessed = locked(&self.accessed_files);
                Vec::from_iter(std::iter::from_fn(|| accessed.pop_first()).take(DEMOTED_AT_ONCE))
            };
            if some.is_empty() {
                return;
            }
            let only_read = some
                .into_iter()
                .filter(|&(number, at)| self.was_only_read(number, at));
            let request = |(number, _)| {
                glock_request(
                    GlockName::inode(number),
                    State::Sh,
                    HolderFlags::EXACT,
                    Owner(0),
                )
            };
            let requests = Vec::from_iter(only_read.map(request));
            self.glocks.fetch(&requests, DEMOTING_MAX);
        }
    }

    /// Returns whether the node has a file's glock in EX, and has not changed the file since `at`.
    fn was_only_read(&self, number: u64, at: Time) -> bool {
        let request = glock_request(
            GlockName::inode(number),
            State::Sh,
            HolderFlags::NOBLOCK,
            Owner(0),
        );
        let is_touched = self
            .cache
            .cached(number)
            .is_some_and(|it| it.pending_time().is_some());
        self.has_exclusively(number)
            && !is_touched
            && self.glocks.lock(request).is_ok_and(|_holder| {
                inode(&*self.volume, number).is_ok_and(|dinode| dinode.changed < at)
            })
    }
}
