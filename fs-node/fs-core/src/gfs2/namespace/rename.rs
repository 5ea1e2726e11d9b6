//! Renaming and exchanging directory entries on a gfs2 volume, as `renameat2` does. A glock is a cluster lock.

use super::create::{Content, New, create};
use super::dentry::{Dentry, check_may_add, check_may_remove};
use super::link::{check_empty, drop_link};
use crate::gfs2::disk::{Dinode, Inum};
use crate::gfs2::{Error, Transaction, directory, system};

/// How to treat an inode that already has the new name: the flags of `renameat2`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RenameMode {
    /// It loses that name.
    Replace,
    /// It stays, and the rename fails: `RENAME_NOREPLACE`.
    NoReplace,
    /// It gets the old name: `RENAME_EXCHANGE`.
    Exchange,
}

/// Renames `from` to `to`. If a replaced inode loses its last name, marks it as unlinked and returns it. The last close
/// frees it.
///
/// A directory must not move into itself. So if one changes its parent, the caller holds the volume's rename glock, and
/// calls [`super::check_move`] before it takes the other glocks.
///
/// # Errors
/// [`Error::NotFound`], [`Error::Exists`], [`Error::NotEmpty`], [`Error::IsDirectory`], [`Error::NotDirectory`],
/// [`Error::Busy`] for `.` and `..`, [`Error::Invalid`] for a directory moved into itself, [`Error::NotPermitted`],
/// [`Error::TooManyLinks`], [`Error::TooLarge`]; [`super::super::Need`], and allocation errors.
pub fn rename(
    tx: &mut Transaction<'_>,
    from: &Dentry<'_>,
    to: &Dentry<'_>,
    mode: RenameMode,
) -> Result<Option<Inum>, Error> {
    if from.is_dots() || to.is_dots() {
        return Err(Error::Busy);
    }
    let old = super::dentry::parent(tx, from.directory)?;
    let new = super::dentry::parent(tx, to.directory)?;
    let inode = from.inode(tx, &old)?.ok_or(Error::NotFound)?;
    let target = to.inode(tx, &new)?;
    match (mode, &target) {
        (RenameMode::NoReplace, Some(_)) => return Err(Error::Exists),
        (RenameMode::Exchange, None) => return Err(Error::NotFound),
        _ => (),
    }
    if inode.inum == new.inum {
        return Err(Error::Invalid);
    }
    if target
        .as_ref()
        .is_some_and(|target| target.inum == old.inum)
    {
        return Err(match mode {
            RenameMode::Exchange => Error::Invalid,
            _ => Error::NotEmpty,
        });
    }
    // If both names refer to the same inode, POSIX requires that nothing happens.
    if target
        .as_ref()
        .is_some_and(|target| target.inum == inode.inum)
    {
        return Ok(None);
    }
    check_may_remove(&old, &inode)?;
    match target {
        None => {
            if old.inum != new.inum {
                check_may_add(&new, inode.is_directory())?;
            }
            move_to(tx, from, to, inode, None)
        }
        Some(target) if mode == RenameMode::Exchange => {
            check_may_remove(&new, &target)?;
            exchange(tx, from, to, inode, target).map(|()| None)
        }
        Some(target) => {
            check_may_remove(&new, &target)?;
            match (inode.is_directory(), target.is_directory()) {
                (true, false) => return Err(Error::NotDirectory),
                (false, true) => return Err(Error::IsDirectory),
                (true, true) => check_empty(&target)?,
                (false, false) => (),
            }
            move_to(tx, from, to, inode, Some(target))
        }
    }
}

/// Works like [`rename`], and leaves a whiteout under the old name: `RENAME_WHITEOUT`. A whiteout is a character device
/// 0:0 without permissions, by which overlayfs hides a lower layer's file. `uid` and `gid` identify its creator.
///
/// # Errors
/// [`Error::Invalid`] for [`RenameMode::Exchange`], and as [`rename`] and [`create`].
pub fn rename_with_whiteout(
    tx: &mut Transaction<'_>,
    from: &Dentry<'_>,
    to: &Dentry<'_>,
    mode: RenameMode,
    (uid, gid): (u32, u32),
) -> Result<Option<Inum>, Error> {
    if mode == RenameMode::Exchange {
        return Err(Error::Invalid);
    }
    let unlinked = rename(tx, from, to, mode)?;
    let old = system::inode(tx, from.directory)?;
    // The old name stays if both names refer to the same inode.
    if from.inode(tx, &old)?.is_none() {
        let whiteout = New {
            content: Content::CharacterDevice(0, 0),
            permissions: 0,
            uid,
            gid,
        };
        create(tx, from.directory, from.name, &whiteout)?;
    }
    Ok(unlinked)
}

/// Moves the entry. Rereads each directory before changing it, because the two may be the same.
fn move_to(
    tx: &mut Transaction<'_>,
    from: &Dentry<'_>,
    to: &Dentry<'_>,
    mut inode: Dinode,
    target: Option<Dinode>,
) -> Result<Option<Inum>, Error> {
    let is_directory = i32::from(inode.is_directory());
    let mut old = system::inode(tx, from.directory)?;
    directory::remove(tx, &mut old, from.name)?;
    adjust_links(tx, &mut old, -is_directory)?;
    let mut new = system::inode(tx, to.directory)?;
    let unlinked = match target {
        None => {
            directory::add(tx, &mut new, to.name, &inode)?;
            adjust_links(tx, &mut new, is_directory)?;
            None
        }
        // Only a directory can replace a directory, so the new parent's link count is unchanged.
        Some(target) => {
            directory::replace(tx, &mut new, to.name, &inode)?;
            drop_link(tx, target)?
        }
    };
    update_moved(tx, &mut inode, &old, &new)?;
    Ok(unlinked)
}

/// Updates a moved inode's ctime and, if it is a directory with a new parent, its `..`.
fn update_moved(
    tx: &mut Transaction<'_>,
    inode: &mut Dinode,
    old: &Dinode,
    new: &Dinode,
) -> Result<(), Error> {
    if inode.is_directory() && old.inum != new.inum {
        directory::replace(tx, inode, b"..", new)?;
    }
    inode.changed = tx.now();
    tx.put_inode(inode)
}

fn exchange(
    tx: &mut Transaction<'_>,
    from: &Dentry<'_>,
    to: &Dentry<'_>,
    mut one: Dinode,
    mut other: Dinode,
) -> Result<(), Error> {
    let more = i32::from(other.is_directory()) - i32::from(one.is_directory());
    let mut old = system::inode(tx, from.directory)?;
    directory::replace(tx, &mut old, from.name, &other)?;
    adjust_links(tx, &mut old, more)?;
    let mut new = system::inode(tx, to.directory)?;
    directory::replace(tx, &mut new, to.name, &one)?;
    adjust_links(tx, &mut new, -more)?;
    update_moved(tx, &mut one, &old, &new)?;
    update_moved(tx, &mut other, &new, &old)
}

/// Adjusts a directory's link count, which includes one link per subdirectory.
fn adjust_links(tx: &mut Transaction<'_>, parent: &mut Dinode, more: i32) -> Result<(), Error> {
    let links = parent.links.checked_add_signed(more);
    parent.links = links.ok_or(Error::TooManyLinks)?;
    tx.put_inode(parent)
}
