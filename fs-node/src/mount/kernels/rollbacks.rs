//! Distinguishes a program's `ftruncate` from a *rollback*. After a direct write past the cached file size has failed,
//! the kernel truncates the file back to that size (`fuse_do_truncate`). The two FUSE requests look identical, but
//! executing a rollback would undo another node's change of the size.
//!
//! The daemon therefore looks up the caller's system call in `/proc`. If that information is unavailable, a request
//! that may be a rollback fails with `EINTR`. The kernel ignores the error of a rollback, and a program can retry its
//! `ftruncate`.

use std::sync::Arc;

use super::Workarounds;
use crate::mount::call::Call;
use crate::mount::callers::system_call::SystemCall;
use crate::mount::reply::Reply;

/// Who has asked for a truncation.
#[derive(Clone, Copy)]
pub(crate) enum Origin {
    Program,
    Rollback,
    Either,
}

impl Workarounds {
    /// Wraps the reply to a direct write so that it records a failure, because a rollback may follow.
    pub(crate) fn noting_failure(self: &Arc<Self>, number: u64, reply: Reply<u32>) -> Reply<u32> {
        let this = Arc::clone(self);
        Box::new(move |result| {
            if result.is_err()
                && let Some(inode) = this.inodes.get(number)
            {
                inode.state().busy().has_failed_write = true;
            }
            reply(result);
        })
    }

    /// Finds the origin of a truncation to `size`. `is_direct` says whether its handle was opened with `O_DIRECT`. This
    /// may wait until the calling thread sleeps in the kernel.
    pub(crate) fn origin(&self, call: &Call, is_direct: bool, size: u64) -> Origin {
        let mut state = call.inode.state();
        // The writer holds the kernel's inode lock until its rollback, so no other truncation comes between.
        let follows_failure = std::mem::take(&mut state.busy().has_failed_write);
        // A write with a bad buffer, or of a killed program, fails without a request.
        // `fcntl` can set `O_DIRECT` on any handle, and this request does not show that.
        let may_follow =
            state.file.may_have_used_size(size) || is_direct && state.file.may_have_size(size);
        drop(state);
        let file = (self.connection.kernel().mount.device, call.inode.number);
        match call.caller.thread().and_then(SystemCall::of) {
            Some(seen) if seen.is_ftruncate() => Origin::Program,
            Some(seen) if seen.is_write() => Origin::Rollback,
            _ if !follows_failure && !may_follow => Origin::Program,
            _ if SystemCall::is_sender(call.caller.thread(), move |it| {
                it.truncates(file, size)
            }) =>
            {
                Origin::Program
            }
            _ => Origin::Either,
        }
    }
}
