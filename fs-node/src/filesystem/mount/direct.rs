//! Serves the FUSE reads and writes that bypass the kernel's page cache. By default, only reads on a handle with
//! `O_APPEND` come here. With [`super::MountOptions::async_direct_io`], so does all direct I/O except appends.
//!
//! Any number of them may run at once. A cached page would keep the old bytes, so a write first waits for a *bypass*: a
//! period in which none of its pages is cached ([`fs_core::kernel_cache::KernelCache::bypass`]).

use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::channel;

use dlm_locks::Owner;
use fs_core::mounted_file::{Input, Request, Use};

use super::daemon::{Call, Daemon};
use super::files::bypasses_cache;
use super::inodes::{EIO, Errno, Inode, Reply};
use super::jobs::{Job, Write};
use crate::filesystem::cache::CachedInode;
use crate::filesystem::vfs::{WriteKind, WritePosition};

/// Ends the job of a direct write when it is dropped, so that no error leaves its pages blocked.
struct Bypass<'a>(&'a Arc<Daemon>, &'a Arc<Inode>, u64);

impl Drop for Bypass<'_> {
    fn drop(&mut self) {
        self.0.step(self.1, Input::Served(self.2));
    }
}

impl Call {
    /// Starts an uncached read, through a handle that now has these flags.
    pub(super) fn read_past_cache(
        self,
        bytes: Range<u64>,
        (handle, flags): (u64, i32),
        reply: Reply<Vec<u8>>,
    ) {
        let before_pin = self.request_before_pin();
        self.spawn(move |call| {
            let read = || call.read_direct(&bytes, bypasses_cache(handle));
            match call.read_once((handle, flags), &bytes, read) {
                Ok(data) => call.fill_buffer((bytes, before_pin), data, reply),
                Err(errno) => reply(Err(errno)),
            }
        });
    }

    /// Reads the bytes. `bypasses_cache` is true for a `FOPEN_DIRECT_IO` handle, false for mere `O_DIRECT`.
    fn read_direct(&self, bytes: &Range<u64>, bypasses_cache: bool) -> Result<Vec<u8>, Errno> {
        let (daemon, owner) = (&self.daemon, self.owner);
        // Before Linux 6.6, such a read would miss dirty mapped pages. Dropping them gets them written back.
        if bypasses_cache && !daemon.abilities().maps_any_handle {
            daemon.wait_for(&Request::Drop(bytes.clone()), &[self.inode.number])?;
        }
        let (fresh, (done, sized)) = (daemon.read_if_outdated(owner, &self.inode), channel());
        let reply = Box::new(move |result| _ = done.send(result));
        daemon.with_size(&self.inode, (self.caller, Use::Read), fresh, reply);
        sized.recv().unwrap_or(Err(EIO))?;
        let (file, offset, len) = (self.pin()?, bytes.start, (bytes.end - bytes.start) as usize);
        if !daemon.options.async_direct_io {
            return daemon.read_to_vec(owner, &file, offset, len);
        }
        let mut copy = Vec::new();
        let store = |bytes: &[u8]| copy = bytes.to_vec();
        (daemon.filesystem).read_direct(owner, &file, offset, len, store)?;
        Ok(copy)
    }

    pub(super) fn write_past_cache(self, write: Write, reply: Reply<u32>) {
        let (daemon, number) = (Arc::clone(&self.daemon), self.inode.number);
        let (caller, request) = (self.caller, Request::DirectWrite(write.bytes()));
        daemon.submit(
            caller,
            number,
            request,
            Job::DirectWrite(self, write, reply),
        );
    }

    /// Serves a direct write, as the job `id` of its file's state machine.
    pub(super) fn write_direct(
        &self,
        (inode, id): (&Arc<Inode>, u64),
        write: &Write,
    ) -> Result<u32, Errno> {
        let bypass = Bypass(&self.daemon, inode, id);
        let (owner, file) = (self.owner, self.pin()?);
        let written = self.apply(owner, &file, write);
        drop(bypass);
        self.drop_outdated();
        let written = written?;
        if write.kind == WriteKind::Durable {
            self.filesystem().sync_file(owner, file.number())?;
        }
        (self.daemon).acknowledge_write(owner, &self.inode, write.kind)?;
        Ok((written.end - written.start) as u32)
    }

    fn apply(&self, owner: Owner, file: &CachedInode, write: &Write) -> Result<Range<u64>, Errno> {
        let (filesystem, at) = (self.filesystem(), WritePosition::At(write.offset));
        if filesystem.overwrite(owner, file, write.offset, &write.data)? {
            return Ok(write.bytes());
        }
        if write.drops_privileges {
            filesystem.drop_privileges(owner, file.number())?;
        }
        Ok(filesystem.write_from_kernel(owner, file, at, &write.data, WriteKind::Direct)?)
    }

    /// Drops the attributes that the kernel cached before a direct write. The kernel drops them by itself only if the
    /// system call waits for the write.
    fn drop_outdated(&self) {
        let (daemon, inode) = (&self.daemon, &self.inode);
        let mut state = inode.state();
        let sent = Some(state.busy().attributes_sent);
        let has_attributes = state.busy().attributes_dropped != sent;
        drop(state);
        if has_attributes {
            daemon.kernel().drop_attributes(inode.number);
            inode.state().busy().attributes_dropped = sent;
        }
    }
}
