//! Runs each file's state machine [`fs_core::kernel_cache::KernelCache`], which keeps the kernel's pages coherent. FUSE
//! requests enter it as [`Job`]s, and this file carries out its outputs. `Input::Timer` also serves to wake it.
//!
//! While the kernel may cache pages, the node keeps the file's glock (cluster lock): that is the *loan*. If another
//! node wants the glock, a *recall* invalidates the pages in rounds (*passes*) and ends the loan. A write is *suspect*
//! if a cached page may lack its bytes, and a *repair* invalidates such pages. In a *pause* the node has no lease.

use std::mem::take;
use std::ops::Range;
use std::sync::mpsc::channel;
use std::sync::{Arc, MutexGuard};
use std::thread::sleep;
use std::time::{Duration, Instant};

use dlm_locks::glocks::{Description, User};
use dlm_locks::{GlockName, HolderFlags, Owner, State};
use fs_core::gfs2::disk::Dinode;
use fs_core::kernel_cache::{Input, Kind, Output, Purpose, Request};
use fs_core::{kernel_names, kernel_size};

use super::caller::{Caller, OwnThread};
use super::daemon::{ASLEEP_MAX, Daemon, POLL_INTERVAL};
use super::inodes::{EIO, Errno, Inode, InodeState, Job};
use crate::filesystem::vfs::KernelCaches;

/// Ends a [`Job::Hold`] or a [`Job::Bypass`] when it is dropped.
pub(super) struct JobGuard {
    daemon: Arc<Daemon>,
    inode: Arc<Inode>,
    id: u64,
}

impl Drop for JobGuard {
    fn drop(&mut self) {
        self.daemon.step(&self.inode, Input::Served(self.id));
    }
}

impl Inode {
    /// Sends the result of a write that was applied.
    fn answer_write(&self, id: u64, job: Job) {
        let mut state = self.state();
        let is_stalled = state.repairs.contains_key(&id);
        state.last_page.note_answer(id, is_stalled);
        drop(state);
        // Such a job ignores the error.
        job.end(EIO);
    }
}

impl Daemon {
    /// Waits for a file's loan, and prevents recalls until the result is dropped. The caller must not hold the glock.
    pub(super) fn hold_loan(self: &Arc<Self>, number: u64) -> Result<JobGuard, Errno> {
        let (done, loan) = channel();
        self.submit(number, Job::Hold(Box::new(move |it| drop(done.send(it)))));
        loan.recv().unwrap_or(Err(EIO))
    }

    pub(super) fn submit(self: &Arc<Self>, number: u64, job: Job) {
        self.submit_for(Caller::default(), number, job);
    }

    /// Hands a job to its file's state machine. Job ids derive from request ids, so a request may have only one job.
    pub(super) fn submit_for(self: &Arc<Self>, caller: Caller, number: u64, mut job: Job) {
        let Some(inode) = self.inodes.get(number) else {
            return job.end(EIO);
        };
        let mut state = inode.state();
        if let Job::Write(write, _) = &mut job {
            // FUSE hides the flag `RWF_NOAPPEND`. But a write is no append if its offset cannot be the kernel's size.
            write.append &= state.size.may_append_at(write.offset);
        }
        let id = match caller.request {
            0 => self.new_id(),
            request => job_of(request),
        };
        let Request { kind, bytes, .. } = job.request(id);
        if caller.pid != 0 {
            state.thread = caller.pid;
        }
        let is_lent = state.pages.loan() == State::Ex;
        if self.check_serving().is_err() && !(kind == Kind::WriteBack && is_lent) {
            drop(state);
            return job.end(EIO);
        }
        // Refuse a write-back after another node has had the file, since it could undo that node's changes. In a pause,
        // allow one that overlaps a waiting write: that write has made its pages valid, so programs can dirty them.
        let has_filled = |job: &Job| match job {
            Job::Write(write, _) if write.cached => {
                write.offset < bytes.end && bytes.start < write.offset + write.data.len() as u64
            }
            _ => false,
        };
        if kind == Kind::WriteBack
            && state.is_revoked
            && self.is_shared
            && !(self.pause.length().is_some() && state.jobs.values().any(has_filled))
        {
            drop(state);
            tracing::error!(
                inode = number,
                "the kernel wrote a page back after the file had gone to another node, so its stores are lost and msync reports EIO; mount as root, or use Linux 6.16"
            );
            return job.end(EIO);
        }
        if let Job::Write(write, _) = &job
            && write.cached
            && write.append
            && kind != Kind::WriteBack
            && self.is_shared
        {
            state.append = Some(write.caller.request);
        }
        if self.abilities().zeroes_last_page {
            state.watch_last_page(caller, id, &job);
        }
        let fills = matches!(kind, Kind::Read | Kind::Write { cached: true, .. });
        state.had_pages |= fills && !bytes.is_empty();
        let input = match &job {
            Job::Bypass(bytes, _) => {
                state.pages.bypass(id, bytes);
                Input::Timer
            }
            _ => Input::Arrived(Request { id, kind, bytes }),
        };
        state.jobs.insert(id, job);
        self.step_locked(&inode, state, input);
    }

    /// Reports that a request is about to fail because of a pause. The state machine drops it unless it has begun.
    pub(super) fn abandon(self: &Arc<Self>, inode: &Arc<Inode>, request: u64) {
        let mut state = inode.state();
        state.pages.abandon(job_of(request));
        self.step_locked(inode, state, Input::Timer);
    }

    pub(super) fn step(self: &Arc<Self>, inode: &Arc<Inode>, input: Input) {
        self.step_locked(inode, inode.state(), input);
    }

    pub(super) fn step_locked(
        self: &Arc<Self>,
        inode: &Arc<Inode>,
        mut state: MutexGuard<'_, InodeState>,
        input: Input,
    ) {
        let mut outputs = Vec::new();
        state.pages.set_paused(self.pause.is_on());
        state.pages.step(self.now(), input, &mut outputs);
        // Loans change under the inode's mutex, so that the glock sees them in the machine's order.
        for output in &outputs {
            state.passes += u32::from(matches!(output, Output::Invalidate(Purpose::Pass, _)));
            if let Output::Lend(loan) = *output {
                state.passes = 0;
                state.loans += 1;
                state.first_read.take_if(|_| loan == State::Un);
                state.is_revoked &= loan != State::Ex;
                let name = GlockName::inode(inode.number);
                self.filesystem.glocks.lend(name, loan);
            }
        }
        let is_forgotten = state.lookups == 0;
        drop(state);
        for output in outputs {
            self.act(Arc::clone(inode), output);
        }
        if is_forgotten {
            self.inodes.remove_if_unused(inode.number);
        }
    }

    fn act(self: &Arc<Self>, inode: Arc<Inode>, output: Output) {
        let job = |id: u64| {
            let mut state = inode.state();
            state.note_dropped(id);
            state.jobs.remove(&id).expect("each request has its job")
        };
        match output {
            Output::Lend(_) => {}
            Output::Acquire(state) => self.acquire(inode, state),
            Output::Serve {
                id,
                suspect,
                patches,
            } => match job(id) {
                Job::Open(reply) => {
                    self.step(&inode, Input::Served(id));
                    reply(Ok(()));
                }
                Job::Hold(reply) | Job::Bypass(_, reply) => {
                    let daemon = Arc::clone(self);
                    reply(Ok(JobGuard { daemon, inode, id }));
                }
                job => self.spawn(&self.transfers, move |daemon, owner| {
                    daemon.users.begin(owner, inode.state().thread);
                    daemon.serve(owner, &inode, (id, job), suspect, &patches);
                }),
            },
            Output::Answer(id) if inode.state().repairs.contains_key(&id) => {
                let job = job(id);
                self.spawn(&self.helpers, move |daemon, _| {
                    daemon.await_repair(&inode, id);
                    inode.answer_write(id, job);
                });
            }
            Output::Answer(id) => inode.answer_write(id, job(id)),
            Output::Fail(id) => {
                let job = job(id);
                if let Job::Write(write, _) = &job {
                    inode.state().end_append(write.caller);
                }
                job.end(EIO);
            }
            Output::Invalidate(purpose, pages) => {
                let repair = match purpose {
                    Purpose::Repair(id) => Some(id),
                    Purpose::Pass => None,
                };
                inode.state().repairs.extend(repair.map(|id| (id, None)));
                let pool = match self.pause.is_on() {
                    true => &self.helpers,
                    false => &self.invalidations,
                };
                let began = self.now();
                self.spawn(pool, move |daemon, _| {
                    let begun = repair.map(|id| (id, Some(OwnThread::current())));
                    inode.state().repairs.extend(begun);
                    daemon.drop_pages(&inode, purpose, &pages);
                    let mut state = inode.state();
                    state.repairs.retain(|&id, _| Some(id) != repair);
                    if purpose == Purpose::Pass {
                        let count = state.passes;
                        state.pages.back_off(count, daemon.now().since(began));
                    }
                    daemon.step_locked(&inode, state, Input::Invalidated(purpose));
                })
            }
            // tokio's timers count whole milliseconds, which is longer than most of these.
            Output::ArmTimer(at) => self.spawn(&self.helpers, move |daemon, _| {
                sleep(Duration::from_micros(at.since(daemon.now())));
                daemon.step(&inode, Input::Timer);
            }),
        }
    }

    fn acquire(self: &Arc<Self>, inode: Arc<Inode>, state: State) {
        let is_access = state == State::Sh && self.options.atime && {
            let known = inode.state();
            !known.is_contended() && known.jobs.values().any(|job| matches!(job, Job::Read(..)))
        };
        let cached = || {
            (self.filesystem).hold_with(Owner::default(), inode.number, state, HolderFlags::NOBLOCK)
        };
        if !is_access && let Ok(_holder) = cached() {
            return self.step(&inode, Input::Granted);
        }
        self.spawn(&self.helpers, move |daemon, owner| {
            let (filesystem, number) = (&daemon.filesystem, inode.number);
            daemon.users.begin(owner, inode.state().thread);
            let held = daemon.counters.waits.time("glock", || {
                // Set the access time before the loan begins: that needs EX, which would recall a shared loan.
                if is_access && let Ok(dinode) = filesystem.attributes(owner, number) {
                    let has_tried = take(&mut inode.state().has_tried_for_access);
                    if !has_tried || filesystem.glocks.cached(GlockName::inode(number)) == State::Ex
                    {
                        filesystem.accessed(owner, &dinode);
                    }
                }
                filesystem.hold(owner, number, state)
            });
            match held {
                Ok(_holder) => daemon.step(&inode, Input::Granted),
                Err(_) => daemon.step(&inode, Input::Refused),
            }
        });
    }

    /// Delays a write's answer until its repair has ended, or is blocked on the page that the writer has locked. The
    /// state machine infers such a block from the elapsed time, but the repair's thread may only be waiting for a CPU.
    fn await_repair(&self, inode: &Inode, id: u64) {
        let (mut asleep_at, mut stuck_at) = (None, None);
        loop {
            let Some(thread) = inode.state().repairs.get(&id).copied() else {
                return;
            };
            let is_asleep = || thread.is_some_and(|it| it.is_asleep_in(libc::SYS_writev));
            let may_sleep = thread.is_some_and(|it| !it.is_running());
            asleep_at = may_sleep.then(|| asleep_at.unwrap_or_else(Instant::now));
            let is_stuck = || {
                self.kernel().readers.has_read_all()
                    && !inode.state().pages.has_requests()
                    && is_asleep()
            };
            let seems_stuck = may_sleep && is_stuck();
            stuck_at = stuck_at
                .filter(|_| may_sleep)
                .or_else(|| seems_stuck.then(Instant::now));
            let patience = inode.state().last_page.patience(id);
            if asleep_at.is_some_and(|at| at.elapsed() > ASLEEP_MAX)
                || stuck_at.is_some_and(|at| seems_stuck && at.elapsed() >= patience)
            {
                return;
            }
            sleep(POLL_INTERVAL);
        }
    }

    /// Makes the kernel drop an inode's attributes, although the node keeps its glock.
    pub(super) fn drop_attributes(&self, number: u64) {
        let inode = self.inodes.get(number);
        if inode.is_some_and(|inode| take(&mut inode.state().has_attributes)) {
            self.counters.invalidations.count("attributes");
            self.kernel().drop_attributes(number);
        }
    }

    /// Makes the kernel drop its cached pages and attributes of every inode.
    pub(super) fn refresh(self: &Arc<Self>) {
        for inode in self.inodes.all() {
            self.step(&inode, Input::Recalled);
            self.revoke(&inode);
        }
    }

    /// Drops the kernel's attributes of an inode that another node may change from now on. This does not block.
    pub(super) fn revoke(self: &Arc<Self>, inode: &Arc<Inode>) {
        let mut state = inode.state();
        state.revoked_at = self.is_shared.then(Instant::now);
        state.is_revoked = state.pages.loan() != State::Ex;
        let is_directory = state.sent.iter().all(Dinode::is_directory);
        let has_attributes = take(&mut state.has_attributes);
        state.step_size(self.now(), kernel_size::Input::Revoked);
        self.act_on_size(inode, state);
        if is_directory {
            self.step_names(kernel_names::Input::Revoked(inode.number));
        }
        // Without other nodes, the kernel's caches stay valid until the mount stops serving. A needless notification
        // would make the kernel discard the attributes in an answer that is under way.
        if self.check_serving().is_ok() && !(self.is_shared && has_attributes) {
            return;
        }
        self.counters.invalidations.count("attributes");
        match is_directory && !self.is_shared {
            true => self.kernel().drop_pages(inode.number, 0..u64::MAX),
            false => self.kernel().drop_attributes(inode.number),
        }
    }

    fn drop_pages(self: &Arc<Self>, inode: &Arc<Inode>, purpose: Purpose, pages: &[Range<u64>]) {
        self.counters.invalidations.count(match purpose {
            Purpose::Pass => "pages",
            Purpose::Repair(_) => "repair",
        });
        let duties = &self.filesystem.retirement.duties;
        let _duty = duties.begin("taking pages back from the kernel");
        let work = || {
            for run in pages {
                self.kernel().drop_pages(inode.number, run.clone());
            }
            let mut state = inode.state();
            state.pages.drain(purpose);
            if let Purpose::Repair(job) = purpose {
                state.note_dropped(job);
            }
            self.step_locked(inode, state, Input::Timer);
            self.await_leftover_write_backs(inode);
        };
        (self.counters.waits).time("invalidation", || self.dropping_pages(inode, work));
    }
}

/// Returns the number of a request's job, which is above those of the daemon's own jobs.
const fn job_of(request: u64) -> u64 {
    1 << 62 | request
}

impl KernelCaches for Daemon {
    fn invalidate(self: Arc<Self>, number: u64) {
        if let Some(inode) = self.inodes.get(number) {
            self.users.note_file(number);
            self.revoke(&inode);
        }
    }

    fn describe(&self, users: &[User], description: &mut Description) {
        self.describe_users(users, description);
    }

    fn save(self: Arc<Self>) {
        self.save_stores();
    }

    fn recall(self: Arc<Self>, number: u64) {
        self.spawn(&self.recalls, move |daemon, _| {
            if let Some(inode) = daemon.inodes.get(number) {
                daemon.step(&inode, Input::Recalled);
            }
        });
    }
}
