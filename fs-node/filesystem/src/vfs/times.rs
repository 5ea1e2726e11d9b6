//! Deferred updates of a file's modification and change times, after stores into mappings and direct writes. The new
//! time is cached with the inode, and written when the inode's glock (cluster lock) is demoted or the inode is written
//! anyway. Journaling it at each write fault would add a journal flush whenever a page moves to another node.

use std::io;

use dlm_locks::GlockName;
use fs_core::gfs2::Blocks;
use fs_core::gfs2::disk::{Dinode, Time};

use crate::cache::CachedInode;
use crate::volume::Volume;

impl CachedInode {
    /// Records that the contents changed at `now`.
    pub(crate) fn touch(&self, now: Time) {
        *self.pending_time() = Some(now);
    }

    /// Applies any pending time to `dinode`.
    pub fn refresh(&self, dinode: &mut Dinode) {
        if let Some(time) = *self.pending_time() {
            dinode.modified = dinode.modified.max(time);
            dinode.changed = dinode.changed.max(time);
        }
    }

    /// Writes any pending time. The caller holds EX.
    pub(crate) fn flush_time(&self) -> io::Result<()> {
        let pending_time = self.pending_time().take();
        match pending_time {
            Some(time) => self.volume.write_times(self.number(), time),
            None => Ok(()),
        }
    }
}

impl Volume {
    /// Sets an inode's modification and change times. If the journal has no newer version of the block, writes it in
    /// place at once. That is safe because the times lie in the first 512 bytes, which a device writes atomically, and
    /// a replayed copy would differ in nothing else.
    fn write_times(&self, number: u64, time: Time) -> io::Result<()> {
        let glock = GlockName::inode(number);
        let block = self.read(number, glock).map_err(io::Error::other)?;
        let mut dinode = Dinode::decode(&block, number).map_err(io::Error::other)?;
        if dinode.modified >= time {
            return Ok(());
        }
        (dinode.modified, dinode.changed) = (time, time.max(dinode.changed));
        let mut bytes = block.to_vec();
        dinode.encode(&mut bytes);
        self.write_inode_block(glock, number, bytes.into())
    }
}
