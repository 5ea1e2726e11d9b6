//! Waits for the write-backs that outlast an invalidation. An *own call* is the daemon's system call on its own mount.

use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::filesystem::mount::callers::own_calls::{Purpose, await_write_backs};
use crate::filesystem::mount::daemon::Daemon;
use crate::filesystem::mount::inodes::Inode;
use crate::filesystem::mount::threads::poll_until;

/// How long the first *probe*, an own call that waits for write-backs, may take before the next one starts.
const FIRST_PROBE: Duration = Duration::from_millis(2);

impl Daemon {
    /// Waits for the write-backs that an invalidation has left running. Before Linux 6.16, a write-back uses a copy of
    /// its page, so the kernel can drop the page without waiting for it. A probe takes the kernel's lock on the file
    /// only if it finds a write-back. It can then hang, because the lock's holder may be waiting for this invalidation.
    /// A later probe that finds no write-back needs no lock, so the daemon starts more probes until one of them ends.
    /// A probe that is only slow gets no successor, which would make a busy machine slower still.
    pub(crate) fn await_leftover_write_backs(self: &Arc<Self>, inode: &Inode) {
        let state = inode.state();
        let (bytes, may_be_dirty) = (state.file.size_max(), state.file.may_be_dirty());
        drop(state);
        if !self.is_shared || self.abilities().awaits_write_backs || !may_be_dirty {
            return;
        }
        let inum = inode.inum();
        let (mut probes, mut patience) = (Vec::new(), FIRST_PROBE);
        loop {
            poll_until(|| !inode.state().file.is_saving());
            let probe = move |root: BorrowedFd<'_>| await_write_backs(root, inum, bytes);
            let (call, result) = self.call_self(Purpose::Other, probe);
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
