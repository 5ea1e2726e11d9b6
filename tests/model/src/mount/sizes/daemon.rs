//! Models the FUSE daemons of two nodes that share a file, to check that neither kernel uses a stale `i_size`. Each
//! daemon runs the real state machine `KernelSize` (the *machine*). A `Sabotage` adds a deliberate bug.
//!
//! If another node has changed the size, requests wait (are *parked*) while the daemon corrects its kernel's `i_size`.
//! The daemon *raises* a size that is too small with a FUSE notification. To lower a size, it makes a system call on
//! its own mount (a [`Call`]), with or without the kernel's lock on the file, and answers the resulting request with
//! the true size. The kernel then *cuts* the page: it zeroes the part beyond the size. The cut can block, so the daemon
//! also reads `i_size` directly (a *probe*) to learn whether the correction has taken effect.
//!
//! An append always lands at the file's true end. It is *misplaced* if the kernel assumed another offset. The kernel's
//! page then has the bytes in the wrong place, so the daemon drops the page (a *repair*) before it answers.
//!
//! This file and `../sizes.rs` import each other, because one state, `Pair`, holds both nodes' kernels and daemons.

use std::mem::take;

use fs_core::kernel_size::{Call, Input, Need, Outcome, Output, Verdict};
use glock_core::{State, Tick};

use super::{HELPERS, NOW, Page, Pair, Sabotage, Step, Thread, Work, seen};
use crate::master::Masters;
use crate::mount::faults::Fault;
use crate::mount::kernel::only_if;

/// How many threads each daemon has for requests.
const POOL: usize = 2;

/// The indices of the daemon's threads that raise and probe the kernel's size. Threads 0 and 1 each make a [`Call`].
const RAISER: usize = 2;
const PROBER: usize = 3;

/// The request id for a wait that belongs to no request, and only makes the machine correct the size.
const NOBODY: u64 = u64::MAX;

impl Pair {
    pub(super) fn step_machine(&mut self, node: usize, input: Input) {
        let mut outputs = Vec::new();
        self.machines[node].edit().step(NOW, input, &mut outputs);
        self.machines[node].seal();
        for output in outputs {
            self.act_on(node, output);
        }
    }

    /// Carries out an output of the machine, mostly by queueing steps for one of the daemon's threads.
    fn act_on(&mut self, node: usize, output: Output) {
        let helper = |index: usize| node * HELPERS + index;
        match output {
            Output::Raise(size) => {
                // An earlier notification may still wait for the page.
                let steps = [Step::Raise(size as u8), Step::Raised(size as u8)];
                self.then(helper(RAISER), &steps);
            }
            Output::Start(Call::Unlocked) if self.sabotage == Some(Sabotage::OnlyLocked) => {}
            Output::Start(call) => {
                self.then(helper(call as usize), &[Step::Send(Work::Own(call))]);
                if call == Call::Locked {
                    self.then(helper(call as usize), &[Step::LockFile(false)]);
                }
            }
            Output::Answer(call) | Output::Refuse(call) => {
                let id = helper(call as usize);
                let Some(Step::Parked(_, size)) = self.threads[id].steps.pop() else {
                    panic!("only a call that has asked is answered");
                };
                let end = |outcome| Step::End(call, outcome);
                let steps = match call {
                    Call::Locked if output == Output::Refuse(call) => {
                        vec![Step::Unlock, end(Outcome::Discarded)]
                    }
                    _ if output == Output::Refuse(call) => vec![end(Outcome::Discarded)],
                    Call::Locked => {
                        // Linux 7.3 zeroes the old last page if this answer raises the size.
                        self.require(self.nodes[node].size >= size, Fault::ZeroedWrite);
                        vec![Step::Impose(size), Step::Unlock, end(Outcome::Applied)]
                    }
                    Call::Unlocked => vec![Step::Apply(size, false), Step::Verify(size)],
                };
                self.then(id, &steps);
            }
            Output::Probe => self.then(helper(PROBER), &[Step::Probe]),
            Output::Release(NOBODY, _) => {}
            Output::Release(id, verdict) => self.release(id as usize, verdict),
            Output::ArmTimer(_) => self.nodes[node].is_armed = true,
        }
    }

    /// Resumes a parked request: answers it, serves it again, or refuses it.
    fn release(&mut self, id: usize, verdict: Verdict) {
        let (node, step) = (self.threads[id].node, self.threads[id].steps.pop());
        self.threads[id].has_thread = false;
        match (step, verdict) {
            (Some(Step::Parked(Work::Getattr, _)), _) => self.touch(node, self.nodes[node].size),
            (Some(Step::Parked(Work::Lock, _)), _) => {}
            (Some(Step::Parked(Work::AnswerAppend(end), _)), _) => self.answer_append(id, end),
            (Some(Step::Parked(work, _)), Verdict::Go) => self.then(id, &[Step::Take(work)]),
            (Some(Step::Parked(work, _)), _) => self.refuse(id, work),
            _ => panic!("only a waiting request is released"),
        }
    }

    /// Fails a change, which its program then repeats.
    fn refuse(&mut self, id: usize, work: Work) {
        self.threads[id].keeps = false;
        self.nodes[self.threads[id].node].is_zeroed = false;
        let steps = match work {
            Work::Write { at, is_record } => {
                vec![Step::EndWrite(0), Step::BeginWrite { at, is_record }]
            }
            Work::Append(_) => {
                let node = self.threads[id].node;
                let is_cached = !self.nodes[node].is_appending_uncached;
                self.step_machine(node, Input::Hidden(false));
                vec![Step::EndWrite(0), Step::BeginAppend { is_cached }]
            }
            _ => vec![Step::Unlock, Step::LockFile(true), Step::Send(work)],
        };
        self.then(id, &steps);
    }

    /// Returns whether a request can proceed now. Otherwise parks or refuses it.
    fn may_go(&mut self, id: usize, work: Work, need: Need) -> bool {
        let (node, thread) = (self.threads[id].node, self.has_ids.then_some(id as u32));
        match (
            self.machines[node].verdict(NOW, thread, need),
            self.sabotage,
        ) {
            (_, Some(Sabotage::OnlyAnswers)) | (Some(_), Some(Sabotage::TrustsWrites)) => true,
            (Some(Verdict::Go), _) => true,
            (Some(_), _) => {
                self.refuse(id, work);
                false
            }
            (None, sabotage) => {
                self.threads[id].has_thread = sabotage == Some(Sabotage::WaitsOnThreads);
                self.threads[id].keeps = need != Need::Answer;
                self.then(id, &[Step::Parked(work, self.size)]);
                self.step_machine(node, Input::Wait(id as u64, thread, need));
                false
            }
        }
    }

    /// Does the work for which a thread has got the file's cluster lock.
    fn serve(&mut self, id: usize, work: Work) {
        let (node, size, thread) = (
            self.threads[id].node,
            self.size,
            self.has_ids.then_some(id as u32),
        );
        match work {
            Work::Getattr | Work::Lock => self.step_machine(node, Input::Heard(thread)),
            Work::Write { .. } | Work::Append(_) | Work::Resize(_) | Work::Touch => {
                self.step_machine(node, Input::Locked)
            }
            Work::WriteDirect(at) => return self.write_direct(id, at),
            Work::Fill | Work::Own(_) | Work::AnswerAppend(_) => {}
        }
        if matches!(work, Work::Getattr | Work::Touch | Work::Own(_))
            || !self.machines[node].is_current()
        {
            self.step_machine(node, seen(size));
        }
        match work {
            Work::Getattr if self.may_go(id, work, Need::Answer) => {
                let may_cache = self.sabotage != Some(Sabotage::OnlyAnswers);
                self.nodes[node].has_shown |= may_cache;
                self.then(id, &[Step::Apply(size, may_cache)]);
            }
            Work::Lock => _ = self.may_go(id, work, Need::Answer),
            Work::Fill if self.may_go(id, work, Need::Pages) => self.nodes[node].page = Page::Valid,
            Work::Write { at, is_record } => {
                let (end, has_zeros) = ((at + 1).into(), self.nodes[node].is_zeroed);
                if self.may_go(id, work, Need::Write { end, has_zeros }) {
                    self.require(!has_zeros, Fault::ZeroedWrite);
                    self.require(!is_record || at >= size, Fault::Overwritten);
                    self.resize(id, size.max(at + 1));
                    self.change(id, &[], [end; 2]);
                    self.then(id, &[Step::EndWrite(at + 1)]);
                }
            }
            Work::Append(at) => self.append(id, at),
            Work::Resize(size) if self.may_go(id, work, Need::Change) => {
                self.resize(id, size);
                self.change(id, &[seen(size), Input::Imposed(thread)], [0; 2]);
                self.then(id, &[Step::Impose(size)]);
            }
            Work::Touch => {
                self.step_machine(node, Input::Imposed(thread));
                self.then(id, &[Step::Impose(size)]);
            }
            Work::Own(call) => {
                self.threads[id].keeps = true;
                self.then(id, &[Step::Parked(work, size)]);
                self.step_machine(node, Input::Asked(call));
            }
            _ => {}
        }
    }

    /// Reports a change of the file to the machine, with `inputs` between its start and its end. `kernel_end` is where
    /// the kernel believes that a write ended, and `file_end` is where it did. Both are 0 for a truncation.
    fn change(&mut self, id: usize, inputs: &[Input], [kernel_end, file_end]: [u64; 2]) {
        let changed = Input::Changed {
            thread: self.has_ids.then_some(id as u32),
            kernel_end,
            file_end,
        };
        for &input in [Input::Changing].iter().chain(inputs).chain([&changed]) {
            self.step_machine(self.threads[id].node, input);
        }
    }

    /// Serves an append that the kernel has placed at `at`. It lands at the end of the file.
    fn append(&mut self, id: usize, at: u8) {
        let node = self.threads[id].node;
        let (end, has_zeros) = ((at + 1).into(), self.nodes[node].is_zeroed);
        let need = match self.nodes[node].is_appending_uncached {
            true => self.machines[node].cuts().map(|_| Need::Change),
            false => Some(Need::Write { end, has_zeros }),
        };
        if need.is_some_and(|need| !self.may_go(id, Work::Append(at), need)) {
            return;
        }
        self.require(!has_zeros, Fault::ZeroedWrite);
        self.resize(id, self.size + 1);
        self.change(id, &[], [end, self.size.into()]);
        if self.sabotage == Some(Sabotage::ForgetsAppend) {
            self.step_machine(node, Input::Overshot);
        }
        if at + 1 == self.size {
            self.step_machine(node, Input::Hidden(false));
            self.then(id, &[Step::EndWrite(at + 1)]);
        } else {
            self.threads[id].keeps = true;
            self.then(id, &[Step::Repaired(at + 1)]);
        }
    }

    /// Parks a misplaced append until the kernel's size is large enough. Starts a correction if the append's end is
    /// beyond the file's.
    fn end_repair(&mut self, id: usize, end: u8) {
        let (node, thread) = (self.threads[id].node, self.has_ids.then_some(id as u32));
        self.threads[id].keeps = false;
        self.then(id, &[Step::Parked(Work::AnswerAppend(end), self.size)]);
        self.step_machine(node, Input::Hidden(false));
        self.step_machine(node, Input::Wait(id as u64, thread, Need::Change));
        if end > self.size {
            self.step_machine(node, Input::Wait(NOBODY, None, Need::Answer));
        }
    }

    fn answer_append(&mut self, id: usize, end: u8) {
        self.then(id, &[Step::EndWrite(end)]);
        self.step_machine(self.threads[id].node, Input::Overshot);
    }

    fn write_direct(&mut self, id: usize, at: u8) {
        self.resize(id, self.size.max(at + 1));
        // Bit `n` of `allowed` lets a thread's running system call see size `n`. If the call may see a size below this
        // write's end, allow that end too. Another write may have extended the file further already, but the two writes
        // overlap in time, so this one may count as the earlier.
        for thread in &mut self.threads {
            thread.allowed |= u8::from(thread.allowed % (2 << at) != 0) << (at + 1);
        }
    }

    /// Takes a step that neither acquires nor releases the cluster lock. Returns `None` if the step is blocked.
    pub(super) fn advance_by(&mut self, id: usize, step: Step) -> Option<()> {
        let (node, here) = (self.threads[id].node, self.nodes[self.threads[id].node]);
        match step {
            Step::Send(work) => {
                self.threads[id].is_current =
                    matches!(work, Work::Getattr | Work::Own(Call::Unlocked));
                self.then(id, &[Step::Take(work)]);
            }
            Step::Parked(..) => return None,
            // The repair waits for a read's page. Only a cached write is answered without it, after a while.
            Step::Repaired(_) if here.is_appending_uncached && here.page == Page::Locked => {
                return None;
            }
            Step::Repaired(end) => self.end_repair(id, end),
            Step::Landed(end) => {
                self.step_machine(node, Input::DirectEnded(None, end.into()));
                if self.sabotage != Some(Sabotage::KeepsAttributes) {
                    self.touch(node, here.size);
                }
            }
            Step::Raise(size) if here.size < size => self.touch(node, size),
            Step::Raise(_) => {}
            Step::Raised(size) => {
                only_if(here.page != Page::Locked)?;
                self.step_machine(node, Input::Raised(size.into()));
            }
            Step::Probe => self.then(id, &[Step::Probed(here.size)]),
            Step::Probed(size) => self.step_machine(node, Input::Probed(Some(size.into()))),
            Step::Verify(size) => {
                let outcome =
                    [Outcome::Discarded, Outcome::Applied][usize::from(here.size == size)];
                self.then(id, &[Step::End(Call::Unlocked, outcome)]);
            }
            Step::End(call, outcome) => {
                self.threads[id].keeps = false;
                self.step_machine(node, Input::Ended(call, outcome));
            }
            _ => self.step_call(id, step)?,
        }
        Some(())
    }

    /// Takes a thread's next step. While any request of the node has `keeps` set, the node keeps the cluster lock in EX
    /// (it *lends* it), so that the other node cannot change the size during that request's wait.
    pub(super) fn advance(&mut self, masters: &Masters, id: usize) -> Option<()> {
        let node = self.threads[id].node;
        let is_kept = |pair: &Self| pair.threads.iter().any(|it| it.node == node && it.keeps);
        let was_kept = is_kept(self);
        match self.threads[id].steps.pop()? {
            Step::Take(work) => {
                let is_pooled = matches!(work, Work::Getattr | Work::Lock | Work::Touch)
                    || matches!(work, Work::Own(_))
                        && self.sabotage == Some(Sabotage::WaitsOnThreads);
                let taken = self
                    .threads
                    .iter()
                    .filter(|it| it.node == node && it.has_thread);
                only_if(!is_pooled || taken.count() < POOL)?;
                self.threads[id].has_thread = is_pooled;
                match work {
                    Work::Write { .. } => self.nodes[node].written = None,
                    Work::Append(at) => {
                        self.nodes[node].written = None;
                        let is_append = self.machines[node].may_append_at(at.into());
                        self.require(is_append, Fault::Overwritten);
                        self.step_machine(node, Input::Hidden(true));
                    }
                    Work::WriteDirect(at) => {
                        let is_told = self.sabotage != Some(Sabotage::LateExtension);
                        let end = u64::from(is_told) * u64::from(at + 1);
                        self.step_machine(node, Input::DirectBegun(end));
                    }
                    _ => {}
                }
                let only_looks = matches!(work, Work::Getattr | Work::Lock);
                let state = if only_looks { State::Sh } else { State::Ex };
                self.lock.hold(masters, node, id, state);
                self.then(id, &[Step::Serve(work)]);
                // Only for a write does it matter if a cut comes between reading the request and serving it.
                if self.lock.is_held_by(id) && !matches!(work, Work::Write { .. } | Work::Append(_))
                {
                    return self.advance(masters, id);
                }
            }
            Step::Serve(work) => {
                only_if(self.lock.is_held_by(id))?;
                (self.threads[id].has_thread, self.threads[id].keeps) = (false, false);
                self.serve(id, work);
                if is_kept(self) && !was_kept {
                    self.lock.lend(masters, node, State::Ex);
                }
                self.lock.release(masters, node, id);
            }
            step => self.advance_by(id, step)?,
        }
        if was_kept && !is_kept(self) {
            self.lock.lend(masters, node, State::Un);
        }
        Some(())
    }

    /// Gives up the cluster lock, after dropping the page and any attributes that the kernel may have cached.
    pub(super) fn invalidate(&mut self, masters: &Masters, node: usize) {
        self.step_machine(node, Input::Revoked);
        let here = &mut self.nodes[node];
        let had_page = here.page == Page::Valid;
        if had_page {
            here.page = Page::Absent;
        }
        if take(&mut here.has_shown) || had_page {
            self.touch(node, self.nodes[node].size);
        }
        self.lock.end_invalidation(masters, node);
    }

    /// Tells the machine that the unlocked call's cut waits for the page. Returns `None` if it does not.
    pub(super) fn notice_blocked_cut(&mut self, node: usize) -> Option<()> {
        let steps = &self.threads[node * HELPERS + Call::Unlocked as usize].steps;
        only_if(
            matches!(steps.last(), Some(Step::Cut(_))) && self.nodes[node].page == Page::Locked,
        )?;
        only_if(self.sabotage != Some(Sabotage::IgnoresBlockedCut))?;
        self.step_machine(node, Input::Blocked);
        Some(())
    }

    /// Lets time pass. The model's clock stands still, so this moves the start of the machine's wait back to `since`.
    /// Returns `None` if that changes nothing. Unless the scene has `starves_changes`, time also does not pass while a
    /// program has yet to apply the answer to its own change.
    pub(super) fn wait(&mut self, node: usize, since: Tick) -> Option<()> {
        let sets_size = |it: &Thread| {
            let step = it.steps.last().filter(|_| it.node == node);
            matches!(step, Some(Step::Impose(_) | Step::EndWrite(1..)))
        };
        let mut programs = self.threads[2 * HELPERS..].iter();
        only_if(self.starves_changes || !programs.any(sets_size))?;
        let before = self.machines[node].clone();
        self.machines[node].edit().rebase(|at| at.min(since));
        self.machines[node].seal();
        only_if(self.machines[node] != before)
    }
}
