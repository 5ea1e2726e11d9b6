//! Makes the kernel write back *stores*, the changes that programs make through `mmap`, and waits for that. On its own,
//! the kernel may delay them for half a minute. An *own call* is the daemon's system call on its own mount.

use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dlm_locks::State;
use fs_core::internal::mounted_file::Request;
use rustix::fs::{fstatfs, syncfs};

use super::daemon::{Daemon, poll_until};
use super::inodes::Inode;
use super::own_calls::{Purpose, await_write_backs};
use crate::filesystem::locked;

/// How long the first *probe*, an own call that waits for write-backs, may take before the next one starts.
const FIRST_PROBE: Duration = Duration::from_millis(2);

impl Daemon {
    /// Waits for the write-backs that an invalidation has left running. Before Linux 6.16, a write-back uses a copy of
    /// its page, so the kernel can drop the page without waiting for it. A probe takes the kernel's lock on the file
    /// only if it finds a write-back. It can then hang, because the lock's holder may be waiting for this invalidation.
    /// A later probe that finds no write-back needs no lock, so the daemon starts more probes until one of them ends.
    pub(super) fn await_leftover_write_backs(self: &Arc<Self>, inode: &Inode) {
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
            probes.push(call);
            if result.recv_timeout(patience).is_ok() || probes.iter().any(|call| call.has_ended()) {
                return;
            }
            patience *= 2;
        }
    }

    /// Makes the stores into all mappings durable.
    pub(super) fn save_stores(self: &Arc<Self>) {
        let mut files = Vec::from_iter(locked(&self.inodes.mappable).values().cloned());
        files.retain(|inode| inode.state().file.loan() == State::Ex);
        if !files.is_empty() {
            // `syncfs` only starts the write-backs. `fstatfs` queues behind them, so it returns once they have arrived.
            let start = |root: BorrowedFd<'_>| Ok(syncfs(root).and_then(|()| fstatfs(root))?);
            if !matches!(self.call_self(Purpose::Other, start).1.recv(), Ok(Ok(_))) {
                // The own call failed, so have each file's pages dropped, which also writes them back. That needs no
                // mount point, but empties the cache.
                let numbers = Vec::from_iter(files.iter().map(|it| it.number));
                let _ = self.wait_for(&Request::Stores, &numbers);
            }
        }
        for inode in files {
            poll_until(|| !inode.state().file.is_saving());
        }
        if self.has_write_backs.swap(false, Ordering::SeqCst) || self.options.may_rejoin {
            let _ = self.save_changes();
        }
    }
}
