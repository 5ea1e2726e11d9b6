//! Reads and writes under a loan.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dlm_locks::Owner;
use fs_core::kernel_cache::{Input, Patch};
use fs_core::limits::PAGE_BYTES;

use super::daemon::Daemon;
use super::inodes::{DataReply, EIO, Errno, Inode, Job, Write};
use super::sizes::Patience;
use crate::filesystem::cache::CachedInode;
use crate::filesystem::vfs::{WriteKind, WritePosition};

impl Daemon {
    /// Carries out [`fs_core::kernel_cache::Output::Serve`].
    pub(super) fn serve(
        self: &Arc<Self>,
        owner: Owner,
        inode: &Arc<Inode>,
        (id, job): (u64, Job),
        suspect: bool,
        patches: &[Patch],
    ) {
        let file = inode.state().pins.last().cloned().ok_or(EIO);
        match &job {
            Job::Read(bytes, _) => {
                inode.state().first_read.get_or_insert(id);
                self.refresh_size(owner, inode, Patience::Short(bytes));
            }
            Job::Write(write, _) if write.kind == WriteKind::WriteBack || !write.cached => {}
            Job::Repair(..) => {}
            // The kernel zeroes its pages from the size that it knows, when a call extends the file.
            _ => self.refresh_size(owner, inode, Patience::None),
        }
        let answer_after = |patches, result, reply| {
            let mut state = inode.state();
            state.jobs.insert(id, Job::Answer(result, reply));
            self.step_locked(inode, state, Input::Written { id, patches });
        };
        match job {
            Job::Resize(run) => run(Ok(owner)),
            Job::Read(bytes, reply) => match file {
                Ok(file) => self.read(owner, inode, &file, bytes, reply),
                Err(errno) => reply(Err(errno)),
            },
            Job::Write(mut write, reply) => {
                for patch in patches {
                    patch.apply(write.offset, &mut write.data);
                }
                let mut patches = Vec::new();
                let (result, reply) = if write.kind == WriteKind::WriteBack {
                    let saved = |file: Arc<_>| self.write_back(owner, &file, &write, &mut patches);
                    (file.and_then(saved), reply)
                } else {
                    if !write.cached {
                        let mut state = inode.state();
                        state.size.undropped_write = state.had_pages.then_some(id);
                    }
                    let landed = file
                        .and_then(|file| self.write(owner, &file, &write, suspect, &mut patches));
                    patches.extend(inode.state().size.zeroed_by(&write));
                    let reply = self.follow_write(inode, &write, landed.as_ref().ok(), reply);
                    let end = write.offset + write.data.len() as u64;
                    let last_byte = if write.cached { end - 1..end } else { 0..0 };
                    let reply = self.after_overlong_reads(inode, last_byte, reply);
                    (landed.map(|at| (at.end - at.start) as u32), reply)
                };
                return answer_after(patches, result, reply);
            }
            Job::Repair(_, reply) => {
                return answer_after(inode.take_overlong_reads(), Ok(0), reply);
            }
            Job::Open(_) | Job::Keep(_) | Job::Bypass(..) | Job::Answer(..) => {
                unreachable!("they need no thread")
            }
        }
        self.step(inode, Input::Served(id));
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
        if has_caught_up {
            inode.state().pages.shorten_hold(self.now());
        }
        if let Err(error) = read {
            answer(Err(error.into()));
        }
    }

    pub(super) fn contents(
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
        file: &CachedInode,
        write: &Write,
        patches: &mut Vec<Patch>,
    ) -> Result<u32, Errno> {
        let (at, end) = (
            WritePosition::At(write.offset),
            write.offset + write.data.len() as u64,
        );
        let landed = self
            .filesystem
            .write_from_kernel(owner, file, at, &write.data, write.kind)?;
        self.has_write_backs.store(true, Ordering::SeqCst);
        // The kernel ignores a short count here, so a full volume has to be an error.
        if landed.end < end {
            return Err(Errno(libc::ENOSPC));
        }
        // The kernel has zeroed its page past the end that it knows, where another node may have appended.
        let rest = (end.next_multiple_of(PAGE_BYTES as u64) - end) as usize;
        if rest > 0 {
            let appended = self.contents(owner, file, end, rest)?;
            patches.extend((!appended.is_empty()).then(|| Patch::new(end, Vec::new(), appended)));
        }
        Ok(write.data.len() as u32)
    }

    /// Applies a write, adds a patch for each place where the kernel's pages may now be wrong, and returns its place.
    fn write(
        &self,
        owner: Owner,
        file: &CachedInode,
        write: &Write,
        suspect: bool,
        patches: &mut Vec<Patch>,
    ) -> Result<Range<u64>, Errno> {
        let (filesystem, number) = (&self.filesystem, file.number());
        let &Write {
            offset,
            ref data,
            kind,
            cached,
            append,
            ..
        } = write;
        if write.drops_privileges && filesystem.drop_privileges(owner, number)? {
            self.kernel().drop_attributes(number);
        }
        let contents = |len: usize| self.contents(owner, file, offset, len);
        // Before O_DIRECT the kernel drops the pages itself, so only a later read makes that write suspect.
        let may_be_missed = suspect || (!cached && kind != WriteKind::Direct);
        let (at, mut old) = match append {
            true => (WritePosition::End, Vec::new()),
            false if may_be_missed => (WritePosition::At(offset), contents(data.len())?),
            false => (WritePosition::At(offset), Vec::new()),
        };
        let landed = filesystem.write_from_kernel(owner, file, at, data, kind)?;
        let count = (landed.end - landed.start) as usize;
        // The kernel appends at the end that it knows, which another node may have moved.
        let is_misplaced = landed.start != offset;
        if is_misplaced && cached {
            patches.push(Patch::new(offset, data.clone(), contents(data.len())?));
        }
        if is_misplaced || may_be_missed {
            old.truncate(count);
            patches.push(Patch::new(landed.start, old, data[..count].to_vec()));
        }
        Ok(landed)
    }
}
