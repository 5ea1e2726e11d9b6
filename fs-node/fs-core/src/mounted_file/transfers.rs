//! Decides when a mounted file's reads, writes and resizes may access the volume, and which cached pages must be
//! invalidated before a write gets its reply.
//!
//! The kernel prepares each request with its cached file size, which is stale if another node has resized the file. The
//! daemon *raises* a cached size that is too small. If the cached size is too large, the daemon lowers it, and the
//! kernel truncates the page cache (a `cut`): it drops the pages past EOF and zeroes the rest of the last page, even if
//! a write has just copied data there. Both a stale size and its correction can thus leave cached pages that differ
//! from the volume.
//!
//! A write passes through four steps, while a loan keeps the file on this node:
//!
//! 1. `ready` asks the state machine for the size whether the write may proceed, must wait for a correction, or must
//!    fail.
//! 2. `begin_write` gives the daemon a plan, which the daemon executes on the volume.
//! 3. `written` collects a *patch* for each range in which the cached pages now differ from the volume, and `repair`
//!    invalidates those pages. A patch also has the correct bytes, in case the kernel writes such a page back first.
//! 4. `answer_write` replies once the pages have been dropped.
//!
//! Before the kernel sends a write, it has either copied the data into the page cache (the route `Cached`), dropped the
//! affected pages (`Direct`), or left the page cache unchanged (`Uncached`). The cached pages can become wrong in five
//! ways:
//!
//! | example | remedy | function |
//! |---|---|---|
//! | A write copies data to bytes 100..200. Before the write is sent, a truncation of the page cache at 150 zeroes half of the data. | The write fails if it contains a zero in the truncated range. | `need_of` |
//! | The cached size is 100, but another node has appended. A write at offset 900 zeroes the gap in the page cache, which hides the appended data. | The pages at both ends of the gap are invalidated. | `zeroed_by` |
//! | A write fills whole pages while the cached size is too large. Later reads of those pages send no request that would correct the size. | The filled pages are invalidated. | `filled_by` |
//! | A write fails or is short, but Linux 7.3 keeps its data in the page cache. | The write's pages are invalidated. | `written` |
//! | A write that bypasses the page cache extends the file, so the cached last page lacks the new data. | The size is not raised until that page has been dropped. | `begin_write` |
//!
//! The last functions in this file report events to `last_page.rs`. When a newer kernel writes back a file's last page,
//! it zeroes the part past the cached size. The data that an extending write has copied there is therefore *exposed* to
//! zeroing until the size has grown.
//!
//! The first of the five cases arises when a read waits for a lower size with its page locked, while a writer holds the
//! inode lock and waits for that page. The daemon breaks this deadlock by lowering the size without the inode lock, and
//! the write fails with `EINTR`. Serving the read with the old size instead would return zeros without any error.

use alloc::vec::Vec;
use core::ops::Range;

use super::event::{Exposed, Output, Refusal, Request, Route, Seen, Write, Zeroing};
use super::last_page::PAGE;
use super::plan::{Action, Plan};
use super::sizes::result_of;
use super::state::{Ends, Job, Landing, Raises, Stage};
use super::step::Step;
use crate::kernel_cache::{self as pages, Patch};
use crate::kernel_size::{self as size, Need, Thread};

impl Step<'_> {
    /// Gives work to the thread that executes a job, unless the job has to wait or fail. `seen` has the attributes that
    /// the thread has read from the volume. For a write, the thread has compared `data` with the writer's memory.
    /// [`Refusal::Retry`] reaches the program as `EINTR`.
    pub(super) fn ready(&mut self, id: u64, seen: Option<Seen>, data: &[u8], exposed: Exposed) {
        match self.file.job(id).request.clone() {
            Request::Read(_) => {
                self.file.note_read();
                self.see(seen);
                match self.admit(id, Need::Pages) {
                    true => self.out.push(Output::Proceed),
                    false => self.cancel_obstructing_reads(),
                }
            }
            // The program's thread holds the kernel's inode lock during a resize or a write, and `Locked` says so.
            Request::Resize => {
                self.step_size(size::Input::Locked);
                self.see(seen);
                if self.admit(id, Need::Change) {
                    self.file.stale.keep_within(self.file.size.bounds());
                    self.step_size(size::Input::Changing);
                    self.out.push(Output::Proceed);
                }
            }
            Request::Write(_) if self.has_lost_bytes(id, exposed) => {
                self.file.history.last_page.note_refusal(id);
                self.refuse(id, Refusal::Retry);
            }
            Request::Write(write) => {
                self.step_size(size::Input::Locked);
                self.see(seen);
                if self
                    .need_of(&write, data)
                    .is_none_or(|need| self.admit(id, need))
                {
                    self.begin_write(id, &write);
                }
            }
            Request::WriteBack { bytes, .. } => {
                // The kernel may have zeroed the rest of this page, if it still caches the page. The plan then restores
                // the zeroed data.
                let zeroed_to = match self.file.history.last_page.is_absent(bytes.end) {
                    true => bytes.end,
                    false => bytes.end.next_multiple_of(PAGE),
                };
                self.out.push(Output::Apply(Plan {
                    offset: bytes.start,
                    may_be_missed: false,
                    may_be_append: false,
                    action: Action::WriteBack { zeroed_to },
                }));
            }
            // The daemon has caused this request itself, so that the reply can lower the kernel's cached size.
            Request::Correction(call) => {
                self.offer_correction(id, call, seen.expect("a correction reads the attributes"));
            }
            _ => unreachable!("no other job waits for `Ready`"),
        }
    }

    /// Returns what a write requires of the kernel's cached size. A write that bypasses the page cache requires
    /// nothing, unless the page cache has been truncated, or the program may have to repeat the write.
    fn need_of(&self, write: &Write, data: &[u8]) -> Option<Need> {
        let (cuts, Range { start, end }) = (self.file.size.cuts(), write.bytes.clone());
        if write.route != Route::Cached {
            return (cuts.is_some() || self.may_be_append(write)).then_some(Need::Change);
        }
        // `cuts` has the lowest and the highest size to which the page cache may have been truncated while it held this
        // write's data. A zero between there and the end of the page may come from the program or from the truncation,
        // and the two cases cannot be distinguished.
        let index = |at: u64| (at.clamp(start, end) - start) as usize;
        let cleared = cuts.map(|(first, last)| index(first)..index(last.next_multiple_of(PAGE)));
        let has_zeros = cleared.is_some_and(|part| data[part].contains(&0));
        Some(Need::Write { end, has_zeros })
    }

    /// Returns whether a write may be an append that is not marked as such, and that a stale size has put before EOF.
    fn may_be_append(&self, write: &Write) -> bool {
        let (start, file) = (write.bytes.start, &*self.file);
        let is_before_end = file.size.current().is_some_and(|size| start < size);
        !write.appends && is_before_end && file.stale.contains(start)
    }

    /// Returns whether the kernel's cached size allows a job to proceed. If not, either fails the job, or makes it wait
    /// while the loan is kept.
    fn admit(&mut self, id: u64, need: Need) -> bool {
        let thread = self.file.job(id).thread;
        match self
            .file
            .size
            .verdict(self.now.time, thread, need)
            .map(result_of)
        {
            Some(Ok(())) => return true,
            Some(Err(refusal)) => self.refuse(id, refusal),
            None => {
                self.file.pages.defer(id);
                self.await_size(id, Stage::AwaitsSize, need);
                self.wake_pages();
            }
        }
        false
    }

    /// Fails a job that has left the queue.
    pub(super) fn refuse(&mut self, id: u64, refusal: Refusal) {
        let Some(write) = self.file.job(id).write() else {
            self.answer(id, Err(refusal));
            return self.step_pages(pages::Input::Served(id));
        };
        // An error makes the kernel discard the write's pages even if they are dirty, so make it write them back first.
        let patches = Vec::from([Patch::dropping(write.bytes.clone())]);
        self.file.end_append(id);
        self.repair(id, Landing::Refused(refusal), patches);
    }

    /// Allows a write to access the volume. The write's plan says whether a cached page may lack the data, and so needs
    /// a patch.
    fn begin_write(&mut self, id: u64, write: &Write) {
        let may_be_append = self.may_be_append(write);
        let (file, is_cached) = (&mut *self.file, write.route == Route::Cached);
        file.stale.keep_within(file.size.bounds());
        let Job {
            is_suspect,
            follows,
            ..
        } = *file.job(id);
        // A cached page lacks the bytes if the kernel has not copied them there, or a write-back may zero them again.
        // While `undropped_write` is set, the size stays as it is, so that no read finds the old contents.
        let may_lack = !is_cached || file.history.last_page.exposed_by(id).is_some();
        file.undropped_write = (file.history.had_pages && may_lack).then_some(id);
        self.out.push(Output::Apply(Plan {
            offset: write.bytes.start,
            // `is_suspect` means that the state machine for the pages knows of cached pages that may lack this data.
            may_be_missed: is_suspect
                || file.size.cuts().is_some()
                || write.route == Route::Uncached,
            may_be_append,
            action: match write.appends {
                // If this is the second part of an append, `follows` is the file's size after the first part.
                true => Action::Append { is_cached, follows },
                false => Action::Overwrite,
            },
        }));
        self.step_size(size::Input::Changing);
    }

    /// Records the size that the kernel will derive from a write, and invalidates the pages that may now be wrong.
    pub(super) fn written(
        &mut self,
        id: u64,
        data: &[u8],
        landed: Option<Range<u64>>,
        mut patches: Vec<Patch>,
    ) {
        let job = self.file.job(id);
        if let (Request::WriteBack { bytes, .. }, None) = (&job.request, &landed) {
            // The kernel marks the pages as clean even after an error, and would keep showing data that the volume
            // lacks.
            patches.push(Patch::dropping(bytes.clone()));
        }
        let (thread, Some(write)) = (job.thread, job.write().cloned()) else {
            return self.repair(id, Landing::Plain, patches);
        };
        let mut ends = Ends::default();
        if let Some(landed) = landed {
            ends.kernel = write.bytes.start + (landed.end - landed.start);
            ends.file = landed.end;
            let (page, zeroing) = (&mut self.file.history.last_page, self.now.zeroing);
            page.note_written(id, thread, &write);
            if landed == write.bytes {
                patches.extend(page.drop_exposed(id, &landed, data, zeroing));
            }
        }
        let unwritten = ends.kernel.max(write.bytes.start)..write.bytes.end;
        if write.route == Route::Cached && !unwritten.is_empty() {
            patches.push(Patch::dropping(unwritten));
        }
        patches.extend(self.zeroed_by(&write));
        self.step_size(size::Input::Changed {
            thread,
            kernel_start: write.bytes.start,
            kernel_end: ends.kernel,
            file_end: ends.file,
        });
        patches.extend(self.filled_by(&write));
        self.note_part(id, &write, ends);
        if self.is_first_page(&write, ends) {
            // The kernel may already have copied the next part into its pages, so the size must not be raised yet.
            self.repair(id, Landing::Partial(ends), patches);
        } else if ends.kernel == ends.file {
            self.file.end_append(id);
            self.repair(id, Landing::Plain, patches);
        } else {
            // This append was written at the file's real EOF, which is not where the kernel has cached its data.
            self.repair(id, Landing::Misplaced(ends), patches);
        }
        self.precede_reads_if_overshooting(id, ends);
    }

    /// Returns patches that make the kernel drop the pages that it may have zeroed for this write.
    ///
    /// If a write begins past the cached size, the kernel first zeroes the gap in its page cache. Meanwhile the writer
    /// may wait for a page that a read has locked, or for a CPU. If the daemon raises the size in that time, the kernel
    /// zeroes real data.
    ///
    /// The patches cannot restore that data in a write-back, because the zeros look like a program's stores through a
    /// mapping. docs/mount-semantics.md describes this race. The gap began at the old size, which lies between `least`
    /// and `most`.
    fn zeroed_by(&mut self, write: &Write) -> Vec<Patch> {
        let raises = self.file.raises.take_if(|_| write.route == Route::Cached);
        let start = write.bytes.start;
        let Some(Raises { least, most, .. }) = raises.filter(|it| it.has_read && it.least < start)
        else {
            return Vec::new();
        };
        // The kernel zeroes only parts of pages, and so only where the gap began or ended.
        let ends = [(least, most.min(start)), (start, start)].into_iter();
        let pages = ends.map(|(first, last)| first / PAGE * PAGE..last.next_multiple_of(PAGE));
        let partial = pages.filter(|pages| !pages.is_empty());
        partial.map(Patch::dropping).collect()
    }

    /// Returns a patch that makes the kernel drop the pages that this write has filled, if the cached size may be too
    /// large. A read of those pages would send no request, and so would not correct the size.
    fn filled_by(&self, write: &Write) -> Option<Patch> {
        let pages = write.bytes.start.next_multiple_of(PAGE)..write.bytes.end / PAGE * PAGE;
        let has_filled = write.route == Route::Cached && !pages.is_empty();
        (has_filled && self.file.size.may_be_too_large()).then(|| Patch::dropping(pages))
    }

    /// Invalidates the cached pages that `patches` cover, if there are any. [`Self::answer_write`] is called
    /// afterwards.
    pub(super) fn repair(&mut self, id: u64, landing: Landing, patches: Vec<Patch>) {
        self.file.job(id).stage = Stage::Written(landing);
        self.step_pages(pages::Input::Written { id, patches });
    }

    pub(super) fn answer_write(&mut self, id: u64) {
        let (landing, is_stalled) = match self.file.job(id).stage {
            Stage::Written(landing) => (landing, false),
            Stage::Repairing(landing) => (landing, true),
            _ => unreachable!("the write is over"),
        };
        self.file.note_dropped(id);
        self.file.history.last_page.note_answer(id, is_stalled);
        match landing {
            Landing::Refused(refusal) => self.answer(id, Err(refusal)),
            Landing::Plain => self.answer(id, Ok(())),
            Landing::Misplaced(ends) => self.correct_misplaced(id, ends),
            Landing::Partial(ends) => self.answer_first_page(id, ends),
        }
    }

    /// Notes a job's arrival, on a kernel whose write-backs zero the last page.
    pub(super) fn watch_last_page(&mut self, id: u64, thread: Thread, request: &Request) {
        let file = &mut *self.file;
        let may_be_dirty = file.may_be_dirty() && file.history.had_pages;
        let page = &mut file.history.last_page;
        match request {
            Request::Read(_) => page.note_reader(thread),
            Request::Write(write) if write.route == Route::Cached => {
                page.note_write(id, &write.bytes, file.size.bounds().1, may_be_dirty);
            }
            Request::WriteBack { bytes, .. } => {
                let hits_write = page.note_write_back(bytes.end);
                self.note_zeroing(hits_write);
            }
            _ => {}
        }
    }

    /// Returns whether a write-back may have zeroed a write's data, which the daemon could not restore from the writer's
    /// memory (`last_page.rs`).
    fn has_lost_bytes(&mut self, id: u64, exposed: Exposed) -> bool {
        let thread = self.file.job(id).thread;
        let page = &mut self.file.history.last_page;
        if exposed == Exposed::Restored {
            let hits_write = page
                .exposed_by(id)
                .is_some_and(|it| page.note_zeroed(it.start));
            self.note_zeroing(hits_write);
            return false;
        }
        exposed == Exposed::Doubtful || exposed == Exposed::Blank && page.may_have_zeroed(thread)
    }

    fn note_zeroing(&mut self, hits_write: bool) {
        if hits_write && self.now.zeroing != Zeroing::Proven {
            self.out.push(Output::ZeroingProven);
        }
    }

    /// Notes that a read is about to fill pages.
    pub(super) fn note_fill(&mut self, bytes: &Range<u64>) {
        let page = &mut self.file.history.last_page;
        // The kernel reads only pages that are not cached. So it has dropped the page in which it may have zeroed a
        // write's data.
        let is_read = |exposed: Range<u64>| bytes.contains(&(exposed.start / PAGE * PAGE));
        (self.file.undropped_write).take_if(|id| page.exposed_by(*id).is_some_and(is_read));
        if page.note_fill(bytes) {
            // No glock was revoked. However, the kernel's cached size may not include the last write, just as after
            // another node's write. This input makes the read wait until the daemon has raised the size.
            self.step_size(size::Input::Revoked);
        }
    }
}
