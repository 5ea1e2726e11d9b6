//! Helpers for create, link, unlink and rename on a gfs2 volume: they look a name up, and check whether a directory may
//! gain or lose an entry. An inode is identified by its block number.

use crate::gfs2::directory::Found;
use crate::gfs2::disk::{Dinode, DinodeFlags};
use crate::gfs2::limits::NAME_BYTES_MAX;
use crate::gfs2::{Error, Need, Transaction, directory, system};

/// A name in a directory, and the inode that the caller found under it and locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Dentry<'a> {
    /// The directory's block.
    pub directory: u64,
    pub name: &'a [u8],
    /// The inode's block, or `None` if the name did not exist.
    pub inode: Option<u64>,
}

impl Dentry<'_> {
    /// Looks the inode up, and checks that it is the one that the caller locked.
    pub(super) fn inode(
        &self,
        tx: &Transaction<'_>,
        parent: &Dinode,
    ) -> Result<Option<Dinode>, Error> {
        let Some(found) = look_up(tx, parent, self.name)? else {
            return Ok(None);
        };
        let number = found.inum.address;
        if self.inode != Some(number) {
            return Err(Error::Needs(Need::Inode(number)));
        }
        let inode = system::inode(tx, number)?;
        found.check(self.directory, &inode)?;
        Ok(Some(inode))
    }

    pub(super) fn is_dots(&self) -> bool {
        matches!(self.name, b"." | b"..")
    }
}

/// Reads the directory in block `number`.
pub(super) fn parent(tx: &Transaction<'_>, number: u64) -> Result<Dinode, Error> {
    let parent = system::inode(tx, number)?;
    if parent.is_directory() {
        Ok(parent)
    } else {
        Err(Error::NotDirectory)
    }
}

fn look_up(tx: &Transaction<'_>, parent: &Dinode, name: &[u8]) -> Result<Option<Found>, Error> {
    if name.len() > NAME_BYTES_MAX {
        Err(Error::NameTooLong)
    } else {
        directory::look_up(tx, parent, name)
    }
}

/// Checks that `name` does not exist.
pub(super) fn check_absent(
    tx: &Transaction<'_>,
    parent: &Dinode,
    name: &[u8],
) -> Result<(), Error> {
    match look_up(tx, parent, name)? {
        Some(_) => Err(Error::Exists),
        None => Ok(()),
    }
}

/// Checks that `parent` may gain an entry.
pub(super) fn check_may_add(parent: &Dinode, is_directory: bool) -> Result<(), Error> {
    if parent.links == 0 {
        return Err(Error::NotFound);
    }
    if parent.flags.contains(DinodeFlags::IMMUTABLE) {
        return Err(Error::NotPermitted);
    }
    if parent.entries == u32::MAX {
        return Err(Error::TooLarge);
    }
    if is_directory && parent.links == u32::MAX {
        Err(Error::TooManyLinks)
    } else {
        Ok(())
    }
}

/// Checks that a name of `inode` may be removed from `parent`.
pub(super) fn check_may_remove(parent: &Dinode, inode: &Dinode) -> Result<(), Error> {
    let fixed = DinodeFlags::IMMUTABLE | DinodeFlags::APPEND_ONLY;
    if (parent.flags | inode.flags).intersects(fixed) {
        Err(Error::NotPermitted)
    } else {
        Ok(())
    }
}
