//! Reads and writes that bypass the kernel's cache, and so need no loan.
//!
//! By default these are only the reads of a handle with `O_APPEND`. With [`super::MountOptions::async_direct_io`] they
//! are all direct I/O but appends, and any number of them run at once. The file's machine keeps them apart from the
//! kernel's pages ([`fs_core::kernel_cache::KernelCache::bypass`]). `tests/model/src/mount/` restates the rest.

use std::ops::Range;
use std::sync::mpsc::channel;
use std::sync::{Arc, Once};

use super::daemon::Call;
use super::inodes::{EIO, Errno, Job, Reply, Write};
use super::pages::InService;
use super::sizes::Patience;
use crate::filesystem::locked;
use crate::filesystem::vfs::{WriteKind, WritePosition};

impl Call {
    /// Reads for a handle that bypasses the cache, or else for `O_DIRECT`.
    pub(super) fn read_past_cache(
        &self,
        offset: u64,
        len: usize,
        bypasses_cache: bool,
    ) -> Result<Vec<u8>, Errno> {
        let daemon = &self.daemon;
        self.check_buffer()?;
        // Such kernels do not write the stores into mappings back first.
        if bypasses_cache && !daemon.abilities().maps_any_handle {
            let (done, dropped) = channel();
            let reply = Box::new(move |it: Result<InService, Errno>| {
                let _ = done.send(it.map(drop));
            });
            let bytes = offset..offset + len as u64;
            daemon.submit(self.inode.number, Job::Bypass(bytes, reply));
            dropped.recv().unwrap_or(Err(EIO))?;
        }
        daemon.refresh_size(self.owner, &self.inode, Patience::Short(&(0..0)));
        let file = self.pin()?;
        if !daemon.options.async_direct_io {
            return daemon.contents(self.owner, &file, offset, len);
        }
        let mut copy = Vec::new();
        let keep = |bytes: &[u8]| copy = bytes.to_vec();
        (daemon.filesystem).read_direct(self.owner, &file, offset, len, keep)?;
        Ok(copy)
    }

    pub(super) fn write_past_cache(self, write: Write, reply: Reply<u32>) {
        let (daemon, number) = (Arc::clone(&self.daemon), self.inode.number);
        let bytes = write.offset..write.offset + write.data.len() as u64;
        let begin = move |bypass: Result<InService, Errno>| match bypass {
            Ok(bypass) => self.spawn(move |call| reply(call.write_direct(&write, bypass))),
            Err(errno) => reply(Err(errno)),
        };
        daemon.submit(number, Job::Bypass(bytes, Box::new(begin)));
    }

    fn write_direct(&self, write: &Write, bypass: InService) -> Result<u32, Errno> {
        let (filesystem, owner, file) = (self.filesystem(), self.owner, self.pin()?);
        let mut landed = write.offset..write.offset + write.data.len() as u64;
        self.inode.state().size.announce(landed.end);
        if !filesystem.overwrite(owner, &file, write.offset, &write.data)? {
            if write.drops_privileges {
                filesystem.drop_privileges(owner, file.number())?;
            }
            let at = WritePosition::At(write.offset);
            landed =
                filesystem.write_from_kernel(owner, &file, at, &write.data, WriteKind::Direct)?;
        }
        self.drop_outdated(&landed, bypass);
        if write.kind == WriteKind::Durable {
            filesystem.sync_file(owner, file.number())?;
        }
        Ok((landed.end - landed.start) as u32)
    }

    /// Drops the kernel's attributes from before a write of these bytes. It does so itself only after a call that waits
    /// for the write.
    fn drop_outdated(&self, bytes: &Range<u64>, bypass: InService) {
        let (daemon, inode) = (&self.daemon, &self.inode);
        let mut state = inode.state();
        state.size.may_extend(bytes.end);
        let shown = state.attributes_shown;
        let has_attributes = state.attributes_dropped != shown;
        drop(state);
        // A thread that applies an answer may wait for the page of a read that waits for this write.
        drop(bypass);
        if has_attributes {
            daemon.await_attributes(inode.number);
            daemon.kernel().drop_attributes(inode.number);
            inode.state().attributes_dropped = shown;
        }
    }

    /// Refuses a read whose buffer may be pages of this mount. The kernel has pinned those, and a recall would drop them
    /// together with the data.
    fn check_buffer(&self) -> Result<(), Errno> {
        static WARNING: Once = Once::new();
        let daemon = &self.daemon;
        let mappable = Vec::from_iter(locked(&daemon.inodes.mappable).values().cloned());
        let may_be_mapped = mappable.iter().any(|file| file.state().had_pages);
        let (device, is_async) = (
            daemon.kernel().place().device,
            daemon.options.async_direct_io,
        );
        if !may_be_mapped || !self.caller.reads_into_mapping(device, is_async) {
            return Ok(());
        }
        let advice = match is_async {
            true => {
                "a direct read fails with EINVAL, because its buffer may be a shared mapping of the volume; mount without --async-direct-io for such programs"
            }
            false => {
                "a read into a shared mapping of the volume fails with EINVAL, because its file was opened with O_APPEND; open it without that flag for such reads"
            }
        };
        WARNING.call_once(|| tracing::warn!(pid = self.caller.pid, "{advice}"));
        Err(Errno(libc::EINVAL))
    }
}
