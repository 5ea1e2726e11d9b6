//! Connects the model of a kernel to a file's real state machine: turns requests into the machine's inputs, and carries
//! out its outputs. It decides nothing, apart from a deliberate bug (`InjectedBug`). `../mod.rs` defines the terms.

use fs_core::kernel_cache::{Kind, Patch, Purpose};
use fs_core::kernel_size as size;
use fs_core::mounted_file::{
    Access, Exposed, Input, Moment, Output, Plan, Refusal, Request, Route, Timer, Use, Write,
    Zeroing,
};
use glock_core::{HolderFlags, HolderId, State, Tick};

use super::{DELAY, EPOCH, EndedWriteBack, Helper, Job, Mount, Task};
use crate::mount::file::{Broken, CELLS, File};
use crate::mount::injected_bug::InjectedBug;
use crate::mount::kernel::{FuseRequest, Invalidation, Linux};
use crate::mount::lock::Call;
use crate::mount::memo;
use crate::mount::program::{Op, Program};
use crate::mount::volume::{Target, bytes_of, cell_at, offset, seen};

impl Mount {
    /// Adds a job and returns its ID. The ID depends on the job's source, so that equal states have equal IDs.
    pub(super) fn add_job(&mut self, task: Task, program: Option<usize>) -> u64 {
        let source = match (program, &task) {
            (Some(program), _) => 3 + CELLS + program,
            (None, Task::Serve(sent)) => {
                3 + sent.cells.start + usize::from(sent.kind == Kind::Read)
            }
            (None, Task::Correct(call, _)) => 1 + *call as usize,
            (None, _) => 0,
        };
        let is_used = |id: u64| {
            self.jobs.iter().any(|job| job.id == id)
                || self.machine.has_job(id)
                || self.helpers.contains(&Helper::AwaitWriter(id))
                || (self.kernel.invalidations.iter()).any(|it| it.purpose == Purpose::Repair(id))
        };
        let id = (100 * source as u64..)
            .find(|&id| !is_used(id))
            .expect("few IDs are in use");
        self.jobs.push(Job {
            id,
            task,
            program,
            is_ready: false,
            unasked: None,
            is_held_back: self.is_paused,
            answered_at: None,
            is_torn: false,
        });
        self.jobs.sort_by_key(|job| job.id);
        id
    }

    pub(super) fn position(&self, id: u64) -> usize {
        let at = self.jobs.iter().position(|job| job.id == id);
        at.expect("a request is answered only once")
    }

    pub(super) fn arrive(&mut self, sent: FuseRequest, program: Option<usize>) -> Input<'static> {
        let bytes = offset(sent.cells.start)..offset(sent.cells.end);
        let write = |bytes, route, appends| {
            Request::Write(Write {
                bytes,
                route,
                appends,
            })
        };
        let request = match sent.kind {
            Kind::Open => Request::Open(Access::Map),
            Kind::Resize if self.has(InjectedBug::HiddenResize) => {
                write(0..0, Route::Direct, false)
            }
            Kind::Resize => Request::Resize,
            Kind::Read => Request::Read(bytes),
            Kind::Write { cached: false, .. } => write(bytes, Route::Direct, false),
            Kind::Write { append, .. } => write(
                bytes,
                Route::Cached,
                append && !self.has(InjectedBug::HiddenAppend),
            ),
            Kind::WriteBack => Request::WriteBack {
                bytes,
                follows_pause: self.is_paused || self.has_early_answers(),
            },
        };
        arrival(self.add_job(Task::Serve(sent), program), request)
    }

    /// Begins direct I/O that needs no loan. A read goes straight to the glock, if this version of Linux has already
    /// written the dirty page back.
    pub(super) fn bypass(&mut self, sent: FuseRequest, program: usize) -> Option<Input<'static>> {
        let (kind, bytes) = (sent.kind, offset(sent.cells.start)..offset(sent.cells.end));
        let id = self.add_job(Task::Serve(sent), Some(program));
        if kind == Kind::Read && self.kernel.linux != Linux::V6_1
            || self.has(InjectedBug::HiddenBypass)
        {
            self.serve(id, &[]);
            return None;
        }
        Some(match kind {
            Kind::Read => arrival(id, Request::Drop(bytes)),
            _ => arrival(id, Request::DirectWrite(bytes)),
        })
    }

    /// Returns a job's operation, if that is direct I/O that needs no loan.
    pub(super) fn direct_op(&self, id: u64) -> Option<Op> {
        let op = self.programs[self.jobs[self.position(id)].program?].op();
        op.filter(|op| matches!(op, Op::WriteDirect(..) | Op::ReadDirect(_)))
    }

    fn moment(&self, time: Tick) -> Moment {
        Moment {
            time: time.plus(EPOCH.0),
            page_timing: self.timing,
            size_timing: size::Timing {
                look: 0,
                holder: DELAY,
                extension: 2 * DELAY,
            },
            is_shared: true,
            is_paused: self.is_paused && !self.has(InjectedBug::HiddenPause),
            has_stopped: self.knows_loss,
            zeroing: match self.kernel.linux {
                Linux::V6_17 => Zeroing::Proven,
                _ => Zeroing::Never,
            },
        }
    }

    /// Steps the machine, and carries out its outputs. Returns the one that is for the job of `input`, if there is one.
    pub(super) fn feed(&mut self, now: Tick, input: Input<'_>, file: &mut File) -> Option<Output> {
        if self.is_paused {
            self.answer_write_backs();
        }
        let stepped = memo::step(&self.machine, &self.moment(now), EPOCH, &input);
        self.machine = stepped.machine;
        let (mut work, mut next) = (None, Vec::new());
        for output in stepped.outputs {
            match output {
                Output::Proceed | Output::Apply(_) => work = Some(output),
                output => next.extend(self.carry_out(output, file)),
            }
        }
        for input in next {
            self.feed(now, input, file);
        }
        work
    }

    /// Carries out an output. Returns its completion, if that takes no time here.
    fn carry_out(&mut self, output: Output, file: &mut File) -> Option<Input<'static>> {
        match output {
            Output::Acquire(state) => {
                let id = self.add_job(Task::Acquire, None);
                self.hold(id, state, HolderFlags::empty());
            }
            Output::Lend(_) if self.has(InjectedBug::NoLoan) => {}
            Output::Lend(state) => self.calls.push(Call::Lend(state)),
            Output::Serve { id, patches } => {
                file.require(
                    !self.jobs[self.position(id)].is_held_back,
                    Broken::ServedInPause,
                );
                self.serve(id, &patches);
                let is_short = self.direct_op(id).is_some() && self.has(InjectedBug::ShortBypass);
                return is_short.then_some(Input::Served(id));
            }
            Output::Answer(id, Ok(())) if self.direct_op(id).is_some() => self.serve(id, &[]),
            Output::Answer(id, result) => return self.answer(id, result, file),
            Output::Invalidate(purpose, runs) => {
                let is_named = |page: &u64| runs.iter().any(|run| run.contains(page));
                let skips = purpose == Purpose::Pass && self.has(InjectedBug::NoPass)
                    || self.is_paused && self.has(InjectedBug::NoSweep);
                let pages = (0..self.pages as u64).filter(|page| is_named(page) && !skips);
                self.kernel.invalidations.push(Invalidation {
                    purpose,
                    pages: pages.map(|page| 1 << page).sum(),
                    launders: false,
                    is_draining: false,
                });
            }
            Output::AwaitRepair(id) => return Some(Input::RepairAwaited(id)),
            Output::AwaitWriter(id) => self.helpers.push(Helper::AwaitWriter(id)),
            Output::Raise(size) => self.helpers.push(Helper::Raise(cell_at(size))),
            Output::Call(call) => self.helpers.push(Helper::Call(call)),
            Output::Probe => return Some(Input::Probed(Some(offset(self.kernel.size)))),
            Output::ArmTimer(..) if self.has(InjectedBug::NoTimer) => {}
            Output::ArmTimer(Timer::Pages, at) => self.timer = Some(Tick(at.since(EPOCH))),
            Output::ArmTimer(Timer::Size, _) => self.awaits_size = true,
            Output::DropAttributes | Output::ZeroingProven | Output::Proceed | Output::Apply(_) => {
            }
        }
        None
    }

    /// Lets a job ask for the glock.
    fn serve(&mut self, id: u64, patches: &[Patch]) {
        let (at, applies, none) = (
            self.position(id),
            !self.has(InjectedBug::NoPatch),
            HolderFlags::empty(),
        );
        let Task::Serve(sent) = &mut self.jobs[at].task else {
            return self.hold(id, State::Sh, HolderFlags::ANY);
        };
        for patch in patches.iter().filter(|_| applies) {
            for cell in sent.cells.clone() {
                patch.apply(offset(cell), &mut sent.data[cell..=cell]);
            }
        }
        let holder = match (sent.kind, self.direct_op(id)) {
            (_, Some(Op::WriteDirect(.., state))) => (state, none),
            (_, Some(_)) => (State::Df, HolderFlags::ANY),
            (Kind::Read, None) => return self.hold(id, State::Sh, none),
            (_, None) => return self.hold(id, State::Ex, none),
        };
        (self.jobs[at].unasked, self.jobs[at].is_ready) = (Some(holder), true);
    }

    pub(super) fn hold(&mut self, id: u64, state: State, flags: HolderFlags) {
        self.calls.push(Call::Hold(HolderId(id), state, flags));
    }

    /// Runs a job that has got the glock, or has been denied it after a loss.
    pub(super) fn work(&mut self, now: Tick, at: usize, file: &mut File) {
        self.jobs[at].is_ready = false;
        let (id, task) = (self.jobs[at].id, self.jobs[at].task.clone());
        if let Some((state, flags)) = self.jobs[at].unasked.take() {
            return self.hold(id, state, flags);
        }
        let release = Call::Release(HolderId(id));
        if task == Task::Acquire {
            let input = if self.is_lost {
                Input::Denied
            } else {
                Input::Granted
            };
            self.feed(now, input, file);
            self.jobs.remove(self.position(id));
            return self.calls.push(release);
        }
        self.calls.push(release);
        let (before, seen) = (file.cells, Some(seen(file.size)));
        match task {
            Task::Serve(sent) if self.direct_op(id).is_some() => {
                match sent.kind {
                    Kind::Read => file.end_read(sent.cells.start, !self.is_lost),
                    _ if self.reaches_volume() => {
                        file.cells[sent.cells.clone()].copy_from_slice(&sent.data[sent.cells])
                    }
                    _ => {}
                }
                self.end(now, id, file);
            }
            Task::Serve(sent) => self.transfer(now, id, &sent, file),
            _ if self.is_lost => self.end(now, id, file),
            Task::Correct(call, _) => {
                self.jobs[at].task = Task::Correct(call, file.size);
                self.feed(now, Input::ready(id, seen), file);
            }
            _ => {
                let (thread, request) = (None, Request::Size(Use::Attributes));
                let input = Input::Arrived {
                    id,
                    thread,
                    request,
                    seen,
                };
                if self.feed(now, input, file).is_some() {
                    self.check_size(file);
                    self.end(now, id, file);
                }
            }
        }
        let is_late = self.is_dead && self.is_paused && file.cells != before;
        file.require(!is_late, Broken::WriteInPause);
    }

    const fn reaches_volume(&self) -> bool {
        !self.is_lost || self.is_paused
    }

    /// Serves a read, a write, a write-back or a resize, if the machine lets it.
    fn transfer(&mut self, now: Tick, id: u64, sent: &FuseRequest, file: &mut File) {
        let is_write = matches!(sent.kind, Kind::Write { .. } | Kind::WriteBack);
        let data = &bytes_of(if is_write {
            &sent.data[sent.cells.clone()]
        } else {
            &[]
        });
        let reads_size = !(self.is_lost || sent.kind == Kind::Read && self.faults_keep_size);
        let ready = Input::Ready {
            id,
            seen: (reads_size && !self.machine.is_current()).then(|| seen(file.size)),
            data,
            exposed: Exposed::Intact,
        };
        let Some(work) = self.feed(now, ready, file) else {
            return;
        };
        match sent.kind {
            Kind::Resize if self.reaches_volume() => {
                file.resize(sent.cells.start);
                self.feed(now, Input::Changed(None, seen(file.size)), file);
                self.feed(now, Input::Resized(None, Some(0)), file);
            }
            Kind::Resize => _ = self.feed(now, Input::Resized(None, None), file),
            Kind::Read if reads_size => self.check_size(file),
            _ => {}
        }
        match work {
            Output::Apply(plan) => self.write(now, (id, sent.kind), plan, data, file),
            _ => self.end(now, id, file),
        }
    }

    fn write(
        &mut self,
        now: Tick,
        (id, kind): (u64, Kind),
        plan: Plan,
        data: &[u8],
        file: &mut File,
    ) {
        let (at, mut landed, mut patches) = (self.position(id), None, Vec::new());
        if self.reaches_volume() {
            landed = plan
                .apply(data, &mut Target { file, kind }, &mut patches)
                .ok();
            self.jobs[at].is_torn = landed.is_none();
        }
        if self.has(InjectedBug::NoRepair) {
            patches.clear();
        }
        self.feed(
            now,
            Input::Written {
                id,
                data,
                landed,
                patches,
            },
            file,
        );
    }

    /// Answers a job from its own thread.
    fn end(&mut self, now: Tick, id: u64, file: &mut File) {
        let served = self.machine.has_job(id).then_some(Input::Served(id));
        for input in self.answer(id, Ok(()), file).into_iter().chain(served) {
            self.feed(now, input, file);
        }
    }

    /// Ends a job. A lost node answers with an error. Returns what the machine has to hear about it.
    fn answer(
        &mut self,
        id: u64,
        result: Result<(), Refusal>,
        file: &mut File,
    ) -> Option<Input<'static>> {
        let job = self.jobs.remove(self.position(id));
        let is_ok = result.is_ok() && !self.is_lost && !job.is_torn;
        file.require(
            result.err().is_none_or(|it| self.may_refuse(&job, it)),
            Broken::NeedlessError,
        );
        let kind = job.sent().map(|sent| sent.kind);
        if let (Some(Kind::WriteBack), Some(ended)) = (kind, &mut self.ended_write_backs) {
            ended.push(EndedWriteBack {
                is_applied: is_ok,
                was_early: job.is_answered(),
            });
        }
        let is_change = matches!(kind, Some(Kind::Write { .. } | Kind::Resize));
        if let Some(size_max) = job.answered_at {
            return (is_ok && is_change).then_some(Input::Unanswered(size_max));
        }
        if let Some(sent) = job.sent().filter(|_| job.is_torn) {
            // The program gets a short write.
            self.kernel.size = self.kernel.size.max(sent.cells.start);
        }
        match (job.program, job.task) {
            (Some(at), _) => {
                self.programs[at].answered(is_ok, &mut self.kernel, is_ok.then_some(file))
            }
            (None, Task::Serve(sent)) if sent.kind == Kind::WriteBack => {
                self.kernel.saved(&sent.cells)
            }
            (None, Task::Serve(sent)) => {
                (self.kernel).fill(&sent.cells, is_ok.then_some((&file.cells, file.size)));
                if !is_ok {
                    self.programs.iter_mut().for_each(Program::kill);
                }
            }
            (None, Task::Correct(call, size)) => {
                return self.apply_correction(call, is_ok.then_some(size));
            }
            (None, _) => {}
        }
        let closes = kind == Some(Kind::Open) && self.has(InjectedBug::EarlyClose);
        closes.then_some(Input::Closed(Access::Map))
    }
}

pub(super) const fn arrival(id: u64, request: Request) -> Input<'static> {
    Input::Arrived {
        id,
        thread: None,
        request,
        seen: None,
    }
}
