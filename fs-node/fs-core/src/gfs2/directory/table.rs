//! A gfs2 directory's hash table: pointers to leaves (blocks of entries), indexed by the leading bits of a name's hash.
//!
//! The table is the directory's data. The smallest table is half a block long, and is *stuffed*: stored in the inode's
//! own block. A larger table is reached through a tree of pointers like a file's data, but each of its blocks has a
//! metadata header.

use alloc::vec::Vec;
use core::ops::Range;

use glock_core::GlockName;

use crate::gfs2::disk::fields::{put_u64, u64_at};
use crate::gfs2::disk::{BlockHeader, BlockKind, Dinode, Geometry};
use crate::gfs2::limits::HASH_DEPTH_MAX;
use crate::gfs2::{Blocks, Corrupt, Error, Transaction, file};

/// The size of the largest table.
const BYTES_MAX: usize = 8 << HASH_DEPTH_MAX;

/// Returns the index in the table for this hash: its leading `directory.depth` bits.
pub(super) fn index_of(directory: &Dinode, hash: u32) -> u32 {
    let bits = u32::from(directory.depth);
    hash.checked_shr(u32::BITS - bits).unwrap_or(0)
}

/// Returns the address of the leaf at `index` in the table.
pub(super) fn leaf_at(blocks: &dyn Blocks, directory: &Dinode, index: u32) -> Result<u64, Error> {
    let mut pointer = [0; 8];
    file::read(blocks, directory, u64::from(index) * 8, &mut pointer)?;
    Ok(u64_at(&pointer, 0))
}

/// Reads the whole table.
pub(super) fn pointers(blocks: &dyn Blocks, directory: &Dinode) -> Result<Vec<u64>, Error> {
    let bytes = file::read_all(blocks, directory, BYTES_MAX)?;
    Ok(bytes.chunks_exact(8).map(|at| u64_at(at, 0)).collect())
}

/// Changes the table's pointers in `range` from leaf `from` to leaf `to`.
///
/// # Errors
/// [`Error::Corrupt`] if one of them does not point to `from`: the leaf's depth claims more of the table than the leaf
/// has.
pub(super) fn redirect(
    tx: &mut Transaction<'_>,
    directory: &Dinode,
    range: Range<u32>,
    from: u64,
    to: u64,
) -> Result<(), Error> {
    let glock = GlockName::inode(directory.inum.address);
    let mut index = range.start;
    while index < range.end {
        let (number, at) = locate(tx, directory, index)?;
        let block = tx.edit(number, glock)?;
        let count = (range.end - index).min(((block.len() - at) / 8) as u32);
        for nth in 0..count as usize {
            let found = u64_at(block, at + nth * 8);
            if found != from {
                return Err(Corrupt::pointer(number, found).into());
            }
            put_u64(block, at + nth * 8, to);
        }
        index += count;
    }
    Ok(())
}

/// Returns the block and byte offset of the pointer at `index`. The following pointers come directly after it, up to
/// the end of the block or of the table.
fn locate(blocks: &dyn Blocks, directory: &Dinode, index: u32) -> Result<(u64, usize), Error> {
    let own = directory.inum.address;
    if directory.is_stuffed() {
        return Ok((own, Dinode::BYTES + index as usize * 8));
    }
    let per_block = blocks.geometry().journaled_bytes() as u64 / 8;
    let extent = file::extent(blocks, directory, u64::from(index) / per_block, 1)?;
    let number = extent.address.ok_or_else(|| Corrupt::pointer(own, 0))?;
    let rest = (u64::from(index) % per_block) as usize;
    Ok((number, BlockHeader::BYTES + rest * 8))
}

/// Doubles the table by repeating each pointer, which unstuffs a stuffed table.
pub(super) fn double(tx: &mut Transaction<'_>, directory: &mut Dinode) -> Result<(), Error> {
    let glock = GlockName::inode(directory.inum.address);
    let pointers = pointers(tx, directory)?;
    directory.depth += 1;
    directory.size *= 2;
    let per_block = tx.geometry().journaled_bytes() / 8;
    let doubled: Vec<u64> = pointers.iter().flat_map(|&leaf| [leaf, leaf]).collect();
    for (index, part) in doubled.chunks(per_block).enumerate() {
        let number = data_block(tx, directory, index as u64)?;
        let block = tx.edit(number, glock)?;
        for (nth, &leaf) in part.iter().enumerate() {
            put_u64(block, BlockHeader::BYTES + nth * 8, leaf);
        }
    }
    Ok(())
}

/// Returns the address of the table's data block `index`. Allocates that block and its indirect blocks if they are
/// missing.
fn data_block(tx: &mut Transaction<'_>, directory: &mut Dinode, index: u64) -> Result<u64, Error> {
    let geometry = tx.geometry();
    while index >= geometry.reach(directory.height.into()) {
        increase_height(tx, directory)?;
    }
    let glock = GlockName::inode(directory.inum.address);
    let per_block = geometry.indirect_pointers() as u64;
    let (mut number, mut start) = (directory.inum.address, Dinode::BYTES);
    let mut rest = index;
    for level in (0..u32::from(directory.height)).rev() {
        let span = per_block.saturating_pow(level);
        let at = start + (rest / span) as usize * 8;
        rest %= span;
        let mut pointer = u64_at(&tx.read(number, glock)?, at);
        if pointer == 0 {
            pointer = allocate(tx, directory)?;
            let kind = match level {
                0 => BlockKind::Journaled,
                _ => BlockKind::Indirect,
            };
            tx.create(pointer, glock, kind);
            put_u64(tx.edit(number, glock)?, at, pointer);
        } else if !tx.contains(pointer) {
            return Err(Corrupt::pointer(number, pointer).into());
        }
        (number, start) = (pointer, BlockHeader::BYTES);
    }
    Ok(number)
}

/// Increases the tree's height by one. This erases a stuffed table, so the caller must read it first and rewrite it.
fn increase_height(tx: &mut Transaction<'_>, directory: &mut Dinode) -> Result<(), Error> {
    let own = directory.inum.address;
    let glock = GlockName::inode(own);
    let mut top = 0;
    if !directory.is_stuffed() {
        let pointers = tx.read(own, glock)?;
        top = allocate(tx, directory)?;
        // The pointers fit, since an indirect block holds more than the dinode's block.
        let pointers = &pointers[Dinode::BYTES..];
        let block = tx.create(top, glock, BlockKind::Indirect);
        block[BlockHeader::BYTES..][..pointers.len()].copy_from_slice(pointers);
    }
    let block = tx.edit(own, glock)?;
    block[Dinode::BYTES..].fill(0);
    put_u64(block, Dinode::BYTES, top);
    directory.height += 1;
    Ok(())
}

/// Allocates a block for the directory near its previous one, and adds it to the directory's block count.
pub(super) fn allocate(tx: &mut Transaction<'_>, directory: &mut Dinode) -> Result<u64, Error> {
    let number = tx.allocate(directory.goal_metadata, 1)?.start;
    directory.goal_metadata = number;
    directory.goal_data = number;
    directory.blocks = directory.blocks.saturating_add(1);
    Ok(number)
}

/// Returns the maximum number of data and indirect blocks in a hash table, not counting the dinode.
pub(super) const fn blocks_max(geometry: Geometry) -> usize {
    let data = BYTES_MAX.div_ceil(geometry.journaled_bytes());
    // There are at most two levels of indirect blocks. The lower is full except for its last block, and the upper has
    // only one block.
    let pointers = geometry.indirect_pointers();
    data + data.div_ceil(pointers) + 1
}
