//! Names that come, go, and stand for something else.

use glock_core::GlockName;

use super::grow::make_room;
use super::read::{Page, each_page, find, of_entry};
use super::records::{has_room, put, records, take_out};
use super::{Found, check_name, look_up};
use crate::gfs2::disk::{Dinode, DinodeFlags, Entry, FileType, Inum, Leaf, name_hash};
use crate::gfs2::{Corrupt, Error, Transaction};

/// Adds `name` to `directory`, as one of `inode`. Both glocks are held in EX. The directory's entries, blocks and
/// times are seen to here and written; link counts are the caller's matter, who knows what the name is for.
///
/// Most names change the directory's inode and one leaf. One that finds its leaf full splits it; where the hash
/// table is too small for that, it is written anew, which is [`super::blocks_per_insert_max`] blocks at worst.
///
/// # Errors
/// [`Error::Exists`], [`Error::NameTooLong`], [`Error::Invalid`] for what is no name, [`Error::TooLarge`] where
/// the directory has as many entries as it can count, [`Error::NotDirectory`], and what taking blocks says.
/// `directory` is as it was then.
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

/// As [`insert`], for a name that is known not to be there.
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
    // Each round that finds no room makes the name's leaf one bit deeper, or the table, or puts an empty leaf
    // into the chain, in which any name fits: there are less than forty.
    let page = loop {
        match page_with_room(tx, &changed, entry.hash, name.len())? {
            Some(page) => break page,
            None => make_room(tx, &mut changed, entry.hash)?,
        }
    };
    let block = tx.edit(page.number, GlockName::inode(changed.inum.address))?;
    put(block, page.number, page.start, entry, name)?;
    count(tx, &changed, &page, 1)?;
    touch(tx, &mut changed)?;
    *directory = changed;
    Ok(())
}

/// Takes `name` out of `directory` and returns what it stood for. Its leaf stays, also when it was the last name
/// there: gfs2 frees leaves with the directory only.
///
/// # Errors
/// [`Error::NotFound`], [`Error::NotDirectory`], [`Error::Corrupt`], [`Error::Io`]. `directory` is as it was then.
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
    let found = of_entry(&all[place].entry, page.number)?;
    take_out(tx.edit(page.number, GlockName::inode(own))?, &all, place);
    count(tx, &changed, &page, -1)?;
    touch(tx, &mut changed)?;
    *directory = changed;
    Ok(found)
}

/// Has `name`, which is in `directory`, stand for `inode`, and returns what it stood for.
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
    let found = of_entry(&record.entry, page.number)?;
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

/// The head of an entry for `inode`; how long it is, its place says.
fn entry_of(inode: &Dinode, name: &[u8]) -> Result<Entry, Error> {
    let Inum { address, .. } = inode.inum;
    let kind = inode.file_type();
    let kind = kind.ok_or_else(|| Corrupt::field(address, "di_mode", inode.mode.into()))?;
    Ok(Entry {
        inum: inode.inum,
        hash: name_hash(name),
        length: 0,
        name_length: name.len() as u16,
        kind: kind as u16,
        // Whoever reads the inode wants its attributes too, if they lie right behind it.
        read_ahead: (inode.attributes == address + 1).into(),
    })
}

/// The first block for names of this hash that has room for one of so many bytes.
fn page_with_room(
    tx: &Transaction<'_>,
    directory: &Dinode,
    hash: u32,
    name: usize,
) -> Result<Option<Page>, Error> {
    let mut found = None;
    each_page(tx, directory, hash, |page| {
        let all = records(&page.block, page.number, page.start..page.block.len())?;
        if has_room(&all, name) {
            found = Some(page.clone());
        }
        Ok(found.is_none())
    })?;
    Ok(found)
}

/// A leaf counts its entries, and says when that changed.
fn count(
    tx: &mut Transaction<'_>,
    directory: &Dinode,
    page: &Page,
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

/// Fills the block of a new directory, behind its inode, with its first two names: `.`, which is itself, and `..`.
pub fn put_first_entries(block: &mut [u8], own: Inum, parent: Inum) {
    let entry = |inum, name: &[u8]| Entry {
        inum,
        hash: name_hash(name),
        length: 0,
        name_length: 0,
        kind: FileType::Directory as u16,
        read_ahead: 0,
    };
    let names: [&[u8]; 2] = [b".", b".."];
    let entries = [
        (entry(own, names[0]), names[0]),
        (entry(parent, names[1]), names[1]),
    ];
    super::records::fill(block, Dinode::BYTES, &entries);
}
