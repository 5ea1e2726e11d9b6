//! The parts of a direct I/O that hold one lock at a time: prefaulting, bounce buffers, and the buffered fallback.

use fs_core::direct_io::{Access, Direction, Event, Why};
use fs_core::limits::PAGE_BYTES;
use glock_core::{HolderFlags, Release};

use crate::io::Direct;
use crate::setup::Lock;
use crate::task::{Step, alone, exclusive};
use crate::turn::Turn;

impl Turn<'_> {
    /// Faults in the next pages of the buffer, one after the other, each under its own lock only.
    pub(crate) fn prefault(&mut self, task: usize, pages: usize) {
        let buffer = self.direct(task).buffer;
        let io = self.io(task);
        let (first, bounced) = (io.done, io.clone());
        let pages = pages.min(buffer.len() - usize::from(first));
        let task = self.task(task);
        let bytes = pages * PAGE_BYTES;
        task.then(&[Step::Tell(Event::Prefaulted { bytes })]);
        for page in (first..first + pages as u8).rev() {
            let (lock, access) = buffer[usize::from(page)];
            if !bounced.is_bounced(page) {
                task.then(&alone(lock, access, HolderFlags::FAULT));
            }
        }
    }

    /// Copies the data of a read from the bounce buffer to the user's pages, with no other lock held.
    pub(crate) fn copy_out(&mut self, task: usize, from: u8) {
        let work = self.direct(task);
        let io = self.io(task).clone();
        if work.direction == Direction::Write {
            return;
        }
        let task = self.task(task);
        for page in (from..io.done).rev() {
            if io.is_bounced(page) {
                let lock = work.buffer[usize::from(page)].0;
                task.then(&alone(lock, Access::Write, HolderFlags::empty()));
            }
        }
    }

    /// Ends the I/O after a pass, or continues it on the path that the lock set chose.
    pub(crate) fn route(&mut self, task: usize) {
        let work = self.direct(task);
        let io = self.io(task);
        match io.left.take() {
            None => self.task(task).io = None,
            Some(Why::SameMapping) => {
                let own =
                    |(page, _): &(usize, &(Lock, Access))| work.buffer[*page].0 == work.target;
                let pages = work.buffer.iter().enumerate().filter(own);
                io.bounced |= pages.fold(0, |bits, (page, _)| bits | 1 << page);
                self.task(task).then(&[Step::Pass]);
            }
            Some(Why::OutOfRounds) => {
                io.bounced = u8::MAX;
                self.task(task).then(&[Step::Pass]);
            }
            Some(Why::Buffered | Why::Exclusive) => {
                let first = io.done;
                let task = self.task(task);
                task.io = None;
                buffered(&work, first, &mut |steps| {
                    task.steps.extend(steps.iter().rev())
                });
            }
        }
    }
}

/// Schedules buffered I/O for the pages from `first` on. User memory is touched with no other lock held. At the end,
/// the file's page is written back and dropped, as after direct I/O.
fn buffered(work: &Direct<'_>, first: u8, before: &mut dyn FnMut(&[Step])) {
    let (lock, release) = (work.target, Release::Normal);
    before(&[
        exclusive(lock),
        Step::Clear { lock },
        Step::Unlock { lock, release },
    ]);
    for &(mapped, access) in work.buffer[usize::from(first)..].iter().rev() {
        let user = alone(mapped, access, HolderFlags::empty());
        match work.direction {
            Direction::Read => {
                before(&user);
                before(&alone(lock, Access::Read, HolderFlags::empty()));
            }
            Direction::Write => {
                before(&alone(lock, Access::Write, HolderFlags::empty()));
                before(&user);
            }
        }
    }
}
