//! One node's FUSE mount in the model checker for page cache coherence: the kernel, its programs, and the *driver*,
//! which is the daemon's code around the real state machine [`KernelCache`]. The driver follows `pages.rs` and
//! `direct.rs` of `fs-node/src/filesystem/mount/`. The file's contents are *cells* of half a page each.
//!
//! Programs use cached pages without asking the daemon. So while the kernel may have pages, the daemon keeps the file's
//! cluster lock (*glock*): it *lends* the lock to the kernel. If another node wants the lock, the glock *recalls* this
//! loan, and the daemon invalidates the pages in one or more *passes* before it lets go.
//!
//! The kernel may drop and reread a page while a write to it is on its way, so that the page lacks the write's bytes.
//! Such a write is *suspect*, and the daemon invalidates the page after it (a *repair*). Until then, a write-back of
//! the page would undo the write, so the daemon *patches* the write-back's data.
//!
//! A node *pauses* while its lease has run out but its session may still resume. It may lose the lock unnoticed, so it
//! invalidates its pages (a *sweep*) and holds new requests back. The node is *lost* once its session has ended.

use std::ops::Range;

use fs_core::kernel_cache::{Input, KernelCache, Kind, Output, Patch, Purpose, Request, Timing};
use glock_core::glock::GlockPhase;
use glock_core::{Glock, HolderFlags, HolderId, Release, State, Tick};

use super::file::{Broken, CELLS, Cells, File, PAGES, cells_of};
use super::kernel::{FuseRequest, Invalidation, Kernel, Linux, only_if};
use super::program::{Op, Program, ToDaemon};

const CELL_BYTES: usize = fs_core::limits::PAGE_BYTES / 2;

/// A deliberate bug in the driver, which the checker must find.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Sabotage {
    /// Ignores the state machine's timers.
    NoTimer,
    /// Never lends the glock.
    NoLoan,
    /// Reports an invalidation pass as done without running it.
    NoPass,
    /// Reports an invalidation as done while write-backs are still in the kernel's queue.
    NoBarrier,
    /// Reports no patches after a write, so that the state machine repairs no page.
    NoRepair,
    /// Does not apply the state machine's patches to a request's data.
    NoPatch,
    /// Reports a handle as closed right after its open.
    EarlyClose,
    /// Hides from the state machine that a write appends.
    HiddenAppend,
    /// Reports a resize as a plain write, so the state machine does not know that it can block an invalidation.
    HiddenResize,
    /// Hides direct I/O from the state machine.
    HiddenBypass,
    /// Reports direct I/O as ended when it begins.
    ShortBypass,
    /// Keeps writing to the volume in a pause.
    WritesInPause,
    /// Reports a sweep as done without running it.
    NoSweep,
    /// Ends a pause although the session was declared dead.
    ResumesDead,
    /// Hides pauses from the state machine.
    HiddenPause,
    /// Hides from the state machine that a request was abandoned.
    HiddenKill,
    /// Lets a truncation wait through a pause, even if it blocks a sweep.
    KeptTruncation,
    /// Lets direct I/O and opens proceed as soon as a pause ends, before the write-backs from the pause are applied.
    EarlyResume,
}

/// A step that a mount can take, apart from firing its timer. The numbers index its programs, queued requests, jobs,
/// invalidations or pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    Program(u8),
    Receive(u8),
    Work(u8),
    Invalidate(u8),
    Recall,
    NoticeLoss,
    Flush(u8),
}

/// A call that the mount needs to make on its glock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Call {
    Hold(HolderId, State, HolderFlags),
    Release(HolderId),
    Lend(State),
}

impl Call {
    /// Begins the call, and returns the input with which to step the glock.
    pub fn begin(self, glock: &mut Glock) -> glock_core::Input {
        match self {
            Self::Hold(holder, state, flags) => glock_core::Input::Enqueue {
                holder,
                state,
                flags,
                owner: dlm_core::Owner(0),
            },
            Self::Release(holder) => glock_core::Input::Dequeue {
                holder,
                release: Release::Normal,
            },
            Self::Lend(state) => {
                glock.lend(state);
                glock_core::Input::Timer
            }
        }
    }
}

/// Work that the daemon does under the glock. There are three kinds. A job with `sent` serves that FUSE request. A job
/// with only a `program` fetches the file's size for that program. A job with neither acquires the glock for the loan.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Job {
    id: u64,
    sent: Option<FuseRequest>,
    program: Option<usize>,
    is_suspect: bool,
    /// Whether the glock has granted or failed its holder.
    is_ready: bool,
    /// For direct I/O: the glock request that the job has yet to make. It is a separate step, so others may overtake.
    unasked: Option<(State, HolderFlags)>,
    /// Whether the request arrived during the current pause.
    is_held_back: bool,
    /// Whether the kernel already has its answer: in a pause, write-backs are acknowledged and other requests may fail.
    is_answered: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Mount {
    pub(super) cache: KernelCache,
    pub(super) kernel: Kernel,
    programs: Vec<Program>,
    jobs: Vec<Job>,
    calls: Vec<Call>,
    pub(super) timer: Option<Tick>,
    /// How many pages the programs use.
    pub(super) pages: usize,
    /// Whether the checker ignores the value that a program loads during a repair, when stale bytes are allowed.
    pub(super) is_lenient: bool,
    sabotage: Option<Sabotage>,
    is_recall_due: bool,
    pub(super) is_lost: bool,
    knows_loss: bool,
    pub(super) is_paused: bool,
    /// Whether the node was declared dead in a pause. Its glock is not notified.
    pub(super) is_dead: bool,
}

impl Mount {
    #[must_use]
    pub fn new(file: &File, linux: Linux, timing: Timing, sabotage: Option<Sabotage>) -> Self {
        Self {
            cache: KernelCache::new(timing),
            kernel: Kernel {
                linux,
                size: file.size,
                ..Kernel::default()
            },
            programs: Vec::new(),
            jobs: Vec::new(),
            calls: Vec::new(),
            timer: None,
            pages: PAGES,
            is_lenient: true,
            sabotage,
            is_recall_due: false,
            is_lost: false,
            knows_loss: false,
            is_paused: false,
            is_dead: false,
        }
    }

    pub fn spawn(&mut self, ops: &[Op]) {
        match self.programs.iter_mut().find(|entry| entry.op().is_none()) {
            Some(ended) => *ended = Program::new(ops),
            None => self.programs.push(Program::new(ops)),
        }
    }

    /// Counts the programs that have not ended.
    #[must_use]
    pub fn running(&self) -> usize {
        self.programs.iter().filter_map(Program::op).count()
    }

    #[must_use]
    pub const fn loan(&self) -> State {
        self.cache.loan()
    }

    #[must_use]
    pub const fn timer(&self) -> Option<Tick> {
        self.timer
    }

    /// Returns the next call to make on the glock. The caller must drain these after each step.
    pub fn take_call(&mut self) -> Option<Call> {
        (!self.calls.is_empty()).then(|| self.calls.remove(0))
    }

    /// Notes that the glock has granted a holder, or has failed it after a loss.
    pub fn wake(&mut self, holder: HolderId) {
        let at = self.position(holder.0);
        self.jobs[at].is_ready = true;
    }

    pub const fn recall(&mut self) {
        self.is_recall_due = true;
    }

    /// Ends the node's session. Its unsaved data may never reach the volume, so `forgive` makes the checker accept the
    /// older values on the volume again. The state machine learns of the loss in a later step.
    pub fn lose(&mut self, file: &mut File) {
        if std::mem::replace(&mut self.is_lost, true) {
            return;
        }
        for (index, page) in self.kernel.pages.iter().enumerate() {
            if page.is_dirty || page.is_saving {
                cells_of(index).for_each(|cell| file.forgive(cell));
            }
        }
        let early = self.jobs.iter().filter(|job| job.is_answered);
        for sent in early.filter_map(|job| job.sent.as_ref()) {
            if sent.kind == Kind::WriteBack {
                sent.cells.clone().for_each(|cell| file.forgive(cell));
            }
        }
        for cell in self.programs.iter().flat_map(Program::writing) {
            file.forgive(cell);
            file.end_write(cell);
        }
    }

    /// Checks the invariants that must hold after every step.
    pub fn check(&self, glock: &Glock, file: &mut File) {
        let loan = self.loan();
        let target = match glock.phase() {
            GlockPhase::Syncing(change) | GlockPhase::Invalidating(change) => change.to,
            GlockPhase::Asking(asking) => asking.change.to,
            _ => glock.state(),
        };
        let is_covered = glock.state().covers(loan) && target.covers(loan);
        file.require(is_covered || self.is_lost, Broken::LoanWithoutLock);
        for page in self.kernel.pages.iter().filter(|page| !page.is_unasked) {
            file.require(!page.is_valid || loan != State::Un, Broken::PageWithoutLoan);
            let is_stale = page.is_valid && self.is_dead && self.is_paused;
            file.require(!is_stale, Broken::PageInPause);
            let is_clean = self.is_lost || !(page.is_dirty || page.is_saving);
            file.require(is_clean || loan == State::Ex, Broken::DirtyWithoutEx);
        }
    }

    /// Checks that a mount that can take no more steps has finished its work.
    pub fn check_end(&self, file: &mut File) {
        let is_quiet = self.jobs.is_empty() && self.kernel.invalidations.is_empty();
        let keeps_loan = self.is_lost && self.loan() != State::Un;
        file.require(
            is_quiet && self.running() == 0 && !keeps_loan,
            Broken::Deadlock,
        );
    }

    /// Lists the steps that may be possible.
    #[must_use]
    pub fn steps(&self) -> Vec<Step> {
        fn indexes<T>(list: &[T], which: fn(&T) -> bool) -> impl Iterator<Item = u8> {
            (0..list.len() as u8).filter(move |&at| which(&list[usize::from(at)]))
        }
        let mut steps = Vec::with_capacity(16);
        steps.extend(indexes(&self.programs, Program::is_runnable).map(Step::Program));
        steps.extend(indexes(&self.kernel.queue, |_| true).map(Step::Receive));
        let is_fenced = self.is_paused && self.is_dead;
        if !is_fenced || self.has(Sabotage::WritesInPause) {
            steps.extend(indexes(&self.jobs, |job| job.is_ready).map(Step::Work));
        }
        steps.extend(indexes(&self.kernel.invalidations, |_| true).map(Step::Invalidate));
        steps.extend(self.is_recall_due.then_some(Step::Recall));
        steps.extend((self.is_lost && !self.knows_loss && !is_fenced).then_some(Step::NoticeLoss));
        steps.extend(indexes(&self.kernel.pages, |page| page.is_dirty).map(Step::Flush));
        steps
    }

    /// Takes one of [`Self::steps`]. Returns `None`, with nothing changed, if the step is blocked.
    pub fn step(&mut self, now: Tick, step: Step, file: &mut File) -> Option<()> {
        let input = match step {
            Step::Program(at) => return self.run(now, at.into(), file),
            Step::Flush(page) => return self.kernel.flush(page.into()),
            Step::Receive(at) => {
                let sent = self.kernel.receive(at.into())?;
                self.arrive(sent, None)
            }
            Step::Work(at) => {
                self.work(now, at.into(), file);
                return Some(());
            }
            Step::Invalidate(at) if self.kernel.invalidations[usize::from(at)].pages != 0 => {
                return self.kernel.invalidate(at.into());
            }
            // Linux 6.1 drops pages without waiting for their write-backs, so the driver waits until it has applied
            // them. In a pause it cannot apply any, so it tells the state machine that only this wait remains.
            Step::Invalidate(at)
                if self.is_paused && self.kernel.linux == Linux::V6_1 && self.cache.is_saving() =>
            {
                let entry = &mut self.kernel.invalidations[usize::from(at)];
                only_if(!std::mem::replace(&mut entry.is_draining, true))?;
                self.cache.drain(entry.purpose);
                Input::Timer
            }
            Step::Invalidate(at) => {
                let drains = self.kernel.linux == Linux::V6_1 && !self.has(Sabotage::NoBarrier);
                let mut queue = self.kernel.queue.iter();
                only_if(!drains || queue.all(|sent| sent.kind != Kind::WriteBack))?;
                Input::Invalidated(self.kernel.invalidations.remove(at.into()).purpose)
            }
            Step::Recall => {
                self.is_recall_due = false;
                Input::Recalled
            }
            Step::NoticeLoss => {
                self.knows_loss = true;
                Input::Lost
            }
        };
        self.step_cache(now, input, file);
        Some(())
    }

    pub fn fire_timer(&mut self, now: Tick, file: &mut File) {
        self.timer = None;
        self.step_cache(now, Input::Timer, file);
    }

    pub(super) fn set_paused(&mut self, now: Tick, is_paused: bool, file: &mut File) {
        self.is_paused = is_paused;
        for job in &mut self.jobs {
            job.is_held_back = false;
        }
        self.step_cache(now, Input::Timer, file);
    }

    /// Returns whether a paused node's driver has nothing left to do, apart from jobs that may wait for the volume.
    pub(super) fn is_settled(&self, now: Tick, file: &File) -> bool {
        self.steps().into_iter().all(|step| match step {
            Step::Work(_) | Step::Flush(_) => true,
            Step::Program(at) if !self.programs[usize::from(at)].is_in_call() => true,
            Step::Recall => false,
            _ => self.clone().step(now, step, &mut file.clone()).is_none(),
        })
    }

    /// Checks that a paused node has no page cached once its driver has nothing left to do.
    ///
    /// There is one exception: the sweep waits for a write-back, and a truncation holds that write-back up. The driver
    /// must then fail the truncation, and this function returns the index of its job.
    pub(super) fn check_settled(&self, file: &mut File) -> Option<u8> {
        // A write that has filled a page may wait for the next page before the kernel sends it. The filled page holds
        // only that write's bytes, so it is not stale.
        let is_unsent = self.kernel.write.is_some();
        let mut pages = self.kernel.pages.iter();
        let has_page = pages.any(|page| page.is_valid && !(page.is_unasked && is_unsent));
        let is_truncation =
            |job: &Job| !job.is_answered && job.sent.iter().any(|sent| sent.kind == Kind::Resize);
        let fails = self.cache.is_invalidating() && !self.has(Sabotage::KeptTruncation);
        let truncation = self.jobs.iter().position(is_truncation).filter(|_| fails);
        match truncation {
            Some(_) => file.require(has_page, Broken::NeedlessError),
            None => file.require(!has_page, Broken::PageInPause),
        }
        truncation.map(|at| at as u8)
    }

    /// Lists the jobs whose programs can be killed.
    pub(super) fn killable(&self) -> impl Iterator<Item = u8> {
        let is_clean = (self.kernel.pages.iter()).all(|page| !page.is_dirty && !page.is_saving);
        (0..self.jobs.len() as u8).filter(move |&at| {
            let job = &self.jobs[usize::from(at)];
            let can_fail = job.sent.as_ref().is_some_and(|sent| match sent.kind {
                Kind::Read | Kind::Resize => true,
                Kind::Write { .. } => is_clean,
                Kind::Open | Kind::WriteBack => false,
            });
            can_fail && !job.is_answered && self.direct_op(job.id).is_none()
        })
    }

    /// Answers a job with an error, and tells the state machine. If the job is a read, its program then retries. That
    /// models a second program that reads the same page.
    pub(super) fn abandon(&mut self, now: Tick, at: usize, file: &mut File) {
        if !self.has(Sabotage::HiddenKill) {
            self.cache.abandon(self.jobs[at].id);
        }
        let job = &mut self.jobs[at];
        let sent = job
            .sent
            .as_ref()
            .expect("only a job with a request is abandoned");
        job.is_answered = true;
        // A failed write may land at any time or never, so the checker must treat it as running forever. A
        // `WriteThrough` calls `end_write` even after an error, so begin it a second time.
        if let Some(Op::WriteThrough(from, to, value)) =
            job.program.and_then(|at| self.programs[at].op())
        {
            (from..to).for_each(|cell| file.begin_write(cell, value));
        }
        match job.program.take() {
            Some(program) => self.programs[program].answered(false, &mut self.kernel, None),
            None => self.kernel.fill(&sent.cells, None),
        }
        self.step_cache(now, Input::Timer, file);
    }

    /// Returns whether the driver delays a program's next call. An open, close, `stat` or asynchronous direct I/O waits
    /// until the pause has ended and the jobs that were answered early are done, so that it sees their effects.
    fn delays_call(&self, program: &Program) -> bool {
        let is_applied =
            self.has(Sabotage::EarlyResume) || self.jobs.iter().all(|job| !job.is_answered);
        let is_outside = matches!(
            program.op(),
            Some(Op::Open | Op::Close | Op::Stat | Op::ReadDirect(_) | Op::WriteDirect(..))
        );
        is_outside && !program.is_in_call() && (self.is_paused || !is_applied)
    }

    /// Acknowledges write-backs without applying them, so that a sweep does not wait for the paused volume.
    fn answer_write_backs(&mut self) {
        for job in &mut self.jobs {
            if let Some(sent) = &job.sent
                && sent.kind == Kind::WriteBack
                && !std::mem::replace(&mut job.is_answered, true)
            {
                self.kernel.saved(&sent.cells);
            }
        }
    }

    /// Describes a step before it is taken.
    pub(super) fn describe(&self, step: Step) -> String {
        match step {
            Step::Program(at) => format!("runs {:?}", self.programs[usize::from(at)]),
            Step::Receive(at) => format!("receives {:?}", self.kernel.queue[usize::from(at)]),
            Step::Work(at) => format!("does {:?}", self.jobs[usize::from(at)]),
            Step::Invalidate(at) => format!("{:?}", self.kernel.invalidations[usize::from(at)]),
            _ => format!("{step:?}"),
        }
    }

    pub(super) fn has(&self, sabotage: Sabotage) -> bool {
        self.sabotage == Some(sabotage)
    }

    fn run(&mut self, now: Tick, at: usize, file: &mut File) -> Option<()> {
        only_if(!self.delays_call(&self.programs[at]))?;
        let mut running = self.kernel.invalidations.iter();
        let is_zeroing = self.kernel.linux == Linux::V6_17
            && self.kernel.pages.iter().any(|page| page.is_saving);
        // A load may see stale bytes during a repair, or zeros that Linux 6.17 has put into a page that it writes back.
        let is_excused = self.is_lenient
            && matches!(self.programs[at].op()?, Op::Load(_) | Op::LoadAhead(_))
            && (is_zeroing || running.any(|entry| entry.purpose != Purpose::Pass));
        let checker = (!self.is_lost && !is_excused).then_some(&mut *file);
        let input = match self.programs[at].step(&mut self.kernel, checker)? {
            ToDaemon::Nothing => return Some(()),
            ToDaemon::Request(sent) => self.arrive(sent, Some(at)),
            ToDaemon::Direct(sent) => self.bypass(sent, at),
            ToDaemon::Release => Input::Closed,
            ToDaemon::Forget => Input::Evicted,
            ToDaemon::Size => {
                let id = self.add_job(None, Some(at));
                self.hold(id, State::Sh, HolderFlags::ANY);
                return Some(());
            }
        };
        self.step_cache(now, input, file);
        Some(())
    }

    /// Adds a job and returns its ID. The ID depends on the job's source, so that equal states have equal IDs.
    fn add_job(&mut self, sent: Option<FuseRequest>, program: Option<usize>) -> u64 {
        let mut id = 100
            * match (program, &sent) {
                (Some(program), _) => 1 + CELLS + program,
                (None, Some(sent)) => 1 + sent.cells.start + usize::from(sent.kind == Kind::Read),
                (None, None) => 0,
            } as u64;
        let running = &self.kernel.invalidations;
        while self.jobs.iter().any(|job| job.id == id)
            || running
                .iter()
                .any(|entry| entry.purpose == Purpose::Repair(id))
        {
            id += 1;
        }
        self.jobs.push(Job {
            id,
            sent,
            program,
            is_suspect: false,
            is_ready: false,
            unasked: None,
            is_held_back: self.is_paused,
            is_answered: false,
        });
        self.jobs.sort_by_key(|job| job.id);
        id
    }

    fn position(&self, id: u64) -> usize {
        let at = self.jobs.iter().position(|job| job.id == id);
        at.expect("a request is answered only once")
    }

    fn arrive(&mut self, sent: FuseRequest, program: Option<usize>) -> Input {
        let bytes = offset(sent.cells.start)..offset(sent.cells.end);
        let write = |cached| Kind::Write {
            cached,
            append: false,
        };
        let (kind, bytes) = match sent.kind {
            Kind::Resize if self.has(Sabotage::HiddenResize) => (write(false), 0..0),
            Kind::Resize => (Kind::Resize, 0..0),
            Kind::Write { .. } if self.has(Sabotage::HiddenAppend) => (write(true), bytes),
            kind => (kind, bytes),
        };
        let id = self.add_job(Some(sent), program);
        Input::Arrived(Request { id, kind, bytes })
    }

    /// Steps the state machine, and carries out its outputs.
    fn step_cache(&mut self, now: Tick, input: Input, file: &mut File) {
        let (mut outputs, mut ended) = (Vec::new(), Vec::new());
        if self.is_paused {
            self.answer_write_backs();
        }
        let is_hidden = self.has(Sabotage::HiddenPause);
        self.cache.set_paused(self.is_paused && !is_hidden);
        self.cache.step(now, input, &mut outputs);
        for output in outputs {
            match output {
                Output::Acquire(state) => {
                    let id = self.add_job(None, None);
                    self.hold(id, state, HolderFlags::empty());
                }
                Output::Lend(_) if self.has(Sabotage::NoLoan) => {}
                Output::Lend(state) => self.calls.push(Call::Lend(state)),
                Output::Serve {
                    id,
                    suspect,
                    patches,
                } => {
                    let is_held_back = self.jobs[self.position(id)].is_held_back;
                    file.require(!is_held_back, Broken::ServedInPause);
                    self.serve(id, suspect, &patches);
                    let op = self.direct_op(id);
                    let is_short = op.is_some() && self.has(Sabotage::ShortBypass);
                    ended.extend((is_short || matches!(op, Some(Op::ReadDirect(_)))).then_some(id));
                }
                Output::Answer(id) => self.answer(id, file),
                Output::Fail(id) => {
                    let job = &self.jobs[self.position(id)];
                    let can_fail = job.sent.iter().any(|sent| sent.kind != Kind::WriteBack);
                    let is_abandoned = job.is_answered && can_fail;
                    assert!(
                        self.is_lost || is_abandoned,
                        "a request failed without a loss or a kill"
                    );
                    self.answer(id, file);
                }
                Output::Invalidate(purpose, runs) => {
                    let is_named = |page: &u64| runs.iter().any(|run| run.contains(page));
                    let skips = purpose == Purpose::Pass && self.has(Sabotage::NoPass)
                        || self.is_paused && self.has(Sabotage::NoSweep);
                    let pages = (0..self.pages as u64).filter(|page| is_named(page) && !skips);
                    self.kernel.invalidations.push(Invalidation {
                        purpose,
                        pages: pages.map(|page| 1 << page).sum(),
                        launders: false,
                        is_draining: false,
                    });
                }
                Output::ArmTimer(_) if self.has(Sabotage::NoTimer) => {}
                Output::ArmTimer(at) => self.timer = Some(at),
            }
        }
        // A direct read only waits until the kernel has dropped the pages once.
        for id in ended {
            self.step_cache(now, Input::Served(id), file);
        }
    }

    fn serve(&mut self, id: u64, is_suspect: bool, patches: &[Patch]) {
        let (at, applies) = (self.position(id), !self.has(Sabotage::NoPatch));
        let job = &mut self.jobs[at];
        job.is_suspect = is_suspect;
        let sent = job.sent.as_mut().expect("the machine knows only requests");
        for patch in patches.iter().filter(|_| applies) {
            for cell in sent.cells.clone() {
                patch.apply(offset(cell), &mut sent.data[cell..=cell]);
            }
        }
        let (kind, none) = (sent.kind, HolderFlags::empty());
        let holder = match (self.direct_op(id), kind) {
            (Some(Op::WriteDirect(.., state)), _) => (state, none),
            (Some(_), _) => (State::Df, HolderFlags::ANY),
            (None, Kind::Read | Kind::Open) => return self.hold(id, State::Sh, none),
            (None, _) => return self.hold(id, State::Ex, none),
        };
        (self.jobs[at].unasked, self.jobs[at].is_ready) = (Some(holder), true);
    }

    fn hold(&mut self, id: u64, state: State, flags: HolderFlags) {
        self.calls.push(Call::Hold(HolderId(id), state, flags));
    }

    /// Begins a *bypass*: direct I/O that needs no loan. A read goes straight to the glock, without the state machine,
    /// if this version of Linux has already written the dirty page back.
    fn bypass(&mut self, sent: FuseRequest, program: usize) -> Input {
        let bytes = offset(sent.cells.start)..offset(sent.cells.end);
        let is_flushed = sent.kind == Kind::Read && self.kernel.linux != Linux::V6_1;
        let id = self.add_job(Some(sent), Some(program));
        match is_flushed || self.has(Sabotage::HiddenBypass) {
            true => self.serve(id, false, &[]),
            false => self.cache.bypass(id, &bytes),
        }
        Input::Timer
    }

    /// Returns a job's operation, if that is direct I/O that needs no loan.
    fn direct_op(&self, id: u64) -> Option<Op> {
        let op = self.programs[self.jobs[self.position(id)].program?].op();
        op.filter(|op| matches!(op, Op::WriteDirect(..) | Op::ReadDirect(_)))
    }

    fn work(&mut self, now: Tick, at: usize, file: &mut File) {
        self.jobs[at].is_ready = false;
        if let Some((state, flags)) = self.jobs[at].unasked.take() {
            return self.hold(self.jobs[at].id, state, flags);
        }
        let job = self.jobs[at].clone();
        let (id, release) = (job.id, Call::Release(HolderId(job.id)));
        let Some(sent) = job.sent else {
            match (job.program, self.is_lost) {
                (None, false) => self.step_cache(now, Input::Granted, file),
                (None, true) => self.step_cache(now, Input::Refused, file),
                (_, false) if !self.kernel.is_inode_locked => self.kernel.size = file.size,
                _ => {}
            }
            self.calls.push(release);
            return self.answer(id, file);
        };
        self.calls.push(release);
        let before = file.cells;
        let mut patches = match self.is_lost && !self.is_paused {
            true => Vec::new(),
            false => apply(&sent, job.is_suspect, file),
        };
        let is_late = self.is_dead && self.is_paused && file.cells != before;
        file.require(!is_late, Broken::WriteInPause);
        if self.has(Sabotage::NoRepair) {
            patches.clear();
        }
        let direct = self.direct_op(id);
        if let Some(Op::ReadDirect(cell)) = direct {
            file.end_read(cell, !self.is_lost);
        }
        if direct.is_none() && matches!(sent.kind, Kind::Write { .. } | Kind::WriteBack) {
            return self.step_cache(now, Input::Written { id, patches }, file);
        }
        self.answer(id, file);
        self.step_cache(now, Input::Served(id), file);
        if sent.kind == Kind::Open && self.has(Sabotage::EarlyClose) {
            self.step_cache(now, Input::Closed, file);
        }
    }

    /// Ends a job. A lost node answers with an error.
    fn answer(&mut self, id: u64, file: &mut File) {
        let (job, is_ok) = (self.jobs.remove(self.position(id)), !self.is_lost);
        match (job.program, job.sent) {
            _ if job.is_answered => {}
            (Some(at), _) => {
                self.programs[at].answered(is_ok, &mut self.kernel, is_ok.then_some(file))
            }
            (None, Some(sent)) if sent.kind == Kind::WriteBack => self.kernel.saved(&sent.cells),
            (None, Some(sent)) => {
                self.kernel
                    .fill(&sent.cells, is_ok.then_some((&file.cells, file.size)));
                if !is_ok {
                    self.programs.iter_mut().for_each(Program::kill);
                }
            }
            (None, None) => {}
        }
    }
}

/// Applies a request to the stored file. Returns patches for the cells in which the kernel's pages may differ from it.
fn apply(sent: &FuseRequest, is_suspect: bool, file: &mut File) -> Vec<Patch> {
    let (cells, old) = (sent.cells.clone(), file.cells);
    let mut patches = Vec::new();
    match sent.kind {
        Kind::Open | Kind::Read => {}
        Kind::Resize => {
            file.size = cells.start;
            file.cells[cells.clone()].fill(0);
            cells.for_each(|cell| file.stored(cell, 0));
        }
        Kind::WriteBack => {
            for cell in cells.start..cells.end.min(file.size) {
                file.cells[cell] = sent.data[cell];
            }
            let tail = cells.end..cells.end.next_multiple_of(2).min(file.size);
            patches.extend((!tail.is_empty()).then(|| patch(tail, &[0; CELLS], &old)));
        }
        Kind::Write { append, .. } => {
            let start = if append { file.size } else { cells.start };
            let landed = start..start + cells.len();
            file.cells[landed.clone()].copy_from_slice(&sent.data[cells.clone()]);
            file.size = file.size.max(landed.end);
            if append {
                let value = sent.data[cells.start];
                let is_whole = !old.contains(&value) || old[..start].ends_with(&[value]);
                file.require(is_whole, Broken::TornAppend);
                landed.clone().for_each(|cell| file.stored(cell, value));
            }
            if landed != cells {
                patches.push(patch(cells.clone(), &sent.data, &file.cells));
            }
            if landed != cells || is_suspect {
                patches.push(patch(landed, &old, &file.cells));
            }
        }
    }
    patches
}

fn patch(cells: Range<usize>, stale: &Cells, fresh: &Cells) -> Patch {
    let bytes = |all: &Cells| all.map(|cell| [cell; CELL_BYTES])[cells.clone()].concat();
    Patch::new(offset(cells.start), bytes(stale), bytes(fresh))
}

const fn offset(cell: usize) -> u64 {
    (cell * CELL_BYTES) as u64
}
