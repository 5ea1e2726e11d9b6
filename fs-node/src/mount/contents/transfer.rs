//! Executes reads, writes, write-backs and resizes on the volume.
//!
//! A request gets here only after its file's state machine (`machine.rs`) has allowed it to run, and has given it a
//! thread. The file's glock (cluster lock) stays on this node until the request has finished.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use dlm_locks::Owner;
use fs_core::gfs2::Progress;
use fs_core::kernel_cache::Patch;
use fs_core::mount_life::Input::Unsaved;
use fs_core::mounted_file::{self, Exposed, Input, Output, Plan};
use fs_node_filesystem::for_mount::{
    CachedInode, SHORT_TAIL_BYTES, WriteKind, WritePosition, stop_point,
};

use super::Contents;
use super::jobs::{Job, Reader, Write};
use crate::mount::connection::readers::resume_reading;
use crate::mount::inodes::Inode;
use crate::mount::reply::{DataReply, EIO, Errno};

impl Contents {
    /// Serves a job, unless the state machine postpones or fails it. `patches` correct the data of a write-back.
    pub(crate) fn serve(
        self: &Arc<Self>,
        owner: Owner,
        inode: &Arc<Inode>,
        (id, mut job): (u64, Job),
        patches: &[Patch],
    ) {
        // The pin keeps all nodes from freeing the inode. An open file lacks it only after a failure.
        let mut file = inode.state().pin().cloned().ok_or(EIO);
        if let Job::Write(write, _) = &mut job {
            file = write.load().and(file);
            (patches.iter()).for_each(|patch| patch.apply(write.offset, &mut write.data));
            if write.kind == WriteKind::WriteBack {
                stop_point("before-write-back");
            }
        }
        if matches!(&job, Job::Write(write, _) if self.prepares_gap(owner, inode, write)) {
            let mut steps = self.steps(inode);
            steps.keep(id, job);
            steps.step(Input::Yielded(id));
            return steps.act();
        }
        match self.ask_for_work(owner, inode, id, job) {
            None => return,
            Some((Job::Resize(run), _)) => run(Ok(owner)),
            Some((Job::Read(reader, bytes, reply), _)) => match file {
                Ok(file) => self.read(owner, inode, &file, (reader, bytes), reply),
                Err(errno) => reply(Err(errno)),
            },
            Some((Job::Write(write, reply), Output::Apply(plan))) => {
                let (contents, write, mut patches) = (&**self, &write, Vec::new());
                let landed = file.and_then(|file| {
                    Target {
                        contents,
                        owner,
                        inode,
                        file,
                        write,
                    }
                    .apply(plan, &mut patches)
                });
                let count = landed.clone().map(|it| (it.end - it.start) as u32);
                if let (WriteKind::WriteBack, Err(errno)) = (write.kind, count) {
                    self.log_lost_write_back(inode.number, write.offset, errno);
                }
                // The rest cannot block, so this thread may read the kernel's next request.
                resume_reading();
                let (mut steps, data, landed) = (self.steps(inode), &write.data, landed.ok());
                match (write.kind, &landed) {
                    (WriteKind::WriteBack, Some(saved)) => steps.state.count_write_back(saved),
                    (WriteKind::WriteBack, None) => {}
                    _ => steps.state.note_shortage(id, write, count),
                }
                steps.keep(id, Job::Written(count, reply));
                steps.step(Input::Written {
                    id,
                    data,
                    landed,
                    patches,
                });
                return steps.act();
            }
            Some(_) => unreachable!("the machine gives work to no other job"),
        }
        self.step(inode, Input::Served(id));
    }

    /// Runs one step of zeroing the preallocated blocks between EOF and a write, and returns whether more steps follow.
    /// After an error or a kill, the write goes on, and then fails in the usual way.
    fn prepares_gap(&self, owner: Owner, inode: &Inode, write: &Write) -> bool {
        if write.kind == WriteKind::WriteBack || write.append {
            return false;
        }
        let state = inode.state();
        let is_near = state.file.is_current()
            && write.offset <= state.file.last_seen().size + SHORT_TAIL_BYTES;
        drop(state);
        let step = || {
            self.filesystem
                .prepare_extension(owner, inode.number, write.offset)
        };
        !is_near && matches!(step(), Ok(Progress::More)) && !self.tasks.users.is_killed(owner)
    }

    /// Reads what the state machine needs in order to decide about a job. Returns the job with its work, unless it has
    /// to wait or fail.
    fn ask_for_work(
        self: &Arc<Self>,
        owner: Owner,
        inode: &Arc<Inode>,
        id: u64,
        mut job: Job,
    ) -> Option<(Job, Output)> {
        // A write-back never waits for the size, because a correction of the size may be waiting for its page.
        let needs_size =
            !matches!(&job, Job::Write(write, _) if write.kind == WriteKind::WriteBack);
        let (exposed, data) = match &mut job {
            Job::Write(write, _) => (
                self.workarounds
                    .restore_exposed(inode, id, &mut write.as_sent()),
                &write.data[..],
            ),
            _ => (Exposed::Intact, &[][..]),
        };
        let fresh = needs_size
            .then(|| self.read_if_outdated(owner, inode).unwrap_or_default())
            .flatten();
        let mut steps = self.steps(inode);
        let seen = fresh.as_ref().map(|(_holder, it)| steps.state.see(it));
        let Some(work) = steps.step(Input::Ready {
            id,
            seen,
            data,
            exposed,
        }) else {
            steps.keep(id, job);
            steps.act();
            return None;
        };
        steps.act();
        Some((job, work))
    }

    fn read(
        self: &Arc<Self>,
        owner: Owner,
        inode: &Arc<Inode>,
        file: &CachedInode,
        (reader, bytes): (Reader, Range<u64>),
        reply: DataReply,
    ) {
        let mut reply = Some(reply);
        let mut answer = |result: Result<&[u8], Errno>| {
            if let Some(reply) = reply.take() {
                // No data may reach the kernel while the mount is paused for lack of a lease.
                reply(result.and_then(|data| self.life.await_resume().map(|()| data)));
            }
        };
        let len = (bytes.end - bytes.start) as usize;
        let _share = self
            .allowances
            .cached_reads
            .take((inode.number, reader.request), len);
        let (filesystem, mut has_caught_up, mut held_back) = (&self.filesystem, false, None);
        let read = filesystem.read_bytes(owner, file, bytes.start, len, |data| {
            // A short read at a nonzero offset suggests that a reader such as `tail -f` has reached EOF, so the writer
            // may have the glock back.
            has_caught_up = bytes.start > 0 && data.len() < len;
            match filesystem.missing_bytes(inode.number, bytes.start, data) {
                Ok(0) => answer(Ok(data)),
                Ok(missing) => {
                    let unbacked = || self.unbacked(inode, bytes.clone(), missing);
                    let is_mappable = || inode.state().file.is_mappable();
                    // An open first makes the file mappable and then looks for this note, so one of the two counts
                    // the pages.
                    if !is_mappable() {
                        self.holes.note_read_only(inode.number, unbacked());
                    }
                    match is_mappable() {
                        // Deciding about these holes needs other glocks.
                        true => held_back = Some((data.to_vec(), unbacked())),
                        false => answer(Ok(data)),
                    }
                }
                Err(error) => answer(Err(error.into())),
            }
        });
        if let Some((data, unbacked)) = held_back {
            let admitted = self.admit_holes(inode, reader, unbacked);
            answer(admitted.map(|()| &data[..]));
        }
        if has_caught_up {
            self.step(inode, Input::CaughtUp);
        }
        if let Err(error) = read {
            answer(Err(error.into()));
        }
    }
}

/// The file on the volume, as the target of one write.
struct Target<'a> {
    contents: &'a Contents,
    owner: Owner,
    inode: &'a Inode,
    file: Arc<CachedInode>,
    write: &'a Write,
}

impl Target<'_> {
    /// Applies the write, and returns its range once it may be acknowledged.
    fn apply(mut self, plan: Plan, patches: &mut Vec<Patch>) -> Result<Range<u64>, Errno> {
        let write = self.write;
        if plan.may_be_append() {
            let (owner, number) = (self.owner, self.file.number());
            self.contents.workarounds.check_for_append(
                owner,
                number,
                write.caller,
                write.bytes(),
            )?;
        }
        let landed = plan.apply(&write.data, &mut self, patches)?;
        if write.kind != WriteKind::WriteBack {
            (self.contents)
                .life
                .acknowledge_write(self.owner, self.inode, write.kind)?;
        }
        Ok(landed)
    }
}

impl mounted_file::Contents for Target<'_> {
    type Error = Errno;
    /// Another node has appended between two parts of one append, so the program has to repeat the rest.
    const TORN: Errno = Errno(libc::EINTR);

    fn size(&mut self) -> Result<u64, Errno> {
        let filesystem = &self.contents.filesystem;
        Ok(filesystem.attributes(self.owner, self.file.number())?.size)
    }

    fn read(&mut self, bytes: Range<u64>) -> Result<Vec<u8>, Errno> {
        let len = (bytes.end - bytes.start) as usize;
        let (filesystem, mut copy) = (&self.contents.filesystem, Vec::new());
        let store = |bytes: &[u8]| copy = bytes.to_vec();
        filesystem.read_bytes(self.owner, &self.file, bytes.start, len, store)?;
        Ok(copy)
    }

    fn write(&mut self, offset: Option<u64>, data: &[u8]) -> Result<Range<u64>, Errno> {
        let (contents, owner, write) = (self.contents, self.owner, self.write);
        let (filesystem, number) = (&contents.filesystem, self.file.number());
        let is_write_back = write.kind == WriteKind::WriteBack;
        if !is_write_back && write.drops_privileges && filesystem.drop_privileges(owner, number)? {
            contents.connection.kernel().drop_attributes(number);
        }
        let at = offset.map_or(WritePosition::End, WritePosition::At);
        let mut written = filesystem.write_from_kernel(owner, &self.file, at, data, write.kind);
        if is_write_back {
            // The kernel ignores a short count here, so the rest has to be written or to cause an error.
            let (bytes, end) = (write.bytes(), written.as_ref().map(|it| it.end));
            let end = end.unwrap_or(bytes.start);
            if end < bytes.end {
                let rest = &data[(end - bytes.start) as usize..];
                let finished = filesystem.finish_write_back(owner, &self.file, end, rest);
                written = finished.map(|()| bytes);
            }
            contents.has_write_backs.store(true, Ordering::SeqCst);
            contents.life.list_or_save(Unsaved(self.inode.target()))?;
        }
        Ok(written?)
    }
}
