//! The state machine for one file of a FUSE mount. This module is internal, and can change in any release.
//!
//! The kernel caches both the pages and the size of a file, and uses them without asking the FUSE daemon. Each must be
//! kept coherent with other nodes: [`crate::kernel_cache`] does so for the pages, and [`crate::kernel_size`] for the
//! size. The two problems are not independent. For example, a write may have to wait for the correct size, and lowering
//! the size zeroes part of a cached page. This module owns both inner state machines, and has all the rules that couple
//! them.
//!
//! The daemon feeds this state machine with requests and completions, and executes its outputs. The models in
//! `tests/model/src/mount/` drive it in the same way. The files of this module use these terms:
//!
//! | term | meaning |
//! |---|---|
//! | job | A FUSE request, from its arrival until its reply. |
//! | glock | The node's cluster lock on the file: UN (unlocked), SH (shared) or EX (exclusive). |
//! | loan | The node keeps the glock for as long as the kernel may cache the file's pages. |
//! | recall | Invalidating the cached pages, in one or more *passes*, in order to end the loan. |
//! | repair | Invalidating the cached pages that may be wrong after a write. |
//! | inode lock | The kernel's `i_rwsem`, which each write and truncation holds. |
//! | own call | A system call that the daemon makes on its own mount. The reply to the resulting request lowers the kernel's cached size. |
//! | `cut` | The truncation of the page cache that follows. The kernel drops the pages past EOF, and zeroes the rest of the last page. |
//! | pause | The time in which the node has no valid lease. The kernel must cache no pages, and new jobs wait. |
//!
//! This example follows a write to a file that another node has extended:
//!
//! ```text
//! input        what happens to the write                                  output        rules in
//! Arrived      It waits for a loan.                                       Acquire       pages.rs
//! Granted      It gets a thread, which reads the size from the volume.    Lend, Serve
//! Ready        It waits until the kernel has that size.                   Raise         transfers.rs
//! Raised       It gets a thread again.                                    Serve         sizes.rs
//! Ready        It is written to the volume.                               Apply         plan.rs
//! Written      It waits for a repair, if it needs one.                    Invalidate    transfers.rs, appends.rs,
//!                                                                                       last_page.rs
//! Invalidated  It gets its reply.                                         Answer
//! ```

mod appends;
mod event;
mod last_page;
mod pages;
mod plan;
mod sizes;
mod stale_sizes;
mod state;
mod step;
#[cfg(test)]
mod tests;
mod transfers;

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::mem::take;

use glock_core::{State, Tick};

pub use self::event::{
    Access, CallEnd, Exposed, Input, Moment, Output, Refusal, Request, Route, Seen, Timer, Use,
    Write, Zeroing,
};
pub use self::last_page::LastPage;
use self::last_page::PAGE;
pub use self::plan::{Contents, Plan};
use self::state::{Active, Job, Resting, Stage};
use self::step::Step;
use crate::kernel_cache::Input as ToPages;
use crate::kernel_size::{Attributes, Input as ToSize, Thread};

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct MountedFile(Form);

/// Most of a mount's files are not in use, so they have a form without queues.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Form {
    Resting(Resting),
    Active(Box<Active>),
}

impl Default for Form {
    fn default() -> Self {
        Self::Resting(Resting::default())
    }
}

impl MountedFile {
    pub fn step(&mut self, now: &Moment, input: Input<'_>, out: &mut Vec<Output>) {
        if let Form::Resting(resting) = &mut self.0 {
            self.0 = Form::Active(Box::new(take(resting).wake(now)));
        }
        if let Form::Active(file) = &mut self.0 {
            let mut step = Step::new(file, now, out);
            step.take(input);
            step.finish();
            if let Some(resting) = file.rest(now) {
                self.0 = Form::Resting(resting);
            }
        }
    }

    fn active(&self) -> Option<&Active> {
        match &self.0 {
            Form::Resting(_) => None,
            Form::Active(file) => Some(file),
        }
    }

    #[must_use]
    pub fn loan(&self) -> State {
        match &self.0 {
            Form::Resting(file) => file.pages.loan,
            Form::Active(file) => file.pages.loan(),
        }
    }

    /// Returns whether the state machine knows the file's attributes, so that a job need not read them.
    #[must_use]
    pub fn is_current(&self) -> bool {
        match &self.0 {
            Form::Resting(file) => file.size.is_current,
            Form::Active(file) => file.size.is_current(),
        }
    }

    /// Returns the attributes that the daemon last read, updated with this node's later changes.
    #[must_use]
    pub fn last_seen(&self) -> Attributes {
        match &self.0 {
            Form::Resting(file) => file.size.file,
            Form::Active(file) => file.size.rest().file,
        }
    }

    /// Returns whether the kernel's cached size may be `size`.
    #[must_use]
    pub fn may_have_size(&self, size: u64) -> bool {
        match &self.0 {
            Form::Resting(file) => file.size.file.size == size,
            Form::Active(file) => (file.size.bounds().0..=file.size.bounds().1).contains(&size),
        }
    }

    /// Returns whether a request may be based on `size` as the kernel's cached size, which is stale if the file has a
    /// different size on the volume (`stale_sizes.rs`).
    #[must_use]
    pub fn may_have_used_size(&self, size: u64) -> bool {
        size == self.size_max() || self.active().is_some_and(|it| it.stale.contains(size))
    }

    /// Returns whether a request may be based on a size that was stale. [`Input::WriterLeft`] rules that out, once the
    /// kernel's size has been corrected.
    #[must_use]
    pub fn has_stale_sizes(&self) -> bool {
        self.active().is_some_and(|it| !it.stale.is_empty())
    }

    /// Returns whether the kernel can have chosen this offset for an append to an open file.
    #[must_use]
    pub fn may_append_at(&self, offset: u64) -> bool {
        self.active()
            .is_some_and(|it| it.size.may_append_at(offset))
    }

    /// Returns whether an open file is known to end at this offset on the volume.
    #[must_use]
    pub fn ends_at(&self, offset: u64) -> bool {
        self.active()
            .is_some_and(|it| it.size.current() == Some(offset))
    }

    /// Returns the upper bound of the kernel's cached size.
    #[must_use]
    pub fn size_max(&self) -> u64 {
        match &self.0 {
            Form::Resting(file) => file.size.file.size,
            Form::Active(file) => file.size.bounds().1,
        }
    }

    #[must_use]
    pub fn last_page(&self) -> &LastPage {
        match &self.0 {
            Form::Resting(file) => &file.history.last_page,
            Form::Active(file) => &file.history.last_page,
        }
    }

    /// Returns whether there is no loan, and the state machine expects no input.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let is_idle = |it: &Active| it.jobs.is_empty() && it.pages.is_idle() && it.size.is_idle();
        self.loan() == State::Un && self.active().is_none_or(is_idle)
    }

    /// Returns whether this job id is still in use. An id can stay in use after the job's reply.
    #[must_use]
    pub fn has_job(&self, id: u64) -> bool {
        self.awaits_writer(id) || self.active().is_some_and(|it| it.find(id).is_ok())
    }

    /// Returns whether this job is a write that will land at the end of the file.
    #[must_use]
    pub fn appends(&self, id: u64) -> bool {
        let write = self
            .active()
            .and_then(|it| it.jobs[it.find(id).ok()?].write());
        write.is_some_and(|write| write.appends)
    }

    /// Returns whether a handle is open, or is being opened.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.active().is_some_and(|it| it.handles > 0)
    }

    /// Returns whether a handle allows a writable shared mapping.
    #[must_use]
    pub fn is_mappable(&self) -> bool {
        self.active().is_some_and(|it| it.mappers > 0)
    }

    /// Returns whether a program may have changed a cached page through a mapping.
    #[must_use]
    pub fn may_be_dirty(&self) -> bool {
        self.active().is_some_and(Active::may_be_dirty)
    }

    /// Returns whether a page that was changed through a mapping may lie in a hole of the file on the volume.
    #[must_use]
    pub fn may_have_dirty_holes(&self) -> bool {
        self.loan() == State::Ex && self.active().is_some_and(|it| it.history.has_read)
    }

    /// Returns whether a `stat` should take a [`Request::Loan`], so that the following `read` finds the file unchanged.
    #[must_use]
    pub fn expects_read(&self) -> bool {
        let only_reads = |it: &Active| it.handles > 0 && !it.pages.has_writers();
        self.active().is_some_and(only_reads) && !self.is_current()
    }

    /// Returns whether a write-back has arrived and has not been written to the volume yet.
    #[must_use]
    pub fn is_saving(&self) -> bool {
        self.active().is_some_and(|it| it.pages.is_saving())
    }

    /// Returns whether a job is under way that needs the loan.
    #[must_use]
    pub fn has_transfers(&self) -> bool {
        self.active().is_some_and(|it| it.pages.has_requests())
    }

    /// Returns whether the repair of this write may be waiting for a job that can end before the write's reply.
    #[must_use]
    pub fn may_delay_repair(&self, id: u64) -> bool {
        (self.active()).is_some_and(|it| it.pages.may_delay_repair(id))
    }

    /// Lists the jobs that wait for a loan and that [`Input::Abandoned`] can fail without harm to other programs, each
    /// with its thread.
    ///
    /// A buffered write has already copied its data into the page cache. If the write has filled a whole page, another
    /// program can store into that page through a mapping, and an error would make the kernel discard the store.
    #[must_use]
    pub fn withdrawable_jobs(&self) -> Vec<(u64, u32)> {
        let is_harmless = |job: &&Job| match &job.request {
            Request::Write(write) if write.route == Route::Cached && self.is_mappable() => {
                write.bytes.start.next_multiple_of(PAGE) + PAGE > write.bytes.end
            }
            Request::Write(_) | Request::Read(_) | Request::Resize => true,
            Request::Open(_) | Request::Loan => true,
            _ => false,
        };
        let file = self.active().filter(|_| self.loan() == State::Un);
        let jobs = file.into_iter().flat_map(|file| &file.jobs);
        let queued = jobs.filter(|job| job.stage == Stage::Queued);
        Vec::from_iter(
            queued
                .filter(is_harmless)
                .filter_map(|job| Some((job.id, job.thread?))),
        )
    }

    /// Returns whether a pause has yet to drop pages that may be dirty.
    #[must_use]
    pub fn has_stuck_pages(&self) -> bool {
        self.is_mappable() && self.active().is_some_and(|it| it.pages.is_invalidating())
    }

    /// Returns whether the loan is still kept for an [`Output::AwaitWriter`].
    #[must_use]
    pub fn awaits_writer(&self, id: u64) -> bool {
        self.awaited_part(id).is_some()
    }

    /// Returns the job of the latest part of the append for which an [`Output::AwaitWriter`] waits.
    #[must_use]
    pub fn awaited_part(&self, id: u64) -> Option<u64> {
        let record = self.active()?.record?;
        (record.awaited == Some(id)).then_some(record.part)
    }

    /// Returns whether [`Input::SizeUnknown`] gives the kernel a placeholder as the file's size.
    #[must_use]
    pub fn needs_placeholder(&self) -> bool {
        self.active().is_some_and(Active::needs_placeholder)
    }

    /// Returns whether the file will need a placeholder when the node gives up the glock.
    #[must_use]
    pub fn takes_placeholder(&self) -> bool {
        self.active().is_some_and(Active::takes_placeholder)
    }

    /// Returns the placeholder, if the kernel may have one as the file's size.
    #[must_use]
    pub fn placeholder(&self) -> Option<u64> {
        let size = &self.active()?.size;
        size.has_placeholder().then_some(size.bounds().1)
    }

    /// Returns whether an [`Output::Raise`] has yet to take effect.
    #[must_use]
    pub fn is_raising(&self) -> bool {
        self.active().is_some_and(|it| it.size.is_raising())
    }

    /// Returns whether a request on an open file may be based on a size that another node has made stale.
    #[must_use]
    pub fn may_have_used_stale_size(&self) -> bool {
        self.active()
            .is_some_and(|it| it.size.may_be_stale() || !it.stale.is_empty())
    }

    /// Returns a thread that has changed the file's attributes, and that may still undo an own call's correction by
    /// applying the reply to that change.
    #[must_use]
    pub fn changer(&self) -> Thread {
        self.active()?.size.changer()
    }

    /// Returns the thread whose append is about to make the kernel's size too large, once it has its reply.
    #[must_use]
    pub fn overshooter(&self) -> Thread {
        self.active()?.size.overshooter()
    }

    /// Shifts the stored timestamps of one timer, so that a model can compare states from different times.
    pub fn rebase(&mut self, timer: Timer, shift: impl Fn(Tick) -> Tick) {
        match (&mut self.0, timer) {
            (Form::Active(file), Timer::Pages) => file.pages.rebase(shift),
            (Form::Active(file), Timer::Size) => file.size.rebase(shift),
            (Form::Resting(file), Timer::Pages) => {
                file.pages.held_until = shift(file.pages.held_until)
            }
            (Form::Resting(_), Timer::Size) => {}
        }
    }
}

impl Step<'_> {
    fn take(&mut self, input: Input<'_>) {
        match input {
            Input::Arrived {
                id,
                thread,
                request,
                seen,
            } => self.arrive(id, thread, request, seen),
            Input::Ready {
                id,
                seen,
                data,
                exposed,
            } => self.ready(id, seen, data, exposed),
            Input::Written {
                id,
                data,
                landed,
                patches,
            } => self.written(id, data, landed, patches),
            Input::Served(id) => self.served(id),
            Input::CaughtUp => self.file.pages.shorten_hold(self.now.time),
            Input::Resized(thread, end) => self.resized(thread, end),
            Input::Abandoned(id) => {
                self.file.pages.abandon(id);
                self.wake_pages();
            }
            Input::Yielded(id) => self.requeue(id),
            Input::Unanswered(size_max) => self.step_size(ToSize::Unanswered(size_max)),
            Input::Closed(access) => self.close(access),
            Input::Synced(thread) => self.file.history.last_page.note_sync(thread),
            Input::Created(seen) => self.created(seen),
            Input::LookedUp(thread, seen) => self.looked_up(thread, seen),
            Input::Changed(thread, seen) => self.changed(thread, seen),
            Input::Evicted => self.step_pages(ToPages::Evicted),
            Input::Granted => self.step_pages(ToPages::Granted),
            Input::Denied => self.step_pages(ToPages::Refused),
            Input::Recalled => self.step_pages(ToPages::Recalled),
            Input::Revoked => {
                self.file.history.is_revoked = self.file.pages.loan() != State::Ex;
                self.file.stale.is_own_change = false;
                self.step_size(ToSize::Revoked);
            }
            Input::PauseChanged | Input::Timer(Timer::Pages) => self.wake_pages(),
            Input::Lost => {
                self.step_pages(ToPages::Lost);
                self.end_record();
            }
            Input::Rejoined => self.file.pages.revive(),
            Input::Dropped(purpose) => self.dropped(purpose),
            Input::Invalidated(purpose, took) => self.invalidated(purpose, took),
            Input::RepairAwaited(id) => self.answer_write(id),
            Input::WriterLeft(_) => {
                self.file.stale.keep_within(self.file.size.bounds());
                self.end_record();
            }
            Input::WriterOverdue(id) => self.stop_awaiting_writer(id, false),
            Input::WriterUnreachable(id) => self.stop_awaiting_writer(id, true),
            Input::SizeUnknown => self.set_placeholder(),
            Input::Raised(size) => self.step_size(ToSize::Raised(size)),
            Input::Probed(size) => self.step_size(ToSize::Probed(size)),
            Input::WriterBlocked => self.note_blocked_writer(),
            Input::CallBlocked => self.step_size(ToSize::Blocked),
            Input::CallEnded(call, end) => self.end_call(call, end),
            Input::Timer(Timer::Size) => self.step_size(ToSize::Timer),
        }
    }
}
