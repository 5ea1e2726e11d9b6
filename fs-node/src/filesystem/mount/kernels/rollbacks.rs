//! Distinguishes a program's `ftruncate` from a *rollback*. After a direct write past the cached file size has failed,
//! the kernel truncates the file back to that size (`fuse_do_truncate`). The two FUSE requests look identical, but
//! executing a rollback would undo another node's change of the size.
//!
//! The daemon therefore looks up the caller's system call in `/proc`. If that information is unavailable, a request
//! that may be a rollback fails with `EINTR`. The kernel ignores the error of a rollback, and a program can retry its
//! `ftruncate`.

use std::sync::Arc;

use crate::filesystem::mount::call::Call;
use crate::filesystem::mount::callers::caller::Caller;
use crate::filesystem::mount::callers::system_call::SystemCall;
use crate::filesystem::mount::contents::files::is_direct;
use crate::filesystem::mount::daemon::Daemon;
use crate::filesystem::mount::reply::{Errno, Reply};

/// Who has asked for a truncation.
#[derive(Clone, Copy)]
pub(crate) enum Origin {
    Program,
    Rollback,
    Either,
}

impl Daemon {
    /// Wraps the reply to a direct write so that it records a failure, because a rollback may follow.
    pub(crate) fn noting_failure(self: &Arc<Self>, number: u64, reply: Reply<u32>) -> Reply<u32> {
        let daemon = Arc::clone(self);
        Box::new(move |result| {
            if result.is_err()
                && let Some(inode) = daemon.inodes.get(number)
            {
                inode.state().busy().has_failed_write = true;
            }
            reply(result);
        })
    }
}

impl Call {
    /// Finds the origin of a truncation to `size` through `handle`. This may wait until the calling thread sleeps in
    /// the kernel.
    pub(crate) fn origin(&self, handle: u64, size: u64) -> Origin {
        let mut state = self.inode.state();
        // The writer holds the kernel's inode lock until its rollback, so no other truncation comes between.
        let follows_failure = std::mem::take(&mut state.busy().has_failed_write);
        // A write with a bad buffer, or of a killed program, fails without a request.
        // `fcntl` can set `O_DIRECT` on any handle, and this request does not show that.
        let may_follow = state.file.may_have_used_size(size)
            || is_direct(handle) && state.file.may_have_size(size);
        drop(state);
        match self.caller.thread().and_then(SystemCall::of) {
            Some(call) if call.is_ftruncate() => Origin::Program,
            Some(call) if call.is_write() => Origin::Rollback,
            _ if follows_failure || may_follow => Origin::Either,
            _ => Origin::Program,
        }
    }

    /// Returns whether a truncation to `size` is to be carried out. The caller holds the glock.
    pub(crate) fn may_truncate(&self, origin: Origin, size: Option<u64>) -> Result<bool, Errno> {
        match origin {
            Origin::Program => Ok(true),
            Origin::Rollback => Ok(false),
            Origin::Either if Some(self.read_any()?.1.size) == size => Ok(true),
            Origin::Either => {
                // Once the kernel has the right size, the repeated call no longer looks like a rollback.
                let file = (Caller::default(), self.inode.number);
                self.daemon.after_size(file, Box::new(drop))(Ok(()));
                Err(Errno(libc::EINTR))
            }
        }
    }
}
