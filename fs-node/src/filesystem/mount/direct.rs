//! Reads and writes that bypass the kernel's cache, and so need no loan.
//!
//! By default these are only the reads of a handle with `O_APPEND`. With [`super::MountOptions::async_direct_io`] they
//! are all direct I/O but appends, and any number of them run at once. They are in no order with the requests of the
//! file's machine, so a write recalls the kernel's pages afterwards.

use std::ops::Range;
use std::sync::Once;

use fs_core::kernel_cache::Input;

use super::daemon::{Call, until};
use super::inodes::{Errno, Write, locked};
use super::sizes::Patience;
use crate::filesystem::vfs::{WriteKind, WritePosition};

impl Call {
    pub(super) fn read_past_cache(&self, offset: u64, len: usize) -> Result<Vec<u8>, Errno> {
        let daemon = &self.daemon;
        self.check_buffer()?;
        self.collect_unflushed_stores();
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

    pub(super) fn write_past_cache(&self, write: &Write) -> Result<u32, Errno> {
        let (filesystem, owner, file) = (self.filesystem(), self.owner, self.pin()?);
        let mut landed = write.offset..write.offset + write.data.len() as u64;
        self.collect_unflushed_stores();
        if !filesystem.overwrite(owner, &file, write.offset, &write.data)? {
            if write.drops_privileges {
                filesystem.drop_privileges(owner, file.number())?;
            }
            let at = WritePosition::At(write.offset);
            landed =
                filesystem.write_from_kernel(owner, &file, at, &write.data, WriteKind::Direct)?;
        }
        self.drop_outdated(&landed);
        if write.kind == WriteKind::Durable {
            filesystem.sync_file(owner, file.number())?;
        }
        Ok((landed.end - landed.start) as u32)
    }

    /// Waits until the kernel has no attributes and pages from before a write of these bytes. It drops them itself only
    /// around a call that waits for the write.
    fn drop_outdated(&self, bytes: &Range<u64>) {
        let (daemon, inode) = (&self.daemon, &self.inode);
        let mut state = inode.state();
        state.size.may_extend(bytes.end);
        let (shown, returns) = (state.attributes_shown, state.returns);
        let has_attributes = state.attributes_dropped != shown;
        if state.pages.may_have_bytes(bytes) {
            daemon.step_locked(inode, state, Input::Recalled);
            until(|| inode.state().returns != returns);
        } else {
            drop(state);
        }
        if has_attributes {
            daemon.await_attributes(inode.number);
            daemon.kernel().drop_attributes(inode.number);
            inode.state().attributes_dropped = shown;
        }
    }

    /// Writes the stores into mappings back, on kernels that do not do so before I/O past the cache.
    fn collect_unflushed_stores(&self) {
        if !self.daemon.abilities().maps_any_handle {
            self.collect_stores();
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
