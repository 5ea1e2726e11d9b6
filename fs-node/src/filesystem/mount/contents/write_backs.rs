//! Makes the kernel write back *stores*, the changes that programs make through `mmap`, and waits for those
//! write-backs. By itself, the kernel may delay them for half a minute. An *own call* is a system call by the daemon on
//! its own mount.

use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dlm_locks::State;
use fs_core::internal::mounted_file::Request;
use rustix::fs::{fstatfs, syncfs};

use crate::filesystem::locked;
use crate::filesystem::mount::callers::own_calls::Purpose;
use crate::filesystem::mount::daemon::Daemon;
use crate::filesystem::mount::threads::poll_until;

impl Daemon {
    /// Makes the stores into all mappings durable.
    pub(crate) fn save_stores(self: &Arc<Self>) {
        let mut files = Vec::from_iter(locked(&self.inodes.mappable).values().cloned());
        files.retain(|inode| inode.state().file.loan() == State::Ex);
        if !files.is_empty() {
            // `syncfs` only starts the write-backs. `fstatfs` queues behind them, so it returns once they have arrived.
            let start = |root: BorrowedFd<'_>| Ok(syncfs(root).and_then(|()| fstatfs(root))?);
            if !matches!(self.call_self(Purpose::Other, start).1.recv(), Ok(Ok(_))) {
                // The own call failed, so invalidate each file's pages, which also writes them back. This needs no
                // mount point, but it empties the page cache.
                let numbers = Vec::from_iter(files.iter().map(|it| it.number));
                let _ = self.wait_for(&Request::Stores, &numbers);
            }
        }
        for inode in files {
            poll_until(|| !inode.state().file.is_saving());
        }
        if self.contents.has_write_backs.swap(false, Ordering::SeqCst) || self.options.may_rejoin {
            let _ = self.save_changes();
        }
    }
}
