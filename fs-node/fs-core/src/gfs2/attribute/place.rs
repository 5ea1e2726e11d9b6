//! Finds, prepares, writes and frees the space for a gfs2 inode's extended attributes. Each attribute is a record (a
//! header, the name, and the value or pointers to its blocks) in one of the inode's attribute blocks.

use alloc::vec::Vec;

use glock_core::GlockName;

use super::read::{read, record_blocks};
use super::records::{Record, VALUE_BYTES_MAX, length, records};
use crate::gfs2::disk::fields::{put_u64, u64_at};
use crate::gfs2::disk::{
    AttributeClass, AttributeHeader, BlockHeader, BlockKind, Dinode, DinodeFlags, Geometry,
};
use crate::gfs2::limits::NAME_BYTES_MAX;
use crate::gfs2::{Blocks, Corrupt, Error, Transaction};

/// An attribute to write, with its layout.
pub(super) struct NewRecord<'a> {
    pub(super) class: AttributeClass,
    pub(super) name: &'a [u8],
    pub(super) value: &'a [u8],
    /// The number of blocks for the value, or 0 if it is inline after the name.
    pub(super) blocks: usize,
    /// The record's length in bytes.
    pub(super) length: usize,
}

impl<'a> NewRecord<'a> {
    /// Computes the layout. The value is inline if it fits into one block with the name. Otherwise pointers to its
    /// blocks follow the name, and must fit as well. A 512-byte block has room for 58 pointers beside a short name,
    /// which limits the size of a value on such a volume.
    pub(super) fn new(
        geometry: Geometry,
        class: AttributeClass,
        name: &'a [u8],
        value: &'a [u8],
    ) -> Result<Self, Error> {
        if name.is_empty() {
            return Err(Error::Invalid);
        }
        let room = geometry.block_bytes() - BlockHeader::BYTES;
        let blocks = if length(name.len(), value.len(), 0) <= room {
            0
        } else {
            value.len().div_ceil(room)
        };
        let length = length(name.len(), value.len(), blocks);
        if name.len() > NAME_BYTES_MAX || value.len() > VALUE_BYTES_MAX || length > room {
            return Err(Error::OutOfRange);
        }
        Ok(Self {
            class,
            name,
            value,
            blocks,
            length,
        })
    }
}

/// Finds the first record that is free and long enough, or has `length` spare bytes at its end. Also returns its block.
pub(super) fn find_room(
    tx: &Transaction<'_>,
    inode: &Dinode,
    length: usize,
) -> Result<Option<(u64, Record)>, Error> {
    for number in record_blocks(tx, inode)? {
        let block = read(tx, inode, number, BlockKind::Attributes)?;
        let has_room = |record: &Record| {
            if record.is_free() {
                record.header.length as usize >= length
            } else {
                record.room() >= length
            }
        };
        if let Some(record) = records(&block, number)?.into_iter().find(has_room) {
            return Ok(Some((number, record)));
        }
    }
    Ok(None)
}

/// Prepares the space that [`find_room`] found, and returns its offset. A free record is taken whole, and a record in
/// use is split.
pub(super) fn prepare_room(
    tx: &mut Transaction<'_>,
    inode: &mut Dinode,
    number: u64,
    record: &Record,
) -> Result<usize, Error> {
    if record.is_free() {
        free_value(tx, inode, number, record)?;
        return Ok(record.at);
    }
    let used = record.used();
    let block = tx.edit(number, GlockName::inode(inode.inum.address))?;
    let second = AttributeHeader {
        length: record.room() as u32,
        data_length: 0,
        name_length: 0,
        class: 0,
        last: record.header.last,
        pointers: 0,
    };
    second.encode(block, record.at + used);
    let first = AttributeHeader {
        length: used as u32,
        last: false,
        ..record.header
    };
    first.encode(block, record.at);
    Ok(record.at + used)
}

/// Allocates a block for the inode's attributes.
fn allocate(tx: &mut Transaction<'_>, inode: &mut Dinode, kind: BlockKind) -> Result<u64, Error> {
    let number = tx.allocate(inode.goal_metadata, 1)?.start;
    tx.create(number, GlockName::inode(inode.inum.address), kind);
    inode.goal_metadata = number;
    inode.goal_data = number;
    inode.blocks = inode.blocks.saturating_add(1);
    Ok(number)
}

/// Adds a block of records, filled by one free record. The second such block also adds an indirect block.
pub(super) fn add_record_block(tx: &mut Transaction<'_>, inode: &mut Dinode) -> Result<u64, Error> {
    let glock = GlockName::inode(inode.inum.address);
    let pointer = if inode.attributes == 0 {
        None
    } else if inode.flags.contains(DinodeFlags::EA_INDIRECT) {
        let block = read(tx, inode, inode.attributes, BlockKind::Indirect)?;
        let mut places = (BlockHeader::BYTES..block.len()).step_by(8);
        let free = places.find(|&at| u64_at(&block, at) == 0);
        Some(free.ok_or(Error::NoSpace)?)
    } else {
        let first = inode.attributes;
        inode.attributes = allocate(tx, inode, BlockKind::Indirect)?;
        inode.flags.insert(DinodeFlags::EA_INDIRECT);
        let block = tx.edit(inode.attributes, glock)?;
        put_u64(block, BlockHeader::BYTES, first);
        Some(BlockHeader::BYTES + 8)
    };
    let number = allocate(tx, inode, BlockKind::Attributes)?;
    match pointer {
        Some(at) => put_u64(tx.edit(inode.attributes, glock)?, at, number),
        None => inode.attributes = number,
    }
    let block = tx.edit(number, glock)?;
    let free = AttributeHeader {
        length: (block.len() - BlockHeader::BYTES) as u32,
        data_length: 0,
        name_length: 0,
        class: 0,
        last: true,
        pointers: 0,
    };
    free.encode(block, BlockHeader::BYTES);
    Ok(number)
}

/// Writes an attribute into the record at byte `at` of block `number`, and allocates any blocks for its value.
pub(super) fn write(
    tx: &mut Transaction<'_>,
    inode: &mut Dinode,
    number: u64,
    at: usize,
    new: &NewRecord<'_>,
) -> Result<(), Error> {
    let glock = GlockName::inode(inode.inum.address);
    let mut pointers = Vec::with_capacity(new.blocks);
    if new.blocks > 0 {
        let room = tx.geometry().block_bytes() - BlockHeader::BYTES;
        for part in new.value.chunks(room) {
            let pointer = allocate(tx, inode, BlockKind::AttributeData)?;
            let block = tx.edit(pointer, glock)?;
            block[BlockHeader::BYTES..BlockHeader::BYTES + part.len()].copy_from_slice(part);
            pointers.push(pointer);
        }
    }
    let block = tx.edit(number, glock)?;
    let header = AttributeHeader {
        data_length: new.value.len() as u32,
        name_length: new.name.len() as u8,
        class: new.class as u8,
        pointers: new.blocks as u8,
        ..AttributeHeader::decode(block, at)
    };
    header.encode(block, at);
    let name = at + AttributeHeader::BYTES;
    block[name..name + new.name.len()].copy_from_slice(new.name);
    let value = Record { at, header }.value_at();
    if new.blocks == 0 {
        block[value..value + new.value.len()].copy_from_slice(new.value);
    }
    for (nth, pointer) in pointers.into_iter().enumerate() {
        put_u64(block, value + nth * 8, pointer);
    }
    Ok(())
}

/// Removes the record at byte `at`. Its space joins the previous record, or becomes a free record if it is the first.
pub(super) fn remove_record(
    tx: &mut Transaction<'_>,
    inode: &mut Dinode,
    number: u64,
    at: usize,
) -> Result<(), Error> {
    let block = read(tx, inode, number, BlockKind::Attributes)?;
    let all = records(&block, number)?;
    let place = all.iter().position(|record| record.at == at);
    let place = place.ok_or_else(|| Corrupt::field(number, "ea_rec_len", at as u64))?;
    free_value(tx, inode, number, &all[place])?;
    let block = tx.edit(number, GlockName::inode(inode.inum.address))?;
    let gone = all[place].header;
    let Some(before) = place.checked_sub(1).map(|before| all[before]) else {
        let free = AttributeHeader {
            class: 0,
            pointers: 0,
            ..gone
        };
        free.encode(block, at);
        return Ok(());
    };
    let longer = AttributeHeader {
        length: before.header.length + gone.length,
        last: gone.last,
        ..before.header
    };
    longer.encode(block, before.at);
    Ok(())
}

/// Frees the blocks of a record's value, if any, and clears the pointers.
fn free_value(
    tx: &mut Transaction<'_>,
    inode: &mut Dinode,
    number: u64,
    record: &Record,
) -> Result<(), Error> {
    if record.header.pointers == 0 {
        return Ok(());
    }
    let glock = GlockName::inode(inode.inum.address);
    let block = read(tx, inode, number, BlockKind::Attributes)?;
    for (at, pointer) in record.pointers(&block) {
        // Check the block's type first: freeing a wrong block would lose other data.
        read(tx, inode, pointer, BlockKind::AttributeData)?;
        tx.free_journaled(pointer)?;
        inode.blocks = inode.blocks.saturating_sub(1);
        put_u64(tx.edit(number, glock)?, at, 0);
    }
    Ok(())
}
