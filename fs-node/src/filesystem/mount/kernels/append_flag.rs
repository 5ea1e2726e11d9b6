//! Detects writes that have `RWF_APPEND`. FUSE hides the flag, and sends such a write with the kernel's cached file
//! size as its offset, although another node may have appended at that offset since. The daemon therefore reads the
//! flag from `/proc`.
//!
//! Reading `/proc` costs as much as a small write. So the daemon inspects a plain sequential writer once, and after
//! that only if EOF may have moved.

use crate::filesystem::mount::callers::caller::Caller;
use crate::filesystem::mount::callers::system_call::SystemCall;
use crate::filesystem::mount::daemon::Daemon;

impl Daemon {
    /// Returns whether a write at `offset` has the flag. This may wait until the calling thread sleeps in the kernel.
    pub(crate) fn has_append_flag(&self, caller: Caller, number: u64, offset: u64) -> bool {
        let Some(inode) = self.inodes.get(number).filter(|_| self.is_shared) else {
            return false;
        };
        let mut state = inode.state();
        let is_plain = state.busy().had_append_flag.map_or(offset == 0, |had| !had);
        if !state.file.may_append_at(offset) || is_plain && state.file.ends_at(offset) {
            return false;
        }
        drop(state);
        let call = caller.thread().and_then(SystemCall::of);
        let has_flag =
            call.is_some_and(|it| it.has_append_flag() && it.writes_at(number).is_some());
        *inode.state().busy().had_append_flag.get_or_insert_default() |= has_flag;
        has_flag
    }
}
