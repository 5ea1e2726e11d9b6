//! Adding and removing the names of a gfs2 inode: link, unlink and rmdir. An inode is identified by its block number.

use super::dentry::{Dentry, check_absent, check_may_add, check_may_remove};
use crate::gfs2::disk::{Dinode, DinodeFlags, Inum};
use crate::gfs2::{Corrupt, Error, Transaction, directory, system};

/// Gives the inode in block `number` one more name.
///
/// # Errors
/// [`Error::Exists`], [`Error::NotFound`] if the inode or the parent is already unlinked, [`Error::NotPermitted`] if
/// the inode is a directory, immutable or append-only, [`Error::TooManyLinks`], and as [`super::create`].
pub fn link(tx: &mut Transaction<'_>, number: u64, parent: u64, name: &[u8]) -> Result<(), Error> {
    add_link(tx, number, parent, name, false)
}

/// Works like [`link`], but also accepts a file from [`super::create_unnamed`]. The caller must have that file open.
pub fn link_unnamed(
    tx: &mut Transaction<'_>,
    number: u64,
    parent: u64,
    name: &[u8],
) -> Result<(), Error> {
    add_link(tx, number, parent, name, true)
}

fn add_link(
    tx: &mut Transaction<'_>,
    number: u64,
    parent: u64,
    name: &[u8],
    may_be_first: bool,
) -> Result<(), Error> {
    let mut parent = super::dentry::parent(tx, parent)?;
    check_absent(tx, &parent, name)?;
    check_may_add(&parent, false)?;
    let mut inode = system::inode(tx, number)?;
    let fixed = DinodeFlags::IMMUTABLE | DinodeFlags::APPEND_ONLY;
    if inode.is_directory() || inode.flags.intersects(fixed) {
        return Err(Error::NotPermitted);
    }
    match inode.links {
        0 if may_be_first => tx.mark_linked(number)?,
        0 => return Err(Error::NotFound),
        _ => (),
    }
    inode.links = inode.links.checked_add(1).ok_or(Error::TooManyLinks)?;
    inode.changed = tx.now();
    tx.put_inode(&inode)?;
    directory::add(tx, &mut parent, name, &inode)
}

/// Removes a name of a non-directory. If it was the last, marks the inode as unlinked and returns it. The last close
/// frees it.
///
/// # Errors
/// [`Error::NotFound`], [`Error::IsDirectory`], [`Error::NotPermitted`]; [`super::super::Need`].
pub fn unlink(tx: &mut Transaction<'_>, dentry: &Dentry<'_>) -> Result<Option<Inum>, Error> {
    if dentry.is_dots() {
        return Err(Error::IsDirectory);
    }
    let mut parent = super::dentry::parent(tx, dentry.directory)?;
    let inode = dentry.inode(tx, &parent)?.ok_or(Error::NotFound)?;
    check_may_remove(&parent, &inode)?;
    if inode.is_directory() {
        return Err(Error::IsDirectory);
    }
    directory::remove(tx, &mut parent, dentry.name)?;
    drop_link(tx, inode)
}

/// Removes an empty directory, marks it as unlinked and returns it. The last close frees it.
///
/// # Errors
/// [`Error::NotEmpty`], [`Error::NotDirectory`], [`Error::Invalid`] for `.`, and as [`unlink`].
pub fn remove_directory(tx: &mut Transaction<'_>, dentry: &Dentry<'_>) -> Result<Inum, Error> {
    match dentry.name {
        b"." => return Err(Error::Invalid),
        b".." => return Err(Error::NotEmpty),
        _ => (),
    }
    let mut parent = super::dentry::parent(tx, dentry.directory)?;
    let inode = dentry.inode(tx, &parent)?.ok_or(Error::NotFound)?;
    check_may_remove(&parent, &inode)?;
    if !inode.is_directory() {
        return Err(Error::NotDirectory);
    }
    check_empty(&inode)?;
    directory::remove(tx, &mut parent, dentry.name)?;
    parent.links = parent.links.saturating_sub(1);
    tx.put_inode(&parent)?;
    let inum = inode.inum;
    drop_link(tx, inode)?;
    Ok(inum)
}

/// Checks that a directory contains only `.` and `..`.
pub(super) fn check_empty(directory: &Dinode) -> Result<(), Error> {
    if directory.entries < 2 {
        let (number, entries) = (directory.inum.address, directory.entries.into());
        return Err(Corrupt::field(number, "di_entries", entries).into());
    }
    match directory.entries > 2 || directory.links > 2 {
        true => Err(Error::NotEmpty),
        false => Ok(()),
    }
}

/// Decrements the link count, or zeroes it for a directory, which has only one name. Returns the inode if no name is
/// left.
pub(super) fn drop_link(
    tx: &mut Transaction<'_>,
    mut inode: Dinode,
) -> Result<Option<Inum>, Error> {
    inode.links = match inode.is_directory() {
        true => 0,
        false => inode.links.checked_sub(1).ok_or(Error::NotFound)?,
    };
    // A task that still has the directory open sees no entries, as in the kernel.
    inode.entries = 0;
    inode.changed = tx.now();
    tx.put_inode(&inode)?;
    if inode.links > 0 {
        return Ok(None);
    }
    tx.mark_unlinked(inode.inum.address)?;
    Ok(Some(inode.inum))
}
