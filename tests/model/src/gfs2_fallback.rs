//! Models the buffered write to which Linux's gfs2 falls back if a direct write makes no progress. The real
//! [`BufferedWrite`] chooses the steps, and its documentation explains how two nodes livelock in them.
//!
//! Each task has a stack of steps, so the steps of a later call to `then` run first.

use fs_core::direct_io::Access;
use fs_core::direct_io::buffered_write::{BufferedStep, BufferedWrite};
use fs_core::limits::PAGE_BYTES;
use glock_core::{HolderFlags, Release};

use crate::setup::Lock;
use crate::successor::Successor;
use crate::task::{Step, exclusive, locked_access};

impl<'a> Successor<'a> {
    pub(crate) fn begin_buffered_write(&mut self, task: usize) {
        let (write, step) = BufferedWrite::begin(self.unwritten_pages(task).len() * PAGE_BYTES);
        self.buffered_step(task, write, step);
    }

    pub(crate) fn buffered_step(&mut self, task: usize, write: BufferedWrite, step: BufferedStep) {
        match step {
            BufferedStep::FaultIn { bytes } => {
                let window = &self.unwritten_pages(task)[..bytes / PAGE_BYTES];
                let task = self.task(task);
                task.then(&[Step::Buffered(write, write.faulted_in(bytes))]);
                for &(lock, access) in window.iter().rev() {
                    task.then(&locked_access(lock, access, HolderFlags::BUFFER));
                }
            }
            BufferedStep::CopyPresentPages { bytes } => {
                let (target, pages) = (self.direct(task).target, (bytes / PAGE_BYTES) as u8);
                self.task(task)
                    .then(&[exclusive(target), Step::CopyPresentPages { write, pages }]);
            }
            BufferedStep::End => self.task(task).io = None,
        }
    }

    /// Copies up to the first page that is not cached. Written data does not stay in the cache, as after direct I/O.
    pub(crate) fn copy_present_pages(&mut self, task: usize, mut write: BufferedWrite, pages: u8) {
        let window = &self.unwritten_pages(task)[..usize::from(pages)];
        let is_cached =
            |&&(lock, _): &&(Lock, Access)| self.state.sites[self.site_index(task, lock)].resident;
        let copied = window.iter().take_while(is_cached).count();
        self.io(task).done += copied as u8;
        let next = write.copied(copied * PAGE_BYTES);
        let (lock, release) = (self.direct(task).target, Release::Normal);
        let task = self.task(task);
        task.then(&[Step::Unlock { lock, release }, Step::Buffered(write, next)]);
        if copied > 0 {
            task.then(&[Step::Clear { lock }]);
        }
    }

    fn unwritten_pages(&mut self, task: usize) -> &'a [(Lock, Access)] {
        &self.direct(task).buffer[usize::from(self.io(task).done)..]
    }
}
