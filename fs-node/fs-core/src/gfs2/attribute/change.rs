//! Adding, removing and changing the extended attributes of a gfs2 inode.
//!
//! Placement follows the kernel (`__gfs2_xattr_set`) because it is visible: attributes are listed in on-disk order. A
//! new value is written to the first place with room, before the old one is removed. An inode keeps an attribute block
//! even if it is empty.

use super::place::{NewRecord, add_record_block, find_room, prepare_room, remove_record, write};
use super::read::find;
use crate::gfs2::disk::{AttributeClass, BlockHeader, Dinode, DinodeFlags};
use crate::gfs2::{Blocks, Error, Transaction};

/// Whether [`set`] requires the attribute to exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SetMode {
    /// It may or may not exist.
    Any,
    /// It must not exist: `XATTR_CREATE`.
    Create,
    /// It must exist: `XATTR_REPLACE`.
    Replace,
}

/// Adds or replaces an attribute, and writes the inode. The caller holds the inode's glock in EX, and is responsible
/// for an ACL's effect on the file mode.
///
/// # Errors
/// On any error `inode` is unchanged.
/// - [`Error::Exists`] or [`Error::NoAttribute`], depending on `mode`.
/// - [`Error::OutOfRange`] if the name exceeds 255 bytes or the value 65,536. With 512-byte blocks the value's limit is
///   28,304, or less if the name exceeds eight bytes.
/// - [`Error::NotPermitted`] if the inode is immutable or append-only.
/// - [`Error::NoSpace`] if the inode has the maximum number of attribute blocks.
/// - Errors from allocating and freeing blocks.
pub fn set(
    tx: &mut Transaction<'_>,
    inode: &mut Dinode,
    class: AttributeClass,
    name: &[u8],
    value: &[u8],
    mode: SetMode,
) -> Result<(), Error> {
    check_flags(inode)?;
    let new = NewRecord::new(tx.geometry(), class, name, value)?;
    let old = find(tx, inode, class, name)?;
    match (mode, &old) {
        (SetMode::Create, Some(_)) => return Err(Error::Exists),
        (SetMode::Replace, None) => return Err(Error::NoAttribute),
        _ => {}
    }
    let mut changed = inode.clone();
    let (number, at) = match find_room(tx, &changed, new.length)? {
        Some((number, record)) => (number, prepare_room(tx, &mut changed, number, &record)?),
        None => (add_record_block(tx, &mut changed)?, BlockHeader::BYTES),
    };
    write(tx, &mut changed, number, at, &new)?;
    if let Some(old) = old {
        remove_record(tx, &mut changed, old.place.block, old.place.record)?;
    }
    save_inode(tx, inode, changed)
}

/// Removes an attribute, and writes the inode. The caller holds the inode's glock in EX.
///
/// # Errors
/// [`Error::NoAttribute`], [`Error::NotPermitted`], and errors from freeing blocks. `inode` is then unchanged.
pub fn remove(
    tx: &mut Transaction<'_>,
    inode: &mut Dinode,
    class: AttributeClass,
    name: &[u8],
) -> Result<(), Error> {
    check_flags(inode)?;
    let old = find(tx, inode, class, name)?.ok_or(Error::NoAttribute)?;
    let mut changed = inode.clone();
    remove_record(tx, &mut changed, old.place.block, old.place.record)?;
    save_inode(tx, inode, changed)
}

fn check_flags(inode: &Dinode) -> Result<(), Error> {
    let fixed = DinodeFlags::IMMUTABLE | DinodeFlags::APPEND_ONLY;
    match inode.flags.intersects(fixed) {
        true => Err(Error::NotPermitted),
        false => Ok(()),
    }
}

/// Writes the changed inode with a new ctime, and only then updates the caller's copy.
fn save_inode(
    tx: &mut Transaction<'_>,
    inode: &mut Dinode,
    mut changed: Dinode,
) -> Result<(), Error> {
    changed.changed = tx.now();
    tx.put_inode(&changed)?;
    *inode = changed;
    Ok(())
}
