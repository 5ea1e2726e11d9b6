//! Inodes in use. A node that caches an inode holds its iopen glock in SH, so that any node can find out whether an
//! unlinked inode can be freed.

use std::sync::Arc;

use dlm_locks::glocks::HolderRequest;
use dlm_locks::{GlockName, GlockType, HolderFlags, Owner, Role, State};
use fs_core::gfs2::disk::{Dinode, DinodeFlags};
use fs_core::gfs2::{Blocks, Error, inode};

use super::Filesystem;
use crate::filesystem::cache::CachedInode;
use crate::filesystem::error::IoError;
use crate::filesystem::volume::now;

/// An access time older than this is always updated: a day, as with the kernel's `relatime`.
const ACCESSED_SECONDS_MAX: i64 = 24 * 60 * 60;

/// Returns the glock that nodes hold while they have the inode open.
pub(super) const fn iopen(number: u64) -> GlockName {
    GlockName {
        kind: GlockType::Iopen,
        number,
    }
}

impl Filesystem {
    /// Opens the inode `number`. The caller must check under its glock that it exists.
    ///
    /// # Errors
    /// [`Error::NotFound`] if the number is outside the resource groups, or a lock error.
    pub(crate) fn open_inode(&self, number: u64) -> Result<Arc<CachedInode>, IoError> {
        if !self.volume.contains(number) {
            return Err(IoError::Filesystem(Error::NotFound));
        }
        let cached = self.cache.inode(number)?;
        let mut open = cached.iopen();
        let is_new = open.is_none();
        if is_new {
            *open = Some(self.glocks.lock(HolderRequest {
                name: iopen(number),
                state: State::Sh,
                flags: HolderFlags::EXACT,
                owner: Owner(0),
                role: Role::Operation,
            })?);
        }
        drop(open);
        if is_new {
            self.cache.reclaim(number);
        }
        Ok(cached)
    }

    /// Updates the access time after a read, if it is no later than the last change or is a day old. Skips the update
    /// instead of waiting if another node holds the glock.
    pub(crate) fn accessed(&self, owner: Owner, dinode: &Dinode) {
        let (now, number) = (now(), dinode.inum.address);
        let is_stale = dinode.accessed <= dinode.modified
            || dinode.accessed <= dinode.changed
            || dinode.accessed.seconds + ACCESSED_SECONDS_MAX <= now.seconds;
        if !is_stale || dinode.flags.contains(DinodeFlags::NO_ATIME) {
            return;
        }
        let holder = self.glocks.lock(HolderRequest {
            name: GlockName::inode(number),
            state: State::Ex,
            flags: HolderFlags::TRY_1CB,
            owner,
            role: Role::Operation,
        });
        if holder.is_ok() {
            // A failure that withdraws the node is reported by the withdrawal.
            let _ = self.change(owner, number, |transaction| {
                let mut dinode = inode(transaction, number)?;
                dinode.accessed = now;
                transaction.put_inode(&dinode)
            });
        }
    }
}
