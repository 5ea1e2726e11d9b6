//! Waits for write-backs that are still in flight after an invalidation. An *own call* is a system call that the daemon
//! makes on its own mount.

use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Workarounds;
use crate::mount::connection::own_calls::{Purpose, await_write_backs};
use crate::mount::inodes::Inode;
use crate::mount::threads::poll_until;

/// How long the first *probe*, an own call that waits for write-backs, may take before the next one starts.
const FIRST_PROBE: Duration = Duration::from_millis(2);

impl Workarounds {
    /// Waits for the write-backs that are still in flight after an invalidation.
    ///
    /// Before Linux 6.16, a write-back uses a copy of its page, so the kernel can drop the page without waiting for the
    /// write-back. The daemon waits with a probe instead. A probe that finds a write-back takes the kernel's lock on
    /// the file, and can then hang, because the lock's holder may be waiting for this invalidation. A later probe that
    /// finds no write-back needs no lock, so the daemon starts more probes until one of them finishes. It starts no new
    /// probe if the previous probe is only slow, because that would add load to a busy host.
    pub(crate) fn await_leftover_write_backs(self: &Arc<Self>, inode: &Inode) {
        let state = inode.state();
        let (bytes, may_be_dirty) = (state.file.size_max(), state.file.may_be_dirty());
        drop(state);
        if !self.is_shared || self.connection.abilities().awaits_write_backs || !may_be_dirty {
            return;
        }
        let inum = inode.inum();
        let (mut probes, mut patience) = (Vec::new(), FIRST_PROBE);
        loop {
            poll_until(|| !inode.state().file.is_saving());
            let probe = move |root: BorrowedFd<'_>| await_write_backs(root, inum, bytes);
            let (call, result) = self.own_calls.start(Purpose::Other, probe);
            let since = Instant::now();
            probes.push(Arc::clone(&call));
            loop {
                if result.recv_timeout(patience).is_ok()
                    || probes.iter().any(|call| call.has_ended())
                {
                    return;
                }
                patience *= 2;
                if call.is_stuck(since) {
                    break;
                }
            }
        }
    }
}
