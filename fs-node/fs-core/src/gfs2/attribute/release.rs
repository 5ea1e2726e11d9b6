//! Frees the blocks that hold the extended attributes of a deleted gfs2 inode.

use glock_core::GlockName;

use super::read::{read, record_blocks};
use super::records::{Record, records};
use crate::gfs2::disk::fields::put_u64;
use crate::gfs2::disk::{AttributeHeader, BlockHeader, BlockKind, Dinode, DinodeFlags};
use crate::gfs2::limits::TRANSACTION_BLOCKS_MAX;
use crate::gfs2::{Error, Progress, Transaction};

/// Frees the attribute blocks of an inode that is unlinked and no longer open. One call usually frees them all, but an
/// inode can have a gigabyte of them, so it may take several transactions. Each transaction frees from the end: the
/// last attribute first, and a value's last block first. Between steps the inode is thus valid, with fewer and shorter
/// attributes.
///
/// # Errors
/// [`super::super::Need::Group`], for one resource group at a time; [`Error::Corrupt`], [`Error::Io`]. `inode` is then
/// unchanged.
pub fn release(tx: &mut Transaction<'_>, inode: &mut Dinode) -> Result<Progress, Error> {
    if inode.attributes == 0 {
        return Ok(Progress::Done);
    }
    let mut changed = inode.clone();
    let is_done = free_record_blocks(tx, &mut changed)? && free_top_block(tx, &mut changed)?;
    tx.put_inode(&changed)?;
    *inode = changed;
    Ok(match is_done {
        true => Progress::Done,
        false => Progress::More,
    })
}

/// Frees one block, or returns false to leave it to the next transaction. That happens if `tx` has already freed a
/// block, and is full or would need another resource group's glock.
fn free(tx: &mut Transaction<'_>, inode: &mut Dinode, number: u64) -> Result<bool, Error> {
    let has_freed = !tx.changes.freed.is_empty();
    if has_freed && tx.size() >= TRANSACTION_BLOCKS_MAX {
        return Ok(false);
    }
    match tx.free_journaled(number) {
        Err(Error::Needs(_)) if has_freed => return Ok(false),
        freed => freed?,
    }
    inode.blocks = inode.blocks.saturating_sub(1);
    Ok(true)
}

/// Frees all attribute blocks except the one that the inode points to. Returns false if some remain.
fn free_record_blocks(tx: &mut Transaction<'_>, inode: &mut Dinode) -> Result<bool, Error> {
    let is_indirect = inode.flags.contains(DinodeFlags::EA_INDIRECT);
    for (nth, number) in record_blocks(tx, inode)?.into_iter().enumerate().rev() {
        let block = read(tx, inode, number, BlockKind::Attributes)?;
        for record in records(&block, number)?.into_iter().rev() {
            if !free_value(tx, inode, number, record, &block)? {
                return Ok(false);
            }
        }
        if is_indirect {
            if !free(tx, inode, number)? {
                return Ok(false);
            }
            let glock = GlockName::inode(inode.inum.address);
            let pointers = tx.edit(inode.attributes, glock)?;
            put_u64(pointers, BlockHeader::BYTES + nth * 8, 0);
        }
    }
    Ok(true)
}

/// Frees the block that the inode points to. Returns false if the next transaction must do it.
fn free_top_block(tx: &mut Transaction<'_>, inode: &mut Dinode) -> Result<bool, Error> {
    if !free(tx, inode, inode.attributes)? {
        return Ok(false);
    }
    inode.attributes = 0;
    inode.flags.remove(DinodeFlags::EA_INDIRECT);
    Ok(true)
}

/// Frees the blocks of a record's value, last first. Returns false if some remain.
fn free_value(
    tx: &mut Transaction<'_>,
    inode: &mut Dinode,
    number: u64,
    mut record: Record,
    block: &[u8],
) -> Result<bool, Error> {
    let glock = GlockName::inode(inode.inum.address);
    let room = (block.len() - BlockHeader::BYTES) as u32;
    for (at, pointer) in record.pointers(block).into_iter().rev() {
        read(tx, inode, pointer, BlockKind::AttributeData)?;
        if !free(tx, inode, pointer)? {
            return Ok(false);
        }
        let pointers = record.header.pointers - 1;
        record.header = AttributeHeader {
            pointers,
            data_length: record.header.data_length.min(u32::from(pointers) * room),
            class: if pointers == 0 {
                0
            } else {
                record.header.class
            },
            ..record.header
        };
        let block = tx.edit(number, glock)?;
        record.header.encode(block, record.at);
        put_u64(block, at, 0);
    }
    Ok(true)
}
