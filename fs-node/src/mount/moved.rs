//! Helps the kernel to follow what another node has moved.
//!
//! The kernel keeps one place for each directory. If a lookup finds it elsewhere, the kernel only tries the locks that
//! the move needs. A `rename` holds one of them itself, so it would fail with `ESTALE`, also at its one retry. The
//! daemon therefore looks the new name up on a thread of its own, and holds the retry back until that has worked.
//!
//! A `rename` looks its two names up one after the other. If another node moves the file in between, the kernel finds
//! it under both, and reports success without a request. The daemon makes that call begin again.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dlm_locks::Owner;
use fs_core::gfs2::disk::{Dinode, Inum, Time};

use super::daemon::{Call, WOULD_WAIT, until};
use super::inodes::{ESTALE, Errno, Inode, locked};
use super::own_calls::{OwnCall, look_up};

/// How long a retry waits. The locks may belong to a call that waits for this very thread.
const RETRY_MAX: Duration = Duration::from_secs(2);
/// The same if the daemon's lookup waits for a lock. The retry would then queue behind it.
const QUEUED_MAX: Duration = Duration::from_millis(20);

/// How many threads' lookups of one inode are remembered, and how many refused ones.
const FINDS_MAX: usize = 8;
/// Stands for the kernel's cache of names.
const ANY_THREAD: u32 = u32::MAX;

/// A thread's last lookup of an inode.
#[derive(Clone, Copy)]
pub(super) struct Find {
    pid: u32,
    /// The kernel numbers its requests in ascending order.
    request: u64,
    /// A hash of the directory and the name.
    place: u64,
    changed: Time,
}

impl Find {
    /// Takes the place of the same thread's last one, or else of the oldest.
    fn add_to(self, finds: &mut Vec<Self>) {
        finds.retain(|find| find.pid != self.pid);
        if finds.len() == FINDS_MAX {
            finds.remove(0);
        }
        finds.push(self);
    }
}

impl Call {
    /// Notes that a lookup has found an inode. Fails if a rename has just found it under a name that it has lost since.
    pub(super) fn check_find(
        &self,
        child: &Inode,
        name: &[u8],
        dinode: &Dinode,
    ) -> Result<(), Errno> {
        let new = self.find(self.caller.pid, name, dinode);
        // The kernel retries only once, and then looks both names up anew.
        let refusals = locked(&self.daemon.refusals);
        let refusal = refusals.iter().find(|one| one.pid == new.pid);
        let since = refusal.map_or(0, |refusal| refusal.request);
        drop(refusals);
        let mut state = child.state();
        let may_have_used = |find: &Find| {
            find.request > since
                && (find.pid == new.pid || find.pid == ANY_THREAD && state.is_contended())
        };
        let has_moved = |find: &Find| find.place != new.place && find.changed != new.changed;
        let mut finds = state.finds.iter();
        let is_suspect = finds.any(|find| may_have_used(find) && has_moved(find));
        new.add_to(&mut state.finds);
        drop(state);
        if is_suspect && self.caller.is_renaming() {
            new.add_to(&mut locked(&self.daemon.refusals));
            return Err(ESTALE);
        }
        Ok(())
    }

    /// Notes that the kernel caches a name, which any thread can then find without a lookup.
    pub(super) fn note_cached(&self, child: &Inode, name: &[u8], dinode: &Dinode) {
        let find = self.find(ANY_THREAD, name, dinode);
        find.add_to(&mut child.state().finds);
    }

    fn find(&self, pid: u32, name: &[u8], dinode: &Dinode) -> Find {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        Find {
            pid,
            request: self.caller.request,
            place: hasher.hash_one((self.inode.number, name)),
            changed: dinode.changed,
        }
    }

    /// Notes that a lookup has found a directory in this one.
    pub(super) fn found_directory(&self, child: &Arc<Inode>, name: &[u8]) {
        let (daemon, address) = (&self.daemon, self.inode.number);
        let is_here = *child.state().parent.get_or_insert(address) == address;
        if is_here || !daemon.is_shared || daemon.own_calls.of(self.caller).is_some() {
            return;
        }
        let formal = self.formal;
        let directory = (address != self.filesystem().root()).then_some(Inum { formal, address });
        let (name, child) = (name.to_vec(), Arc::clone(child));
        let moves = move |root: BorrowedFd<'_>| look_up(root, directory, &name, RETRY_MAX);
        let (call, result) = daemon.call_self(false, moves);
        self.inode.state().arrivals.push((self.caller.pid, call));
        // The retry then asks for them, before it takes any lock.
        daemon.kernel().drop_attributes(address);
        daemon.spawn(&daemon.requests, move |_, _| {
            if matches!(result.recv(), Ok(Ok(()))) {
                child.state().parent = Some(address);
            }
        });
    }

    /// Waits until the directories that the caller has found here have arrived.
    pub(super) fn await_arrivals(&self) -> Result<(), Errno> {
        let awaited = || {
            let arrivals = &mut self.inode.state().arrivals;
            arrivals.retain(|(_, call)| !call.has_ended());
            let own = arrivals.iter().find(|(pid, _)| *pid == self.caller.pid);
            own.map(|(_, call)| Arc::clone(call))
        };
        if awaited().is_some() {
            if self.owner == Owner(0) {
                return Err(WOULD_WAIT);
            }
            let since = Instant::now();
            until(|| {
                let patience = |call: Arc<OwnCall>| {
                    if call.is_blocked() {
                        QUEUED_MAX
                    } else {
                        RETRY_MAX
                    }
                };
                awaited().is_none_or(|call| since.elapsed() > patience(call))
            });
        }
        Ok(())
    }
}
