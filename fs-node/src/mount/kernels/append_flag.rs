//! Detects writes that have `RWF_APPEND`. FUSE hides the flag, and sends such a write with the kernel's cached file
//! size as its offset, although another node may have appended at that offset since. The daemon therefore reads the
//! flag from `/proc`.
//!
//! FUSE hides `RWF_NOAPPEND` too, with which a program writes at an offset although its handle has `O_APPEND`.
//!
//! Reading `/proc` costs as much as a small write. So the daemon inspects a plain sequential writer once, and after
//! that only if EOF may have moved.
//!
//! `/proc` does not show the flags of io_uring, and hides some programs altogether. If such a write begins at a
//! stale size and would overwrite data, it fails with `EINTR`. The kernel has the right size by then, so the program's
//! repetition lands where it belongs, whether or not it is an append.

use std::ops::Range;
use std::sync::Once;

use dlm_locks::Owner;
use fs_core::mounted_file::MountedFile;

use super::Workarounds;
use crate::mount::callers::caller::Caller;
use crate::mount::callers::system_call::SystemCall;
use crate::mount::reply::Errno;

impl Workarounds {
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

    /// Returns whether a write through a handle with `O_APPEND` has `RWF_NOAPPEND`, if that decides where it lands. This
    /// may wait like [`Self::has_append_flag`].
    pub(crate) fn has_no_append_flag(&self, caller: Caller, number: u64, offset: u64) -> bool {
        let is_stale = |file: &MountedFile| file.may_append_at(offset) && !file.ends_at(offset);
        let inode = self.inodes.get(number).filter(|_| self.is_shared);
        let call = || caller.thread().and_then(SystemCall::of);
        inode.is_some_and(|it| is_stale(&it.state().file))
            && call().is_some_and(|it| it.has_no_append_flag() && it.writes_at(number).is_some())
    }

    /// Fails a write of `bytes` that begins at a stale size, unless the write is known not to be an append, or finds
    /// no data to overwrite. Nodes that fill a file in turns often write into a hole at their former EOF.
    pub(crate) fn check_for_append(
        &self,
        owner: Owner,
        inode: u64,
        caller: Caller,
        bytes: Range<u64>,
    ) -> Result<(), Errno> {
        static WARNING: Once = Once::new();
        let call = || caller.thread().and_then(SystemCall::of);
        let (file, offset) = ((self.connection.kernel().mount.device, inode), bytes.start);
        if !self.filesystem.has_data(owner, inode, bytes)?
            || call().is_some_and(|it| it.lacks_append_flag())
            || SystemCall::is_sender(caller.thread(), move |it| it.overwrites(file, offset))
        {
            return Ok(());
        }
        WARNING.call_once(|| tracing::warn!(
            inode,
            pid = caller.pid,
            "a write fails with EINTR, because it begins where another node has appended, and the daemon cannot rule out that it has RWF_APPEND; repeat the write, call fstat before it, lock the file, or open it with O_APPEND"
        ));
        Err(Errno(libc::EINTR))
    }
}
