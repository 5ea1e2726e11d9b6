//! What the model's kernel does if the daemon corrects its size of the file. `../mod.rs` defines the terms.
//!
//! A notification raises the size. A system call of the daemon on its own mount lowers it, and then *cuts* the cache:
//! it drops the pages behind the new end. Here the kernel applies each answer at once. `../sizes.rs` covers late
//! answers.

use std::mem::take;

use fs_core::kernel_size::Call;
use fs_core::mounted_file::{CallEnd, Input, Request, Timer};
use glock_core::Tick;

use super::jobs::arrival;
use super::{DELAY, Helper, Mount, Step, Task};
use crate::mount::file::File;
use crate::mount::injected_bug::InjectedBug;
use crate::mount::kernel::only_if;
use crate::mount::volume::offset;

impl Mount {
    /// Takes a helper's next step. Returns `None`, with nothing changed, if it is blocked.
    pub(super) fn help(&mut self, now: Tick, at: usize, file: &mut File) -> Option<()> {
        let is_skipped = self.has(InjectedBug::NoCorrection);
        let input = match self.helpers[at] {
            Helper::Raise(size) if is_skipped => Input::Raised(offset(size)),
            Helper::Raise(size) => {
                self.kernel.size = self.kernel.size.max(size);
                self.helpers[at] = Helper::AwaitLastPage(size);
                self.help(now, at, file);
                return Some(());
            }
            Helper::AwaitLastPage(size) => {
                only_if(!self.kernel.pages[(size - 1) / 2].is_locked)?;
                Input::Raised(offset(size))
            }
            Helper::Call(call) => {
                only_if(
                    !self.is_paused && (call == Call::Unlocked || !self.kernel.is_inode_locked),
                )?;
                self.kernel.is_inode_locked |= call == Call::Locked;
                arrival(
                    self.add_job(Task::Correct(call, 0), None),
                    Request::Correction(call),
                )
            }
            Helper::Cut(call, size) => {
                self.kernel.cut(size)?;
                self.end_call(call, CallEnd::Applied)
            }
            Helper::AwaitWriter(id) if self.kernel.is_inode_locked => {
                only_if(self.is_slow && self.machine.awaits_writer(id))?;
                self.feed(now, Input::WriterOverdue(id), file);
                return Some(());
            }
            Helper::AwaitWriter(id) => Input::WriterLeft(id),
        };
        self.helpers.remove(at);
        self.feed(now, input, file);
        Some(())
    }

    /// Applies the answer to the daemon's own call, which is a size or an error. Returns the call's end, if that
    /// follows.
    pub(super) fn apply_correction(
        &mut self,
        call: Call,
        size: Option<usize>,
    ) -> Option<Input<'static>> {
        let is_unstable = self.programs.iter().any(|it| it.resizes(self.kernel.size));
        let end = match size.filter(|_| !is_unstable) {
            _ if self.is_lost => CallEnd::Failed,
            None => CallEnd::Discarded,
            Some(size) if size == self.kernel.size || self.has(InjectedBug::NoCorrection) => {
                CallEnd::Applied
            }
            Some(size) => {
                self.kernel.size = size;
                self.helpers.push(Helper::Cut(call, size));
                return None;
            }
        };
        Some(self.end_call(call, end))
    }

    fn end_call(&mut self, call: Call, end: CallEnd) -> Input<'static> {
        self.kernel.is_inode_locked &= call != Call::Locked;
        Input::CallEnded(call, end)
    }

    /// Lets the next of the two long delays of a correction pass, if nothing else can happen on this node. The daemon
    /// repeats its unlocked call during the second one, which outlasts every timer for pages.
    pub(super) fn pass_delay(&mut self, now: Tick, file: &mut File) -> Option<()> {
        only_if(self.steps().into_iter().all(|step| match step {
            Step::Delay => true,
            Step::Help(at) if self.helpers[usize::from(at)] == Helper::Call(Call::Unlocked) => true,
            _ => self.clone().step(now, step, &mut file.clone()).is_none(),
        }))?;
        let (mut aged, earliest) = (self.machine.clone(), self.timer.map_or(0, |_| DELAY));
        aged.edit().rebase(Timer::Size, |at| {
            at.min(Tick(at.0.saturating_sub(DELAY).max(earliest)))
        });
        only_if(*aged != *self.machine)?;
        aged.seal();
        self.machine = aged;
        self.feed(now, Input::CallBlocked, file);
        Some(())
    }

    /// Ends a step of the model. The timer for the size is so short that it fires each time.
    pub(super) fn settle(&mut self, now: Tick, file: &mut File) {
        if take(&mut self.awaits_size) {
            self.feed(now, Input::Timer(Timer::Size), file);
        }
    }
}
