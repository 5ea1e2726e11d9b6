//! Lowers the kernel's size of a file that another node has truncated.
//!
//! No notification can do that, and any answer that does makes the kernel zero the rest of the last page. A write may
//! have copied its bytes there, and the daemon would then read zeros as that write's data. So the daemon sets a time on
//! its own mount. The kernel keeps writers out for that call, and never discards its answer.
//!
//! That call has to wait while another has the file locked:
//!
//! - `lseek` needs the size at once. It keeps writers out by itself, so a plain request for attributes is safe.
//! - So does a call that punches a hole. It waits for the hole's pages after its answer, when no repair can follow.
//! - A write may wait for the page of a read, which waits for the size. The read then gives way, and the kernel caches
//!   zeros past the end. The daemon drops the pages of such *overlong reads* before it answers the write.

use std::io;
use std::mem::take;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dlm_locks::Owner;
use fs_core::gfs2::disk::{Dinode, Inum};
use fs_core::kernel_cache::Patch;
use fs_core::limits::PAGE_BYTES;

use super::daemon::{ASLEEP_MAX, Daemon, until};
use super::inodes::{Errno, Inode, InodeState, Job, Reply};
use super::own_calls::{OwnCall, ask_for_attributes, ask_for_size};
use super::pages::InService;
use crate::filesystem::locked;
use crate::filesystem::vfs::WriteKind;

/// How long a read waits for the size if a write may be waiting for its pages.
pub(super) const LOCKED_MAX: Duration = Duration::from_millis(10);

impl Inode {
    /// Returns whether a read of `bytes` goes on with too large a size, after the file was locked for this long.
    pub(super) fn gives_way(&self, bytes: &Range<u64>, locked_for: Duration) -> bool {
        let mut state = self.state();
        let has_lock = |job: &Job| match job {
            Job::Write(write, _) => write.kind != WriteKind::WriteBack,
            job => matches!(job, Job::Resize(_) | Job::Bypass(..)),
        };
        let mut calls = state.size.lowering_under_lock.iter();
        // A writer that waits for the page has sent no request yet, and looks like any other thread with the lock.
        let is_awaited = state.size.repairers > 0
            || state.jobs.values().any(has_lock)
            || calls.any(|call| !call.has_ended() && call.is_blocked());
        let gives_way = locked_for > if is_awaited { LOCKED_MAX } else { ASLEEP_MAX };
        if gives_way {
            let pages = bytes.clone().step_by(PAGE_BYTES);
            state.size.overlong.extend(pages);
        }
        gives_way
    }

    /// Returns patches that change no byte, and make the kernel drop the pages of overlong reads.
    pub(super) fn take_overlong_reads(&self) -> Vec<Patch> {
        let pages = take(&mut self.state().size.overlong).into_iter();
        pages.map(|at| Patch::new(at, vec![0], vec![0])).collect()
    }
}

impl Daemon {
    /// Returns the call that gives the kernel a file's attributes, and starts it if none is under way.
    pub(super) fn lowering(self: &Arc<Self>, state: &mut InodeState, inum: Inum) -> Arc<OwnCall> {
        if let Some(call) = state.size.lowering.clone().filter(|it| !it.has_ended()) {
            return call;
        }
        self.counters.invalidations.count("size");
        let ask = move |root: BorrowedFd<'_>| ask_for_attributes(root, inum);
        let (call, result) = self.call_self(true, ask);
        state.size.lowering = Some(Arc::clone(&call));
        self.spawn(&self.invalidations, move |daemon, _| {
            if let Ok(Err(error)) = result.recv() {
                daemon.note_refusal(&error);
            }
        });
        call
    }

    /// Answers that call's request, and keeps the file until the kernel has cut its pages off. Otherwise the cut could
    /// hit what another node has appended by then.
    pub(super) fn answer_lowering(
        self: &Arc<Self>,
        owner: Owner,
        inode: &Arc<Inode>,
        call: &OwnCall,
        reply: Reply<(Dinode, bool)>,
    ) {
        let kept = self.keep(inode.number);
        let read = kept.and_then(|loan| Ok((loan, self.look(owner, inode.number)?)));
        let (_loan, (holder, dinode)) = match read {
            Ok(read) => read,
            Err(errno) => return reply(Err(errno)),
        };
        let turn = locked(&inode.correcting);
        self.await_attributes(inode.number);
        reply(Ok((dinode.clone(), false)));
        call.is_answered.store(true, Ordering::SeqCst);
        // It sets the size first, and may then wait for the page of a read that waits for the size.
        call.await_applied();
        let mut state = inode.state();
        state.size.settle(dinode.size);
        state.shown = Some(dinode);
        drop((state, turn, holder));
        until(|| call.has_ended());
    }

    /// Keeps the file for an answer that lowers the size while its own thread keeps writers out. `call` is next in line
    /// for that lock.
    pub(super) fn keep_until(self: &Arc<Self>, number: u64, call: Arc<OwnCall>) {
        if let Ok(loan) = self.keep(number) {
            self.spawn(&self.invalidations, move |_, _| {
                let since = Instant::now();
                until(|| call.has_ended() || since.elapsed() > ASLEEP_MAX);
                drop(loan);
            });
        }
    }

    /// Lowers the size while a thread that writes no page has the file locked. Returns the loan under which it did.
    pub(super) fn lower_under_lock(
        self: &Arc<Self>,
        inode: &Inode,
        inum: Inum,
    ) -> Option<InService> {
        let loan = self.keep(inode.number).ok()?;
        let (call, result) = self.call_self(false, move |root| ask_for_size(root, inum));
        inode.state().size.lowering_under_lock = Some(call);
        let asked = result.recv().ok()?;
        asked.inspect_err(|error| self.note_refusal(error)).ok()?;
        Some(loan)
    }

    /// Makes the answer to a punched hole wait until the size is lowered, if that has begun.
    pub(super) fn after_lowering(
        self: &Arc<Self>,
        inode: &Arc<Inode>,
        reply: Reply<()>,
    ) -> Reply<()> {
        let (daemon, inode) = (Arc::clone(self), Arc::clone(inode));
        Box::new(move |result| {
            let state = inode.state();
            let is_lowering = state.size.lowering.iter().any(|call| !call.has_ended());
            let (formal, address) = (state.formal, inode.number);
            drop(state);
            if !is_lowering {
                return reply(result);
            }
            daemon.spawn(&daemon.requests, move |daemon, owner| {
                // Otherwise reads would go on waiting for the first call, and that for this one.
                if let Some(_loan) = daemon.lower_under_lock(&inode, Inum { formal, address })
                    && let Ok((_holder, dinode)) = daemon.look(owner, address)
                {
                    inode.state().size.settle(dinode.size);
                }
                reply(result);
            });
        })
    }

    /// Makes the answer to a call that has the file locked wait until the pages of all overlong reads are dropped. The
    /// kernel may have the page of `last_byte` locked for that call.
    pub(super) fn after_overlong_reads<T: Send + 'static>(
        self: &Arc<Self>,
        inode: &Arc<Inode>,
        last_byte: Range<u64>,
        reply: Reply<T>,
    ) -> Reply<T> {
        inode.state().size.repairers += 1;
        let (daemon, inode) = (Arc::clone(self), Arc::clone(inode));
        Box::new(move |result| daemon.repair_reads(inode, last_byte, result, reply))
    }

    fn repair_reads<T: Send + 'static>(
        self: Arc<Self>,
        inode: Arc<Inode>,
        last_byte: Range<u64>,
        result: Result<T, Errno>,
        reply: Reply<T>,
    ) {
        let mut state = inode.state();
        if state.size.overlong.is_empty() {
            state.size.repairers -= 1;
            drop(state);
            return reply(result);
        }
        drop(state);
        let (daemon, number, bytes) = (Arc::clone(&self), inode.number, last_byte.clone());
        let again = move |repaired: Result<u32, Errno>| {
            if repaired.is_err() {
                inode.state().size.overlong.clear();
            }
            // More reads may have given way to the repair.
            daemon.repair_reads(inode, last_byte, result, reply);
        };
        self.submit(number, Job::Repair(bytes, Box::new(again)));
    }

    /// Stops further attempts if the daemon cannot reach the files of its mount at all.
    fn note_refusal(&self, error: &io::Error) {
        use io::ErrorKind::{NotFound, PermissionDenied, Unsupported};
        if matches!(error.kind(), PermissionDenied | NotFound | Unsupported)
            && self.check_serving().is_ok()
            && !self.cannot_call.swap(true, Ordering::SeqCst)
        {
            tracing::warn!(
                %error,
                "the daemon cannot open files of its own mount, so programs must lock a file and call fstat after another node has truncated it; mount as root, and do not move the mount"
            );
        }
    }
}
