//! Adds, removes and replaces the entries of a gfs2 directory. They are stored in the block of the dinode (the on-disk
//! inode), or in leaf blocks that a hash table points to. An `EntryBlock` is either kind of block.

use glock_core::GlockName;

use super::grow::make_room;
use super::read::{EntryBlock, each_block, entry_target, find};
use super::records::{fill, has_room, put, records, remove_record};
use super::{Found, check_name, look_up};
use crate::gfs2::disk::{Dinode, DinodeFlags, Entry, FileType, Inum, Leaf};
use crate::gfs2::{Corrupt, Error, Transaction};

/// Adds an entry `name` for `inode` to `directory`. The caller holds both glocks in EX. Updates the directory's entry
/// count, block count and timestamps, and writes its dinode. The caller adjusts link counts, because only it knows what
/// the entry is for.
///
/// Most inserts change only the directory's dinode and one leaf. If the leaf is full, the insert splits it. If the hash
/// table is too small for the split, the insert doubles and rewrites it, and changes up to
/// [`super::blocks_per_insert_max`] blocks.
///
/// # Errors
/// [`Error::Exists`], [`Error::NameTooLong`], [`Error::Invalid`] if the name is empty or contains `/` or NUL,
/// [`Error::TooLarge`] if the entry count would overflow, [`Error::NotDirectory`], and allocation errors. On failure,
/// `directory` is unchanged.
pub fn insert(
    tx: &mut Transaction<'_>,
    directory: &mut Dinode,
    name: &[u8],
    inode: &Dinode,
) -> Result<(), Error> {
    match look_up(tx, directory, name)? {
        Some(_) => Err(Error::Exists),
        None => add(tx, directory, name, inode),
    }
}

/// Works like [`insert`], but the caller has already checked that `name` does not exist.
pub(in crate::gfs2) fn add(
    tx: &mut Transaction<'_>,
    directory: &mut Dinode,
    name: &[u8],
    inode: &Dinode,
) -> Result<(), Error> {
    check_name(name)?;
    let mut changed = directory.clone();
    changed.entries = changed.entries.checked_add(1).ok_or(Error::TooLarge)?;
    let entry = entry_of(inode, name)?;
    // This takes fewer than forty iterations. Each iteration that finds no room creates the hash table, adds a bit to
    // the depth of the leaf or the table, or chains an empty leaf, in which any name fits.
    let page = loop {
        match block_with_room(tx, &changed, entry.hash, name.len())? {
            Some(page) => break page,
            None => make_room(tx, &mut changed, entry.hash)?,
        }
    };
    let block = tx.edit(page.number, GlockName::inode(changed.inum.address))?;
    put(block, page.number, page.start, entry, name)?;
    adjust_leaf_count(tx, &changed, &page, 1)?;
    touch(tx, &mut changed)?;
    *directory = changed;
    Ok(())
}

/// Removes the entry `name` from `directory`, and returns the inode that it referred to. The leaf stays even if it is
/// now empty: gfs2 frees leaves only together with their directory.
///
/// # Errors
/// [`Error::NotFound`], [`Error::NotDirectory`], [`Error::Corrupt`], [`Error::Io`]. On failure, `directory` is
/// unchanged.
pub fn remove(
    tx: &mut Transaction<'_>,
    directory: &mut Dinode,
    name: &[u8],
) -> Result<Found, Error> {
    let (page, all, place) = find(tx, directory, name)?.ok_or(Error::NotFound)?;
    let mut changed = directory.clone();
    let own = changed.inum.address;
    let fewer = changed.entries.checked_sub(1);
    changed.entries = fewer.ok_or_else(|| Corrupt::field(own, "di_entries", 0))?;
    let found = entry_target(&all[place].entry, page.number)?;
    remove_record(tx.edit(page.number, GlockName::inode(own))?, &all, place);
    adjust_leaf_count(tx, &changed, &page, -1)?;
    touch(tx, &mut changed)?;
    *directory = changed;
    Ok(found)
}

/// Points the existing entry `name` in `directory` at `inode`, and returns the inode that it referred to before.
///
/// # Errors
/// As [`remove`].
pub fn replace(
    tx: &mut Transaction<'_>,
    directory: &mut Dinode,
    name: &[u8],
    inode: &Dinode,
) -> Result<Found, Error> {
    let (page, all, place) = find(tx, directory, name)?.ok_or(Error::NotFound)?;
    let record = all[place];
    let found = entry_target(&record.entry, page.number)?;
    let entry = Entry {
        length: record.entry.length,
        ..entry_of(inode, name)?
    };
    let glock = GlockName::inode(directory.inum.address);
    entry.encode(tx.edit(page.number, glock)?, record.at);
    let mut changed = directory.clone();
    touch(tx, &mut changed)?;
    *directory = changed;
    Ok(found)
}

/// Builds the header of an entry for `inode`.
fn entry_of(inode: &Dinode, name: &[u8]) -> Result<Entry, Error> {
    let Inum { address, .. } = inode.inum;
    let kind = inode.file_type();
    let kind = kind.ok_or_else(|| Corrupt::field(address, "di_mode", inode.mode.into()))?;
    Ok(Entry {
        // If the extended attributes are in the block after the dinode, a reader should fetch both at once.
        read_ahead: (inode.attributes == address + 1).into(),
        ..Entry::new(inode.inum, kind, name)
    })
}

/// Finds the first block for this hash that has room for a name of `name` bytes.
fn block_with_room(
    tx: &Transaction<'_>,
    directory: &Dinode,
    hash: u32,
    name: usize,
) -> Result<Option<EntryBlock>, Error> {
    let mut found = None;
    each_block(tx, directory, hash, |page| {
        let all = records(&page.block, page.number, page.start..page.block.len())?;
        if has_room(&all, name) {
            found = Some(page.clone());
        }
        Ok(found.is_none())
    })?;
    Ok(found)
}

/// Adds `more` to a leaf's entry count, and updates its timestamp. Does nothing if the directory has no leaves.
fn adjust_leaf_count(
    tx: &mut Transaction<'_>,
    directory: &Dinode,
    page: &EntryBlock,
    more: i16,
) -> Result<(), Error> {
    if !directory.flags.contains(DinodeFlags::EXHASH) {
        return Ok(());
    }
    let now = tx.now();
    let block = tx.edit(page.number, GlockName::inode(directory.inum.address))?;
    let mut leaf = Leaf::decode(block, page.number)?;
    let entries = leaf.entries.checked_add_signed(more);
    leaf.entries =
        entries.ok_or_else(|| Corrupt::field(page.number, "lf_entries", leaf.entries.into()))?;
    leaf.modified = now;
    leaf.encode(block);
    Ok(())
}

fn touch(tx: &mut Transaction<'_>, directory: &mut Dinode) -> Result<(), Error> {
    directory.modified = tx.now();
    directory.changed = tx.now();
    tx.put_inode(directory)
}

/// Writes the entries `.` and `..` into a new directory's block, after the dinode.
pub fn put_first_entries(block: &mut [u8], own: Inum, parent: Inum) {
    let kind = FileType::Directory;
    let dots = [(own, "."), (parent, "..")];
    let entries = dots.map(|(inum, name)| (Entry::new(inum, kind, name.as_bytes()), name));
    fill(block, Dinode::BYTES, &entries);
}
