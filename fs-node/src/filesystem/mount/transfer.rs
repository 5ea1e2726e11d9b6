//! Serves the FUSE mount's reads, writes and write-backs (*jobs*), once a file's state machine (`pages.rs`) lets them.
//!
//! The kernel's size of a file may be outdated, so a job may first have to wait for its correction (`sizes.rs`). If
//! that lowers the size, the kernel *cuts* its cache: it drops the later pages, and zeroes the rest of the last one.
//!
//! After a write, cached pages may differ from the file. The write then returns a [`Patch`] with the stale and the
//! right bytes. The state machine invalidates those pages, and until then corrects their write-backs with the patch.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dlm_locks::Owner;
use fs_core::kernel_cache::{Input, Patch};
use fs_core::kernel_size::{self as size, Need, Verdict};
use fs_core::limits::PAGE_BYTES;

use super::caller::Caller;
use super::daemon::Daemon;
use super::fuse::readers::resume_reading;
use super::inodes::{DataReply, EIO, Errno, Inode, InodeState, Job, Reply, Write};
use super::sizes::result_of;
use crate::filesystem::cache::CachedInode;
use crate::filesystem::vfs::{WriteKind, WritePosition};

const PAGE: u64 = PAGE_BYTES as u64;

impl InodeState {
    /// Classifies a job for `sizes.rs`, which decides whether it must wait for a correct size. `None` never waits.
    fn need_of(&self, job: &Job) -> Option<Need> {
        let cuts = self.size.cuts();
        match job {
            Job::Read(..) => Some(Need::Pages),
            Job::Resize(_) => Some(Need::Change),
            Job::Write(write, _) if write.cached => Some(Need::Write {
                end: write.bytes().end,
                has_zeros: cuts.is_some_and(|cuts| may_be_zeroed(write, cuts)),
            }),
            _ => cuts.map(|_| Need::Change),
        }
    }

    /// Returns patches that make the kernel drop the pages that it may have zeroed for this write.
    ///
    /// If a write begins past the kernel's size, the kernel first zeroes the gap in its pages. While it waits for a
    /// page that a read has locked, the daemon may raise the size, so the kernel then zeroes real data. The patches
    /// cannot restore that data in a write-back, because the zeros look like a program's stores through a mapping.
    fn zeroed_by(&mut self, write: &Write) -> Vec<Patch> {
        let old = self.raised_from.take_if(|_| write.cached);
        let Some((least, most)) = old.filter(|&(least, _)| least < write.offset) else {
            return Vec::new();
        };
        let offsets = [least, most.min(write.offset), write.offset].into_iter();
        let partial = offsets.filter(|offset| !offset.is_multiple_of(PAGE));
        partial.map(|at| Patch::dropping(at..at + 1)).collect()
    }

    /// Returns a patch that makes the kernel drop the pages that this write has filled, if its size may be too large.
    /// A read of those pages would send no request, and so would not correct the size.
    fn filled_by(&self, write: &Write) -> Option<Patch> {
        let pages = write.offset.next_multiple_of(PAGE)..write.bytes().end / PAGE * PAGE;
        let hides_size = write.cached && !pages.is_empty() && self.size.may_be_too_large();
        hides_size.then(|| Patch::dropping(pages))
    }
}

/// Returns whether a write has zeros where a cut to a size in `first..=last` may have cleared its page. The daemon
/// cannot tell if the program wrote them: the file may have been on another node since the kernel copied the bytes.
fn may_be_zeroed(write: &Write, (first, last): (u64, u64)) -> bool {
    let bytes = write.bytes();
    let index = |at: u64| (at.clamp(bytes.start, bytes.end) - bytes.start) as usize;
    write.data[index(first)..index(last.next_multiple_of(PAGE))].contains(&0)
}

impl Daemon {
    /// Serves a job. `is_suspect` means that a cached page may lack a write's bytes. `patches` apply to a write-back.
    pub(super) fn serve(
        self: &Arc<Self>,
        owner: Owner,
        inode: &Arc<Inode>,
        (id, mut job): (u64, Job),
        is_suspect: bool,
        patches: &[Patch],
    ) {
        let file = inode.state().pins.last().cloned().ok_or(EIO);
        if let Job::Write(write, _) = &mut job {
            write.is_suspect |= is_suspect;
            (patches.iter()).for_each(|patch| patch.apply(write.offset, &mut write.data));
        }
        let job = self.restore_exposed(inode, id, job);
        let Some(job) = self.defer_for_size(owner, inode, id, job) else {
            return;
        };
        let answer_after = |patches, result, reply| {
            resume_reading();
            let mut state = inode.state();
            state.jobs.insert(id, Job::Answer(result, reply));
            self.step_locked(inode, state, Input::Written { id, patches });
        };
        let mut patches = Vec::new();
        match job {
            Job::Resize(run) => run(Ok(owner)),
            Job::Read(bytes, reply) => match file {
                Ok(file) => self.read(owner, inode, &file, bytes, reply),
                Err(errno) => reply(Err(errno)),
            },
            Job::Write(write, reply) if write.kind == WriteKind::WriteBack => {
                let saved =
                    file.and_then(|it| self.write_back(owner, inode, &it, &write, &mut patches));
                return answer_after(patches, saved, reply);
            }
            Job::Write(write, reply) => {
                let written =
                    file.and_then(|it| self.write(owner, inode, &it, &write, &mut patches));
                if let Ok(written) = &written {
                    patches.extend(inode.state().last_page.note_written(id, &write, written));
                }
                patches.extend(inode.state().zeroed_by(&write));
                let reply = self.finish_write(inode, &write, written.as_ref().ok(), reply);
                patches.extend(inode.state().filled_by(&write));
                return answer_after(patches, written.map(|at| (at.end - at.start) as u32), reply);
            }
            Job::Refused(job, errno) => match *job {
                // An error makes the kernel discard these pages, even if dirty, so have them written back first.
                Job::Write(write, reply) => {
                    inode.state().end_append(write.caller);
                    return answer_after(vec![Patch::dropping(write.bytes())], Err(errno), reply);
                }
                job => job.end(errno),
            },
            Job::Open(_) | Job::Hold(_) | Job::Bypass(..) | Job::Answer(..) => {
                unreachable!("`pages.rs` ends these jobs itself")
            }
        }
        self.step(inode, Input::Served(id));
    }

    /// Returns the job if it can be served or refused now. Otherwise defers it until the kernel has the right size.
    fn defer_for_size(
        self: &Arc<Self>,
        owner: Owner,
        inode: &Arc<Inode>,
        id: u64,
        mut job: Job,
    ) -> Option<Job> {
        let caller = match &job {
            Job::Write(write, _) if write.kind != WriteKind::WriteBack => write.caller,
            Job::Read(..) | Job::Resize(_) => Caller::default(),
            _ => return Some(job),
        };
        if matches!(&job, Job::Read(bytes, _) if inode.state().note_fill(bytes)) {
            // The machine then treats the last write like another node's, and raises the kernel's size itself.
            self.step_size(inode, size::Input::Revoked);
        }
        let fresh = self.read_if_outdated(owner, inode);
        let is_read = matches!(job, Job::Read(..));
        let (mut state, now) = (inode.state(), self.now());
        if is_read {
            state.first_read.get_or_insert(id);
        } else {
            state.step_size(now, size::Input::Locked);
        }
        if let Some((_holder, dinode)) = &fresh {
            state.note_on_disk(now, dinode);
        }
        let need = state.need_of(&job);
        let verdict_for = |need| state.size.verdict(now, caller.thread(), need);
        if let Some(verdict) = need.map_or(Some(Verdict::Go), verdict_for) {
            if let (Job::Write(write, _), Verdict::Go) = (&mut job, verdict) {
                write.is_suspect |= state.size.cuts().is_some();
                let may_lack = !write.cached || state.last_page.exposed_by(id).is_some();
                state.undropped_write = (state.had_pages && may_lack).then_some(id);
            }
            if !is_read && verdict == Verdict::Go {
                state.step_size(now, size::Input::Changing);
            }
            self.act_on_size(inode, state);
            return Some(job.or_refused(verdict));
        }
        state.jobs.insert(id, job);
        state.pages.defer(id);
        let (daemon, file) = (Arc::clone(self), Arc::clone(inode));
        state.await_size(self, (caller, need?), move |verdict| {
            let mut state = file.state();
            let job = state.jobs.remove(&id);
            let job = job.map(|job| (id, job.or_refused(verdict)));
            state.jobs.extend(job);
            state.pages.resume(id);
            daemon.step_locked(&file, state, Input::Timer);
        });
        self.act_on_size(inode, state);
        self.step(inode, Input::Timer);
        None
    }

    /// Tells `sizes.rs` which size the kernel will derive from a write, and returns the function that answers it.
    /// `written` is the range that was written, or `None` after an error. An append is *misplaced* if it has landed at
    /// another offset than the kernel's, because another node had moved the end. The kernel's size is then wrong.
    fn finish_write(
        self: &Arc<Self>,
        inode: &Arc<Inode>,
        write: &Write,
        written: Option<&Range<u64>>,
        mut reply: Reply<u32>,
    ) -> Reply<u32> {
        let (caller, is_append) = (write.caller, write.cached && write.append);
        let len = written.map_or(0, |it| it.end - it.start);
        let (kernel_end, file_end) = written.map_or((0, 0), |it| (write.offset + len, it.end));
        // The kernel splits a write after a partial page that is not cached, so another part may follow.
        let is_partial = (1..PAGE).contains(&len) && kernel_end.is_multiple_of(PAGE);
        let may_continue = self.is_shared && is_append && is_partial;
        let mut state = inode.state();
        let changed = size::Input::Changed {
            thread: caller.thread(),
            kernel_end,
            file_end,
        };
        state.step_size(self.now(), changed);
        if kernel_end == file_end && !may_continue {
            state.end_append(caller);
        }
        self.act_on_size(inode, state);
        if kernel_end > file_end {
            let (daemon, inode, inner) = (Arc::clone(self), Arc::clone(inode), reply);
            reply = Box::new(move |result| {
                daemon.step_size(&inode, size::Input::Overshot);
                inner(result);
            });
        }
        let (daemon, inode) = (Arc::clone(self), Arc::clone(inode));
        if may_continue {
            let (loan, ends) = (self.hold_loan(inode.number).ok(), (kernel_end, file_end));
            return self.until_next_part((caller, ends), inode, loan, reply);
        }
        if kernel_end == file_end {
            return reply;
        }
        // Answer a misplaced append once its wrong copy has left the kernel's pages, and the size is corrected.
        Box::new(move |result| {
            let mut state = inode.state();
            state.end_append(caller);
            state.await_size(&daemon, (caller, Need::Change), move |_| reply(result));
            // Have a size that is too large lowered, or every further append would be misplaced too.
            if kernel_end > file_end {
                state.await_size(&daemon, (Caller::default(), Need::Answer), drop);
            }
            daemon.act_on_size(&inode, state);
        })
    }

    fn read(
        &self,
        owner: Owner,
        inode: &Inode,
        file: &CachedInode,
        bytes: Range<u64>,
        reply: DataReply,
    ) {
        let mut reply = Some(reply);
        let mut answer = |result: Result<&[u8], Errno>| {
            if let Some(reply) = reply.take() {
                reply(result);
            }
        };
        let len = (bytes.end - bytes.start) as usize;
        let mut has_caught_up = false;
        let read = self
            .filesystem
            .read_bytes(owner, file, bytes.start, len, |data| {
                has_caught_up = bytes.start > 0 && data.len() < len;
                answer(self.await_resume().map(|()| data));
            });
        // The reader has reached the end of the file, so a writer on another node may have the file back sooner.
        if has_caught_up {
            inode.state().pages.shorten_hold(self.now());
        }
        if let Err(error) = read {
            answer(Err(error.into()));
        }
    }

    pub(super) fn read_to_vec(
        &self,
        owner: Owner,
        file: &CachedInode,
        offset: u64,
        len: usize,
    ) -> Result<Vec<u8>, Errno> {
        let mut copy = Vec::new();
        self.filesystem
            .read_bytes(owner, file, offset, len, |bytes| copy = bytes.to_vec())?;
        Ok(copy)
    }

    fn write_back(
        &self,
        owner: Owner,
        inode: &Inode,
        file: &CachedInode,
        write: &Write,
        patches: &mut Vec<Patch>,
    ) -> Result<u32, Errno> {
        let (at, end) = (WritePosition::At(write.offset), write.bytes().end);
        let (filesystem, data) = (&self.filesystem, &write.data);
        let written = filesystem.write_from_kernel(owner, file, at, data, write.kind)?;
        self.has_write_backs.store(true, Ordering::SeqCst);
        self.note_change(|| Some(inode.target()))?;
        // The kernel ignores a short count here, so a full volume has to be an error.
        if written.end < end {
            return Err(Errno(libc::ENOSPC));
        }
        // The kernel has zeroed its page past the end that it knows, where another node may have appended.
        let rest = (end.next_multiple_of(PAGE_BYTES as u64) - end) as usize;
        if rest > 0 && !inode.state().last_page.is_absent(end) {
            let appended = self.read_to_vec(owner, file, end, rest)?;
            patches.extend((!appended.is_empty()).then(|| Patch::new(end, Vec::new(), appended)));
        }
        Ok(write.data.len() as u32)
    }

    /// Applies a write, and returns the range that it wrote. Adds a patch wherever cached pages may now be wrong.
    fn write(
        &self,
        owner: Owner,
        inode: &Inode,
        file: &CachedInode,
        write: &Write,
        patches: &mut Vec<Patch>,
    ) -> Result<Range<u64>, Errno> {
        let (filesystem, number) = (&self.filesystem, file.number());
        let (offset, data, kind) = (write.offset, &write.data, write.kind);
        let (cached, append) = (write.cached, write.append);
        let overdue = inode.state().overdue.take().filter(|_| append);
        if let Some(overdue) = overdue
            && overdue.is_torn_by(write, filesystem.attributes(owner, number)?.size)
        {
            patches.push(Patch::dropping(write.bytes()));
            return Err(Errno(libc::EINTR));
        }
        if write.drops_privileges && filesystem.drop_privileges(owner, number)? {
            self.kernel().drop_attributes(number);
        }
        let contents = |len: usize| self.read_to_vec(owner, file, offset, len);
        // Cached pages lack an uncached write. For O_DIRECT the kernel drops them first, so only a later read matters.
        let may_be_missed = write.is_suspect || (!cached && kind != WriteKind::Direct);
        let (at, mut old) = match append {
            true => (WritePosition::End, Vec::new()),
            false if may_be_missed => (WritePosition::At(offset), contents(data.len())?),
            false => (WritePosition::At(offset), Vec::new()),
        };
        let written = filesystem.write_from_kernel(owner, file, at, data, kind)?;
        let count = (written.end - written.start) as usize;
        // The kernel appends at the end that it knows, which another node may have moved.
        let is_misplaced = written.start != offset;
        if is_misplaced && cached {
            patches.push(Patch::new(offset, data.clone(), contents(data.len())?));
        }
        if is_misplaced || may_be_missed {
            old.truncate(count);
            patches.push(Patch::new(written.start, old, data[..count].to_vec()));
        }
        self.acknowledge_write(owner, inode, kind)?;
        Ok(written)
    }
}

impl Job {
    fn or_refused(self, verdict: Verdict) -> Self {
        match result_of(verdict) {
            Ok(()) => self,
            Err(errno) => Self::Refused(Box::new(self), errno),
        }
    }
}
