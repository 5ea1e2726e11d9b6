//! Corrects the size and permissions that the kernel has cached for an inode, after another node has changed them. For
//! each inode, the state *machine* [`fs_core::kernel_size::KernelSize`] decides what to do, and this file does it in
//! the thread pool [`Daemon::helpers`]. Meanwhile, requests that need the size wait without occupying a thread.
//!
//! A FUSE notification can only *raise* the size. For other corrections the daemon makes an *own call*: a system call
//! on its own mount, which comes back as a FUSE request that the daemon answers with the right attributes. A *locked*
//! call takes the kernel's inode lock, and an *unlocked* one does not. A *probe* only reads the kernel's size.

use std::collections::HashMap;
use std::mem::take;
use std::os::fd::BorrowedFd;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, MutexGuard, Once};
use std::thread::sleep;
use std::time::{Duration, Instant};
use std::{fs, io};

use dlm_locks::Owner;
use dlm_locks::glocks::Holder;
use fs_core::gfs2::disk::{Dinode, FileType, Inum};
use fs_core::kernel_cache::Tick;
use fs_core::kernel_size::{self as size, Attributes, Input, Need, Outcome, Output, Verdict};
use rustix::fs::Statx;

use super::caller::{Caller, is_running};
use super::daemon::{ASLEEP_MAX, Call, Daemon, POLL_INTERVAL};
use super::inodes::{Errno, Inode, InodeState, Job, Reply};
use super::own_calls::{Purpose, ask_for_attributes, cached_size, touch};
use super::pages::JobGuard;

/// How long an own call may take to open its file. Without `CAP_DAC_READ_SEARCH`, opening can block on a kernel lock.
const REACH_MAX: Duration = Duration::from_secs(10);

/// How long the daemon waits before it repeats an own call for which the host had no memory or thread.
const SHORTAGE_PAUSE: Duration = Duration::from_millis(10);

/// The error with which the daemon answers an own call's request if the machine refuses that request.
pub(super) const REFUSED: Errno = Errno(libc::EAGAIN);

type Waiter = Box<dyn FnOnce(Verdict) + Send>;

/// The outputs still to carry out, the waiting requests by id, and the own calls, indexed by [`size::Call`].
#[derive(Default)]
pub(super) struct SizeWork {
    outputs: Vec<Output>,
    waiters: HashMap<u64, Waiter>,
    calls: [Option<OwnRequest>; 2],
    /// Whether the machine was last told that raising the size would expose cached pages without a write's bytes.
    is_hidden: bool,
}

/// An own call's request, from its arrival until the call ends. `reply` is `None` once it is answered.
struct OwnRequest {
    reply: Option<Reply<(Dinode, bool)>>,
    dinode: Dinode,
    /// Keeps other nodes from appending until the call ends, since the kernel zeroes all behind the answer's size.
    _loan: JobGuard,
}

impl SizeWork {
    /// Returns whether the unlocked call's answer had these attributes. `statx` alone cannot tell, because some kernels
    /// report their cached size in place of an answer that they discard.
    fn has_sent(&self, cached: &Statx) -> bool {
        let is_id = |kind, shown, sent| shown == sent || shown == overflow_id(kind);
        let request = self.calls[size::Call::Unlocked as usize].as_ref();
        request.is_some_and(|OwnRequest { dinode, .. }| {
            (cached.stx_size, cached.stx_mode & 0o7777)
                == (dinode.size, dinode.mode as u16 & 0o7777)
                && is_id("uid", cached.stx_uid, dinode.uid)
                && is_id("gid", cached.stx_gid, dinode.gid)
        })
    }
}

/// Returns what `statx` shows for a "uid" or "gid" that the daemon's user namespace lacks.
fn overflow_id(kind: &str) -> u32 {
    let text = fs::read_to_string(format!("/proc/sys/kernel/overflow{kind}")).unwrap_or_default();
    text.trim().parse().unwrap_or(65534)
}

impl InodeState {
    /// Steps the machine. The caller then passes the state to [`Daemon::act_on_size`].
    pub(super) fn step_size(&mut self, now: Tick, input: Input) {
        let is_hidden = self.append.is_some() || self.undropped_write.is_some();
        let outputs = &mut self.size_work.outputs;
        if is_hidden != std::mem::replace(&mut self.size_work.is_hidden, is_hidden) {
            self.size.step(now, Input::Hidden(is_hidden), outputs);
        }
        let (bounds, known) = (self.size.bounds(), outputs.len());
        self.size.step(now, input, outputs);
        let raises = |it: &Output| matches!(*it, Output::Raise(size) if size != bounds.1);
        let is_read = |job: &Job| matches!(job, Job::Read(..));
        if outputs[known..].iter().any(raises)
            && (self.first_read.is_some() || self.jobs.values().any(is_read))
        {
            self.raised_from = Some(bounds);
        }
    }

    /// Gives the machine attributes that were read from the volume. The caller still holds the inode's cluster lock.
    pub(super) fn note_on_disk(&mut self, now: Tick, dinode: &Dinode) {
        let is_regular = dinode.file_type() == Some(FileType::Regular);
        let attributes = Attributes {
            size: if is_regular { dinode.size } else { 0 },
            rights: [dinode.mode, dinode.uid, dinode.gid],
        };
        self.step_size(now, Input::Seen(attributes));
        if self.sent.is_none() {
            self.sent = Some(dinode.clone());
            self.step_size(now, Input::Assumed);
        }
    }

    /// Notes that an answer carries these attributes to the kernel.
    pub(super) fn note_sent(&mut self, dinode: &Dinode) {
        self.sent = Some(dinode.clone());
        self.attributes_sent += 1;
    }

    /// Makes a request wait until the kernel's size suits its `need`, and then calls `waiter`, which must not block.
    pub(super) fn await_size(
        &mut self,
        daemon: &Daemon,
        (caller, need): (Caller, Need),
        waiter: impl FnOnce(Verdict) + Send + 'static,
    ) {
        let id = daemon.new_id();
        self.size_work.waiters.insert(id, Box::new(waiter));
        self.step_size(daemon.now(), Input::Wait(id, caller.thread(), need));
    }
}

impl Daemon {
    pub(super) fn step_size(self: &Arc<Self>, inode: &Arc<Inode>, input: Input) {
        let mut state = inode.state();
        state.step_size(self.now(), input);
        self.act_on_size(inode, state);
    }

    /// Carries out the outputs of the steps so far.
    pub(super) fn act_on_size(
        self: &Arc<Self>,
        inode: &Arc<Inode>,
        mut state: MutexGuard<'_, InodeState>,
    ) {
        let outputs = take(&mut state.size_work.outputs);
        let (address, formal) = (inode.number, state.formal);
        drop(state);
        for output in outputs {
            self.act_on(Arc::clone(inode), Inum { formal, address }, output);
        }
    }

    fn act_on(self: &Arc<Self>, inode: Arc<Inode>, inum: Inum, output: Output) {
        match output {
            Output::Release(id, verdict) => {
                let waiter = inode.state().size_work.waiters.remove(&id);
                waiter.expect("each wait is released once")(verdict);
            }
            Output::Answer(call) | Output::Refuse(call) => {
                let mut state = inode.state();
                let own = state.size_work.calls[call as usize].as_mut();
                let own = own.and_then(|it| Some((it.reply.take()?, it.dinode.clone())));
                let Some((reply, dinode)) = own else {
                    return;
                };
                state.note_sent(&dinode);
                drop(state);
                let is_answer = output == Output::Answer(call);
                reply(is_answer.then_some((dinode, false)).ok_or(REFUSED));
            }
            Output::Raise(size) => self.spawn(&self.helpers, move |daemon, _| {
                daemon.counters.invalidations.count("size");
                daemon.kernel().raise_size(inode.number, size);
                daemon.step_size(&inode, Input::Raised(size));
            }),
            Output::Start(call) => self.spawn(&self.helpers, move |daemon, _| {
                daemon.counters.invalidations.count("size");
                let since = Instant::now();
                let changer = || inode.state().size.changer();
                // A thread that waits for a processor may yet apply an older answer, which would undo an unlocked call.
                let is_starved = || changer().is_some_and(is_running);
                while call == size::Call::Unlocked && since.elapsed() < ASLEEP_MAX && is_starved() {
                    sleep(POLL_INTERVAL);
                }
                let outcome = daemon.make_call(&inode, inum, call);
                let mut state = inode.state();
                let _request = state.size_work.calls[call as usize].take();
                state.step_size(daemon.now(), Input::Ended(call, outcome));
                daemon.act_on_size(&inode, state);
                daemon.inodes.remove_if_unused(inode.number);
            }),
            Output::Probe => self.spawn(&self.helpers, move |daemon, _| {
                let probe = move |root: BorrowedFd<'_>| cached_size(root, inum);
                let (_, result) = daemon.call_self(Purpose::Other, probe);
                let size = result.recv_timeout(REACH_MAX).ok().and_then(Result::ok);
                daemon.step_size(&inode, Input::Probed(size));
            }),
            Output::ArmTimer(at) => self.spawn(&self.helpers, move |daemon, _| {
                sleep(Duration::from_micros(at.since(daemon.now())));
                daemon.step_size(&inode, Input::Timer);
            }),
        }
    }

    /// Makes the own call that corrects the kernel's size, and waits for its end.
    fn make_call(self: &Arc<Self>, inode: &Arc<Inode>, inum: Inum, call: size::Call) -> Outcome {
        let work = move |root: BorrowedFd<'_>| match call {
            size::Call::Locked => touch(root, inum).map(|()| None),
            size::Call::Unlocked => ask_for_attributes(root, inum),
        };
        let (own, result) = self.call_self(Purpose::CorrectSize(inum.address, call), work);
        let since = Instant::now();
        // Give up only on an unlocked call without a request. `arrive` makes the daemon ignore a late one.
        let waits_on =
            || call == size::Call::Locked || since.elapsed() < REACH_MAX || !own.arrive();
        loop {
            return match result.recv_timeout(ASLEEP_MAX / 4) {
                Ok(Ok(_)) if call == size::Call::Locked => Outcome::Applied,
                Ok(Ok(Some(cached))) if inode.state().size_work.has_sent(&cached) => {
                    Outcome::Applied
                }
                Ok(Ok(_)) => Outcome::Discarded,
                Ok(Err(error)) if is_temporary(&error) => {
                    sleep(SHORTAGE_PAUSE);
                    Outcome::Discarded
                }
                Err(RecvTimeoutError::Timeout) if waits_on() => {
                    if call == size::Call::Unlocked && own.is_stuck(since) {
                        self.step_size(inode, Input::Blocked);
                    }
                    continue;
                }
                _ => Outcome::Failed,
            };
        }
    }

    /// Reads an inode if another node may have changed it. If the read fails, so does the request that needs the size.
    pub(super) fn read_if_outdated(&self, owner: Owner, inode: &Inode) -> Option<(Holder, Dinode)> {
        if inode.state().size.is_current() {
            return None;
        }
        let holder = self.hold_attributes(owner, inode.number);
        let holder = holder.ok()?;
        let dinode = self.filesystem.inode(inode.number).ok()?;
        Some((holder, dinode)).filter(|it| it.1.inum.formal == inode.state().formal)
    }

    /// Calls `then` once the kernel has the file's right size. Use it before answering with a handle or a file lock.
    /// `fresh` is the result of [`Self::read_if_outdated`].
    pub(super) fn with_size(
        self: &Arc<Self>,
        inode: &Arc<Inode>,
        (caller, fresh): (Caller, Option<(Holder, Dinode)>),
        then: impl FnOnce(Result<(), Errno>) + Send + 'static,
    ) {
        let mut state = inode.state();
        state.step_size(self.now(), Input::Heard(caller.thread()));
        if let Some((_holder, dinode)) = &fresh {
            state.note_on_disk(self.now(), dinode);
        }
        state.await_size(self, (caller, Need::Answer), |it| then(result_of(it)));
        self.act_on_size(inode, state);
    }

    /// Delays the answer to a file lock request until the kernel has the size that the lock's last owner left. The lock
    /// is granted by then, so only later system calls can report that the correction has failed.
    pub(super) fn after_size(
        self: &Arc<Self>,
        (caller, number): (Caller, u64),
        reply: Reply<()>,
    ) -> Reply<()> {
        let daemon = Arc::clone(self);
        Box::new(move |result| match daemon.inodes.get(number) {
            Some(inode) if result.is_ok() && inode.state().size.is_current() => {
                daemon.answer_lock(&inode, (caller, None), reply);
            }
            Some(inode) if result.is_ok() => daemon.spawn(&daemon.requests, move |it, owner| {
                it.answer_lock(&inode, (caller, it.read_if_outdated(owner, &inode)), reply);
            }),
            _ => reply(result),
        })
    }

    /// Answers `fcntl` or `flock` once the kernel has the size and all corrections, which can fail a write, have ended.
    fn answer_lock(
        self: &Arc<Self>,
        inode: &Arc<Inode>,
        (caller, fresh): (Caller, Option<(Holder, Dinode)>),
        reply: Reply<()>,
    ) {
        let (daemon, file) = (Arc::clone(self), Arc::clone(inode));
        self.with_size(inode, (caller, fresh), move |_| {
            let mut state = file.state();
            state.await_size(&daemon, (caller, Need::Grant), |_| reply(Ok(())));
            daemon.act_on_size(&file, state);
        });
    }
}

impl Call {
    /// Serves an own call's FUSE request: reads the attributes, and keeps `reply` until the machine decides on it.
    pub(super) fn correct(&self, call: size::Call, reply: Reply<(Dinode, bool)>) {
        let daemon = &self.daemon;
        let loan = daemon.hold_loan(self.inode.number);
        let (loan, (_holder, dinode)) = match loan.and_then(|it| Ok((it, self.read_any()?))) {
            Ok(read) => read,
            Err(errno) => return reply(Err(errno)),
        };
        let dinode = daemon.with_times(dinode);
        let mut state = self.inode.state();
        state.note_on_disk(daemon.now(), &dinode);
        state.size_work.calls[call as usize] = Some(OwnRequest {
            reply: Some(reply),
            dinode,
            _loan: loan,
        });
        state.step_size(daemon.now(), Input::Asked(call));
        daemon.act_on_size(&self.inode, state);
    }

    /// Notes an answer whose attributes the kernel never discards, such as the answer to a truncation. The caller has
    /// held the cluster lock since it read them, and the program's thread holds the kernel's inode lock.
    pub(super) fn note_change_reply(&self, dinode: &Dinode) {
        let (daemon, mut state) = (&self.daemon, self.inode.state());
        state.step_size(daemon.now(), Input::Locked);
        state.note_on_disk(daemon.now(), dinode);
        state.step_size(daemon.now(), Input::Imposed(self.caller.thread()));
        state.note_sent(dinode);
        daemon.act_on_size(&self.inode, state);
    }

    /// Notes a lookup's attributes. Makes the kernel discard them unless its cached size and permissions are the same.
    pub(super) fn note_lookup_reply(&self, dinode: &Dinode) {
        let (daemon, mut state) = (&self.daemon, self.inode.state());
        state.note_on_disk(daemon.now(), dinode);
        state.step_size(daemon.now(), Input::Heard(self.caller.thread()));
        let differs = !state.size.is_exact();
        state.step_size(daemon.now(), Input::Offered);
        state.note_sent(dinode);
        state.has_attributes = true;
        daemon.act_on_size(&self.inode, state);
        if differs {
            daemon.kernel().drop_attributes(self.inode.number);
        }
    }
}

/// Returns whether an own call may succeed if it is repeated. A lack of threads gives `EAGAIN` too.
fn is_temporary(error: &io::Error) -> bool {
    use libc::{EAGAIN, EINTR, ENFILE, ENOMEM};
    matches!(error.raw_os_error(), Some(EAGAIN | EINTR | ENFILE | ENOMEM))
}

pub(super) fn result_of(verdict: Verdict) -> Result<(), Errno> {
    static WARNING: Once = Once::new();
    match verdict {
        Verdict::Go => Ok(()),
        Verdict::Retry => Err(Errno(libc::EINTR)),
        Verdict::Unreachable => {
            WARNING.call_once(|| tracing::warn!(
                "the daemon cannot reach a file through its own mount, so calls on it fail with ESTALE until it is closed; do not move, cover or detach the mount"
            ));
            Err(Errno(libc::ESTALE))
        }
    }
}
