//! Drives each file's state machine, [`fs_core::mounted_file`], and passes its outputs to the code that
//! executes them.
//!
//! The state machine makes all decisions about the file's cached pages and size, and its documentation defines the
//! terms. It identifies a request only by an id. While a request waits in the state machine, the daemon keeps the
//! request's data and its reply handle in a [`Job`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::thread::sleep;
use std::time::Duration;

use dlm_locks::{GlockName, State};
use fs_core::kernel_cache::{Patch, Purpose};
use fs_core::kernel_size::Timing;
use fs_core::mounted_file::{Input, Moment, Output, Request, Zeroing};
use fs_node_filesystem::for_mount::WriteKind;
use parking_lot::MutexGuard;

use super::Contents;
use super::allowance::Share;
use super::jobs::Job;
use crate::mount::callers::caller::Caller;
use crate::mount::inodes::{Inode, InodeState};
use crate::mount::reply::{EIO, Errno};
use crate::mount::tasks::users;
use crate::mount::tasks::{Lane, Pool, Spawn};

/// Whether any file's state machine has produced [`Output::ZeroingProven`]. This is a fact about the kernel, so it
/// stays valid after a rejoin.
static IS_ZEROING_PROVEN: AtomicBool = AtomicBool::new(false);

/// A file's locked state, with the outputs of its steps so far.
#[must_use = "`act` carries out the outputs"]
pub(crate) struct Steps<'a> {
    contents: &'a Arc<Contents>,
    inode: &'a Arc<Inode>,
    pub(crate) state: MutexGuard<'a, InodeState>,
    outputs: Vec<Output>,
}

impl Steps<'_> {
    /// Steps the state machine. Returns the [`Output::Proceed`] or [`Output::Apply`] that is meant for the calling
    /// thread.
    pub(crate) fn step(&mut self, input: Input<'_>) -> Option<Output> {
        (self.state.file).step(&self.contents.moment(), input, &mut self.outputs);
        let is_own = |it: &Output| matches!(it, Output::Proceed | Output::Apply(_));
        let at = self.outputs.iter().position(is_own)?;
        Some(self.outputs.remove(at))
    }

    /// Stores a job until an output refers to it.
    pub(super) fn keep(&mut self, id: u64, job: Job) {
        self.state.keep_job(id, job);
    }

    /// Unlocks the state, and carries out the outputs.
    pub(crate) fn act(self) {
        let Self {
            contents,
            inode,
            mut state,
            outputs,
        } = self;
        // These outputs must take effect in the state machine's order, so execute them before another thread can step
        // it.
        for output in &outputs {
            match *output {
                Output::Lend(loan) => {
                    if loan == State::Un {
                        contents.holes.forget(inode.number);
                    }
                    (contents.filesystem.glocks).lend(GlockName::inode(inode.number), loan);
                }
                Output::Invalidate(Purpose::Repair(id), _) => {
                    _ = state.busy().repairs.insert(id, None)
                }
                _ => {}
            }
        }
        contents.inodes.publish(inode.number, &mut state);
        let is_unused = state.lookups == 0 && state.file.is_idle();
        state.shrink();
        drop(state);
        for output in outputs {
            contents.carry_out(Arc::clone(inode), output);
        }
        if is_unused {
            contents.inodes.remove_if_unused(inode.number);
        }
    }
}

impl Contents {
    fn moment(&self) -> Moment {
        let (is_paused, has_stopped) = self.life.ask(|life| (life.is_paused(), life.has_stopped()));
        Moment {
            time: self.tasks.now(),
            page_timing: self.timing,
            size_timing: Timing::DEFAULT,
            is_shared: self.is_shared,
            is_paused,
            has_stopped,
            zeroing: match self.connection.abilities().zeroes_last_page {
                false => Zeroing::Never,
                true if IS_ZEROING_PROVEN.load(Ordering::SeqCst) => Zeroing::Proven,
                true => Zeroing::Possible,
            },
        }
    }

    /// Locks a file's state, for a caller that changes more of it together with a step.
    pub(crate) fn steps<'a>(self: &'a Arc<Self>, inode: &'a Arc<Inode>) -> Steps<'a> {
        Steps {
            contents: self,
            inode,
            state: inode.state(),
            outputs: Vec::new(),
        }
    }

    pub(crate) fn step(self: &Arc<Self>, inode: &Arc<Inode>, input: Input<'_>) {
        let mut steps = self.steps(inode);
        steps.step(input);
        steps.act();
    }

    /// Passes a job to its file's state machine.
    pub(crate) fn submit(
        self: &Arc<Self>,
        caller: Caller,
        number: u64,
        request: Request,
        job: Job,
    ) {
        // Only an inode in the table may get a loan, because a recall could not find any other inode.
        let Some(inode) = self.inodes.get(number) else {
            return job.fail(EIO);
        };
        // Derive the job's id from the FUSE request's id, so that `abandon` can find the job. Each request has only one
        // such job.
        let id = match request {
            Request::Read(_) | Request::Write(_) | Request::Resize if caller.request != 0 => {
                job_of(caller.request)
            }
            _ => self.tasks.new_id(),
        };
        let (mut steps, thread, seen) = (self.steps(&inode), caller.thread(), None);
        steps.state.thread = thread.unwrap_or(steps.state.thread);
        if matches!(request, Request::Open(_)) && !steps.state.file.is_open() {
            steps.state.busy().opened = caller.request;
        }
        let job = match job {
            Job::Read(reader, bytes, reply) if self.is_shared => Job::Read(
                reader,
                bytes,
                self.noting_page_reader(caller, number, id, reply),
            ),
            job => job,
        };
        steps.keep(id, job);
        steps.step(Input::Arrived {
            id,
            thread,
            request,
            seen,
        });
        steps.act();
    }

    /// Makes the same request for each of these files, and waits for all results. The caller must hold no glock.
    pub(crate) fn wait_for(
        self: &Arc<Self>,
        request: &Request,
        files: &[u64],
    ) -> Result<(), Errno> {
        self.wait_as(Caller::default(), request, files)
    }

    /// Works like [`Self::wait_for`]. A wait for a loan fails if `caller` is killed.
    pub(super) fn wait_as(
        self: &Arc<Self>,
        caller: Caller,
        request: &Request,
        files: &[u64],
    ) -> Result<(), Errno> {
        let (done, answers) = channel();
        for &number in files {
            let done = done.clone();
            let job = Job::Wait(Box::new(move |result| _ = done.send(result)));
            self.submit(caller, number, request.clone(), job);
        }
        drop(done);
        let answers = Vec::from_iter(files.iter().map(|_| answers.recv().unwrap_or(Err(EIO))));
        answers.into_iter().collect()
    }

    /// Reports that a request is about to fail because of a pause. The state machine drops the request's job, unless
    /// the job has begun.
    pub(crate) fn abandon(self: &Arc<Self>, inode: &Arc<Inode>, request: u64) {
        self.step(inode, Input::Abandoned(job_of(request)));
    }

    /// Starts a helper thread that waits for the kernel to do something with a file. `to` describes the operation.
    fn ask_kernel(
        self: &Arc<Self>,
        inode: Arc<Inode>,
        to: &'static str,
        work: impl FnOnce(&Arc<Self>, &Arc<Inode>) + Send + 'static,
    ) {
        self.spawn(Pool::Helpers, move |contents, _| {
            contents
                .request_log
                .await_kernel(inode.number, to, || work(contents, &inode));
        });
    }

    /// Serves a job on a thread. A write whose data was spilled first waits for memory.
    fn start_transfer(
        self: &Arc<Self>,
        inode: Arc<Inode>,
        (id, job): (u64, Job),
        patches: Vec<Patch>,
    ) {
        let spilled = match &job {
            Job::Write(write, _) => write.spilled.as_ref().map(|it| (it.request, it.len)),
            _ => None,
        };
        let lane = match &job {
            Job::Read(..) => Lane::Reads,
            Job::Write(write, _) if write.kind == WriteKind::WriteBack => Lane::WriteBacks,
            _ => Lane::Writes,
        };
        if lane != Lane::WriteBacks
            && let Some(busy) = inode.state().if_busy()
        {
            busy.served_at = self.tasks.now();
        }
        let (contents, number) = (Arc::clone(self), inode.number);
        let start = move |share: Option<Share>| {
            contents.spawn_in_lane(Pool::Transfers, (number, lane), move |contents, owner| {
                let (thread, purpose) = match &job {
                    Job::Write(write, _) if write.kind != WriteKind::WriteBack => {
                        (write.caller.pid, users::Purpose::Write(number))
                    }
                    _ => (inode.state().thread, users::Purpose::File(number)),
                };
                contents.tasks.users.begin(owner, thread, purpose);
                contents.serve(owner, &inode, (id, job), &patches);
                drop(share);
            });
        };
        let allowance = &self.allowances.spilled_writes;
        match spilled {
            Some((request, len)) => allowance.queue((number, request), len, |it| start(Some(it))),
            None => start(None),
        }
    }

    /// Carries out an output, or starts a thread for it if that can block.
    fn carry_out(self: &Arc<Self>, inode: Arc<Inode>, output: Output) {
        match output {
            Output::Serve { id, patches } => match inode.take_job(id) {
                Job::DirectWrite(write) => write.submit(id),
                Job::Correction(call, reply) => call.spawn(self, move |contents, call| {
                    contents.read_correction(&call, (&inode, id), reply)
                }),
                job => self.start_transfer(inode, (id, job), patches),
            },
            Output::Answer(id, result) => inode.take_job(id).answer(&inode, result),
            Output::Acquire(state) => self.acquire(inode, state),
            Output::Invalidate(purpose, pages) => self.start_invalidation(inode, purpose, pages),
            Output::AwaitRepair(id) => self.spawn(Pool::Helpers, move |contents, _| {
                contents.await_repair(&inode, id);
                contents.step(&inode, Input::RepairAwaited(id));
            }),
            Output::AwaitWriter(id) => {
                self.ask_kernel(inode, "end an append", move |contents, inode| {
                    contents.await_writer(inode, id)
                })
            }
            Output::DropAttributes => self.connection.kernel().drop_attributes(inode.number),
            Output::Raise(size) => {
                self.ask_kernel(inode, "raise the size", move |contents, inode| {
                    contents.counters.invalidations.count("size");
                    contents.connection.kernel().raise_size(inode.number, size);
                    contents.step(inode, Input::Raised(size));
                })
            }
            Output::Probe => self.ask_kernel(inode, "tell the size", Self::probe),
            Output::Call(call) => {
                self.ask_kernel(inode, "correct the size", move |contents, inode| {
                    contents.counters.invalidations.count("size");
                    contents.step(
                        inode,
                        Input::CallEnded(call, contents.make_call(inode, call)),
                    );
                })
            }
            Output::ZeroingProven => IS_ZEROING_PROVEN.store(true, Ordering::SeqCst),
            // tokio's timers have a resolution of one millisecond, which is longer than most of these timeouts.
            Output::ArmTimer(timer, at) => self.spawn(Pool::Helpers, move |contents, _| {
                sleep(Duration::from_micros(at.since(contents.tasks.now())));
                contents.step(&inode, Input::Timer(timer));
            }),
            // `Steps` has already handled these outputs.
            Output::Lend(_) | Output::Proceed | Output::Apply(_) => {}
        }
    }
}

/// Returns the id of a request's job, which is greater than the ids of the daemon's own jobs.
const fn job_of(request: u64) -> u64 {
    1 << 61 | request
}
