//! Makes the kernel write back *stores*, the changes that programs make through `mmap`, and waits for those
//! write-backs. By itself, the kernel may delay them for half a minute. An *own call* is a system call by the daemon on
//! its own mount.

use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dlm_locks::State;
use fs_core::mounted_file::Request;
use rustix::fs::fstatfs;

use super::Contents;
use crate::mount::connection::own_calls::{Purpose, write_back};
use crate::mount::inodes::Inode;
use crate::mount::reply::Errno;
use crate::mount::threads::poll_until;

/// How far the stores are that a flush has to wait for.
#[derive(Clone, Copy)]
pub(crate) enum Stores {
    /// They may still be in dirty pages. Since Linux 7.0, `sync` only wakes the thread that writes such pages back.
    Dirty,
    /// The kernel has queued their write-backs.
    Queued,
    /// The daemon has read their write-backs.
    Arrived,
}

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

    /// Waits until the stores into all mappings have been written to the volume.
    pub(crate) fn await_stores(self: &Arc<Self>, stores: Stores) {
        let files = self.files_with_stores();
        match stores {
            _ if files.is_empty() => return,
            Stores::Arrived => return await_transfers(&files),
            Stores::Queued => self.await_write_backs_of(&files, true),
            Stores::Dirty => self.write_back_files(&files),
        }
        for inode in files {
            self.workarounds.await_leftover_write_backs(&inode);
        }
    }

    /// Makes the kernel write back the dirty pages of `files`, and waits until they are on the volume. The daemon cannot
    /// use `syncfs` here, because that call would wait for the flush that is making it.
    pub(super) fn write_back_files(self: &Arc<Self>, files: &[Arc<Inode>]) {
        let inums = Vec::from_iter(files.iter().map(|inode| inode.inum()));
        let call = move |root: BorrowedFd<'_>| {
            Ok(Vec::from_iter(
                inums.into_iter().map(|it| write_back(root, it)),
            ))
        };
        // Without the mount point, `await_write_backs_of` falls back to an invalidation.
        let results = self.own_calls.start(Purpose::Other, call).1.recv();
        let mut unopened = Vec::new();
        for (inode, result) in files.iter().zip(results.into_iter().flatten().flatten()) {
            match result {
                Ok(None) => {}
                // The kernel now counts the error as reported, so the daemon passes it on to the next `fsync`.
                Ok(Some(errno)) => inode.state().busy().write_back_error = Some(Errno(errno)),
                Err(_) => unopened.push(inode.number),
            }
        }
        let _ = self.wait_for(&Request::Stores, &unopened);
        self.await_write_backs_of(files, true);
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
        let mut files = Vec::from_iter(self.inodes.mappable.lock().values().cloned());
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
        await_transfers(files);
    }
}

/// Waits until the write-backs that have arrived for `files` have been written.
fn await_transfers(files: &[Arc<Inode>]) {
    for inode in files {
        poll_until(|| !inode.state().file.is_saving());
    }
}
