//! Serves the FUSE reads and writes that bypass the kernel's page cache.
//!
//! By default, the only such requests are reads on a handle with `O_APPEND`. The kernel sends each append in one piece
//! only if the handle bypasses the page cache, and the handle's reads then bypass the page cache too. With
//! [`crate::mount::MountOptions::async_direct_io`], this file also serves all direct I/O except appends.
//!
//! Any number of these requests may run at once. If everything that a request needs is cached, the thread that received
//! the request submits it to the device asynchronously, and goes on to receive the next request (`submitted.rs`). Any
//! other request gets a thread of its own, and so does a request whose asynchronous transfer fails.
//!
//! After a direct write, a cached page would still have the old data. So a write first waits in its file's state
//! machine (`machine.rs`) until the kernel caches none of the write's pages.
//!
//! Asynchronous direct I/O is not the default, because a direct read can lose its data if its buffer is a mapping of
//! the volume (`buffers.rs`). By default, the daemon prevents that with an empty reply, which makes the kernel repeat
//! the read through its page cache. That does not work for an asynchronous read.

use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::channel;

use dlm_locks::GlockName;
use fs_core::mounted_file::{Input, Request, Use};
use fs_node_filesystem::for_mount::{Buffer, Queued, WriteKind, WritePosition};

use super::allowance::Share;
use super::files::bypasses_cache;
use super::jobs::Job;
use super::spill::Spilled;
use super::{Contents, DirectRead, DirectWrite, Submitted, WriteJob};
use crate::mount::call::Call;
use crate::mount::inodes::Inode;
use crate::mount::reply::{EIO, Errno, Reply};
use crate::mount::tasks::Lane;

impl Drop for WriteJob {
    fn drop(&mut self) {
        self.contents.step(&self.inode, Input::Served(self.id));
    }
}

impl DirectRead {
    pub(crate) fn begin(
        contents: &Arc<Contents>,
        call: Call,
        bytes: Range<u64>,
        handle: (u64, i32),
        reply: Reply<Buffer>,
    ) {
        let (number, len) = (call.inode.number, (bytes.end - bytes.start) as usize);
        let own = Arc::clone(contents);
        let (before_pin, request) = (contents.request_before_pin(&call), call.caller.request);
        let read = move |share: Share| Self {
            contents: own,
            call,
            bytes,
            handle,
            before_pin,
            reply: share.until(reply),
        };
        match contents.allowances.direct_reads.try_take(number, len) {
            Some(share) => read(share).start(),
            None => contents
                .allowances
                .direct_reads
                .queue((number, request), len, |share| {
                    read(share).serve_on_thread()
                }),
        }
    }

    fn start(self) {
        let (contents, inode) = (Arc::clone(&self.contents), Arc::clone(&self.call.inode));
        let caller = self.call.caller;
        // Outdated attributes must be read from the volume, which can block.
        if !contents.options.async_direct_io || !inode.state().file.is_current() {
            return self.serve_on_thread();
        }
        if !self.must_drop_pages() {
            return self.submit_with_size();
        }
        let request = Request::Drop(self.bytes.clone());
        let job = Job::Wait(Box::new(move |dropped| match dropped {
            Ok(()) => self.submit_with_size(),
            Err(errno) => (self.reply)(Err(errno)),
        }));
        contents.submit(caller, inode.number, request, job);
    }

    /// Returns whether the read would miss the data in dirty mapped pages, as happens before Linux 6.6. Dropping those
    /// pages makes the kernel write them back.
    fn must_drop_pages(&self) -> bool {
        bypasses_cache(self.handle.0) && !self.contents.connection.abilities().maps_any_handle
    }

    fn submit_with_size(self) {
        let (contents, inode) = (Arc::clone(&self.contents), Arc::clone(&self.call.inode));
        let caller = self.call.caller;
        let submit = Box::new(move |sized| match sized {
            Ok(()) => self.submit(),
            Err(errno) => (self.reply)(Err(errno)),
        });
        contents.with_size(&inode, (caller, Use::Read), None, submit);
    }

    fn submit(self) {
        let contents = Arc::clone(&self.contents);
        let Some(submitter) = contents.submitter() else {
            return self.serve_on_thread();
        };
        let file = self.call.inode.state().pin().cloned();
        let buffer = Buffer::new((self.bytes.end - self.bytes.start) as usize);
        match file.and_then(|it| contents.filesystem.try_read(&it, self.bytes.start, &buffer)) {
            Some(io) => submitter.submit(io, Submitted::Read(self, buffer)),
            None => self.serve_on_thread(),
        }
    }

    /// Replies after a transfer has filled `data`, unless the reply has to wait.
    pub(super) fn answer(self, data: Buffer) {
        let Self {
            contents,
            call,
            bytes,
            before_pin,
            reply,
            ..
        } = self;
        if let Err((data, reply)) = contents.fill_buffer_at_once(&call, before_pin, data, reply) {
            call.spawn_in_lane(&contents, Lane::DirectReads, move |contents, call| {
                contents.fill_buffer(&call, (bytes, before_pin), data, reply)
            });
        }
    }

    pub(super) fn serve_on_thread(mut self) {
        let (contents, call) = (Arc::clone(&self.contents), self.call.clone());
        call.spawn_in_lane(&contents, Lane::DirectReads, move |contents, call| {
            self.call = call;
            // io_uring can repeat a short read at the same offset, and would then get its bytes twice.
            match contents
                .workarounds
                .read_once(&self.call, self.handle, &self.bytes, || self.read())
            {
                Ok(data) => contents.fill_buffer(
                    &self.call,
                    (self.bytes, self.before_pin),
                    data,
                    self.reply,
                ),
                Err(errno) => (self.reply)(Err(errno)),
            }
        });
    }

    fn read(&self) -> Result<Buffer, Errno> {
        let contents = &self.contents;
        let Call {
            inode,
            caller,
            owner,
            ..
        } = &self.call;
        if self.must_drop_pages() {
            contents.wait_for(&Request::Drop(self.bytes.clone()), &[inode.number])?;
        }
        let (fresh, (done, sized)) = (contents.read_if_outdated(*owner, inode)?, channel());
        let reply = Box::new(move |result| _ = done.send(result));
        contents.with_size(inode, (*caller, Use::Read), fresh, reply);
        sized.recv().unwrap_or(Err(EIO))?;
        let (offset, len) = (
            self.bytes.start,
            (self.bytes.end - self.bytes.start) as usize,
        );
        let (filesystem, file) = (&contents.filesystem, self.call.pin()?);
        Ok(match contents.options.async_direct_io {
            true => filesystem.read_direct(*owner, &file, offset, len)?,
            false => filesystem.read_bytes(*owner, &file, offset, len, Buffer::copy_of)?,
        })
    }
}

impl Inode {
    /// Returns whether a direct write that arrives now may be an append at a stale size.
    pub(crate) fn may_be_stale_append(&self, offset: u64) -> bool {
        let state = self.state();
        state.revoked_at.is_some() && state.file.may_have_used_size(offset)
    }
}

impl Contents {
    /// Waits for memory without a thread, and then passes the data of a spilled direct write to `begin`.
    pub(crate) fn load_spilled(
        self: &Arc<Self>,
        call: Call,
        spilled: Spilled,
        reply: Reply<u32>,
        begin: impl FnOnce(&Arc<Self>, Call, Buffer, Reply<u32>) + Send + 'static,
    ) {
        let allowance = Arc::clone(&self.allowances.spilled_direct_writes);
        let write = (call.inode.number, spilled.request);
        self.tasks.users.note_submitter(call.caller);
        let contents = Arc::clone(self);
        allowance.queue(write, spilled.len, move |share| {
            call.spawn_in_lane(&contents, Lane::DirectWrites, move |contents, call| {
                let (mut data, reply) = (Buffer::new(spilled.len), share.until(reply));
                match spilled.load(&mut data) {
                    Ok(()) => begin(contents, call, data, reply),
                    Err(errno) => reply(Err(errno)),
                }
            });
        });
    }
}

impl DirectWrite {
    pub(crate) fn begin(self) {
        if !self.call.inode.may_be_stale_append(self.offset) {
            return self.queue();
        }
        // The write may have `RWF_APPEND` and a stale size (`kernels/append_flag.rs`).
        let (contents, call) = (Arc::clone(&self.contents), self.call.clone());
        call.spawn_in_lane(&contents, Lane::DirectWrites, move |contents, call| {
            let inode = &call.inode;
            let bytes = self.offset..self.offset + self.data.len() as u64;
            let checked =
                contents
                    .workarounds
                    .check_for_append(call.owner, inode.number, call.caller, bytes);
            let Err(errno) = checked else {
                return self.queue();
            };
            let Ok(fresh) = contents.read_if_outdated(call.owner, inode) else {
                return (self.reply)(Err(errno));
            };
            let reply = Box::new(move |_| (self.reply)(Err(errno)));
            contents.with_size(inode, (call.caller, Use::Repetition), fresh, reply);
        });
    }

    fn queue(self) {
        let (contents, number) = (Arc::clone(&self.contents), self.call.inode.number);
        let request = Request::DirectWrite(self.offset..self.offset + self.data.len() as u64);
        contents.submit(self.call.caller, number, request, Job::DirectWrite(self));
    }

    /// Continues once the state machine has allowed the write to run as the job `id`.
    pub(crate) fn submit(self, id: u64) {
        let (contents, inode) = (Arc::clone(&self.contents), Arc::clone(&self.call.inode));
        let job = WriteJob {
            contents: Arc::clone(&contents),
            inode,
            id,
        };
        let file = self.call.inode.state().pin().cloned();
        let file = file.filter(|_| self.kind != WriteKind::Durable);
        let Some((file, submitter)) = file.and_then(|it| Some((it, contents.submitter()?))) else {
            return self.serve_on_thread(job);
        };
        let (filesystem, offset) = (&contents.filesystem, self.offset);
        // Both fast paths decline a file with a setuid or setgid bit, because only the slow path on a thread clears
        // those bits.
        if let Some(io) = filesystem.try_overwrite(&file, offset, &self.data) {
            return submitter.submit(io, Submitted::Overwrite(self, job));
        }
        let allocate = |owner| filesystem.try_allocating_write(owner, &file, offset, &self.data);
        match contents.tasks.as_task(allocate) {
            Some(Queued { transfer: Some(io) }) => {
                submitter.submit(io, Submitted::Queued(self, job))
            }
            Some(Queued { transfer: None }) => self.drain_on_thread(job),
            None => self.serve_on_thread(job),
        }
    }

    /// Replies after a transfer has written all data, unless the reply has to wait.
    pub(super) fn answer(self, job: WriteJob) {
        let count = self.data.len() as u32;
        if !self.contents.life.try_acknowledge(&self.call.inode) {
            return self.end_on_thread(job, move |_| Ok(count));
        }
        drop(job);
        self.drop_outdated();
        (self.reply)(Ok(count));
    }

    /// Replies once the data in the write-behind queue has reached the device.
    pub(super) fn drain_on_thread(self, job: WriteJob) {
        self.end_on_thread(job, |Self { call, data, .. }| {
            let drained = (call.filesystem().volume).drain(GlockName::inode(call.inode.number));
            drained.map_err(|error| call.filesystem().withdraw(&error))?;
            Ok(data.len() as u32)
        });
    }

    pub(super) fn serve_on_thread(self, job: WriteJob) {
        self.end_on_thread(job, |write| {
            let Self {
                call, offset, data, ..
            } = write;
            let (filesystem, owner, file) = (call.filesystem(), call.owner, call.pin()?);
            if filesystem.overwrite(owner, &file, *offset, data)? {
                return Ok(data.len() as u32);
            }
            while write.contents.prepares_extension(call, *offset)? {}
            if write.drops_privileges {
                filesystem.drop_privileges(owner, file.number())?;
            }
            let at = WritePosition::At(*offset);
            let written =
                filesystem.write_from_kernel(owner, &file, at, data, WriteKind::Direct)?;
            Ok((written.end - written.start) as u32)
        });
    }

    /// Runs `work`, which returns the number of bytes written, and replies once the write may be acknowledged.
    fn end_on_thread(
        mut self,
        job: WriteJob,
        work: impl FnOnce(&Self) -> Result<u32, Errno> + Send + 'static,
    ) {
        let (contents, call) = (Arc::clone(&self.contents), self.call.clone());
        call.spawn_in_lane(&contents, Lane::DirectWrites, move |contents, call| {
            self.call = call;
            let written = work(&self);
            drop(job);
            self.drop_outdated();
            let Call { inode, owner, .. } = &self.call;
            (self.reply)(written.and_then(|count| {
                if self.kind == WriteKind::Durable {
                    contents.filesystem.sync_file(*owner, inode.number)?;
                }
                contents.life.acknowledge_write(*owner, inode, self.kind)?;
                Ok(count)
            }));
        });
    }

    /// Drops the attributes that the kernel cached before the write. The kernel drops them by itself only if the system
    /// call waits for the write.
    fn drop_outdated(&self) {
        let (contents, inode) = (&self.contents, &self.call.inode);
        let mut state = inode.state();
        let sent = Some(state.busy().attributes_sent);
        let has_attributes = state.busy().attributes_dropped != sent;
        drop(state);
        if has_attributes {
            contents.connection.kernel().drop_attributes(inode.number);
            inode.state().busy().attributes_dropped = sent;
        }
    }
}
