//! Grows a gfs2 directory that has no room for a new entry, by extendible hashing. A leaf is a block of entries, and a
//! depth is the number of leading hash bits that select a leaf or index the hash table.
//!
//! First the entries move from the dinode's block into a leaf, and a hash table takes their place. After that, a full
//! leaf is split by the next bit of the hash. If only one pointer leads to the leaf, the table is doubled first. A leaf
//! gets a chain of further leaves only at the maximum depth. An earlier chain would be unsafe, because the kernel
//! splits the first leaf of a chain without regard to the others.

use alloc::vec::Vec;

use glock_core::GlockName;

use super::records::{Record, fill, records};
use super::table::{allocate, double, index_of, leaf_at, redirect};
use crate::gfs2::disk::fields::put_u64;
use crate::gfs2::disk::{BlockKind, Dinode, DinodeFlags, Entry, Leaf};
use crate::gfs2::limits::HASH_DEPTH_MAX;
use crate::gfs2::{Blocks, Corrupt, Error, Flaw, Transaction};

/// Takes one step towards making room for a name with this hash. The caller repeats it until the name fits.
pub(super) fn make_room(
    tx: &mut Transaction<'_>,
    directory: &mut Dinode,
    hash: u32,
) -> Result<(), Error> {
    if !directory.flags.contains(DinodeFlags::EXHASH) {
        return create_hash_table(tx, directory);
    }
    let number = leaf_at(tx, directory, index_of(directory, hash))?;
    let block = tx.read(number, GlockName::inode(directory.inum.address))?;
    let leaf = Leaf::decode(&block, number)?;
    if leaf.depth < directory.depth {
        split(tx, directory, hash, number, leaf)
    } else if directory.depth < HASH_DEPTH_MAX {
        double(tx, directory)
    } else {
        chain(tx, directory, number)
    }
}

/// Moves the entries from the dinode's block into a new leaf, and replaces them with the smallest hash table.
fn create_hash_table(tx: &mut Transaction<'_>, directory: &mut Dinode) -> Result<(), Error> {
    let own = directory.inum.address;
    let glock = GlockName::inode(own);
    let block = tx.read_kind(own, glock, BlockKind::Dinode)?;
    let all = records(&block, own, Dinode::BYTES..block.len())?;
    let entries = entries(&block, &all);
    let number = new_leaf(tx, directory, 0, 1, &entries)?;
    let pointers = tx.geometry().hash_pointers_min();
    let tail = &mut tx.edit(own, glock)?[Dinode::BYTES..];
    tail.fill(0);
    for index in 0..pointers {
        put_u64(tail, index * 8, number);
    }
    directory.flags |= DinodeFlags::EXHASH;
    directory.payload = 0;
    directory.depth = pointers.trailing_zeros() as u16;
    directory.size = pointers as u64 * 8;
    Ok(())
}

/// Splits leaf `number`, which covers `hash`, by the next bit of the hash. Entries with a 0 in that bit move to a new
/// leaf, which takes over the first half of the old leaf's pointers in the hash table.
fn split(
    tx: &mut Transaction<'_>,
    directory: &mut Dinode,
    hash: u32,
    number: u64,
    mut leaf: Leaf,
) -> Result<(), Error> {
    if leaf.next != 0 {
        return Err(Corrupt::field(number, "lf_depth", leaf.depth.into()).into());
    }
    let glock = GlockName::inode(directory.inum.address);
    let block = tx.read(number, glock)?;
    let all = records(&block, number, Leaf::BYTES..block.len())?;
    let bit = 1 << (u32::BITS - 1 - u32::from(leaf.depth));
    let (staying, moving): (Vec<_>, Vec<_>) = entries(&block, &all)
        .into_iter()
        .partition(|(entry, _)| entry.hash & bit != 0);
    leaf.depth += 1;
    let new = new_leaf(tx, directory, leaf.depth, 1, &moving)?;
    let half = 1 << (directory.depth - leaf.depth);
    let start = index_of(directory, hash) & !(2 * half - 1);
    redirect(tx, directory, start..start + half, number, new)?;
    leaf.entries = staying.len() as u16;
    let block = tx.edit(number, glock)?;
    leaf.encode(block);
    fill(block, Leaf::BYTES, &staying);
    Ok(())
}

/// Appends an empty leaf to the chain that starts with leaf `first`.
fn chain(tx: &mut Transaction<'_>, directory: &mut Dinode, first: u64) -> Result<(), Error> {
    let glock = GlockName::inode(directory.inum.address);
    let mut number = first;
    // A chain with more leaves than the directory has blocks must be a cycle.
    for distance in 1..=directory.blocks {
        let block = tx.read_kind(number, glock, BlockKind::Leaf)?;
        let leaf = Leaf::decode(&block, number)?;
        if leaf.next == 0 {
            let distance = distance.saturating_add(1).min(u32::MAX.into()) as u32;
            let next = new_leaf(tx, directory, leaf.depth, distance, &[])?;
            Leaf { next, ..leaf }.encode(tx.edit(number, glock)?);
            return Ok(());
        }
        if !tx.contains(leaf.next) {
            return Err(Corrupt::pointer(number, leaf.next).into());
        }
        number = leaf.next;
    }
    Err(Corrupt::new(number, Flaw::Loop).into())
}

/// Allocates a leaf, fills it with `entries` and returns its address. `distance` is its position in its chain, counted
/// from 1.
fn new_leaf(
    tx: &mut Transaction<'_>,
    directory: &mut Dinode,
    depth: u16,
    distance: u32,
    entries: &[(Entry, &[u8])],
) -> Result<u64, Error> {
    let number = allocate(tx, directory)?;
    let own = directory.inum.address;
    let leaf = Leaf {
        depth,
        entries: entries.len() as u16,
        next: 0,
        directory: own,
        distance,
        modified: tx.now(),
    };
    let block = tx.create(number, GlockName::inode(own), BlockKind::Leaf);
    leaf.encode(block);
    fill(block, Leaf::BYTES, entries);
    Ok(number)
}

/// Returns the entries and names of the records that are in use.
fn entries<'a>(block: &'a [u8], all: &[Record]) -> Vec<(Entry, &'a [u8])> {
    let used = all.iter().filter(|record| !record.is_free());
    used.map(|record| (record.entry, record.name(block)))
        .collect()
}
