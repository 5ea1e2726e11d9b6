//! Corrects the size and permissions that the kernel has cached for an inode, after another node has changed them.
//!
//! A FUSE notification can *raise* the cached size, but no notification lowers the size or sets the permissions. For
//! those corrections, the daemon makes an *own call*:
//!
//! 1. One of the daemon's threads makes a system call on the file, through the daemon's own mount.
//! 2. The kernel sends a FUSE request for that system call, and the daemon replies with the correct attributes.
//! 3. The system call returns, which proves that the kernel has processed the reply.
//!
//! A *locked* call takes the kernel's inode lock (`i_rwsem`), and an *unlocked* call does not. A *probe* only reads the
//! cached size. The file's state machine (`machine.rs`) chooses among these methods, and programs' requests wait there
//! meanwhile without occupying a thread.

use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::mpsc::RecvTimeoutError;
use std::thread::sleep;
use std::time::{Duration, Instant};
use std::{fs, io};

use dlm_locks::Owner;
use dlm_locks::glocks::Holder;
use fs_core::gfs2::disk::{Dinode, FileType};
use fs_core::kernel_size::{self as size, Attributes};
use fs_core::mounted_file::{CallEnd, Input, Request, Seen, Use};

use super::Contents;
use super::batches::SharedStep;
use super::jobs::Job;
use crate::mount::call::Call;
use crate::mount::callers::caller::{Caller, is_blocked, is_running};
use crate::mount::connection::own_calls::{Purpose, ask_for_attributes, cached_size, touch};
use crate::mount::inodes::{Inode, InodeState, Sent};
use crate::mount::reply::{EINTR, Errno, Reply};
use crate::mount::tasks::{Pool, Spawn};
use crate::mount::threads::{ASLEEP_MAX, POLL_INTERVAL};

/// How long an own call may take to open its file. Without `CAP_DAC_READ_SEARCH`, opening can block on a kernel lock.
const REACH_MAX: Duration = Duration::from_secs(10);

/// How long the daemon waits before it repeats an own call for which the host had no memory or thread.
const SHORTAGE_PAUSE: Duration = Duration::from_millis(10);

impl InodeState {
    /// Converts attributes from the volume for the state machine. The caller holds the glock until it has stepped the
    /// state machine with them.
    pub(crate) fn see(&mut self, dinode: &Dinode) -> Seen {
        let is_regular = dinode.file_type() == Some(FileType::Regular);
        let attributes = Attributes {
            size: if is_regular { dinode.size } else { 0 },
            rights: [dinode.mode, dinode.uid, dinode.gid],
        };
        let is_first = matches!(self.sent, Sent::Nothing);
        if is_first {
            self.sent = Sent::of(dinode);
        }
        Seen {
            attributes,
            is_first,
        }
    }

    /// Records that a reply carries these attributes to the kernel.
    pub(super) fn note_sent(&mut self, dinode: &Dinode) {
        self.sent = Sent::of(dinode);
        if let Some(busy) = self.if_busy() {
            busy.attributes_sent += 1;
        }
    }
}

impl Contents {
    pub(super) fn probe(self: &Arc<Self>, inode: &Arc<Inode>) {
        let overshooter = inode.state().file.overshooter();
        if overshooter.is_some_and(is_blocked) {
            self.step(inode, Input::WriterBlocked);
        }
        self.step(inode, Input::Probed(self.probe_size(inode)));
    }

    pub(super) fn probe_size(self: &Arc<Self>, inode: &Inode) -> Option<u64> {
        let inum = inode.inum();
        let probe = move |root: BorrowedFd<'_>| cached_size(root, inum);
        let (_, result) = self.own_calls.start(Purpose::Other, probe);
        result.recv_timeout(REACH_MAX).ok()?.ok()
    }

    /// Makes the own call that corrects the kernel's size, and waits for its end.
    pub(super) fn make_call(self: &Arc<Self>, inode: &Arc<Inode>, call: size::Call) -> CallEnd {
        let (inum, since) = (inode.inum(), Instant::now());
        let changer = || inode.state().file.changer();
        // A thread that waits for a CPU may still apply an older reply, which would undo an unlocked call.
        let is_starved = || changer().is_some_and(is_running);
        while call == size::Call::Unlocked && since.elapsed() < ASLEEP_MAX && is_starved() {
            sleep(POLL_INTERVAL);
        }
        let work = move |root: BorrowedFd<'_>| match call {
            size::Call::Locked => touch(root, inum).map(|()| None),
            size::Call::Unlocked => ask_for_attributes(root, inum),
        };
        let (own, result) = self
            .own_calls
            .start(Purpose::CorrectSize(inum.address, call), work);
        let since = Instant::now();
        // Give up only on an unlocked call whose request has not arrived. `arrive` makes the daemon ignore the request
        // if it arrives later.
        let waits_on =
            || call == size::Call::Locked || since.elapsed() < REACH_MAX || !own.arrive();
        loop {
            return match result.recv_timeout(ASLEEP_MAX / 4) {
                Ok(Ok(_)) if call == size::Call::Locked => CallEnd::Applied,
                Ok(Ok(Some(cached))) => CallEnd::Cached {
                    // As in `see`, the state machine tracks the size of regular files only.
                    size: match u32::from(cached.stx_mode) & libc::S_IFMT {
                        libc::S_IFREG => cached.stx_size,
                        _ => 0,
                    },
                    mode: cached.stx_mode.into(),
                    ids: [
                        known_id("uid", cached.stx_uid),
                        known_id("gid", cached.stx_gid),
                    ],
                },
                Ok(Ok(_)) => CallEnd::Discarded,
                Ok(Err(error)) if is_temporary(&error) => {
                    sleep(SHORTAGE_PAUSE);
                    CallEnd::Discarded
                }
                Err(RecvTimeoutError::Timeout) if waits_on() => {
                    if call == size::Call::Unlocked && own.is_stuck(since) {
                        self.step(inode, Input::CallBlocked);
                    }
                    continue;
                }
                _ => CallEnd::Failed,
            };
        }
    }

    /// Reads an inode if another node may have changed it. Fails only if the task's program was killed while it waited
    /// for the glock. After any other failure, the state machine fails the request that needs the size.
    pub(super) fn read_if_outdated(
        &self,
        owner: Owner,
        inode: &Inode,
    ) -> Result<Option<(Holder, Dinode)>, Errno> {
        if inode.state().file.is_current() {
            return Ok(None);
        }
        let holder = match self.tasks.hold_attributes(owner, inode.number) {
            Err(EINTR) => return Err(EINTR),
            held => held.ok(),
        };
        let read = holder.and_then(|it| Some((it, self.filesystem.inode(inode.number).ok()?)));
        inode.state().is_unreadable = read.is_none();
        Ok(read.filter(|it| it.1.inum.formal == inode.state().formal))
    }

    /// Calls `reply` once the kernel's size is right for `purpose`. `fresh` is the result of
    /// [`Self::read_if_outdated`].
    pub(super) fn with_size(
        self: &Arc<Self>,
        inode: &Arc<Inode>,
        (caller, purpose): (Caller, Use),
        fresh: Option<(Holder, Dinode)>,
        reply: Reply<()>,
    ) {
        let (id, thread, request) = (self.tasks.new_id(), caller.thread(), Request::Size(purpose));
        let mut steps = self.steps(inode);
        let seen = fresh.as_ref().map(|(_holder, it)| steps.state.see(it));
        steps.keep(id, Job::Wait(reply));
        steps.step(Input::Arrived {
            id,
            thread,
            request,
            seen,
        });
        steps.act();
    }

    /// Wraps the reply to a request that has waited for the size. If the size was stale, the daemon first takes the
    /// kernel's inode lock, which shows that no call is using the old size any more. So a write that follows a `stat`
    /// is never taken for an append. The daemon does not wait if the lock is taken, because the caller may have it.
    pub(super) fn forgetting_stale_sizes<T: Send + 'static>(
        self: &Arc<Self>,
        inode: Arc<Inode>,
        reply: Reply<T>,
    ) -> Reply<T> {
        let contents = Arc::clone(self);
        Box::new(move |result| {
            if !inode.state().file.has_stale_sizes() {
                return reply(result);
            }
            contents.after_step(inode, SharedStep::PassInodeLock, || reply(result));
        })
    }

    /// Takes and releases the kernel's lock on a file that has stale sizes, unless the lock is taken.
    pub(super) fn pass_inode_lock(&self, inode: &Inode) {
        if !inode.state().file.has_stale_sizes() {
            return;
        }
        let (inum, since) = (inode.inum(), Instant::now());
        let purpose = Purpose::AwaitWriter(self.tasks.new_id());
        let (own, ended) = self.own_calls.start(purpose, move |root| touch(root, inum));
        while matches!(
            ended.recv_timeout(POLL_INTERVAL),
            Err(RecvTimeoutError::Timeout)
        ) && !own.is_stuck(since)
            && since.elapsed() < ASLEEP_MAX
        {}
    }

    /// Delays the reply to a file lock request until the kernel has the size that the lock's previous owner left. The
    /// lock is already granted by then, so only later system calls can report that the correction has failed.
    pub(crate) fn after_size(
        self: &Arc<Self>,
        (caller, number): (Caller, u64),
        reply: Reply<()>,
    ) -> Reply<()> {
        let contents = Arc::clone(self);
        Box::new(move |result| {
            // A lock may have been refused because of a stale size (`locks/from_end.rs`). Its repetition must succeed.
            let needs_size = matches!(result, Ok(()) | Err(Errno(libc::ENOLCK)));
            let Some(inode) = contents.inodes.get(number).filter(|_| needs_size) else {
                return reply(result);
            };
            let reply: Reply<()> = Box::new(move |sized| reply(result.and(sized)));
            if inode.state().file.is_current() {
                return contents.with_size(&inode, (caller, Use::Lock), None, reply);
            }
            contents.spawn(Pool::Requests, move |it, owner| {
                it.tasks.users.begin_request(owner, caller);
                match it.read_if_outdated(owner, &inode) {
                    Ok(fresh) => it.with_size(&inode, (caller, Use::Lock), fresh, reply),
                    // The killed program will not use its lock.
                    Err(_) => reply(Ok(())),
                }
            });
        })
    }
}

impl Contents {
    /// Passes an own call's FUSE request to the state machine.
    pub(crate) fn correct(
        self: &Arc<Self>,
        call: Call,
        kind: size::Call,
        reply: Reply<(Dinode, bool)>,
    ) {
        let number = call.inode.number;
        let job = Job::Correction(call, reply);
        self.submit(Caller::default(), number, Request::Correction(kind), job);
    }

    /// Reads the attributes for an own call's request, and keeps them until the state machine decides on the reply.
    pub(super) fn read_correction(
        self: &Arc<Self>,
        call: &Call,
        (inode, id): (&Arc<Inode>, u64),
        reply: Reply<(Dinode, bool)>,
    ) {
        let (_holder, dinode) = match call.read_any() {
            Ok(read) => read,
            Err(errno) => {
                self.step(inode, Input::Served(id));
                return reply(Err(errno));
            }
        };
        let dinode = self.with_times(dinode);
        let mut steps = self.steps(inode);
        let seen = steps.state.see(&dinode);
        steps.keep(id, Job::Attributes(Box::new(dinode), reply));
        steps.step(Input::ready(id, Some(seen)));
        steps.act();
    }

    /// Records a reply whose attributes the kernel never discards, such as the reply to a truncation. The caller has
    /// held the glock since it read the attributes, and the program's thread holds the kernel's inode lock.
    pub(super) fn note_change_reply(self: &Arc<Self>, call: &Call, dinode: &Dinode) {
        let mut steps = self.steps(&call.inode);
        let seen = steps.state.see(dinode);
        steps.step(Input::Changed(call.caller.thread(), seen));
        steps.state.note_sent(dinode);
        steps.act();
    }

    pub(crate) fn note_lookup_reply(self: &Arc<Self>, call: &Call, dinode: &Dinode) {
        let mut steps = self.steps(&call.inode);
        let seen = steps.state.see(dinode);
        steps.step(Input::LookedUp(call.caller.thread(), seen));
        steps.state.note_sent(dinode);
        steps.state.has_attributes = true;
        steps.act();
    }
}

/// Returns a "uid" or "gid" from `statx`, unless it is the overflow id, which stands for all ids outside the user
/// namespace.
fn known_id(kind: &str, shown: u32) -> Option<u32> {
    let text = fs::read_to_string(format!("/proc/sys/kernel/overflow{kind}")).unwrap_or_default();
    (shown != text.trim().parse().unwrap_or(65534)).then_some(shown)
}

/// Returns whether an own call may succeed if it is repeated. A lack of threads gives `EAGAIN` too.
fn is_temporary(error: &io::Error) -> bool {
    use libc::{EAGAIN, EINTR, ENFILE, ENOMEM};
    matches!(error.raw_os_error(), Some(EAGAIN | EINTR | ENFILE | ENOMEM))
}
