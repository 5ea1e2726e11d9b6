//! Keeps the kernel's size of an open file right.
//!
//! Page faults, `sendfile` and `RWF_APPEND` use that size without a request. An answer cannot be trusted to change it:
//! the kernel discards the answer if anything else touched the inode meanwhile, and a starved thread may cut the cache
//! to that size much later. So once another node has had the file, the daemon sets the size itself, under the glock,
//! before it answers an open, a lock, a read or a request for attributes.
//!
//! A notification raises the size, and `truncations.rs` lowers it.

use std::collections::BTreeSet;
use std::mem::take;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::sync::{Arc, OnceLock};
use std::thread::sleep;
use std::time::Instant;

use dlm_locks::Owner;
use dlm_locks::glocks::Holder;
use fs_core::gfs2::disk::{Dinode, FileType};
use fs_core::kernel_cache::Patch;

use super::caller::{Caller, is_asleep_in};
use super::daemon::{Call, Daemon, LOOK, WOULD_WAIT};
use super::inodes::{Errno, Inode, Job, Reply, Write};
use super::own_calls::{OwnCall, own_thread};
use super::truncations::LOCKED_MAX;
use super::unapplied::Subject;
use crate::filesystem::locked;

const PAGE: u64 = fs_core::limits::PAGE_BYTES as u64;

/// What the daemon knows of the kernel's size of a file.
#[derive(Default)]
pub(super) struct KernelSize {
    /// The least and the most that it can be, from the first answer on.
    bounds: Option<(u64, u64)>,
    /// Whether it is the file's size, and follows this node's changes.
    pub(super) is_right: bool,
    /// Whether it may be too large all the same, because the daemon could not lower it.
    is_doubtful: bool,
    /// The thread that will raise it once it gets a processor, and to what.
    coming: Option<(u32, u64)>,
    /// Counts the changes of the bounds.
    changes: u64,
    /// Its bounds before it was raised beside a read.
    raised_from: Option<(u64, u64)>,
    /// The last calls that were to lower it, with the kernel's lock on the file and under a program's.
    pub(super) lowering: Option<Arc<OwnCall>>,
    pub(super) lowering_under_lock: Option<Arc<OwnCall>>,
    /// The offsets of the pages that were read while it was too large.
    pub(super) overlong: BTreeSet<u64>,
    /// The calls that will drop those pages before their answers.
    pub(super) repairers: u32,
    /// The job of a write past the cache whose pages are not yet dropped. A larger size would show their zeros. The
    /// kernel sends one write of a file at a time.
    pub(super) undropped_write: Option<u64>,
}

impl KernelSize {
    /// Notes an answer that the kernel may discard. Returns whether it can change the size.
    pub(super) fn offer(&mut self, size: u64) -> bool {
        let (least, most) = *self.bounds.get_or_insert((size, size));
        let is_new = !self.is_right && (least, most) != (size, size);
        if is_new {
            self.set(least.min(size), most.max(size));
        }
        take(&mut self.is_doubtful) || is_new
    }

    /// Notes an answer from which the kernel will take this size.
    pub(super) fn impose(&mut self, caller: Caller, size: u64) {
        let (least, _) = self.bounds.unwrap_or_default();
        self.set(least.min(size), size);
        self.coming = Some((caller.pid, size));
    }

    /// Notes a write or an allocation, after which the kernel raises its size to `end`.
    pub(super) fn extend(&mut self, caller: Caller, end: u64) {
        let (least, most) = self.bounds.unwrap_or_default();
        let end = self.coming.map_or(end, |(_, earlier)| end.max(earlier));
        self.set(least, most.max(end));
        self.coming = Some((caller.pid, end));
    }

    /// Notes a direct write up to `end` before it lands. It has no loan, so another node may truncate the file before
    /// the kernel takes that for its size.
    pub(super) fn announce(&mut self, end: u64) {
        if let Some((least, _)) = self.bounds.filter(|&(_, most)| most < end) {
            self.set(least, end);
        }
    }

    /// Notes that such a write has landed. The kernel may or may not take its end for the size.
    pub(super) fn may_extend(&mut self, end: u64) {
        if let Some((least, most)) = self.bounds.filter(|&(least, _)| least < end) {
            self.set(least, most.max(end));
            self.is_right = false;
        }
    }

    /// Notes a change whose answer the kernel has not got. Its size was at most `most` before.
    pub(super) fn doubt(&mut self, most: u64) {
        self.set(0, self.most().max(most));
        self.is_right = false;
    }

    /// Notes that a thread has left its last call. `None` stands for all threads.
    pub(super) fn confirm(&mut self, pid: Option<u32>) {
        let is_done = |(by, _): &mut (u32, u64)| pid.is_none_or(|pid| pid == *by && pid != 0);
        if let (Some((_, end)), Some((least, _))) = (self.coming.take_if(is_done), &mut self.bounds)
        {
            *least = end.max(*least);
        }
    }

    /// Returns patches that only make the kernel drop the pages that it may have zeroed for this write.
    ///
    /// A write beyond the size first zeroes the gap. If it waits for a read's page to do so, the size is outdated by
    /// then. The patches change no byte, because such zeros cannot be told from a program's stores.
    pub(super) fn zeroed_by(&mut self, write: &Write) -> Vec<Patch> {
        let old = self.raised_from.take_if(|_| write.cached);
        let Some((least, most)) = old.filter(|&(least, _)| least < write.offset) else {
            return Vec::new();
        };
        let places = [least, most.min(write.offset), write.offset].into_iter();
        let partial = places.filter(|place| !place.is_multiple_of(PAGE));
        partial.map(|at| Patch::new(at, vec![0], vec![0])).collect()
    }

    /// Notes that the kernel has the file's size.
    pub(super) fn settle(&mut self, size: u64) {
        self.set(size, size);
        self.overlong.clear();
        self.is_right = true;
    }

    /// Notes that the kernel has no page that lacks the bytes of this job's write.
    pub(super) fn has_dropped(&mut self, job: u64) {
        self.undropped_write.take_if(|write| *write == job);
    }

    pub(super) fn most(&self) -> u64 {
        self.bounds.map_or(0, |(_, most)| most)
    }

    const fn set(&mut self, least: u64, most: u64) {
        (self.bounds, self.coming) = (Some((least, most)), None);
        self.changes += 1;
    }
}

impl Inode {
    fn has_right_size(&self) -> bool {
        self.state().size.is_right
    }
}

/// What has to end before a size can be right. A caller waits for it without any holder.
pub(super) enum Obstacle {
    Append,
    /// This job's write. Its thread has the file locked, so any other can wait for it unless it has a page locked.
    UndroppedWrite(u64),
    Lowering(Arc<OwnCall>),
}

/// How long a request can wait for an [`Obstacle`].
#[derive(Clone, Copy)]
pub(super) enum Patience<'a> {
    /// Its thread holds no lock of the file in the kernel.
    Full,
    /// It has the pages of these bytes locked.
    Short(&'a Range<u64>),
    /// It has the file locked.
    None,
    /// It depends on its thread's system call.
    Of(Caller),
}

impl Daemon {
    /// Gives the kernel a file's size, if it may lack it. The caller has no holder. If the inode cannot be read, the
    /// caller's request fails by itself.
    pub(super) fn refresh_size(
        self: &Arc<Self>,
        owner: Owner,
        inode: &Arc<Inode>,
        patience: Patience<'_>,
    ) {
        while !inode.has_right_size() {
            let look = self.look(owner, inode.number);
            let obstacle = look.map(|(_holder, dinode)| self.correct_size(inode, &dinode));
            match obstacle {
                Ok(Some(obstacle)) if self.wait_for(inode, &obstacle, patience) => {}
                // The recall of this read's pages would discard the answer that lowers the size.
                Ok(Some(Obstacle::Lowering(call))) if matches!(patience, Patience::Short(_)) => {
                    return self.keep_until(inode.number, call);
                }
                _ => return,
            }
        }
    }

    pub(super) fn look(&self, owner: Owner, number: u64) -> Result<(Holder, Dinode), Errno> {
        let holder = self.hold_attributes(owner, number)?;
        Ok((holder, self.with_times(self.filesystem.inode(number)?)))
    }

    /// Gives the kernel the size in `dinode`, which the caller has read under its holder, or begins to.
    fn correct_size(self: &Arc<Self>, inode: &Arc<Inode>, dinode: &Dinode) -> Option<Obstacle> {
        let _turn = locked(&inode.correcting);
        if inode.has_right_size() || dinode.file_type() != Some(FileType::Regular) {
            return None;
        }
        self.await_attributes(inode.number);
        let mut state = inode.state();
        let (changes, size) = (state.size.changes, dinode.size);
        let (least, most) = state.size.bounds.unwrap_or((size, size));
        if least < size && state.append.is_some() {
            return Some(Obstacle::Append);
        }
        if let Some(job) = state.size.undropped_write.filter(|_| least < size) {
            return Some(Obstacle::UndroppedWrite(job));
        }
        // Raising the size discards the answers on their way, so new permissions have to come with it.
        let needs_call = most > size || least < size && state.has_other_rights(dinode);
        let is_read = |job: &Job| matches!(job, Job::Read(..));
        let has_reads = state.first_read.is_some() || state.jobs.values().any(is_read);
        if least < size && most != size && has_reads {
            state.size.raised_from = Some((least, most));
        }
        drop(state);
        let is_raised = least >= size || self.raise_size(inode.number, size);
        let now = &mut inode.state();
        if is_raised && now.size.changes == changes {
            if !needs_call || self.cannot_call.load(Ordering::SeqCst) {
                now.size.settle(size);
                now.size.is_doubtful = needs_call;
                return None;
            }
            now.size.set(size, most.max(size));
        } else {
            now.size.offer(size);
        }
        needs_call.then(|| Obstacle::Lowering(self.lowering(now, dinode.inum)))
    }

    /// Waits until an obstacle has gone. Returns false if the caller has to go on without the right size.
    pub(super) fn wait_for(
        &self,
        inode: &Inode,
        obstacle: &Obstacle,
        patience: Patience<'_>,
    ) -> bool {
        let mut locked_at = None;
        while !inode.has_right_size() {
            let is_locked = match obstacle {
                Obstacle::Append if inode.state().append.is_none() => break,
                Obstacle::Append => true,
                Obstacle::UndroppedWrite(job) => {
                    if inode.state().size.undropped_write != Some(*job) {
                        break;
                    }
                    matches!(patience, Patience::Short(_))
                }
                Obstacle::Lowering(call) if call.has_ended() => return call.is_answered(),
                Obstacle::Lowering(call) => call.waits_for_file(),
            };
            locked_at = is_locked.then(|| locked_at.unwrap_or_else(Instant::now));
            let gives_up = match patience {
                Patience::Full => false,
                Patience::Short(bytes) => locked_at.is_some_and(|at| match obstacle {
                    Obstacle::Lowering(_) => inode.gives_way(bytes, at.elapsed()),
                    _ => at.elapsed() > LOCKED_MAX,
                }),
                Patience::None => true,
                Patience::Of(caller) => is_locked && caller.may_have_file_locked(),
            };
            if gives_up || self.check_serving().is_err() {
                return false;
            }
            sleep(LOOK);
        }
        true
    }

    /// Waits for the answers that change an inode's size or permissions. A notification would discard them, or they it.
    pub(super) fn await_attributes(&self, number: u64) {
        self.unapplied.await_applied(Subject::Attributes(number));
    }

    fn raise_size(self: &Arc<Self>, number: u64, size: u64) -> bool {
        self.counters.invalidations.count("size");
        let (thread, (done, result)) = (Arc::new(OnceLock::new()), channel());
        let sender = Arc::clone(&thread);
        self.spawn(&self.invalidations, move |daemon, _| {
            sender.get_or_init(own_thread);
            let _ = done.send(daemon.kernel().raise_size(number, size));
        });
        // The last page may be locked for a request that waits for this call. The size is set by then.
        let is_asleep = |&thread: &u32| is_asleep_in(thread, libc::SYS_writev);
        loop {
            match result.recv_timeout(LOOK) {
                Err(RecvTimeoutError::Timeout) if !thread.get().is_some_and(is_asleep) => {}
                ended => return ended.or_else(|_| result.try_recv()).unwrap_or(true),
            }
        }
    }

    /// Returns the function that answers a write, and follows the size that the kernel takes from it. That is wrong if
    /// an append has landed elsewhere than at the kernel's offset.
    pub(super) fn follow_write(
        self: &Arc<Self>,
        inode: &Arc<Inode>,
        write: &Write,
        landed: Option<&Range<u64>>,
        reply: Reply<u32>,
    ) -> Reply<u32> {
        let (caller, is_append) = (write.caller, write.cached && write.append);
        let Some(landed) = landed else {
            inode.state().end_append(caller);
            return reply;
        };
        let (len, true_end) = (landed.end - landed.start, landed.end);
        let end = write.offset + len;
        let mut state = inode.state();
        state.size.extend(caller, end);
        state.size.is_right &= end == true_end;
        // The kernel ends a request after a partial page that it does not have.
        let may_continue = self.is_shared && is_append && end.is_multiple_of(PAGE) && len < PAGE;
        if end == true_end && !may_continue {
            state.end_append(caller);
            return reply;
        }
        drop(state);
        let (daemon, inode) = (Arc::clone(self), Arc::clone(inode));
        if may_continue {
            let loan = self.keep(inode.number).ok();
            return self.until_next_part(caller, inode, loan, reply);
        }
        // By the time of the answer, the misplaced copy is gone from the kernel's pages.
        Box::new(move |result| {
            daemon.spawn(&daemon.requests, move |daemon, owner| {
                inode.state().end_append(caller);
                daemon.refresh_size(owner, &inode, Patience::None);
                reply(result);
            });
        })
    }

    /// Makes the answer to a lock request wait until the kernel has the size that the last holder left.
    pub(super) fn after_size(self: &Arc<Self>, number: u64, reply: Reply<()>) -> Reply<()> {
        let daemon = Arc::clone(self);
        Box::new(move |result| match daemon.inodes.get(number) {
            Some(inode) if result.is_ok() && !inode.has_right_size() => {
                daemon.spawn(&daemon.requests, move |daemon, owner| {
                    daemon.refresh_size(owner, &inode, Patience::Full);
                    reply(Ok(()));
                });
            }
            _ => reply(result),
        })
    }
}

impl Call {
    /// Begins the hold time of a file that a program is following, so that its `stat` and its read share one turn.
    pub(super) fn begin_turn(&self) -> Result<(), Errno> {
        let state = self.inode.state();
        let is_followed = state.handles > 0 && !state.pages.has_writers() && !state.size.is_right;
        drop(state);
        match self.owner {
            _ if !is_followed => Ok(()),
            Owner(0) => Err(WOULD_WAIT),
            _ => self.daemon.keep(self.inode.number).map(drop),
        }
    }

    /// Gives the kernel the size of an open file, before an answer with it. The caller has read it under its holder.
    pub(super) fn prepare_answer(&self, dinode: &Dinode) -> Result<Option<Obstacle>, Errno> {
        let mut state = self.inode.state();
        if state.handles == 0 {
            return Ok(None);
        }
        state.size.confirm(Some(self.caller.pid));
        // A program must not hear of a write's new size before the writer has given it to the kernel.
        let is_behind = |(least, _)| least < dinode.size;
        state.size.is_right &= !state.size.bounds.is_some_and(is_behind);
        let is_right = state.size.is_right;
        drop(state);
        match self.owner {
            _ if is_right => Ok(None),
            Owner(0) => Err(WOULD_WAIT),
            _ => Ok(self.daemon.correct_size(&self.inode, dinode)),
        }
    }

    /// Notes an answer with these attributes, under the same holder. Returns whether it changes size or permissions.
    pub(super) fn note_answer(&self, dinode: &Dinode) -> bool {
        let mut state = self.inode.state();
        let has_other_size =
            dinode.file_type() == Some(FileType::Regular) && state.size.offer(dinode.size);
        let is_news = self.daemon.is_shared && (has_other_size || state.has_other_rights(dinode));
        (state.shown, state.has_attributes) = (Some(dinode.clone()), true);
        state.attributes_shown += 1;
        if is_news {
            let subject = Subject::Attributes(self.inode.number);
            self.daemon.unapplied.expect(self.caller, subject);
        }
        is_news
    }
}
