//! Breaks the file leases (`F_SETLEASE`, and the delegations of the kernel's NFS server) of a file before another node
//! gets the file's glock.
//!
//! The kernel grants a lease without a FUSE request, and breaks it only for a local `open`. So the daemon opens the
//! file on its own mount, without blocking. That starts the break, and fails with `EAGAIN` for as long as a lease
//! remains. The kernel removes a lease after `fs.lease-break-time` if its holder does not.
//!
//! The daemon does this twice. Before it recalls a loan, local requests still get the glock, so the holder of a write
//! lease can flush its changes. But a program can take a new lease after that, and a file need not have a loan at all.
//! So the daemon does it again once the kernel's caches are empty. A program that takes a lease even later has to get
//! the glock back in order to read anything, and that lease is broken the next time.
//!
//! A local request that waits for the glock may come from the lease's holder, which then cannot respond. The daemon
//! therefore stops waiting for a lease when there is such a request.

use std::os::fd::BorrowedFd;
use std::thread::sleep;
use std::time::Duration;

use dlm_locks::GlockName;

use super::Contents;
use crate::mount::connection::own_calls::{Purpose, break_leases};
use crate::mount::inodes::Inode;
use crate::mount::threads::ASLEEP_MAX;

/// How often the daemon checks whether a lease is gone.
const LEASE_POLL_INTERVAL: Duration = Duration::from_millis(5);

impl Contents {
    pub(super) fn may_have_lease(&self, inode: &Inode) -> bool {
        self.is_shared && inode.state().file.is_open()
    }

    /// Works like [`Self::break_leases`], unless the loan is recalled for a local request.
    pub(super) fn break_leases_before_recall(&self, inode: &Inode) {
        if !self.is_wanted_here(inode) {
            self.break_leases(inode);
        }
    }

    /// Breaks a file's leases, and waits until their holders have released them. Does not wait in a mount that has
    /// paused or failed.
    pub(crate) fn break_leases(&self, inode: &Inode) {
        if !self.may_have_lease(inode) || !self.has_lease_to_break(inode) {
            return;
        }
        let may_wait = || {
            let is_serving = self.life.check_serving().is_ok() && !self.life.is_paused();
            is_serving && !self.is_wanted_here(inode)
        };
        (self.request_log).await_kernel(inode.number, "break a file lease", || {
            while may_wait() && self.has_lease_to_break(inode) {
                sleep(LEASE_POLL_INTERVAL);
            }
        });
    }

    fn is_wanted_here(&self, inode: &Inode) -> bool {
        (self.filesystem.glocks).has_waiter(GlockName::inode(inode.number))
    }

    fn has_lease_to_break(&self, inode: &Inode) -> bool {
        let inum = inode.inum();
        let work = move |root: BorrowedFd<'_>| Ok(break_leases(root, inum));
        let (_, result) = self.own_calls.start(Purpose::Other, work);
        // Without `CAP_DAC_READ_SEARCH`, the call can block on a directory whose lock holder waits for this glock.
        matches!(result.recv_timeout(ASLEEP_MAX), Ok(Ok(true)))
    }
}
