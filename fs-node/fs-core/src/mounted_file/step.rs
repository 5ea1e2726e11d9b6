//! Runs one step of a mounted file's state machine, and passes events between its inner state machines for the pages
//! and for the size.
//!
//! An output of one inner state machine often causes an input to the other. If that input were handled at once, a rule
//! could be entered while another rule is half done. The outputs are therefore queued here, and each rule runs to
//! completion before the next rule begins. `mod.rs` defines the terms.

use alloc::collections::VecDeque;
use alloc::vec::Vec;

use super::event::{Moment, Output, Refusal};
use super::state::Active;
use crate::{kernel_cache as pages, kernel_size as size};

pub(super) struct Step<'a> {
    pub(super) file: &'a mut Active,
    pub(super) now: &'a Moment,
    pub(super) out: &'a mut Vec<Output>,
    pending: VecDeque<Inner>,
}

enum Inner {
    Pages(pages::Output),
    Size(size::Output),
}

impl<'a> Step<'a> {
    pub(super) const fn new(
        file: &'a mut Active,
        now: &'a Moment,
        out: &'a mut Vec<Output>,
    ) -> Self {
        let pending = VecDeque::new();
        Self {
            file,
            now,
            out,
            pending,
        }
    }

    /// Processes the outputs of the inner state machines until none is left.
    pub(super) fn finish(mut self) {
        while let Some(output) = self.pending.pop_front() {
            match output {
                Inner::Pages(output) => self.follow_pages(output),
                Inner::Size(output) => self.follow_size(output),
            }
        }
        // The state machine for the size must not raise the size while a cached page lacks data past that size. If that
        // state machine is busy, it learns of such pages with its next input, which a timer guarantees. If it is idle,
        // it produces no outputs here.
        if self.file.size.is_idle() {
            self.report_hidden_pages();
        }
        self.await_writer_if_needed();
        self.file.check();
    }

    /// Completes a job, and sends its reply.
    pub(super) fn answer(&mut self, id: u64, result: Result<(), Refusal>) {
        self.file.remove(id);
        self.out.push(Output::Answer(id, result));
    }

    pub(super) fn step_pages(&mut self, input: pages::Input) {
        let mut outputs = Vec::new();
        self.file.pages.set_paused(self.now.is_paused);
        self.file.pages.step(self.now.time, input, &mut outputs);
        self.pending.extend(outputs.into_iter().map(Inner::Pages));
    }

    /// Steps the state machine for the pages, so that it acts on the elapsed time or on a change made through one of
    /// its methods.
    pub(super) fn wake_pages(&mut self) {
        self.step_pages(pages::Input::Timer);
    }

    pub(super) fn step_size(&mut self, input: size::Input) {
        self.report_hidden_pages();
        self.feed_size(input);
    }

    fn report_hidden_pages(&mut self) {
        let is_hidden = self.file.hides_pages();
        if is_hidden != self.file.size.is_hidden() {
            self.feed_size(size::Input::Hidden(is_hidden));
        }
    }

    fn feed_size(&mut self, input: size::Input) {
        let file = &mut *self.file;
        let (bounds, mut outputs) = (file.size.bounds(), Vec::new());
        file.size.step(self.now.time, input, &mut outputs);
        let raises = |it: &size::Output| matches!(*it, size::Output::Raise(to) if to != bounds.1);
        if outputs.iter().any(raises) {
            file.note_raise(bounds);
        }
        self.pending.extend(outputs.into_iter().map(Inner::Size));
    }
}
