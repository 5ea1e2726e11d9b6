//! Updates access times, as the kernel's `relatime` does.
//!
//! The update needs the inode's glock in EX. If the node kept that state and then died, no other node could read the
//! file until the fence, although nobody has written to it. So the node demotes the glock to SH soon afterwards.
//!
//! A periodic thread does that, and may find a glock whose request has no reply yet, or whose holder is still writing
//! the time. Such a file stays in the list for the thread's next pass.

use std::time::{Duration, Instant};

use dlm_locks::glocks::HolderRequest;
use dlm_locks::{GlockName, HolderFlags, Owner, State};
use fs_core::gfs2::disk::{Dinode, DinodeFlags, Time};
use fs_core::gfs2::inode;

use super::Filesystem;
use crate::stop_points::stop_point;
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
        let Some(request) = self.try_for_access(owner, number) else {
            return;
        };
        let cached = self.glocks.lock(HolderRequest {
            flags: request.flags | HolderFlags::NOBLOCK,
            ..request
        });
        let was_cached = cached.is_ok();
        if let Ok(_holder) = cached.or_else(|_| self.glocks.lock(request)) {
            if dinode.is_directory() {
                self.note_directory_change(number, was_cached);
            } else if !was_cached {
                self.note_access(number);
            }
            stop_point("before-access-time");
            // A failure that withdraws the node is reported by the withdrawal.
            let _ = self.change(owner, number, |transaction| {
                let mut dinode = inode(transaction, number)?;
                dinode.accessed = now;
                transaction.put_inode(&dinode)
            });
        }
    }

    /// Records that the node has requested a file's glock in EX only to update the access time.
    pub fn note_access(&self, number: u64) {
        let mut accessed = locked(&self.accessed_files);
        if self.directories.is_some() && accessed.len() < ACCESSED_MAX {
            accessed.insert(number, now());
        }
    }

    /// Returns whether the node has requested a file's glock for the access time, and has not demoted it since.
    pub fn has_tried_for_access(&self, number: u64) -> bool {
        locked(&self.accessed_files).contains_key(&number)
    }

    /// Demotes the glocks that the node has taken only for access times from EX to SH.
    pub(crate) fn share_accessed_files(&self) {
        let (until, mut busy) = (Instant::now() + DEMOTING_MAX, Vec::new());
        while Instant::now() < until {
            let some = {
                let mut accessed = locked(&self.accessed_files);
                Vec::from_iter(std::iter::from_fn(|| accessed.pop_first()).take(DEMOTED_AT_ONCE))
            };
            if some.is_empty() {
                break;
            }
            let mut requests = Vec::new();
            for (number, at) in some {
                let name = GlockName::inode(number);
                match self.needs_demotion(number, at) {
                    Some(true) => {
                        requests.push(glock_request(name, State::Sh, HolderFlags::EXACT, Owner(0)));
                    }
                    Some(false) => {}
                    None => busy.push((number, at)),
                }
            }
            self.glocks.fetch(&requests, DEMOTING_MAX);
        }
        locked(&self.accessed_files).extend(busy);
        stop_point("accessed-files-shared");
    }

    /// Returns whether the node has a file's glock in EX, and has not changed the file since `at`. Returns `None` if the
    /// glock is too busy to tell.
    fn needs_demotion(&self, number: u64, at: Time) -> Option<bool> {
        let name = GlockName::inode(number);
        self.glocks.is_idle(name).then_some(())?;
        let is_touched = self
            .cache
            .cached(number)
            .is_some_and(|it| it.pending_time().is_some());
        if is_touched || !self.has_exclusively(number) {
            return Some(false);
        }
        let request = glock_request(name, State::Sh, Trylock::Optional.quiet(), Owner(0));
        let _holder = self.glocks.lock(request).ok()?;
        Some(inode(&*self.volume, number).is_ok_and(|dinode| dinode.changed < at))
    }
}
