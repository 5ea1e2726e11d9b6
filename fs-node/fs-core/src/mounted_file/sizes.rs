//! Connects a mounted file's requests to the state machine that corrects the kernel's cached size.
//!
//! A request must not run while the kernel has a stale size, so it waits here. [`crate::kernel_size`] decides when the
//! request may proceed, and when the daemon replies to a system call that it has made on its own mount to correct the
//! size. This file acts on those decisions. `mod.rs` defines the terms.

use alloc::vec::Vec;
use core::mem::take;

use super::event::{CallEnd, Output, Refusal, Request, Seen, Timer, Use};
use super::state::{Job, Stage};
use super::step::Step;
use crate::kernel_size::{self as size, Attributes, Call, Input, Need, Outcome, Thread, Verdict};

/// The id for a size correction that no job has requested ([`Step::lower_size`]).
const FILE: u64 = u64::MAX;

impl Step<'_> {
    pub(super) fn see(&mut self, seen: Option<Seen>) {
        let Some(seen) = seen else { return };
        self.note_stale_size(seen.attributes.size);
        self.step_size(Input::Seen(seen.attributes));
        if seen.is_first {
            self.step_size(Input::Assumed);
        }
    }

    /// Remembers the kernel's cached size if `size`, which the volume has, shows that another node has resized the file.
    fn note_stale_size(&mut self, size: u64) {
        let file = &mut *self.file;
        let (known, cached) = (file.size.rest().file.size, file.size.bounds().1);
        // This node's own direct writes change the size unseen too, but the upper bound includes them.
        let is_resized = !file.size.is_current() && (size > cached || size < known);
        if !take(&mut file.stale.is_own_change) && is_resized && file.pages.has_writers() {
            file.stale.add(cached);
        }
    }

    pub(super) fn created(&mut self, seen: Seen) {
        if seen.is_first {
            self.see(Some(seen));
            // Another node may have changed the new inode already.
            self.step_size(Input::Revoked);
        }
    }

    /// Makes the kernel discard the attributes in a lookup's reply, unless they match its cached size and permissions.
    pub(super) fn looked_up(&mut self, thread: Thread, seen: Seen) {
        self.see(Some(seen));
        self.step_size(Input::Heard(thread));
        if !self.file.size.is_exact() {
            self.out.push(Output::DropAttributes);
        }
        self.step_size(Input::Offered);
    }

    pub(super) fn changed(&mut self, thread: Thread, seen: Seen) {
        self.step_size(Input::Locked);
        self.see(Some(seen));
        self.step_size(Input::Imposed(thread));
    }

    pub(super) fn resized(&mut self, thread: Thread, end: Option<u64>) {
        // A failed resize may have changed the size, so the daemon has to read it again.
        if end.is_none() {
            self.file.stale.is_own_change = self.file.pages.has_writers();
            self.step_size(Input::Revoked);
        }
        let end = end.unwrap_or(0);
        self.step_size(Input::Changed {
            thread,
            kernel_start: end,
            kernel_end: end,
            file_end: end,
        });
    }

    pub(super) fn ask_for_size(&mut self, id: u64, purpose: Use, seen: Option<Seen>) {
        if matches!(purpose, Use::Read | Use::Repetition) {
            self.see(seen);
            return self.await_size(id, Stage::AwaitsSize, Need::Pages);
        }
        let thread = self.file.job(id).thread;
        self.step_size(Input::Heard(thread));
        self.see(seen);
        let verdict = self.file.size.verdict(self.now.time, thread, Need::Answer);
        if purpose == Use::Attributes && verdict.is_some() {
            self.file.remove(id);
            return self.out.push(Output::Proceed);
        }
        self.await_size(id, Stage::AwaitsSize, Need::Answer);
    }

    pub(super) fn await_size(&mut self, id: u64, stage: Stage, need: Need) {
        let job = self.file.job(id);
        job.stage = stage;
        let wait = Input::Wait(id, job.thread, need);
        self.step_size(wait);
    }

    /// Starts to correct a cached size that is too large, before any request needs the correction.
    pub(super) fn lower_size(&mut self) {
        self.step_size(Input::Wait(FILE, None, Need::Answer));
    }

    /// Replaces the cached size with a placeholder (`kernel_size/placeholder.rs`), if the file's handles allow that.
    pub(super) fn set_placeholder(&mut self) {
        if self.file.needs_placeholder() && !self.file.size.is_raising() {
            let mut outputs = Vec::new();
            self.file.size.set_placeholder(&mut outputs);
            outputs.into_iter().for_each(|it| self.follow_size(it));
        }
    }

    pub(super) fn follow_size(&mut self, output: size::Output) {
        match output {
            size::Output::Release(FILE, _) => {}
            size::Output::Release(id, verdict) => self.release(id, result_of(verdict)),
            size::Output::Answer(call) => self.answer_call(call, Ok(())),
            size::Output::Refuse(call) => self.answer_call(call, Err(Refusal::Retry)),
            size::Output::Raise(size) => self.out.push(Output::Raise(size)),
            size::Output::Start(call) => self.out.push(Output::Call(call)),
            size::Output::Probe => self.out.push(Output::Probe),
            size::Output::ArmTimer(at) => self.out.push(Output::ArmTimer(Timer::Size, at)),
        }
    }

    /// Continues a job that has waited for the size.
    fn release(&mut self, id: u64, result: Result<(), Refusal>) {
        let is_unused = self.file.handles == 0;
        let job = self.file.job(id);
        match (&job.stage, &job.request) {
            (Stage::Withdrawn, _) => drop(self.file.remove(id)),
            (&Stage::AwaitsRaise(ends), _) => self.answer_append(id, ends),
            // The file lock is already granted, and a read does not need the size. So a failed correction is reported
            // only by later system calls.
            (Stage::AwaitsCuts, _) | (_, Request::Size(Use::Read)) => self.answer(id, Ok(())),
            (_, Request::Size(Use::Repetition)) => {
                self.file.stale.keep_within(self.file.size.bounds());
                self.answer(id, Ok(()));
            }
            (_, Request::Size(Use::Lock)) => {
                // Writes under this lock have the right size, and must not be refused because of an earlier size.
                if self.file.jobs.iter().all(|job| job.write().is_none()) {
                    self.file.stale.keep_within(self.file.size.bounds());
                }
                self.await_size(id, Stage::AwaitsCuts, Need::Grant);
            }
            (_, Request::Size(Use::Open)) => self.answer(id, result),
            (_, Request::Open(_)) => self.resume_open(id, result),
            // With no open handle, there is no write whose data a truncation of the page cache could zero. So this
            // reply itself may set the size.
            (_, Request::Size(Use::Attributes))
                if result == Err(Refusal::Unreachable) && is_unused =>
            {
                self.step_size(Input::Assumed);
                self.answer(id, Ok(()));
            }
            // The attributes may be outdated by now, so the program gets them but the kernel must not cache them.
            (_, Request::Size(Use::Attributes)) => {
                self.out.push(Output::DropAttributes);
                self.answer(id, result);
            }
            _ => {
                job.stage = result.err().map_or(Stage::Queued, Stage::Doomed);
                self.file.pages.resume(id);
                self.wake_pages();
            }
        }
    }

    /// Records the attributes with which the daemon can reply to its own call.
    pub(super) fn offer_correction(&mut self, id: u64, call: Call, seen: Seen) {
        self.see(Some(seen));
        self.file.job(id).stage = Stage::Asked(seen.attributes);
        self.step_size(Input::Asked(call));
    }

    fn answer_call(&mut self, call: Call, result: Result<(), Refusal>) {
        for job in &mut self.file.jobs {
            if let Stage::Asked(attributes) = job.stage
                && job.request == Request::Correction(call)
            {
                job.stage = Stage::Answered(attributes);
                self.out.push(Output::Answer(job.id, result));
            }
        }
    }

    pub(super) fn end_call(&mut self, call: Call, end: CallEnd) {
        // An own call ends without a reply if the FUSE connection breaks.
        self.answer_call(call, Err(Refusal::Failed));
        let sent = |job: &Job| match job.stage {
            Stage::Answered(sent) if job.request == Request::Correction(call) => {
                Some((job.id, sent))
            }
            _ => None,
        };
        let answers = Vec::from_iter(self.file.jobs.iter().filter_map(sent));
        let outcome = outcome_of(end, answers.last().map(|it| it.1));
        self.step_size(Input::Ended(call, outcome));
        answers.into_iter().for_each(|(id, _)| self.served(id));
    }
}

/// Decides whether the kernel has applied the attributes that were `sent`. The system call's result does not show that,
/// because some kernels return their cached size when they discard a reply.
fn outcome_of(end: CallEnd, sent: Option<Attributes>) -> Outcome {
    match (end, sent) {
        (CallEnd::Applied, _) => Outcome::Applied,
        (CallEnd::Failed, _) => Outcome::Failed,
        (CallEnd::Cached { size, mode, ids }, Some(sent))
            if size == sent.size
                && mode & 0o7777 == sent.rights[0] & 0o7777
                && ids[0].is_none_or(|user| user == sent.rights[1])
                && ids[1].is_none_or(|group| group == sent.rights[2]) =>
        {
            Outcome::Applied
        }
        _ => Outcome::Discarded,
    }
}

pub(super) const fn result_of(verdict: Verdict) -> Result<(), Refusal> {
    match verdict {
        Verdict::Go => Ok(()),
        Verdict::Retry => Err(Refusal::Retry),
        Verdict::Unreachable => Err(Refusal::Unreachable),
    }
}
