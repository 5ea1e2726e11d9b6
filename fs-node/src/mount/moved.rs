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
use super::inodes::{ESTALE, Errno, Inode};
use super::own_calls::{OwnCall, look_up};

/// How long a retry waits. The locks may belong to a call that waits for this very thread.
const RETRY_MAX: Duration = Duration::from_secs(2);
/// The same if the daemon's lookup waits for a lock. The retry would then queue behind it.
const QUEUED_MAX: Duration = Duration::from_millis(20);

/// How many threads' lookups of one inode are remembered.
const FINDS_MAX: usize = 8;

/// A thread's last lookup of an inode.
pub(super) struct Find {
    pid: u32,
    /// A hash of the directory and the name.
    place: u64,
    changed: Time,
}

impl Call {
    /// Notes that a lookup has found an inode. Fails if a rename has just found it under a name that it has lost since.
    pub(super) fn check_find(
        &self,
        child: &Inode,
        name: &[u8],
        dinode: &Dinode,
    ) -> Result<(), Errno> {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let (pid, place) = (self.caller.pid, hasher.hash_one((self.inode.number, name)));
        let mut state = child.state();
        let last = state.finds.extract_if(.., |find| find.pid == pid).next();
        if state.finds.len() == FINDS_MAX {
            state.finds.remove(0);
        }
        let changed = dinode.changed;
        state.finds.push(Find {
            pid,
            place,
            changed,
        });
        drop(state);
        let has_moved = last.is_some_and(|last| last.place != place && last.changed != changed);
        if has_moved && self.caller.is_renaming() {
            child.state().finds.retain(|find| find.pid != pid);
            return Err(ESTALE);
        }
        Ok(())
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
