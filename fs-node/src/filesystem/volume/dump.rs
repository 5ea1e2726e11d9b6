//! The object lines that follow a glock's line in gfs2's debugfs file. Uses only cached blocks, and does no I/O.

use dlm_locks::GlockName;
use fs_core::gfs2::disk::{Dinode, Group};

use super::Volume;

impl Volume {
    /// Formats an inode's line: formal and real number, type, flags, size, cached pages.
    pub(crate) fn dump_inode(&self, number: u64, pages: impl FnOnce() -> usize) -> Option<String> {
        let block = self.blocks.get(GlockName::inode(number), number)?;
        let inode = Dinode::decode(&block, number).ok()?;
        Some(format!(
            "I: n:{}/{} t:{} f:0x00 d:0x{:08x} s:{} p:{}",
            inode.inum.formal,
            number,
            inode.mode >> 12,
            inode.flags.bits(),
            inode.size,
            pages()
        ))
    }

    /// Formats a resource group's line: flags, free blocks, inodes.
    pub(crate) fn dump_group(&self, name: GlockName) -> Option<String> {
        let block = self.blocks.get(name, name.number)?;
        let group = Group::decode(&block, name.number).ok()?;
        Some(format!(
            "R: n:{} f:{:02x} b:{}/{} i:{} r:0 e:0",
            name.number,
            group.flags.bits(),
            group.free,
            group.free,
            group.dinodes
        ))
    }
}
