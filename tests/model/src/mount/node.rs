//! One node's FUSE mount in the model checker for page cache coherence: the kernel, its programs, and the real state
//! machine [`MountedFile`]. The *driver* in `node/` stands for the daemon's threads, which carry out the machine's
//! outputs. The file's contents are *cells* of half a page each.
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

mod corrections;
mod jobs;

use fs_core::kernel_cache::{Kind, Purpose, Timing};
use fs_core::kernel_size as size;
use fs_core::mounted_file::{Access, Input, MountedFile, Refusal, Seen, Timer};
use glock_core::glock::GlockPhase;
use glock_core::{Glock, HolderFlags, HolderId, State, Tick};

use super::file::{Broken, File, PAGES, cells_of};
use super::injected_bug::InjectedBug;
use super::kernel::{FuseRequest, Kernel, Linux, only_if};
use super::lock::Call;
use super::program::{Op, Program, ToDaemon};
use super::volume::seen;
use crate::shared::Shared;

/// The first long delay in a correction of the size. The second one ends after twice that time.
const DELAY: u64 = 1000;
/// The machine's time when the model's is zero. A delay passes by moving its start back from here.
const EPOCH: Tick = Tick(2 * DELAY);

/// A step that a mount can take, apart from firing its timer. The numbers index its programs, queued requests, jobs,
/// invalidations, helpers or pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Step {
    Program(u8),
    Receive(u8),
    Work(u8),
    Invalidate(u8),
    Help(u8),
    /// Lets a long delay in the correction of the size pass.
    Delay,
    Recall,
    NoticeLoss,
    Flush(u8),
}

/// A thread of the daemon that works on the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Helper {
    /// Raises the kernel's size to this many cells, and then waits for the last page.
    Raise(usize),
    AwaitLastPage(usize),
    /// Calls the daemon's own mount, and then drops the cached data behind the answer's size.
    Call(size::Call),
    Cut(size::Call, usize),
    /// Waits until the append of this job has unlocked the file.
    AwaitWriter(u64),
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Task {
    /// Gets the glock for the loan.
    Acquire,
    Stat,
    Serve(FuseRequest),
    /// Answers the daemon's own call with this size.
    Correct(size::Call, usize),
}

/// Work that the daemon does under the glock.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Job {
    id: u64,
    task: Task,
    program: Option<usize>,
    /// Whether the glock has granted or failed its holder.
    is_ready: bool,
    /// For direct I/O: the glock request that the job has yet to make. It is a separate step, so others may overtake.
    unasked: Option<(State, HolderFlags)>,
    /// Whether the request arrived during the current pause.
    is_held_back: bool,
    /// Set once the kernel has an early answer: in a pause, write-backs are acknowledged and other requests may fail.
    /// For those, it is the upper bound of the kernel's size then.
    answered_at: Option<u64>,
    /// Whether the rest of an append was refused.
    is_torn: bool,
}

impl Job {
    const fn sent(&self) -> Option<&FuseRequest> {
        match &self.task {
            Task::Serve(sent) => Some(sent),
            _ => None,
        }
    }

    const fn is_answered(&self) -> bool {
        self.answered_at.is_some()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct EndedWriteBack {
    pub(super) is_applied: bool,
    pub(super) was_early: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Mount {
    machine: Shared<MountedFile>,
    timing: Timing,
    pub(super) kernel: Kernel,
    programs: Vec<Program>,
    jobs: Vec<Job>,
    helpers: Vec<Helper>,
    /// Whether the machine's timer for the size is running.
    awaits_size: bool,
    /// Whether the daemon may stop waiting for the rest of an append.
    pub(super) is_slow: bool,
    /// Whether page faults leave the size uncorrected.
    pub(super) faults_keep_size: bool,
    calls: Vec<Call>,
    pub(super) timer: Option<Tick>,
    /// How many pages the programs use.
    pub(super) pages: usize,
    /// Whether the checker ignores the value that a program loads during a repair, when stale bytes are allowed.
    pub(super) is_lenient: bool,
    injected_bug: Option<InjectedBug>,
    is_recall_due: bool,
    pub(super) is_lost: bool,
    knows_loss: bool,
    pub(super) is_paused: bool,
    /// Whether the node was declared dead in a pause. Its glock is not notified.
    pub(super) is_dead: bool,
    /// Only `life.rs` collects these.
    pub(super) ended_write_backs: Option<Vec<EndedWriteBack>>,
}

impl Mount {
    #[must_use]
    pub fn new(
        file: &File,
        linux: Linux,
        timing: Timing,
        injected_bug: Option<InjectedBug>,
    ) -> Self {
        let mut mount = Self {
            machine: Shared::new(MountedFile::default()),
            timing,
            kernel: Kernel {
                linux,
                size: file.size,
                ..Kernel::default()
            },
            programs: Vec::new(),
            jobs: Vec::new(),
            helpers: Vec::new(),
            awaits_size: false,
            is_slow: false,
            faults_keep_size: false,
            calls: Vec::new(),
            timer: None,
            pages: PAGES,
            is_lenient: true,
            injected_bug,
            is_recall_due: false,
            is_lost: false,
            knows_loss: false,
            is_paused: false,
            is_dead: false,
            ended_write_backs: None,
        };
        let first = Seen {
            is_first: true,
            ..seen(file.size)
        };
        mount.tell(Tick(0), Input::Created(first), &mut file.clone());
        mount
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
    pub fn loan(&self) -> State {
        self.machine.loan()
    }

    #[must_use]
    pub const fn timer(&self) -> Option<Tick> {
        self.timer
    }

    pub(super) const fn has_calls(&self) -> bool {
        !self.calls.is_empty()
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
        let early = self.jobs.iter().filter(|job| job.is_answered());
        for sent in early.filter_map(Job::sent) {
            if sent.kind == Kind::WriteBack {
                sent.cells.clone().for_each(|cell| file.forgive(cell));
            }
        }
        for cell in self.programs.iter().flat_map(Program::writing) {
            file.forgive(cell);
            file.end_write(cell);
        }
    }

    /// Returns whether a lost node has dropped its pages, and has nothing left to do.
    pub(super) fn is_idle(&self) -> bool {
        self.machine.is_idle() && self.steps().is_empty()
    }

    /// Gives such a node a new session.
    pub(super) fn rejoin(&mut self, tells_machine: bool, file: &mut File) {
        self.tell(Tick(0), Input::Revoked, file);
        (self.is_lost, self.knows_loss) = (false, false);
        if tells_machine {
            self.tell(Tick(0), Input::Rejoined, file);
        }
    }

    /// Counts the write-backs that were answered early, and have not ended.
    pub(super) fn early_write_backs(&self) -> usize {
        let early = self
            .jobs
            .iter()
            .filter(|job| job.is_answered())
            .filter_map(Job::sent);
        early.filter(|sent| sent.kind == Kind::WriteBack).count()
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

    /// Checks the kernel's size when the daemon serves a `stat` or a page fault. It may lag behind this node's own
    /// change.
    fn check_size(&self, file: &mut File) {
        let is_changing = self.programs.iter().any(|it| it.resizes(self.kernel.size))
            || self
                .helpers
                .iter()
                .any(|it| matches!(it, Helper::AwaitWriter(_)))
            || self.has_early_answers();
        file.require(
            self.kernel.size == file.size || is_changing || self.is_lost,
            Broken::StaleSize,
        );
    }

    /// Returns whether the manual allows a job to fail for this reason.
    fn may_refuse(&self, job: &Job, refusal: Refusal) -> bool {
        self.is_lost
            || match job.sent().filter(|it| it.kind == Kind::WriteBack) {
                // The write that has filled this page is not sent yet. It will carry the page's stores.
                Some(sent) => {
                    self.kernel.write.is_some()
                        && self.kernel.pages[sent.cells.start / 2].is_unasked
                }
                None => job.is_answered() || refusal == Refusal::Retry,
            }
    }

    fn has_early_answers(&self) -> bool {
        self.jobs.iter().any(Job::is_answered)
    }

    /// Checks that a mount that can take no more steps has finished its work.
    pub fn check_end(&self, file: &mut File) {
        let is_quiet =
            self.jobs.is_empty() && self.helpers.is_empty() && self.kernel.invalidations.is_empty();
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
        if !is_fenced || self.has(InjectedBug::WritesInPause) {
            steps.extend(indexes(&self.jobs, |job| job.is_ready).map(Step::Work));
        }
        steps.extend(indexes(&self.kernel.invalidations, |_| true).map(Step::Invalidate));
        steps.extend(indexes(&self.helpers, |_| true).map(Step::Help));
        steps.extend(self.awaits_size.then_some(Step::Delay));
        steps.extend(self.is_recall_due.then_some(Step::Recall));
        steps.extend((self.is_lost && !self.knows_loss && !is_fenced).then_some(Step::NoticeLoss));
        steps.extend(indexes(&self.kernel.pages, |page| page.is_dirty).map(Step::Flush));
        steps
    }

    /// Takes one of [`Self::steps`]. Returns `None`, with nothing changed, if the step is blocked.
    pub fn step(&mut self, now: Tick, step: Step, file: &mut File) -> Option<()> {
        self.advance(now, step, file)?;
        self.settle(now, file);
        Some(())
    }

    fn advance(&mut self, now: Tick, step: Step, file: &mut File) -> Option<()> {
        let input = match step {
            Step::Help(at) => return self.help(now, at.into(), file),
            Step::Delay => return self.pass_delay(now, file),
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
                if self.is_paused
                    && self.kernel.linux == Linux::V6_1
                    && self.machine.is_saving() =>
            {
                let entry = &mut self.kernel.invalidations[usize::from(at)];
                only_if(!std::mem::replace(&mut entry.is_draining, true))?;
                Input::Dropped(entry.purpose)
            }
            Step::Invalidate(at) => {
                let drains = self.kernel.linux == Linux::V6_1 && !self.has(InjectedBug::NoBarrier);
                let mut queue = self.kernel.queue.iter();
                only_if(!drains || queue.all(|sent| sent.kind != Kind::WriteBack))?;
                Input::Invalidated(self.kernel.invalidations.remove(at.into()).purpose, 0)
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
        self.feed(now, input, file);
        Some(())
    }

    pub fn fire_timer(&mut self, now: Tick, file: &mut File) {
        self.timer = None;
        self.tell(now, Input::Timer(Timer::Pages), file);
    }

    /// Gives the machine an input that comes from outside the node.
    pub(super) fn tell(&mut self, now: Tick, input: Input<'_>, file: &mut File) {
        self.feed(now, input, file);
        self.settle(now, file);
    }

    /// Moves all stored times, so that the search can compare states from different times.
    pub(super) fn rebase(&mut self, shift: impl Fn(Tick) -> Tick) {
        self.machine.edit().rebase(Timer::Pages, |at| {
            shift(Tick(at.since(EPOCH))).plus(EPOCH.0)
        });
        self.machine.edit().rebase(Timer::Size, |at| at.min(EPOCH));
        self.machine.seal();
        self.timer = self.timer.map(shift);
    }

    pub(super) fn set_paused(&mut self, now: Tick, is_paused: bool, file: &mut File) {
        self.is_paused = is_paused;
        for job in &mut self.jobs {
            job.is_held_back = false;
        }
        self.tell(now, Input::PauseChanged, file);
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
        let is_truncation = |job: &Job| {
            !job.is_answered() && job.sent().iter().any(|sent| sent.kind == Kind::Resize)
        };
        let fails = self.machine.has_stuck_pages() && !self.has(InjectedBug::KeptTruncation);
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
            let can_fail = job.sent().is_some_and(|sent| match sent.kind {
                Kind::Read | Kind::Resize => true,
                Kind::Write { .. } => is_clean,
                Kind::Open | Kind::WriteBack => false,
            });
            can_fail && !job.is_answered() && self.direct_op(job.id).is_none()
        })
    }

    /// Answers a job with an error, and tells the state machine. If the job is a read, its program then retries. That
    /// models a second program that reads the same page.
    pub(super) fn abandon(&mut self, now: Tick, at: usize, file: &mut File) {
        let job = &mut self.jobs[at];
        let (id, sent) = (
            job.id,
            job.sent().expect("only a request is abandoned").clone(),
        );
        job.answered_at = Some(self.machine.size_max());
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
        if !self.has(InjectedBug::HiddenKill) {
            self.tell(now, Input::Abandoned(id), file);
        }
    }

    /// Returns whether the driver delays a program's next call. An open, close, `stat` or asynchronous direct I/O waits
    /// until the pause has ended and the jobs that were answered early are done, so that it sees their effects.
    fn delays_call(&self, program: &Program) -> bool {
        let is_applied = self.has(InjectedBug::EarlyResume) || !self.has_early_answers();
        let is_outside = matches!(
            program.op(),
            Some(Op::Open | Op::Close | Op::Stat | Op::ReadDirect(_) | Op::WriteDirect(..))
        );
        is_outside && !program.is_in_call() && (self.is_paused || !is_applied)
    }

    /// Acknowledges write-backs without applying them, so that a sweep does not wait for the paused volume.
    fn answer_write_backs(&mut self) {
        for job in &mut self.jobs {
            if let Task::Serve(sent) = &job.task
                && sent.kind == Kind::WriteBack
                && job.answered_at.replace(0).is_none()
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
            Step::Help(at) => format!("{:?}", self.helpers[usize::from(at)]),
            _ => format!("{step:?}"),
        }
    }

    pub(super) fn has(&self, injected_bug: InjectedBug) -> bool {
        self.injected_bug == Some(injected_bug)
    }

    fn run(&mut self, now: Tick, at: usize, file: &mut File) -> Option<()> {
        only_if(!self.delays_call(&self.programs[at]))?;
        let mut running = self.kernel.invalidations.iter();
        let is_zeroing = self.kernel.linux == Linux::V6_17
            && self.kernel.pages.iter().any(|page| page.is_saving);
        // A load may see stale bytes during a repair, or zeros that Linux 6.17 has put into a page that it writes back.
        // If the size is raised before an append is sent, a load may also see that append at the old end.
        let is_appending = self
            .programs
            .iter()
            .any(|it| it.is_in_call() && matches!(it.op(), Some(Op::Append(..))));
        let is_exposed = is_appending && self.kernel.pages.iter().any(|page| page.is_unasked);
        let is_excused = self.is_lenient
            && matches!(self.programs[at].op()?, Op::Load(_) | Op::LoadAhead(_))
            && (is_zeroing || is_exposed || running.any(|entry| entry.purpose != Purpose::Pass));
        let checker = (!self.is_lost && !is_excused).then_some(&mut *file);
        let input = match self.programs[at].step(&mut self.kernel, checker)? {
            ToDaemon::Nothing => return Some(()),
            ToDaemon::Request(sent) => self.arrive(sent, Some(at)),
            ToDaemon::Direct(sent) => match self.bypass(sent, at) {
                Some(input) => input,
                None => return Some(()),
            },
            ToDaemon::Release => Input::Closed(Access::Map),
            ToDaemon::Forget => Input::Evicted,
            ToDaemon::Size => {
                let id = self.add_job(Task::Stat, Some(at));
                self.hold(id, State::Sh, HolderFlags::ANY);
                return Some(());
            }
        };
        self.feed(now, input, file);
        Some(())
    }
}
