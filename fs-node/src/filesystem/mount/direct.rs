//! Serves the FUSE reads and writes that bypass the kernel's page cache. By default, only reads on a handle with
//! `O_APPEND` come here. With [`super::MountOptions::async_direct_io`], so does all direct I/O except appends.
//!
//! Any number of them may run at once. A cached page would keep the old bytes, so a write first waits for a *bypass*: a
//! period in which none of its pages is cached ([`fs_core::kernel_cache::KernelCache::bypass`]).

use std::ops::Range;
use std::sync::Arc;
use std::sync::mpsc::channel;

use dlm_locks::Owner;
use fs_core::kernel_size::{Input, Need};

use super::daemon::Call;
use super::files::bypasses_cache;
use super::inodes::{EIO, Errno, Job, Reply, Write};
use super::pages::JobGuard;
use crate::filesystem::cache::CachedInode;
use crate::filesystem::vfs::{WriteKind, WritePosition};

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
        // Before Linux 6.6, such a read would miss dirty mapped pages. Waiting for a bypass gets them written back.
        if bypasses_cache && !daemon.abilities().maps_any_handle {
            let (done, dropped) = channel();
            let reply = Box::new(move |it: Result<JobGuard, Errno>| {
                let _ = done.send(it.map(drop));
            });
            daemon.submit(self.inode.number, Job::Bypass(bytes.clone(), reply));
            dropped.recv().unwrap_or(Err(EIO))?;
        }
        let (fresh, (done, sized)) = (daemon.read_if_outdated(owner, &self.inode), channel());
        let mut state = self.inode.state();
        if let Some((_holder, dinode)) = &fresh {
            state.note_on_disk(daemon.now(), dinode);
        }
        // Wait until the kernel's size is corrected. This read does not need that, but the program's next calls do.
        state.await_size(daemon, (self.caller, Need::Pages), move |_| drop(done));
        daemon.act_on_size(&self.inode, state);
        drop(fresh);
        let _: Result<(), _> = sized.recv();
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
        let bytes = write.bytes();
        let begin = move |bypass: Result<JobGuard, Errno>| match bypass {
            Ok(bypass) => self.spawn(move |call| reply(call.write_direct(&write, bypass))),
            Err(errno) => reply(Err(errno)),
        };
        daemon.submit(number, Job::Bypass(bytes, Box::new(begin)));
    }

    fn write_direct(&self, write: &Write, bypass: JobGuard) -> Result<u32, Errno> {
        let (owner, file, bytes) = (self.owner, self.pin()?, write.bytes());
        // The kernel may later raise its size to this write's end, even if another node has truncated the file by then.
        (self.daemon).step_size(&self.inode, Input::DirectBegun(bytes.end));
        let written = self.apply(owner, &file, write);
        self.drop_outdated(&bytes, bypass);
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

    /// Ends a direct write, and drops the attributes that the kernel cached before it. The kernel drops them by itself
    /// only if the system call waits for the write.
    fn drop_outdated(&self, bytes: &Range<u64>, bypass: JobGuard) {
        let (daemon, inode) = (&self.daemon, &self.inode);
        let mut state = inode.state();
        let ended = Input::DirectEnded(self.caller.thread(), bytes.end);
        state.step_size(daemon.now(), ended);
        let sent = state.attributes_sent;
        let has_attributes = state.attributes_dropped != sent;
        daemon.act_on_size(inode, state);
        drop(bypass);
        if has_attributes {
            daemon.kernel().drop_attributes(inode.number);
            inode.state().attributes_dropped = sent;
        }
    }
}
