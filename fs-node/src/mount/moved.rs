//! Helps the kernel to follow a directory that another node has moved.
//!
//! The kernel keeps one place for each directory. If a lookup finds it elsewhere, the kernel only tries the locks that
//! the move needs. A `rename` holds one of them itself, so it would fail with `ESTALE`, also at its one retry. The
//! daemon therefore looks the new name up on a thread of its own, and holds the retry back until that has worked.

use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dlm_locks::Owner;
use fs_core::gfs2::disk::Inum;

use super::daemon::{Call, WOULD_WAIT, until};
use super::inodes::{Errno, Inode};
use super::own_calls::look_up;

/// How long a retry waits. The locks may belong to a call that waits for this very thread.
const RETRY_MAX: Duration = Duration::from_secs(10);

impl Call {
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
        let is_awaited = || {
            let arrivals = &mut self.inode.state().arrivals;
            arrivals.retain(|(_, call)| !call.has_ended());
            arrivals.iter().any(|(pid, _)| *pid == self.caller.pid)
        };
        if is_awaited() {
            if self.owner == Owner(0) {
                return Err(WOULD_WAIT);
            }
            let since = Instant::now();
            until(|| !is_awaited() || since.elapsed() > RETRY_MAX);
        }
        Ok(())
    }
}
