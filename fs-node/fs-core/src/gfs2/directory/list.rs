//! Lists a gfs2 directory in batches, for `readdir`. A large directory keeps its entries in blocks called leaves, which
//! the hash of a name selects.
//!
//! Names come in the kernel's order: by position, which is the upper 31 bits of the hash, then by length, then by their
//! bytes. A cookie holds the position at which a listing resumes, so it stays valid if entries are added or removed.
//! The kernel's cookies are these positions too.
//!
//! If several names share a position, the kernel's cookie resumes at the first of them. That works for a program that
//! removes the names that it lists. But if a program's buffer cannot hold all those names, the program would never see
//! the rest. So in this case the upper half of our cookie holds a second hash, of the last name returned.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crc::{CRC_32_ISCSI, Crc};
use glock_core::GlockName;

use super::Found;
use super::read::{each_block, entry_target};
use super::table::{index_of, leaf_at};
use crate::gfs2::disk::{Dinode, DinodeFlags, Leaf};
use crate::gfs2::{Blocks, Corrupt, Error};

/// The maximum number of leaves that one call visits, counting a chain as one. Empty leaves are not freed, so a
/// directory can have a hundred thousand leaves and no names.
const LEAVES_MAX: usize = 64;

/// The CRC for a cookie's second hash. It differs from the directory's hash, so that it tells colliding names apart.
const SECOND: Crc<u32> = Crc::<u32>::new(&CRC_32_ISCSI);

/// A directory entry in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Any bytes except `/` and NUL.
    pub name: Vec<u8>,
    /// The inode that the entry refers to.
    pub found: Found,
    /// The name's [`super::super::disk::name_hash`].
    pub hash: u32,
    /// The cookie that resumes the listing after this entry: `d_off`. Less than 2⁶³.
    pub next: u64,
}

/// One part of a listing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// May be empty even if the listing is not finished.
    pub names: Vec<Listed>,
    /// The cookie for the next batch, or `None` at the end of the directory.
    pub next: Option<u64>,
}

/// The point at which a listing resumes.
#[derive(Clone, Copy)]
struct Cookie {
    /// The lowest position that is still to be listed. `END` or more means that the listing is finished.
    position: u32,
    /// The second hash of the last name returned if that name has this position, and otherwise 0.
    after: u32,
}

/// A name's sort key: the upper 31 bits of its hash, its length and its bytes.
type Key = (u32, usize, Vec<u8>);

impl Cookie {
    const END: u32 = 1 << 31;

    const fn at(position: u32) -> Self {
        Self { position, after: 0 }
    }

    const fn of_number(number: u64) -> Self {
        Self {
            position: number as u32,
            after: (number >> 32) as u32,
        }
    }

    const fn number(self) -> u64 {
        (self.after as u64) << 32 | self.position as u64
    }
}

/// Hashes a name for a cookie. The result is never 0, and has 31 bits, so that the cookie is not negative as a signed
/// number.
fn second_hash(name: &[u8]) -> u32 {
    (SECOND.checksum(name) >> 1).max(1)
}

/// Returns a cookie from which a listing reaches `name` at once, or the names after it if it does not exist.
#[must_use]
pub fn cookie_at(name: &[u8]) -> u64 {
    Cookie::at(crate::gfs2::disk::name_hash(name) >> 1).number()
}

/// Lists at most `names_max` names of `directory`, starting at `cookie`. Cookie 0 is the start, and a `names_max` of 0
/// counts as 1. The listing includes `.` and `..`.
///
/// A name that exists throughout the listing is returned, whatever happens to other names, unless two names at its
/// position also share the second hash. It is returned twice only if it shares its position with the last name
/// returned, and that name has since been removed.
///
/// # Errors
/// [`Error::NotDirectory`], [`Error::Corrupt`], [`Error::Io`].
pub fn list_from(
    blocks: &dyn Blocks,
    directory: &Dinode,
    cookie: u64,
    names_max: usize,
) -> Result<Batch, Error> {
    if !directory.is_directory() {
        return Err(Error::NotDirectory);
    }
    let mut batch = Batch::default();
    let mut cookie = Cookie::of_number(cookie);
    // A removed directory still has its dinode, but counts no entries.
    if directory.entries == 0 {
        return match directory.links {
            0 => Ok(batch),
            _ => Err(Corrupt::field(directory.inum.address, "di_entries", 0).into()),
        };
    }
    for _ in 0..LEAVES_MAX {
        if cookie.position >= Cookie::END {
            return Ok(batch);
        }
        let room = names_max.max(1) - batch.names.len();
        let found = gather(blocks, directory, cookie, room)?;
        let is_full = found.len() >= room;
        for ((position, _, name), (found, hash)) in found {
            if let Some(last) = batch.names.last_mut() {
                last.next = match last.hash >> 1 == position {
                    false => Cookie::at(position),
                    true => Cookie {
                        position,
                        after: second_hash(&last.name),
                    },
                }
                .number();
            }
            if batch.names.len() < names_max.max(1) {
                batch.names.push(Listed {
                    name,
                    found,
                    hash,
                    next: Cookie::at(position + 1).number(),
                });
            }
        }
        if is_full {
            batch.next = batch.names.last().map(|last| last.next);
            return Ok(batch);
        }
        cookie = Cookie::at(end_of_leaf(blocks, directory, cookie.position)?);
    }
    batch.next = (cookie.position < Cookie::END).then(|| cookie.number());
    Ok(batch)
}

/// Collects the first names at or after `cookie` from the block or chain of leaves that covers its position. Returns up
/// to `room + 1` names, because the extra name determines the cookie of the name before it.
fn gather(
    blocks: &dyn Blocks,
    directory: &Dinode,
    cookie: Cookie,
    room: usize,
) -> Result<BTreeMap<Key, (Found, u32)>, Error> {
    // Resume after the last name returned. If that name was removed, resume at the first name with its position. If
    // several names at the position have the same second hash, the last of them counts.
    let mut last: Option<Key> = None;
    if cookie.after != 0 {
        each_name(blocks, directory, cookie.position, |key, _, _| {
            let is_last_returned = key.0 == cookie.position && second_hash(&key.2) == cookie.after;
            if is_last_returned && last.as_ref().is_none_or(|last| *last < key) {
                last = Some(key);
            }
        })?;
    }
    let mut first = BTreeMap::new();
    each_name(blocks, directory, cookie.position, |key, found, hash| {
        if key.0 >= cookie.position && last.as_ref().is_none_or(|last| *last < key) {
            first.insert(key, (found, hash));
            if first.len() > room + 1 {
                first.pop_last();
            }
        }
    })?;
    Ok(first)
}

fn each_name(
    blocks: &dyn Blocks,
    directory: &Dinode,
    position: u32,
    mut visit: impl FnMut(Key, Found, u32),
) -> Result<(), Error> {
    each_block(blocks, directory, position << 1, |page| {
        let all = page.records(position << 1)?;
        for record in all.iter().filter(|record| !record.is_free()) {
            let name = record.name(&page.block).to_vec();
            let hash = record.entry.hash;
            let found = entry_target(&record.entry, page.number)?;
            visit((hash >> 1, name.len(), name), found, hash);
        }
        Ok(true)
    })
}

/// Returns the first position after the leaf that covers `position`.
fn end_of_leaf(blocks: &dyn Blocks, directory: &Dinode, position: u32) -> Result<u32, Error> {
    if !directory.flags.contains(DinodeFlags::EXHASH) {
        return Ok(Cookie::END);
    }
    let number = leaf_at(blocks, directory, index_of(directory, position << 1))?;
    let block = blocks.read(number, GlockName::inode(directory.inum.address))?;
    let leaf = Leaf::decode(&block, number)?;
    if leaf.depth > directory.depth {
        return Err(Corrupt::field(number, "lf_depth", leaf.depth.into()).into());
    }
    // A leaf of depth 0 covers all positions.
    let positions = Cookie::END >> leaf.depth;
    Ok((position & !(positions - 1)) + positions)
}

/// Lists all names of `directory` in listing order, including `.` and `..`.
///
/// # Errors
/// As [`list_from`].
pub fn list(blocks: &dyn Blocks, directory: &Dinode) -> Result<Vec<Listed>, Error> {
    let mut names = Vec::new();
    let mut next = Some(0);
    while let Some(cookie) = next {
        let batch = list_from(blocks, directory, cookie, usize::MAX - 1)?;
        names.extend(batch.names);
        next = batch.next;
    }
    Ok(names)
}
