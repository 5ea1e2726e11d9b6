//! Listing a directory, in pieces.
//!
//! Names come in the order of the first 31 bits of their hashes, those that share them shorter ones first and then
//! by their bytes, as the kernel gives them. A cookie says where a listing goes on: at such 31 bits, whatever came
//! or went meanwhile. So cookies are the kernel's numbers too.
//!
//! Where several names share these bits, the kernel's cookie goes back to the first of them. A program that removes
//! what it lists would be content with that, one whose buffer holds fewer names than these would never see the
//! others. Ours have a second hash, of the name that was last, in their upper half.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crc::{CRC_32_ISCSI, Crc};
use glock_core::GlockName;

use super::Found;
use super::read::{each_page, of_entry};
use super::table::{index_of, leaf_at};
use crate::gfs2::disk::{Dinode, DinodeFlags, Leaf};
use crate::gfs2::{Blocks, Corrupt, Error};

/// Leaves that one call looks at: one that was emptied stays, so that a directory can have a hundred thousand of
/// them and no name.
const LEAVES_MAX: usize = 64;

/// Of the second hash in a cookie, which is another than the first.
const SECOND: Crc<u32> = Crc::<u32>::new(&CRC_32_ISCSI);

/// A name of a directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Its bytes: anything but `/` and zeros.
    pub name: Vec<u8>,
    /// What it stands for.
    pub found: Found,
    /// [`super::super::disk::name_hash`] of it.
    pub hash: u32,
    /// The cookie with which a listing goes on after it: `d_off`. Less than 2⁶³.
    pub next: u64,
}

/// A piece of a listing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The names. There can be none of them and more to come.
    pub names: Vec<Listed>,
    /// The cookie with which to go on; `None`: that was all.
    pub next: Option<u64>,
}

/// Where a listing stands.
#[derive(Clone, Copy)]
struct Cookie {
    /// The first 31 bits of the next name's hash, or more than these can be.
    position: u32,
    /// The second hash of the last name that was given, if it shares these bits; otherwise 0.
    after: u32,
}

/// What names are sorted by: their hash's first 31 bits, their length, their bytes.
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

/// Never 0, and of 31 bits, so that a cookie is no negative number to those who know signed ones only.
fn second_hash(name: &[u8]) -> u32 {
    (SECOND.checksum(name) >> 1).max(1)
}

/// Names of `directory` from `cookie` on, at most `names_max` of them; 0 is the cookie of the beginning. `.` and `..`
/// are among them. A name that is there all the time is listed, whatever happens to others; it comes twice only if
/// it shares its position with the last one that was given, and that one was removed since.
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
    // One that was removed has its block still, but no entries.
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

/// The first names from `cookie` on that lie where names of its position do, and one more than `room` of them.
fn gather(
    blocks: &dyn Blocks,
    directory: &Dinode,
    cookie: Cookie,
    room: usize,
) -> Result<BTreeMap<Key, (Found, u32)>, Error> {
    // After the last name that was given; from the first one of its position on where it is gone.
    let mut last: Option<Key> = None;
    if cookie.after != 0 {
        each_name(blocks, directory, cookie.position, |key, _, _| {
            let is_it = key.0 == cookie.position && second_hash(&key.2) == cookie.after;
            if is_it && last.as_ref().is_none_or(|last| *last < key) {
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
    mut look: impl FnMut(Key, Found, u32),
) -> Result<(), Error> {
    each_page(blocks, directory, position << 1, |page| {
        let all = page.records(position << 1)?;
        for record in all.iter().filter(|record| !record.is_free()) {
            let name = record.name(&page.block).to_vec();
            let hash = record.entry.hash;
            let found = of_entry(&record.entry, page.number)?;
            look((hash >> 1, name.len(), name), found, hash);
        }
        Ok(true)
    })
}

/// The first position behind the leaf that has this one.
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
    // A leaf of depth 0 has all positions.
    let positions = Cookie::END >> leaf.depth;
    Ok((position & !(positions - 1)) + positions)
}

/// All names of `directory`, in the order of a listing; `.` and `..` are among them.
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
