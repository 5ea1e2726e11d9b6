//! Models the threads of two FUSE daemons that share a file, to check that neither kernel uses a stale `i_size`. They
//! carry out the outputs of the real `MountedFile` (the *machine*), and decide nothing but a deliberate bug
//! (`InjectedBug`).
//!
//! If another node has changed the size, requests wait (are *parked*) while the daemon corrects its kernel's `i_size`.
//! The daemon *raises* a size that is too small with a FUSE notification. To lower a size, it makes a system call on
//! its own mount (a [`Call`]), with or without the kernel's lock on the file, and answers the resulting request with
//! the true size. The kernel then *cuts* the page: it zeroes the part beyond the size. The cut can block, so the daemon
//! also reads `i_size` directly (a *probe*) to learn whether the correction has taken effect.
//!
//! An append always lands at the file's true end. It is *misplaced* if the kernel assumed another offset. The kernel's
//! page then has the bytes in the wrong place, so the daemon drops the page (a *repair*) before it answers.

use std::mem::take;
use std::ops::Range;

use fs_core::kernel_cache::{Purpose, Timing};
use fs_core::kernel_size::{Attributes, Call};
use fs_core::limits::PAGE_BYTES;
use fs_core::mounted_file::{
    Access, CallEnd, Contents, Exposed, Input, Moment, Output, Plan, Refusal, Request, Route, Seen,
    Timer, Use, Write, Zeroing,
};
use glock_core::{HolderFlags, HolderId, State, Tick};

use super::{HELPERS, InjectedBug, NOW, Node, Page, Pair, Step, TIMING, Thread, Work};
use crate::master::Masters;
use crate::mount::faults::Fault;
use crate::mount::kernel::only_if;
use crate::mount::{lock, memo};

/// How many threads each daemon has for requests.
const POOL: usize = 2;

/// The indices of the daemon's threads that raise and probe the kernel's size. Threads 0 and 1 each make a [`Call`].
const RAISER: usize = 2;
const PROBER: usize = 3;

/// The number of the glock's holder for node 0's loan. Node 1's follows, and lower numbers are threads.
const LENDER: usize = 14;
/// A job's id is its thread's number, plus a multiple of this.
const THREADS_MAX: usize = 16;

const MOMENT: Moment = Moment {
    time: NOW,
    page_timing: Timing {
        hold: 0,
        stall: 0,
        stall_max: 0,
        settle: 0,
        repair: 0,
        append: 0,
    },
    size_timing: TIMING,
    is_shared: true,
    is_paused: false,
    has_stopped: false,
    zeroing: Zeroing::Never,
};

/// A stored file of this many bytes, whose contents do not matter.
struct Blank(u64);

impl Contents for Blank {
    type Error = ();
    const TORN: () = ();

    fn size(&mut self) -> Result<u64, ()> {
        Ok(self.0)
    }

    fn read(&mut self, _: Range<u64>) -> Result<Vec<u8>, ()> {
        Ok(Vec::new())
    }

    fn write(&mut self, offset: Option<u64>, data: &[u8]) -> Result<Range<u64>, ()> {
        let start = offset.unwrap_or(self.0);
        Ok(start..start + data.len() as u64)
    }
}

impl Pair {
    fn has(&self, injected_bug: InjectedBug) -> bool {
        self.injected_bug == Some(injected_bug)
    }

    fn bytes(&self, cells: u8) -> u64 {
        let cell = if self.has_whole_pages { PAGE_BYTES } else { 1 };
        u64::from(cells) * cell as u64
    }

    fn cells(&self, bytes: u64) -> u8 {
        (bytes / self.bytes(1)) as u8
    }

    fn seen(&self) -> Seen {
        let (size, rights) = (self.bytes(self.size), [0; 3]);
        Seen {
            attributes: Attributes { size, rights },
            is_first: self.has(InjectedBug::OnlyAnswers),
        }
    }

    fn seen_if_outdated(&self, node: usize) -> Option<Seen> {
        (!self.machines[node].is_current()).then(|| self.seen())
    }

    /// Brings both machines to where the file is open for writing, and the glock has gone since.
    pub(super) fn open(&mut self) {
        let created = Input::Created(Seen {
            is_first: true,
            ..self.seen()
        });
        let open = Input::Arrived {
            id: 0,
            thread: None,
            request: Request::Open(Access::Write),
            seen: None,
        };
        for input in [
            created,
            open,
            Input::Granted,
            Input::Recalled,
            Input::Revoked,
        ] {
            self.machines[0] = memo::step(&self.machines[0], &MOMENT, NOW, &input).machine;
        }
        self.machines[1] = self.machines[0].clone();
    }

    /// Steps a machine, and carries out its outputs. Returns the one that is for the job of `input`, if there is one.
    pub(super) fn step_machine(&mut self, node: usize, input: Input<'_>) -> Option<Output> {
        let (stepped, mut work) = (memo::step(&self.machines[node], &MOMENT, NOW, &input), None);
        self.machines[node] = stepped.machine;
        self.nodes[node].since = stepped.since.0 as u8;
        for output in stepped.outputs {
            match output {
                Output::Proceed | Output::Apply(_) => work = Some(output),
                output => self.carry_out(node, output),
            }
        }
        work
    }

    /// Carries out an output of the machine, mostly by queueing steps for one of the daemon's threads.
    fn carry_out(&mut self, node: usize, output: Output) {
        let helper = |index: usize| node * HELPERS + index;
        let thread_of = |job: u64| job as usize % THREADS_MAX;
        match output {
            Output::Serve { id, .. } => {
                let step = match self.unpark(thread_of(id)).0 {
                    work @ Work::WriteDirect(_) => Step::Hold(work),
                    work => Step::Serve(work),
                };
                self.then(thread_of(id), &[step]);
            }
            Output::Answer(id, result) => self.answer(thread_of(id), result),
            Output::Acquire(state) => {
                let holder = HolderId((LENDER + node) as u64);
                self.calls
                    .push((node, lock::Call::Hold(holder, state, HolderFlags::empty())));
            }
            Output::Lend(state) => self.calls.push((node, lock::Call::Lend(state))),
            Output::Invalidate(purpose, _) => self.invalidations.push((node, purpose)),
            Output::AwaitRepair(id) => self.then(thread_of(id), &[Step::AwaitRepair]),
            Output::DropAttributes => self.touch(node, self.nodes[node].size),
            Output::Raise(size) => {
                // An earlier notification may still wait for the page.
                let size = self.cells(size);
                self.then(helper(RAISER), &[Step::Raise(size), Step::Raised(size)]);
            }
            Output::Call(Call::Unlocked) if self.has(InjectedBug::OnlyLocked) => {}
            Output::Call(call) => {
                self.then(helper(call as usize), &[Step::Send(Work::Own(call))]);
                if call == Call::Locked {
                    self.then(helper(call as usize), &[Step::LockFile(false)]);
                }
            }
            Output::Probe => self.then(helper(PROBER), &[Step::Probe]),
            Output::ArmTimer(Timer::Size, _) => self.nodes[node].is_armed = true,
            Output::AwaitWriter(_) => self.nodes[node].awaits_writer = true,
            _ => unreachable!("the rules for pages have no delays"),
        }
    }

    /// Does all that takes no time in this model: the calls on the glocks, and the beginnings and ends of loans.
    pub(super) fn settle(&mut self, masters: &Masters) {
        loop {
            for (node, call) in take(&mut self.calls) {
                self.lock.call(masters, node, call);
            }
            let can_pass = |&(node, purpose): &(usize, Purpose)| {
                purpose == Purpose::Pass && self.nodes[node].page != Page::Locked
            };
            let has_left = |node: &Node| node.awaits_writer && !node.is_locked;
            if let Some(node) = (0..2).find(|node| self.lock.is_held_by(LENDER + node)) {
                self.step_machine(node, Input::Granted);
                self.calls
                    .push((node, lock::Call::Release(HolderId((LENDER + node) as u64))));
            } else if let Some(node) = (0..2).find(|&node| take(&mut self.lock.recalls[node])) {
                self.step_machine(node, Input::Recalled);
            } else if let Some(node) = self.nodes.iter().position(has_left) {
                self.nodes[node].awaits_writer = false;
                self.step_machine(node, Input::WriterLeft(0));
            } else if let Some(at) = self.invalidations.iter().position(can_pass) {
                self.drop_page(at);
            } else {
                return;
            }
        }
    }

    /// Carries out an invalidation, which also outdates the attributes. Returns `None` if the page is locked.
    pub(super) fn drop_page(&mut self, at: usize) -> Option<()> {
        let (node, purpose) = self.invalidations.remove(at);
        only_if(self.nodes[node].page != Page::Locked)?;
        if purpose == Purpose::Pass || !self.has(InjectedBug::KeepsFilledPage) {
            self.nodes[node].page = Page::Absent;
        }
        self.touch(node, self.nodes[node].size);
        self.step_machine(node, Input::Invalidated(purpose, 0));
        Some(())
    }

    /// Ends a thread's wait. Returns its request, and the size that it has seen.
    fn unpark(&mut self, id: usize) -> (Work, u8) {
        let Some(Step::Parked(work, size)) = self.threads[id].steps.pop() else {
            panic!("the machine names only a request that waits");
        };
        self.threads[id].has_thread = false;
        (work, size)
    }

    /// Answers a parked request. A program repeats a change that has failed.
    fn answer(&mut self, id: usize, result: Result<(), Refusal>) {
        let (node, (work, size)) = (self.threads[id].node, self.unpark(id));
        let is_cached = !self.nodes[node].is_appending_uncached;
        self.threads[id].job = 0;
        let steps = match (work, result) {
            (Work::Getattr | Work::Lock, _) => Vec::new(),
            (Work::Own(call @ Call::Locked), Ok(())) => {
                // Linux 7.3 zeroes the old last page if this answer raises the size.
                self.require(self.nodes[node].size >= size, Fault::ZeroedWrite);
                vec![
                    Step::Impose(size),
                    Step::Unlock,
                    Step::End(call, Some(size)),
                ]
            }
            (Work::Own(call @ Call::Locked), Err(_)) => vec![Step::Unlock, Step::End(call, None)],
            (Work::Own(_), Ok(())) => vec![Step::Apply(size, false), Step::Verify(size)],
            (Work::Own(call), Err(_)) => vec![Step::End(call, None)],
            (Work::Write { at, .. } | Work::Append(at), Ok(())) => vec![Step::EndWrite(at + 1)],
            (Work::Write { at, is_record }, Err(_)) => {
                vec![Step::EndWrite(0), Step::BeginWrite { at, is_record }]
            }
            (Work::Append(_), Err(_)) => vec![Step::EndWrite(0), Step::BeginAppend { is_cached }],
            (Work::Resize(_), Err(_)) => vec![Step::Unlock, Step::LockFile(true), Step::Send(work)],
            _ => panic!("{work:?} has got {result:?}"),
        };
        self.nodes[node].is_zeroed &= steps.first() != Some(&Step::EndWrite(0));
        self.then(id, &steps);
    }

    /// Parks a thread, and hands its request to the machine.
    fn submit(
        &mut self,
        id: usize,
        work: Work,
        request: Request,
        seen: Option<Seen>,
    ) -> Option<Output> {
        let (node, thread) = (self.threads[id].node, self.has_ids.then_some(id as u32));
        let is_free = |job: &u64| !self.invalidations.contains(&(node, Purpose::Repair(*job)));
        let job = (id as u64..).step_by(THREADS_MAX).find(is_free)?;
        self.threads[id].job = job;
        self.then(id, &[Step::Parked(work, 0)]);
        self.step_machine(
            node,
            Input::Arrived {
                id: job,
                thread,
                request,
                seen,
            },
        )
    }

    /// Lets the daemon read a request. Returns `None` if it has no thread for it.
    fn receive(&mut self, id: usize, work: Work) -> Option<()> {
        let node = self.threads[id].node;
        let is_pooled = matches!(work, Work::Getattr | Work::Lock | Work::Touch)
            || matches!(work, Work::Own(_)) && self.has(InjectedBug::WaitsOnThreads);
        let taken = self
            .threads
            .iter()
            .filter(|it| it.node == node && it.has_thread);
        only_if(!is_pooled || taken.count() < POOL)?;
        self.threads[id].has_thread = is_pooled;
        let request = match work {
            Work::Getattr | Work::Lock | Work::Touch => {
                self.then(id, &[Step::Hold(work)]);
                return Some(());
            }
            Work::Fill => Request::Read(0..PAGE_BYTES as u64),
            Work::Write { at, .. } | Work::Append(at) => {
                self.nodes[node].written = None;
                Request::Write(Write {
                    bytes: self.bytes(at)..self.bytes(at + 1),
                    route: match self.nodes[node].is_appending_uncached {
                        true => Route::Uncached,
                        false => Route::Cached,
                    },
                    appends: work == Work::Append(at),
                })
            }
            Work::WriteDirect(_) if self.has(InjectedBug::HiddenExtension) => {
                Request::DirectWrite(0..1)
            }
            Work::WriteDirect(at) => Request::DirectWrite(self.bytes(at)..self.bytes(at + 1)),
            Work::Resize(_) => Request::Resize,
            Work::Own(call) => Request::Correction(call),
        };
        self.submit(id, work, request, None);
        Some(())
    }

    /// Does the work for which a thread has taken the glock itself.
    fn serve_under_holder(&mut self, id: usize, work: Work) {
        let (node, size, thread) = (
            self.threads[id].node,
            self.size,
            self.has_ids.then_some(id as u32),
        );
        self.threads[id].has_thread = work != Work::Touch && self.has(InjectedBug::WaitsOnThreads);
        match work {
            Work::Getattr => {
                let request = Request::Size(Use::Attributes);
                if self.submit(id, work, request, Some(self.seen())).is_some() {
                    let may_cache = !self.has(InjectedBug::OnlyAnswers);
                    self.nodes[node].has_shown |= may_cache;
                    self.answer(id, Ok(()));
                    self.then(id, &[Step::Apply(size, may_cache)]);
                }
            }
            Work::Lock => {
                _ = self.submit(
                    id,
                    work,
                    Request::Size(Use::Lock),
                    self.seen_if_outdated(node),
                )
            }
            Work::WriteDirect(at) => self.write_direct(id, at),
            _ => {
                self.step_machine(node, Input::Changed(thread, self.seen()));
                self.then(id, &[Step::Impose(size)]);
            }
        }
    }

    /// Does the work for which the machine keeps the glock on this node, unless it lets the request wait or fail.
    fn serve_under_loan(&mut self, id: usize, work: Work) {
        let Thread { node, job, .. } = self.threads[id];
        let shows_zeros = self.nodes[node].is_zeroed && !self.has(InjectedBug::TrustsWrites);
        let data = &vec![u8::from(!shows_zeros); self.bytes(1) as usize];
        let (seen, size) = match work {
            Work::Own(_) => (Some(self.seen()), self.size),
            _ => (self.seen_if_outdated(node), 0),
        };
        self.then(id, &[Step::Parked(work, size)]);
        match self.step_machine(
            node,
            Input::Ready {
                id: job,
                seen,
                data,
                exposed: Exposed::Intact,
            },
        ) {
            None => return,
            Some(Output::Apply(plan)) => return self.write(id, work, plan, data),
            Some(_) => _ = self.unpark(id),
        }
        if let Work::Resize(size) = work {
            let thread = self.has_ids.then_some(id as u32);
            self.resize(id, size);
            self.step_machine(node, Input::Changed(thread, self.seen()));
            self.step_machine(node, Input::Resized(thread, Some(0)));
            self.then(id, &[Step::Impose(size)]);
        } else {
            self.nodes[node].page = Page::Valid;
        }
        self.threads[id].job = 0;
        self.step_machine(node, Input::Served(job));
    }

    fn write(&mut self, id: usize, work: Work, plan: Plan, data: &[u8]) {
        let Thread { node, job, .. } = self.threads[id];
        let (size, mut patches) = (self.bytes(self.size), Vec::new());
        let mut landed = plan
            .apply(data, &mut Blank(size), &mut patches)
            .expect("no append is split");
        let may_overwrite = matches!(work, Work::Write { is_record, .. } if !is_record);
        self.require(!self.nodes[node].is_zeroed, Fault::ZeroedWrite);
        self.require(may_overwrite || landed.start >= size, Fault::Overwritten);
        self.resize(id, self.cells(size.max(landed.end)));
        if let Work::Append(at) = work
            && self.has(InjectedBug::HiddenMisplacement)
        {
            landed = self.bytes(at)..self.bytes(at + 1);
        }
        self.step_machine(
            node,
            Input::Written {
                id: job,
                data,
                landed: Some(landed),
                patches,
            },
        );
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
            Step::AwaitRepair => {
                let job = self.threads[id].job;
                only_if(
                    here.page == Page::Locked
                        || !self.invalidations.contains(&(node, Purpose::Repair(job))),
                )?;
                self.step_machine(node, Input::RepairAwaited(job));
            }
            Step::Landed => {
                let job = take(&mut self.threads[id].job);
                self.step_machine(node, Input::Served(job));
                if self.injected_bug != Some(InjectedBug::KeepsAttributes) {
                    self.touch(node, here.size);
                }
            }
            Step::Raise(size) if here.size < size => self.touch(node, size),
            Step::Raise(_) => {}
            Step::Raised(size) => {
                only_if(here.page != Page::Locked)?;
                self.step_machine(node, Input::Raised(self.bytes(size)));
            }
            Step::Probe => self.then(id, &[Step::Probed(here.size)]),
            Step::Probed(size) => {
                _ = self.step_machine(node, Input::Probed(Some(self.bytes(size))))
            }
            Step::Verify(sent) => {
                let size = if self.has(InjectedBug::TrustsCall) {
                    sent
                } else {
                    here.size
                };
                self.then(id, &[Step::End(Call::Unlocked, Some(size))]);
            }
            Step::End(call, size) => {
                let end = match (call, size) {
                    (_, None) => CallEnd::Discarded,
                    (Call::Locked, _) => CallEnd::Applied,
                    (Call::Unlocked, Some(size)) => CallEnd::Cached {
                        size: self.bytes(size),
                        mode: 0,
                        ids: [Some(0); 2],
                    },
                };
                self.step_machine(node, Input::CallEnded(call, end));
            }
            _ => self.step_call(id, step)?,
        }
        Some(())
    }

    /// Takes a thread's next step. Returns `None` if it is blocked.
    pub(super) fn advance(&mut self, masters: &Masters, id: usize) -> Option<()> {
        let node = self.threads[id].node;
        match self.threads[id].steps.pop()? {
            Step::Take(work) => {
                self.receive(id, work)?;
                self.settle(masters);
                // Only for a write does it matter if a cut comes between reading the request and serving it.
                let has_thread = matches!(
                    self.threads[id].steps.last(),
                    Some(Step::Hold(_) | Step::Serve(_))
                );
                if has_thread && !matches!(work, Work::Write { .. } | Work::Append(_)) {
                    return self.advance(masters, id);
                }
            }
            Step::Hold(work) => {
                let only_looks = matches!(work, Work::Getattr | Work::Lock);
                let state = if only_looks { State::Sh } else { State::Ex };
                self.lock.hold(masters, node, id, state);
                self.then(id, &[Step::Serve(work)]);
                self.settle(masters);
                if self.lock.is_held_by(id) {
                    return self.advance(masters, id);
                }
            }
            Step::Serve(
                work @ (Work::Getattr | Work::Lock | Work::Touch | Work::WriteDirect(_)),
            ) => {
                only_if(self.lock.is_held_by(id))?;
                self.serve_under_holder(id, work);
                self.lock.release(masters, node, id);
            }
            Step::Serve(work) => self.serve_under_loan(id, work),
            step => self.advance_by(id, step)?,
        }
        Some(())
    }

    /// Gives up the cluster lock, after dropping any attributes that the kernel may have cached.
    pub(super) fn invalidate(&mut self, masters: &Masters, node: usize) {
        self.step_machine(node, Input::Revoked);
        if take(&mut self.nodes[node].has_shown) {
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
        only_if(self.injected_bug != Some(InjectedBug::IgnoresBlockedCut))?;
        self.step_machine(node, Input::CallBlocked);
        Some(())
    }

    /// Lets time pass. The model's clock stands still, so this moves the start of the machine's wait back to `since`.
    /// Unless the scene has `starves_changes`, none passes while a program has yet to apply the answer to its change.
    pub(super) fn wait(&mut self, node: usize, since: Tick) -> Option<()> {
        let sets_size = |it: &Thread| {
            let step = it.steps.last().filter(|_| it.node == node);
            matches!(step, Some(Step::Impose(_) | Step::EndWrite(1..)))
        };
        let mut programs = self.threads[2 * HELPERS..].iter();
        only_if(self.starves_changes || !programs.any(sets_size))?;
        self.nodes[node].since = since.0 as u8;
        self.machines[node]
            .edit()
            .rebase(Timer::Size, |at| at.min(since));
        self.machines[node].seal();
        Some(())
    }
}
