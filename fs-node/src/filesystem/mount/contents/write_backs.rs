//! Makes the kernel write back *stores*, the changes that programs make through `mmap`, and waits for those
//! write-backs. By itself, the kernel may delay them for half a minute. An *own call* is a system call by the daemon on
//! its own mount.

use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dlm_locks::State;
use fs_core::internal::mounted_file::Request;
use rustix::fs::fstatfs;

use super::Contents;
use crate::filesystem::locked;
use crate::filesystem::mount::connection::own_calls::Purpose;
use crate::filesystem::mount::inodes::Inode;
use crate::filesystem::mount::threads::poll_until;

impl Contents {
    /// Makes the stores into all mappings durable.
    pub(crate) fn save_stores(self: &Arc<Self>) {
        let files = self.files_with_stores();
        if !files.is_empty() {
            self.await_write_backs_of(&files, self.life.own_syncfs(&self.own_calls));
        }
        if self.has_write_backs.swap(false, Ordering::SeqCst) || self.options.may_rejoin {
            let _ = self.life.save_changes();
        }
    }

    /// Waits for the write-backs that a program's `sync` or `syncfs` has started.
    pub(crate) fn await_stores(self: &Arc<Self>) {
        let files = self.files_with_stores();
        if !files.is_empty() {
            self.await_write_backs_of(&files, true);
        }
        for inode in files {
            self.workarounds.await_leftover_write_backs(&inode);
        }
    }

    /// Returns whether the kernel or the daemon may have stores that are not on the volume yet.
    pub(crate) fn may_have_stores(&self) -> bool {
        self.files_with_stores().iter().any(|inode| {
            let file = &inode.state().file;
            file.may_be_dirty() || file.is_saving()
        })
    }

    /// Lists the files whose pages a program may change through a mapping.
    fn files_with_stores(&self) -> Vec<Arc<Inode>> {
        let mut files = Vec::from_iter(locked(&self.inodes.mappable).values().cloned());
        files.retain(|inode| inode.state().file.loan() == State::Ex);
        files
    }

    /// Waits until the stores into `files` have been written. `has_started` says whether the kernel has been asked to
    /// write them back.
    fn await_write_backs_of(self: &Arc<Self>, files: &[Arc<Inode>], has_started: bool) {
        // `fstatfs` queues behind the write-backs, so it returns once they have arrived.
        let queue_behind = |root: BorrowedFd<'_>| Ok(fstatfs(root)?);
        let have_arrived = has_started
            && matches!(
                self.own_calls.start(Purpose::Other, queue_behind).1.recv(),
                Ok(Ok(_))
            );
        if !have_arrived {
            // An own call failed, so invalidate each file's pages, which also writes them back. This needs no mount
            // point, but it empties the page cache.
            let numbers = Vec::from_iter(files.iter().map(|it| it.number));
            let _ = self.wait_for(&Request::Stores, &numbers);
        }
        for inode in files {
            poll_until(|| !inode.state().file.is_saving());
        }
    }
}
