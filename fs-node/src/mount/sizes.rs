//! Keeps the kernel's size of an open file right.
//!
//! Page faults, `sendfile` and `RWF_APPEND` use that size without a request. An answer cannot be trusted to change it:
//! the kernel discards the answer if anything else touched the inode meanwhile, and a starved thread may cut the cache
//! to that size much later. So once another node has had the file, the daemon sets the size itself, under the glock,
//! before it answers an open, a lock, a read or a request for attributes.
//!
//! | the file has | the daemon |
//! |---|---|
//! | grown | sends a notification |
//! | shrunk | calls `statx` on its own mount, since no notification can lower a size |

use std::io;
use std::mem::take;
use std::ops::Range;
use std::os::fd::BorrowedFd;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Arc, Once, OnceLock};
use std::thread::sleep;

use dlm_locks::glocks::Holder;
use dlm_locks::{Owner, State};
use fs_core::gfs2::disk::{Dinode, FileType};
use fs_core::kernel_cache::{Input, Patch};

use super::caller::{Caller, is_asleep_in};
use super::daemon::{Call, Daemon, LOOK, WOULD_WAIT, until};
use super::inodes::{Errno, Inode, Job, Reply, Write, locked};
use super::own_calls::{OwnCall, ask_for_size, own_thread};
use super::pages::Loan;
use super::unapplied::Subject;

const PAGE: u64 = fs_core::limits::PAGE_BYTES as u64;

/// How often the daemon tries to lower a size at once. The kernel takes none while a local write extends the file.
const ATTEMPTS: usize = 4;

/// What the daemon knows of the kernel's size of a file.
#[derive(Clone, Default)]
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
    /// Whether the kernel may have zeroed bytes that a waiting write has copied into its page.
    pub(super) was_cut: bool,
    /// Its bounds before it was raised beside a read.
    raised_from: Option<(u64, u64)>,
    /// A call that has lowered the size, and still has pages to cut off.
    cutting: Option<Arc<OwnCall>>,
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

/// What keeps the daemon from correcting a size.
enum Obstacle {
    NoLoan,
    Append,
}

impl Daemon {
    /// Reads an inode with `look`, which takes a holder, and gives the kernel its size if it may lack that.
    pub(super) fn with_size<H>(
        self: &Arc<Self>,
        owner: Owner,
        inode: &Arc<Inode>,
        look: impl Fn() -> Result<(H, Dinode), Errno>,
    ) -> Result<(H, Dinode), Errno> {
        loop {
            if let Some(read) = self.try_with_size(owner, inode, &look)? {
                return Ok(read);
            }
            while inode.state().append.is_some() && !inode.has_right_size() {
                self.check_serving()?;
                sleep(LOOK);
            }
        }
    }

    /// Works like [`Self::with_size`], but returns `None` instead of waiting for an append.
    fn try_with_size<H>(
        self: &Arc<Self>,
        owner: Owner,
        inode: &Arc<Inode>,
        look: impl Fn() -> Result<(H, Dinode), Errno>,
    ) -> Result<Option<(H, Dinode)>, Errno> {
        let mut loan = None;
        loop {
            let (holder, dinode) = look()?;
            if inode.has_right_size() || dinode.file_type() != Some(FileType::Regular) {
                return Ok(Some((holder, dinode)));
            }
            if owner == Owner(0) {
                return Err(WOULD_WAIT);
            }
            match self.correct_size(inode, &dinode, loan) {
                Ok(()) => return Ok(Some((holder, dinode))),
                Err(Obstacle::Append) => return Ok(None),
                Err(Obstacle::NoLoan) => drop(holder),
            }
            loan = Some(self.keep(inode.number)?);
        }
    }

    /// Gives the kernel a file's size, if it may lack it. The caller has no holder.
    pub(super) fn refresh_size(
        self: &Arc<Self>,
        owner: Owner,
        inode: &Arc<Inode>,
    ) -> Result<(), Errno> {
        if !inode.has_right_size() {
            self.with_size(owner, inode, || self.look(owner, inode.number))?;
        }
        Ok(())
    }

    /// Works like [`Self::refresh_size`] for a request that an append may be waiting for. If the inode cannot be read,
    /// that request fails by itself.
    pub(super) fn try_refresh_size(self: &Arc<Self>, owner: Owner, inode: &Arc<Inode>) {
        if !inode.has_right_size() {
            let _ = self.try_with_size(owner, inode, || self.look(owner, inode.number));
        }
    }

    fn look(&self, owner: Owner, number: u64) -> Result<(Holder, Dinode), Errno> {
        let holder = self.hold(owner, number, State::Sh)?;
        Ok((holder, self.with_times(self.filesystem.inode(number)?)))
    }

    /// Gives the kernel the size in `dinode`, which the caller has read under its holder.
    fn correct_size(
        self: &Arc<Self>,
        inode: &Arc<Inode>,
        dinode: &Dinode,
        loan: Option<Loan>,
    ) -> Result<(), Obstacle> {
        let _turn = locked(&inode.correcting);
        if inode.has_right_size() {
            return Ok(());
        }
        self.await_attributes(inode.number);
        await_cut(inode);
        let mut state = inode.state();
        let (known, size) = (state.size.clone(), dinode.size);
        let (least, most) = known.bounds.unwrap_or((size, size));
        // Raising the size discards the answers on their way, so new permissions have to come with it.
        let needs_call = most > size || least < size && state.has_other_rights(dinode);
        if (least, most) != (size, size) && state.append.is_some() {
            return Err(Obstacle::Append);
        }
        let is_read = |job: &Job| matches!(job, Job::Read(..));
        let has_reads = state.first_read.is_some() || state.jobs.values().any(is_read);
        if least < size && most != size && has_reads {
            state.size.raised_from = Some((least, most));
        }
        drop(state);
        let loan = match loan {
            None if needs_call => return Err(Obstacle::NoLoan),
            loan => loan.filter(|_| needs_call),
        };
        let is_right = (least >= size || self.raise_size(inode.number, size))
            && loan.is_none_or(|loan| self.lower_size(inode, dinode, loan));
        let now = &mut inode.state().size;
        if is_right && now.changes == known.changes {
            now.set(size, size);
            now.is_right = true;
        } else {
            now.offer(size);
        }
        Ok(())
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
        result_unless(&result, || thread.get().is_some_and(is_asleep)).unwrap_or(true)
    }

    /// Returns false if the kernel has not taken the size, and may do so at a later time.
    fn lower_size(self: &Arc<Self>, inode: &Arc<Inode>, dinode: &Dinode, loan: Loan) -> bool {
        self.counters.invalidations.count("size");
        let inum = dinode.inum;
        inode.state().size.was_cut = true;
        for _ in 0..ATTEMPTS {
            let ask = move |root: BorrowedFd<'_>| ask_for_size(root, inum);
            let (call, result) = self.call_self(Some(dinode.clone()), ask);
            match result_unless(&result, || call.waits_for_page()) {
                Some(Ok(size)) if size == dinode.size => {}
                Some(Err(error)) if is_hopeless(&error) => inode.state().size.is_doubtful = true,
                Some(_) => continue,
                None => {
                    inode.state().size.cutting = Some(call);
                    let inode = Arc::clone(inode);
                    self.spawn(&self.invalidations, move |daemon, _| {
                        let _ = result.recv();
                        // It may have zeroed what a program of this node has written meanwhile.
                        daemon.step(&inode, Input::Recalled);
                        drop(loan);
                    });
                }
            }
            inode.state().shown = Some(dinode.clone());
            return true;
        }
        false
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
                if end < true_end {
                    daemon.try_refresh_size(owner, &inode);
                    return reply(result);
                }
                // The size becomes too large only after the answer.
                let turn = locked(&inode.correcting);
                let subject = Subject::Attributes(inode.number);
                daemon.unapplied.expect(caller, subject);
                let mut state = inode.state();
                state.size.extend(caller, end);
                state.size.is_right = false;
                drop(state);
                reply(result);
                drop(turn);
                daemon.try_refresh_size(owner, &inode);
            });
        })
    }

    /// Makes the answer to a lock request wait until the kernel has the size that the last holder left.
    pub(super) fn after_size(self: &Arc<Self>, number: u64, reply: Reply<()>) -> Reply<()> {
        let daemon = Arc::clone(self);
        Box::new(move |result| match daemon.inodes.get(number) {
            Some(inode) if result.is_ok() && !inode.has_right_size() => {
                daemon.spawn(&daemon.requests, move |daemon, owner| {
                    // The lock is granted. If the file cannot be read, the next call says so.
                    let _ = daemon.refresh_size(owner, &inode);
                    reply(Ok(()));
                });
            }
            _ => reply(result),
        })
    }
}

impl Call {
    /// Reads the inode with `look` for an answer. The kernel gets the size of an open file beforehand.
    pub(super) fn prepare_answer<H>(
        &self,
        look: impl Fn() -> Result<(H, Dinode), Errno>,
    ) -> Result<(H, Dinode), Errno> {
        let read = look()?;
        let mut state = self.inode.state();
        state.size.confirm(Some(self.caller.pid));
        // A program must not hear of a write's new size before the writer has given it to the kernel.
        let is_behind = state
            .size
            .bounds
            .is_some_and(|(least, _)| least < read.1.size);
        state.size.is_right &= !is_behind || state.handles == 0;
        if state.handles == 0 || state.size.is_right {
            return Ok(read);
        }
        drop((state, read));
        self.daemon.with_size(self.owner, &self.inode, look)
    }

    /// Notes an answer with these attributes, under the same holder. Returns whether it changes size or permissions.
    pub(super) fn note_answer(&self, dinode: &Dinode) -> bool {
        let mut state = self.inode.state();
        let has_other_size =
            dinode.file_type() == Some(FileType::Regular) && state.size.offer(dinode.size);
        let is_news = self.daemon.is_shared && (has_other_size || state.has_other_rights(dinode));
        state.shown = Some(dinode.clone());
        if is_news {
            let subject = Subject::Attributes(self.inode.number);
            self.daemon.unapplied.expect(self.caller, subject);
        }
        is_news
    }
}

/// Waits until the kernel has cut the file's pages to a lower size, or needs a request to be answered for that.
pub(super) fn await_cut(inode: &Inode) {
    let mut state = inode.state();
    state.size.cutting.take_if(|call| call.has_ended());
    let Some(call) = state.size.cutting.clone() else {
        return;
    };
    drop(state);
    until(|| call.has_ended() || call.waits_for_page());
}

/// Waits for a result, or returns `None` as soon as its thread is stuck.
fn result_unless<T>(result: &Receiver<T>, is_stuck: impl Fn() -> bool) -> Option<T> {
    loop {
        match result.recv_timeout(LOOK) {
            Err(RecvTimeoutError::Timeout) if is_stuck() => return result.try_recv().ok(),
            Err(RecvTimeoutError::Timeout) => {}
            ended => return ended.ok(),
        }
    }
}

/// Returns whether the daemon cannot reach the files of its mount at all, and says so once.
fn is_hopeless(error: &io::Error) -> bool {
    static WARNING: Once = Once::new();
    let is_hopeless = matches!(
        error.kind(),
        io::ErrorKind::PermissionDenied | io::ErrorKind::NotFound | io::ErrorKind::Unsupported
    );
    if is_hopeless {
        WARNING.call_once(|| {
            tracing::warn!(
                %error,
                "the daemon cannot open files of its own mount, so programs must call fstat to see another node's truncation; mount as root, and do not move the mount"
            );
        });
    }
    is_hopeless
}
