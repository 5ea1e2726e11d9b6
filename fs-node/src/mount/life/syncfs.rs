//! Makes sure that a program's `syncfs` reports a lost change, although the daemon calls `syncfs` on its own mount too.

use std::os::fd::BorrowedFd;
use std::sync::atomic::Ordering;

use rustix::fs::syncfs;

use super::Life;
use crate::mount::connection::own_calls::{OwnCalls, Purpose};

impl Life {
    /// Returns whether the running `syncfs` has to fail, because of a loss that no earlier `syncfs` has reported.
    pub(crate) fn take_unreported_loss(&self) -> bool {
        // The daemon's own `syncfs` would only consume the error.
        let is_own = self.own_syncfs_calls.load(Ordering::SeqCst) > 0;
        !is_own && self.has_unreported_loss.swap(false, Ordering::SeqCst)
    }

    /// Calls `syncfs` on the daemon's own mount, which starts the write-backs of all mapped pages. Returns false if the
    /// call could not be made.
    ///
    /// An error of `syncfs` concerns an earlier change, and the kernel reports it only once. So the daemon passes the
    /// error on to the next `syncfs` of a program.
    pub(crate) fn own_syncfs(&self, own_calls: &OwnCalls) -> bool {
        let call = |root: BorrowedFd<'_>| Ok(syncfs(root));
        self.own_syncfs_calls.fetch_add(1, Ordering::SeqCst);
        let result = own_calls.start(Purpose::Other, call).1.recv();
        self.own_syncfs_calls.fetch_sub(1, Ordering::SeqCst);
        if matches!(result, Ok(Ok(Err(_)))) {
            self.has_unreported_loss.store(true, Ordering::SeqCst);
        }
        matches!(result, Ok(Ok(_)))
    }
}
