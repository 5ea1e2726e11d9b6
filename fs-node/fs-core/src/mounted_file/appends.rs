//! Keeps other nodes from appending in the middle of a *record*, the data of one write(2) on a FUSE mount, and corrects
//! the kernel's cached size after an append. `mod.rs` defines the terms.
//!
//! The kernel sends a record in several requests, called *parts*, in these cases:
//!
//! - The record's buffers span more than 256 pages of memory. Each buffer of a `writev` counts as at least one page.
//! - The append goes through the page cache, and either begins in a page that is not cached, or takes a page fault in
//!   its buffer. A handle that is opened with `O_APPEND` bypasses the page cache, so this needs `RWF_APPEND`, or an
//!   `fcntl` that sets `O_APPEND` later.
//!
//! Another node could append between two parts. So the state machine keeps the loan, and with it the file's glock,
//! after each write that may be a part.
//!
//! No request is marked as the last part, but the writer holds the kernel's inode lock until it has sent all parts. So
//! the daemon detects the end of the record by waiting for that lock. That costs more than a write, so the daemon does
//! it only when the loan is due to end, or when the unfinished record keeps the cached size from being raised.
//!
//! A long wait may be a deadlock: the writer may need a file that another node is holding for a blocked writer of its
//! own. So if no part arrives for a long time, the state machine releases the loan. If another node then appends
//! before the next part arrives, that part is refused, and the program sees a short write.
//!
//! An append is *misplaced* if it is written at a different offset than the kernel chose, because another node had
//! changed the file's size. The kernel then computes a wrong size from the reply.
//!
//! # Kernel assumptions
//!
//! An append holds the inode lock until it has sent its last request. Otherwise two long records could be interleaved.
//! Test: `a_record_of_any_shape_stays_whole`.

use alloc::vec::Vec;
use core::ops::Range;

use super::event::{Output, Request, Route, Write};
use super::last_page::PAGE;
use super::state::{Append, Ends, Record, Stage};
use super::step::Step;
use crate::kernel_size::{self as size, Need};

/// The most pages of memory that one request can carry. Each of them contributes at least one byte.
const REQUEST_PAGES_MAX: u64 = 256;

impl Step<'_> {
    /// Notes the arrival of a write.
    pub(super) fn continue_append(&mut self, id: u64, write: &Write) {
        if let Some(overdue) = self.file.record.take_if(|it| it.is_overdue) {
            self.expect_at(overdue.ends);
        }
        if self.now.is_shared && write.appends && write.route == Route::Cached {
            self.file.append = Append::Writing(id);
        }
    }

    /// Makes the next part of an overdue record fail unless the file still ends where the previous part has ended.
    fn expect_at(&mut self, ends: Ends) {
        for job in &mut self.file.jobs {
            if (job.write()).is_some_and(|it| it.appends && it.bytes.start == ends.kernel) {
                job.follows = Some(ends.file);
            }
        }
    }

    /// Returns whether a cached append has ended with its first page, where the kernel may have split it.
    pub(super) fn is_first_page(&self, write: &Write, ends: Ends) -> bool {
        let len = ends.kernel.saturating_sub(write.bytes.start);
        let is_cached_append = self.now.is_shared && write.appends && write.route == Route::Cached;
        is_cached_append && (1..PAGE).contains(&len) && ends.kernel.is_multiple_of(PAGE)
    }

    /// Keeps the loan after a write if another part may follow. The caller must then step the pages.
    pub(super) fn note_part(&mut self, part: u64, write: &Write, ends: Ends) {
        let len = write.bytes.end - write.bytes.start;
        let is_likely_split =
            self.is_first_page(write, ends) || len > (REQUEST_PAGES_MAX - 1) * PAGE;
        // The kernel sends no further part after an error or a short write.
        let is_whole_append = write.appends && ends.kernel == write.bytes.end;
        let may_continue =
            is_whole_append && (write.route == Route::Cached || len >= REQUEST_PAGES_MAX);
        let awaited = self.file.record.and_then(|it| it.awaited);
        let record = Record {
            ends,
            is_likely_split,
            awaited,
            part,
            is_overdue: false,
        };
        self.set_record((may_continue && self.now.is_shared).then_some(record));
    }

    /// Starts to wait for the end of the record, if anything depends on that.
    pub(super) fn await_writer_if_needed(&mut self) {
        let file = &mut *self.file;
        let is_needed =
            file.append == Append::Between || file.pages.is_due_for_recall(self.now.time);
        if let Some(record) = &mut file.record
            && is_needed
            && !record.is_overdue
            && record.awaited.is_none()
        {
            record.awaited = Some(record.part);
            self.out.push(Output::AwaitWriter(record.part));
        }
    }

    pub(super) fn answer_first_page(&mut self, id: u64, ends: Ends) {
        self.answer_append(id, ends);
        // If this part was abandoned, its writer may have left, and another program's append may have arrived.
        if self.file.append == Append::Writing(id) {
            self.file.append = match self.file.record {
                Some(record) if !record.is_overdue => Append::Between,
                _ => Append::None,
            };
        }
    }

    /// Notes that no thread is in the middle of a write.
    pub(super) fn end_record(&mut self) {
        if self.file.record.is_some() {
            self.set_record(None);
            self.wake_pages();
        }
    }

    /// Releases the loan although the record may be unfinished. `is_unreachable` means that the daemon cannot take the
    /// inode lock at all. It then cannot tell a record's next part from the next record, so it refuses such a write
    /// only if a split is likely.
    pub(super) fn stop_awaiting_writer(&mut self, id: u64, is_unreachable: bool) {
        if let Some(record) = self.file.record.filter(|it| it.awaited == Some(id)) {
            let overdue = Record {
                awaited: None,
                is_overdue: true,
                ..record
            };
            let overdue = Some(overdue).filter(|it| it.is_likely_split || !is_unreachable);
            if overdue.is_some() {
                self.expect_at(record.ends);
            }
            self.set_record(overdue);
            self.wake_pages();
        }
    }

    fn set_record(&mut self, record: Option<Record>) {
        let is_kept = record.is_some_and(|it| !it.is_overdue);
        self.file.record = record;
        self.file.pages.keep_for_append(is_kept);
        if !is_kept && self.file.append == Append::Between {
            self.file.append = Append::None;
        }
    }

    /// Keeps the reply to an append that makes the kernel's size too large from waiting for a read. Reads wait until
    /// that size has been lowered again, and their locked pages can block the append's repair meanwhile.
    pub(super) fn precede_reads_if_overshooting(&mut self, id: u64, ends: Ends) {
        if ends.kernel > ends.file {
            self.file.pages.answer_before_reads(id);
            self.cancel_obstructing_reads();
            self.wake_pages();
        }
    }

    /// Fails the delayed reads on whose pages an overshooting writer would block (`kernel_size/overshoot.rs`).
    pub(super) fn cancel_obstructing_reads(&mut self) {
        let reads = self.delayed_reads();
        let obstructing = reads.filter(|(_, it)| self.file.size.obstructs_overshoot(it));
        for id in Vec::from_iter(obstructing.map(|(id, _)| id)) {
            self.step_size(size::Input::Cancel(id));
        }
    }

    /// Notes that an overshooting writer waits for a page. That is a deadlock only if a delayed read has locked the page.
    pub(super) fn note_blocked_writer(&mut self) {
        let size = &self.file.size;
        if size.overshooter().is_some()
            && (self.delayed_reads()).any(|(_, it)| size.may_block_writer(it))
        {
            self.step_size(size::Input::WriterBlocked);
        }
    }

    fn delayed_reads(&self) -> impl Iterator<Item = (u64, &Range<u64>)> {
        self.file.jobs.iter().filter_map(|job| match &job.request {
            Request::Read(bytes) if job.stage == Stage::AwaitsSize => Some((job.id, bytes)),
            _ => None,
        })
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
