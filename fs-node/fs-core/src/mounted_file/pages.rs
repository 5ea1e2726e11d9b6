//! Connects a mounted file's requests (*jobs*) to the state machine that keeps the kernel's cached pages coherent
//! ([`crate::kernel_cache`]).
//!
//! That state machine decides when a job is served, and when the loan begins and ends. This file queues the jobs there,
//! and acts on its decisions. `mod.rs` defines the terms.

use alloc::vec::Vec;
use core::mem::replace;
use core::ops::Range;

use glock_core::State;

use super::event::{Access, Output, Refusal, Request, Route, Seen, Timer, Zeroing};
use super::last_page::PAGE;
use super::stale_sizes::StaleSizes;
use super::state::{Job, Stage};
use super::step::Step;
use crate::kernel_cache::{self as pages, Input, Kind, Patch, Purpose};
use crate::kernel_size::{self as size, Thread};

impl Step<'_> {
    pub(super) fn arrive(
        &mut self,
        id: u64,
        thread: Thread,
        mut request: Request,
        seen: Option<Seen>,
    ) {
        if let Some(refusal) = self.refusal_of(&request) {
            return self.out.push(Output::Answer(id, Err(refusal)));
        }
        if let Request::Write(write) = &mut request {
            // FUSE does not pass on the flag `RWF_NOAPPEND`. However, a write cannot be an append unless its offset may
            // equal the kernel's cached size.
            write.appends &= self.file.size.may_append_at(write.bytes.start);
        }
        if self.now.zeroing != Zeroing::Never {
            self.watch_last_page(id, thread, &request);
        }
        self.file.add(Job {
            id,
            thread,
            request: request.clone(),
            stage: Stage::Queued,
            is_suspect: false,
            follows: None,
        });
        match request {
            Request::Open(access) => self.open(id, access),
            Request::Read(bytes) => self.queue(id, Kind::Read, bytes),
            Request::Write(write) => {
                let (cached, append) = (write.route == Route::Cached, write.appends);
                self.queue(id, Kind::Write { cached, append }, write.bytes.clone());
                self.continue_append(id, &write);
            }
            Request::WriteBack { bytes, .. } => self.queue(id, Kind::WriteBack, bytes),
            Request::Resize => {
                self.queue(id, Kind::Resize, 0..0);
                // Its thread has the inode lock.
                self.end_record();
            }
            Request::DirectWrite(bytes) | Request::Drop(bytes) => {
                self.file.pages.bypass(id, &bytes);
                self.wake_pages();
            }
            Request::Discard(bytes) => match self.file.pages.discard(self.now.time, id, &bytes) {
                Some(invalidation) => {
                    self.follow_pages(invalidation);
                    self.wake_pages();
                }
                None => self.answer(id, Ok(())),
            },
            Request::Correction(_) | Request::Loan => self.hold_loan(id),
            Request::Size(purpose) => self.ask_for_size(id, purpose, seen),
            Request::Stores if self.file.pages.loan() == State::Ex => {
                self.step_pages(Input::Recalled)
            }
            Request::Stores => self.answer(id, Ok(())),
        }
    }

    fn refusal_of(&self, request: &Request) -> Option<Refusal> {
        match request {
            Request::Size(_) | Request::Stores | Request::Open(Access::Read) => None,
            Request::WriteBack { .. } if self.file.pages.loan() == State::Ex => None,
            _ if self.now.has_stopped => Some(Refusal::Failed),
            Request::WriteBack {
                bytes,
                follows_pause,
            } => self.is_late(bytes, *follows_pause).then_some(Refusal::Late),
            _ => None,
        }
    }

    /// Returns whether a write-back may contain data from before another node had the file's glock. A write-back does
    /// not count as late if a waiting write has filled its pages, because programs can dirty such pages without a loan.
    /// Around a pause, any overlap with the waiting write is enough for this exception.
    fn is_late(&self, bytes: &Range<u64>, follows_pause: bool) -> bool {
        let writes = self.file.jobs.iter().filter_map(Job::write);
        let mut copied = writes
            .filter(|it| it.route == Route::Cached)
            .map(|it| &it.bytes);
        let has_filled = |write: &Range<u64>| {
            write.start <= bytes.start && bytes.end.next_multiple_of(PAGE) <= write.end
                || follows_pause && write.start < bytes.end && bytes.start < write.end
        };
        self.file.history.is_revoked && self.now.is_shared && !copied.any(has_filled)
    }

    fn queue(&mut self, id: u64, kind: Kind, bytes: Range<u64>) {
        let fills = matches!(kind, Kind::Read | Kind::Write { cached: true, .. });
        self.file.history.had_pages |= fills && !bytes.is_empty();
        self.step_pages(Input::Arrived(pages::Request { id, kind, bytes }));
    }

    /// Requests a loan that cannot be recalled until the job with this id has been served.
    fn hold_loan(&mut self, id: u64) {
        self.step_pages(Input::Arrived(pages::Request::keep(id)));
    }

    fn open(&mut self, id: u64, access: Access) {
        if self.file.handles == 0 {
            self.file.history.last_page.note_first_open();
            self.step_size(size::Input::Unused);
        }
        self.file.handles += 1;
        self.file.pages.resume_hold(self.now.time);
        match access {
            Access::Read => self.answer(id, Ok(())),
            _ if self.file.size.has_placeholder() => {
                self.await_size(id, Stage::AwaitsSize, size::Need::Answer);
            }
            Access::Write | Access::Map => self.queue(id, Kind::Open, 0..0),
        }
    }

    /// Continues an open for writing that has waited until the kernel no longer has a placeholder as its size.
    pub(super) fn resume_open(&mut self, id: u64, result: Result<(), Refusal>) {
        self.file.job(id).stage = Stage::Queued;
        match result {
            Ok(()) => self.queue(id, Kind::Open, 0..0),
            Err(_) => {
                self.file.handles -= 1;
                self.answer(id, result);
            }
        }
    }

    pub(super) fn close(&mut self, access: Access) {
        let file = &mut *self.file;
        file.handles = file.handles.saturating_sub(1);
        file.mappers = file.mappers.saturating_sub((access == Access::Map).into());
        if file.handles == 0 {
            file.pages.suspend_hold(self.now.time);
            self.wake_pages();
            self.step_size(size::Input::Unused);
        }
        if access != Access::Read {
            self.step_pages(Input::Closed);
            if !self.file.pages.has_writers() {
                (self.file.raises, self.file.stale) = (None, StaleSizes::default());
                self.end_record();
            }
        }
    }

    pub(super) fn follow_pages(&mut self, output: pages::Output) {
        match output {
            pages::Output::Acquire(state) => self.out.push(Output::Acquire(state)),
            pages::Output::Lend(loan) => self.lend(loan),
            pages::Output::Serve {
                id,
                suspect,
                patches,
            } => self.serve(id, suspect, patches),
            pages::Output::Fail(id) => self.fail(id),
            pages::Output::Answer(id) => match self.file.job(id).stage {
                Stage::Repairing(_) => self.out.push(Output::AwaitRepair(id)),
                _ => self.answer_write(id),
            },
            pages::Output::Invalidate(purpose, pages) => {
                if let Some(stage) = self.stage_of_repaired(purpose)
                    && let Stage::Written(landing) = *stage
                {
                    *stage = Stage::Repairing(landing);
                }
                self.out.push(Output::Invalidate(purpose, pages));
            }
            pages::Output::ArmTimer(at) => self.out.push(Output::ArmTimer(Timer::Pages, at)),
        }
    }

    fn lend(&mut self, loan: State) {
        self.file.passes = 0;
        match loan {
            // The kernel has dropped all pages, including the pages that reads have filled.
            State::Un => self.file.history.has_read = false,
            // No other node has the glock now, so a write-back no longer counts as late.
            State::Ex => self.file.history.is_revoked = false,
            State::Sh | State::Df => {}
        }
        self.out.push(Output::Lend(loan));
        // Only a loan in EX can have dirty pages, and these jobs arrived under one.
        let waiting = self
            .file
            .jobs
            .iter()
            .filter(|job| job.request == Request::Stores);
        for id in Vec::from_iter(waiting.map(|job| job.id)) {
            self.answer(id, Ok(()));
        }
    }

    /// Passes a job to a thread, or completes the job if it only had to wait in the queue.
    fn serve(&mut self, id: u64, is_suspect: bool, patches: Vec<Patch>) {
        let job = self.file.job(id);
        job.is_suspect |= is_suspect;
        if let Stage::Doomed(refusal) = replace(&mut job.stage, Stage::Serving) {
            return self.refuse(id, refusal);
        }
        match job.request.clone() {
            request @ (Request::Open(_) | Request::Loan | Request::Drop(_)) => {
                self.file.mappers += u32::from(request == Request::Open(Access::Map));
                self.step_pages(Input::Served(id));
                return self.answer(id, Ok(()));
            }
            Request::Read(bytes) => self.note_fill(&bytes),
            // The kernel may later raise its cached size to the end of this write, even if another node has truncated
            // the file by then.
            Request::DirectWrite(bytes) => self.step_size(size::Input::DirectBegun(bytes.end)),
            _ => {}
        }
        self.out.push(Output::Serve { id, patches });
    }

    pub(super) fn requeue(&mut self, id: u64) {
        self.file.job(id).stage = Stage::Queued;
        self.file.pages.requeue(self.now.time, id);
        self.wake_pages();
    }

    pub(super) fn served(&mut self, id: u64) {
        let job = self.file.remove(id);
        if let Request::DirectWrite(bytes) = job.request {
            self.step_size(size::Input::DirectEnded(job.thread, bytes.end));
        }
        self.step_pages(Input::Served(id));
    }

    /// Fails a job that was never served.
    fn fail(&mut self, id: u64) {
        let job = self.file.remove(id);
        self.file.end_append(id);
        self.file.handles -= u32::from(matches!(job.request, Request::Open(_)));
        if job.stage == Stage::AwaitsSize {
            let stage = Stage::Withdrawn;
            self.file.add(Job { stage, ..job });
        }
        self.out.push(Output::Answer(id, Err(Refusal::Failed)));
    }

    pub(super) fn dropped(&mut self, purpose: Purpose) {
        self.file.pages.drain(purpose);
        if let Purpose::Repair(id) = purpose {
            self.file.note_dropped(id);
        }
        self.wake_pages();
    }

    pub(super) fn invalidated(&mut self, purpose: Purpose, took: u64) {
        if let Some(stage) = self.stage_of_repaired(purpose)
            && let Stage::Repairing(landing) = *stage
        {
            *stage = Stage::Written(landing);
        }
        if let Purpose::Repair(id) = purpose
            && let Ok(at) = self.file.find(id)
            && matches!(self.file.jobs[at].request, Request::Discard(_))
        {
            self.answer(id, Ok(()));
        }
        if purpose == Purpose::Pass {
            self.file.passes += u32::from(took > 0);
            self.file.pages.back_off(self.file.passes, took);
        }
        self.step_pages(Input::Invalidated(purpose));
    }

    /// Returns the stage of the write that an invalidation repairs, unless that write already has its reply.
    fn stage_of_repaired(&mut self, purpose: Purpose) -> Option<&mut Stage> {
        let Purpose::Repair(id) = purpose else {
            return None;
        };
        let at = self.file.find(id).ok()?;
        Some(&mut self.file.jobs[at].stage)
    }
}
