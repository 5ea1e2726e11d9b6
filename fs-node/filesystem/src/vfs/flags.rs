//! An inode's flags, as `lsattr` shows them and `chattr` sets them.

use dlm_locks::{GlockName, Owner};
use fs_core::gfs2::disk::{Dinode, DinodeFlags};
use fs_core::gfs2::{Error, inode};
use rustix::fs::IFlags;

use super::Filesystem;
use crate::cache::ALL;
use crate::error::IoError;

/// `FS_INDEX_FL`, for a directory with a hash table. `set_flags` ignores it, as `chattr` passes back all bits it read.
const INDEXED: u32 = 0x1000;

/// Pairs each flag that users can set on this inode with its stored form.
fn settable(dinode: &Dinode) -> impl Iterator<Item = (u32, DinodeFlags)> + use<> {
    let by_type: &[_] = match dinode.is_directory() {
        true => &[
            (IFlags::JOURNALING, DinodeFlags::INHERIT_JDATA),
            (IFlags::TOPDIR, DinodeFlags::TOP_DIRECTORY),
        ],
        false => &[(IFlags::JOURNALING, DinodeFlags::JDATA)],
    };
    let common = &[
        (IFlags::APPEND, DinodeFlags::APPEND_ONLY),
        (IFlags::IMMUTABLE, DinodeFlags::IMMUTABLE),
        (IFlags::NOATIME, DinodeFlags::NO_ATIME),
        (IFlags::SYNC, DinodeFlags::SYNC),
    ];
    common
        .iter()
        .chain(by_type)
        .map(|(shown, stored)| (shown.bits(), *stored))
}

/// Refuses an inode that is immutable or append-only.
pub(super) fn check_changeable(dinode: &Dinode) -> Result<(), Error> {
    match dinode
        .flags
        .intersects(DinodeFlags::IMMUTABLE | DinodeFlags::APPEND_ONLY)
    {
        true => Err(Error::NotPermitted),
        false => Ok(()),
    }
}

/// Refuses a write at `offset` that the inode's flags forbid.
pub(crate) fn check_writable(dinode: &Dinode, offset: u64) -> Result<(), Error> {
    match offset == dinode.size && !dinode.flags.contains(DinodeFlags::IMMUTABLE) {
        true => Ok(()),
        false => check_changeable(dinode),
    }
}

impl Filesystem {
    /// Returns the bits of `FS_IOC_GETFLAGS`.
    pub fn flags(&self, owner: Owner, number: u64) -> Result<u32, IoError> {
        let dinode = self.attributes(owner, number)?;
        let all = settable(&dinode).chain([(INDEXED, DinodeFlags::EXHASH)]);
        Ok(all
            .filter_map(|(bit, stored)| dinode.flags.contains(stored).then_some(bit))
            .sum())
    }

    /// Gives an inode the flag of `chattr +S`, durably.
    pub fn make_synchronous(&self, owner: Owner, number: u64) -> Result<(), IoError> {
        let holder = self.hold_to_change(owner, number)?;
        self.change(owner, number, |transaction| {
            let mut dinode = inode(transaction, number)?;
            dinode.flags.insert(DinodeFlags::SYNC);
            transaction.put_inode(&dinode)
        })?;
        drop(holder);
        self.sync_changes(number)
    }

    /// Sets the bits of `FS_IOC_SETFLAGS`, or fails with [`Error::Invalid`] if the inode cannot have one of them.
    pub fn set_flags(&self, owner: Owner, number: u64, bits: u32) -> Result<(), IoError> {
        let cached = self.open_inode(number)?;
        let _holder = self.hold_to_change(owner, number)?;
        let dinode = self.inode(number)?;
        let (mut flags, mut unknown) = (dinode.flags, bits & !INDEXED);
        for (bit, stored) in settable(&dinode) {
            flags.set(stored, bits & bit != 0);
            unknown &= !bit;
        }
        if unknown != 0 {
            return Err(Error::Invalid.into());
        }
        if (flags ^ dinode.flags).contains(DinodeFlags::JDATA) {
            // The data is written by a different path from now on. No cached or journaled copy may overwrite or hide it
            // later.
            let glock = GlockName::inode(number);
            let placed = cached
                .clear(ALL)
                .and_then(|()| self.volume.sync_for_release(glock));
            placed.map_err(|error| self.withdraw(&error))?;
            self.volume.forget(glock);
        }
        self.change(owner, number, |transaction| {
            let mut dinode = inode(transaction, number)?;
            (dinode.flags, dinode.changed) = (flags, transaction.now());
            transaction.put_inode(&dinode)
        })
    }
}
