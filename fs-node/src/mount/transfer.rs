//! Reads and writes under a loan.

use std::ops::Range;
use std::sync::Arc;

use dlm_locks::Owner;
use fs_core::kernel_cache::{Input, Patch};

use super::daemon::Daemon;
use super::inodes::{DataReply, EIO, Errno, Inode, Job, Write};
use crate::cache::CachedInode;
use crate::vfs::{WriteKind, WritePosition};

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
        match job {
            Job::Resize(run) => run(Ok(owner)),
            Job::Read(bytes, reply) => match file {
                Ok(file) => self.read(owner, &file, bytes, reply),
                Err(errno) => reply(Err(errno)),
            },
            Job::Write(mut write, reply) if write.kind == WriteKind::WriteBack => {
                for patch in patches {
                    patch.apply(write.offset, &mut write.data);
                }
                reply(file.and_then(|file| self.write_back(owner, &file, &write)));
            }
            Job::Write(write, reply) => {
                let mut patches = Vec::new();
                let result =
                    file.and_then(|file| self.write(owner, &file, write, suspect, &mut patches));
                let mut state = inode.state();
                state.jobs.insert(id, Job::Answer(result, reply));
                return self.step_locked(inode, state, Input::Written { id, patches });
            }
            Job::Open(_) | Job::Answer(..) => unreachable!("they need no thread"),
        }
        self.step(inode, Input::Served(id));
    }

    fn read(&self, owner: Owner, file: &CachedInode, bytes: Range<u64>, reply: DataReply) {
        let mut reply = Some(reply);
        let mut answer = |result: Result<&[u8], Errno>| {
            if let Some(reply) = reply.take() {
                reply(result);
            }
        };
        let len = (bytes.end - bytes.start) as usize;
        let read = self
            .filesystem
            .read_bytes(owner, file, bytes.start, len, |data| answer(Ok(data)));
        if let Err(error) = read {
            answer(Err(error.into()));
        }
    }

    fn write_back(&self, owner: Owner, file: &CachedInode, write: &Write) -> Result<u32, Errno> {
        let at = WritePosition::At(write.offset);
        let landed = self
            .filesystem
            .write_from_kernel(owner, file, at, &write.data, write.kind)?;
        // The kernel ignores a short count here, so a full volume has to be an error.
        let is_short = landed.end - landed.start < write.data.len() as u64;
        if is_short && landed.end < self.filesystem.attributes(owner, file.number())?.size {
            return Err(Errno(libc::ENOSPC));
        }
        Ok(write.data.len() as u32)
    }

    /// Applies a write, and adds a patch for each place where the kernel's pages may now be wrong.
    fn write(
        &self,
        owner: Owner,
        file: &CachedInode,
        write: Write,
        suspect: bool,
        patches: &mut Vec<Patch>,
    ) -> Result<u32, Errno> {
        let (filesystem, number) = (&self.filesystem, file.number());
        let Write {
            offset,
            mut data,
            kind,
            cached,
            append,
            ..
        } = write;
        if write.drops_privileges && filesystem.drop_privileges(owner, number)? {
            self.kernel().drop_attributes(number);
        }
        let contents = |len: usize| {
            let mut copy = Vec::new();
            let read = filesystem.read_bytes(owner, file, offset, len, |bytes| {
                copy.extend_from_slice(bytes)
            });
            read.map(|()| copy)
        };
        // Around O_DIRECT the kernel drops the pages itself.
        let may_be_missed = suspect || (!cached && kind != WriteKind::Direct);
        let (at, mut old) = match append {
            true => (WritePosition::End, Vec::new()),
            false if may_be_missed => (WritePosition::At(offset), contents(data.len())?),
            false => (WritePosition::At(offset), Vec::new()),
        };
        let landed = filesystem.write_from_kernel(owner, file, at, &data, kind)?;
        let count = (landed.end - landed.start) as usize;
        // The kernel appends at the end that it knows, which another node may have moved.
        let is_misplaced = landed.start != offset;
        if is_misplaced {
            self.kernel().grow(number, landed.end);
        }
        if is_misplaced && cached {
            patches.push(Patch::new(offset, data.clone(), contents(data.len())?));
        }
        if is_misplaced || may_be_missed {
            old.truncate(count);
            data.truncate(count);
            patches.push(Patch::new(landed.start, old, data));
        }
        Ok(count as u32)
    }
}
