//! Keeps other nodes from appending in the middle of a *record*, the data of one write(2) on a FUSE mount, and corrects
//! the kernel's cached size after an append. `mod.rs` defines the terms.
//!
//! For a cached append, the kernel takes the offset from its cached file size, copies the record into the page cache at
//! that offset, and sends it in parts. Another node could append between two parts. To avoid that, a handle that is
//! opened with `O_APPEND` bypasses the page cache, even for reads. But if `fcntl` sets `O_APPEND` later, the writes
//! still use the page cache. The state machine then holds the loan, which keeps the file's glock on this node, until
//! the last part has arrived.
//!
//! No request is marked as the last part, but the writer holds the kernel's inode lock until it has sent all parts. So
//! the daemon detects the end of the record by waiting for that lock. A long wait may be a deadlock: the writer may
//! need a file that another node is holding for a blocked writer of its own. So after a long wait, the state machine
//! releases the loan. If another node then appends before the next part arrives, that part is refused, and the program
//! sees a short write.
//!
//! An append is *misplaced* if it is written at a different offset than the kernel chose, because another node had
//! changed the file's size. The kernel then computes a wrong size from the reply.

use alloc::vec::Vec;
use core::mem::replace;

use super::event::{Output, Route, Write};
use super::last_page::PAGE;
use super::state::{Append, Ends, Landing, Stage};
use super::step::Step;
use crate::kernel_cache::{self as pages, Patch};
use crate::kernel_size::{self as size, Need};

/// Between two parts of a record, an empty request holds the loan. Its id is the job id of the previous part, with this
/// bit set.
const HOLD: u64 = 1 << 62;

/// If `id` belongs to a request that holds the loan between two parts, returns the job id of the previous part.
pub(super) fn held_append(id: u64) -> Option<u64> {
    (id & HOLD != 0).then_some(id & !HOLD)
}

impl Step<'_> {
    fn is_cached_append(&self, write: &Write) -> bool {
        self.now.is_shared && write.appends && write.route == Route::Cached
    }

    /// Notes a write that was just queued. The write now keeps the loan itself, so the hold after the previous part is
    /// no longer needed.
    pub(super) fn continue_append(&mut self, id: u64, write: &Write) {
        if !self.is_cached_append(write) {
            if let Append::Overdue(..) = self.file.append {
                self.file.append = Append::None;
            }
            return;
        }
        match replace(&mut self.file.append, Append::Writing(id)) {
            Append::Between(previous, _) => self.release_hold(previous),
            Append::Overdue(_, ends) if write.bytes.start == ends.kernel => {
                self.file.job(id).follows = Some(ends.file);
            }
            _ => {}
        }
    }

    /// Returns whether another part may follow. The kernel splits a write after a partial page that is not cached.
    pub(super) fn may_continue(&self, write: &Write, ends: Ends) -> bool {
        let len = ends.kernel.saturating_sub(write.bytes.start);
        self.is_cached_append(write) && (1..PAGE).contains(&len) && ends.kernel.is_multiple_of(PAGE)
    }

    /// Requests a hold on the loan while this part still keeps the loan itself. [`Self::end_part`] follows.
    pub(super) fn hold_for_next_part(&mut self, id: u64, ends: Ends, patches: Vec<Patch>) {
        self.file.job(id).stage = Stage::AwaitsHold(ends, patches);
        match self.now.has_stopped {
            true => self.end_part(id),
            false => self.hold_loan(id | HOLD),
        }
    }

    pub(super) fn end_part(&mut self, id: u64) {
        match replace(&mut self.file.job(id).stage, Stage::Serving) {
            Stage::AwaitsHold(ends, patches) => self.repair(id, Landing::Partial(ends), patches),
            _ => unreachable!("a part waits for its hold"),
        }
    }

    pub(super) fn await_next_part(&mut self, id: u64, ends: Ends) {
        self.answer_append(id, ends);
        if self.file.append == Append::Writing(id) {
            self.file.append = Append::Between(id, ends);
            self.out.push(Output::AwaitWriter(id));
        } else {
            // This part was abandoned, and another program's append has arrived since.
            self.release_hold(id);
        }
    }

    pub(super) fn writer_left(&mut self, id: u64) {
        self.stop_awaiting_writer(id);
        if matches!(self.file.append, Append::Overdue(part, _) if part == id) {
            self.file.append = Append::None;
        }
    }

    pub(super) fn stop_awaiting_writer(&mut self, id: u64) {
        if let Append::Between(part, ends) = self.file.append
            && part == id
        {
            self.file.append = Append::Overdue(id, ends);
            self.release_hold(id);
        }
    }

    fn release_hold(&mut self, id: u64) {
        self.step_pages(pages::Input::Served(id | HOLD));
    }

    /// Corrects the kernel's size after a misplaced append, once the copy at the wrong offset has been dropped from the
    /// page cache.
    pub(super) fn correct_misplaced(&mut self, id: u64, ends: Ends) {
        self.file.end_append(id);
        self.await_size(id, Stage::AwaitsRaise(ends), Need::Change);
        // The reply cannot wait until the size has been lowered, because the reply itself would raise the size again.
        // If the size were not lowered, every further append would be misplaced.
        if ends.kernel > ends.file {
            self.lower_size();
        }
    }

    pub(super) fn answer_append(&mut self, id: u64, ends: Ends) {
        if ends.kernel > ends.file {
            self.step_size(size::Input::Overshot);
        }
        self.answer(id, Ok(()));
    }
}
