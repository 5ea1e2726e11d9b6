//! Reads the extended attributes of a gfs2 inode. Each is stored as a record: a header, the name, and the value or
//! pointers to its blocks.

use alloc::vec::Vec;
use core::ops::Range;

use glock_core::GlockName;

use crate::gfs2::disk::fields::u64_at;
use crate::gfs2::disk::{AttributeClass, BlockHeader, BlockKind, Dinode, DinodeFlags};
use crate::gfs2::{Block, Blocks, Corrupt, Error};

use super::records::{Record, records};

/// An extended attribute, without its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attribute {
    /// Determines the name's prefix.
    pub class: AttributeClass,
    /// The rest of its name.
    pub name: Vec<u8>,
    /// The value's length in bytes.
    pub length: u32,
    pub(super) place: RecordLocation,
}

impl Attribute {
    /// Returns the name with its prefix, as `listxattr` does.
    #[must_use]
    pub fn full_name(&self) -> Vec<u8> {
        [self.class.prefix().as_bytes(), &self.name].concat()
    }

    /// Returns the attribute in a record, or `None` if the record is free.
    fn of_record(record: &Record, number: u64, block: &[u8]) -> Option<Self> {
        let start = record.value_at();
        let pointers = usize::from(record.header.pointers);
        let size = match pointers {
            0 => record.header.data_length as usize,
            count => count * 8,
        };
        Some(Self {
            class: AttributeClass::of_number(record.header.class)?,
            name: record.name(block).to_vec(),
            length: record.header.data_length,
            place: RecordLocation {
                block: number,
                record: record.at,
                value: start..start + size,
                pointers,
            },
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct RecordLocation {
    pub(super) block: u64,
    /// The record's byte offset.
    pub(super) record: usize,
    /// The bytes after the name: the value, or pointers to its blocks.
    value: Range<usize>,
    pointers: usize,
}

/// Lists an inode's attributes in on-disk order.
pub fn list(blocks: &dyn Blocks, inode: &Dinode) -> Result<Vec<Attribute>, Error> {
    let mut found = Vec::new();
    for number in record_blocks(blocks, inode)? {
        let block = read(blocks, inode, number, BlockKind::Attributes)?;
        let all = records(&block, number)?;
        found.extend(
            all.iter()
                .filter_map(|record| Attribute::of_record(record, number, &block)),
        );
    }
    Ok(found)
}

/// Reads an attribute's value, or fails with [`Error::NoAttribute`] if there is none.
pub fn get(
    blocks: &dyn Blocks,
    inode: &Dinode,
    class: AttributeClass,
    name: &[u8],
) -> Result<Vec<u8>, Error> {
    let found = find(blocks, inode, class, name)?;
    value(blocks, inode, &found.ok_or(Error::NoAttribute)?)
}

pub(super) fn find(
    blocks: &dyn Blocks,
    inode: &Dinode,
    class: AttributeClass,
    name: &[u8],
) -> Result<Option<Attribute>, Error> {
    for number in record_blocks(blocks, inode)? {
        let block = read(blocks, inode, number, BlockKind::Attributes)?;
        let all = records(&block, number)?;
        let found = all
            .iter()
            .find(|record| record.header.class == class as u8 && record.name(&block) == name);
        if let Some(record) = found {
            return Ok(Attribute::of_record(record, number, &block));
        }
    }
    Ok(None)
}

/// Reads the value of an attribute that [`list`] found.
pub fn value(blocks: &dyn Blocks, inode: &Dinode, attribute: &Attribute) -> Result<Vec<u8>, Error> {
    let place = &attribute.place;
    let block = read(blocks, inode, place.block, BlockKind::Attributes)?;
    let length = attribute.length as usize;
    if place.pointers == 0 {
        return Ok(block[place.value.clone()].to_vec());
    }
    let mut bytes = Vec::with_capacity(length);
    for index in 0..place.pointers {
        let pointer = u64_at(&block, place.value.start + index * 8);
        let data = read(blocks, inode, pointer, BlockKind::AttributeData)?;
        let part = (length - bytes.len()).min(data.len() - BlockHeader::BYTES);
        bytes.extend_from_slice(&data[BlockHeader::BYTES..BlockHeader::BYTES + part]);
    }
    Ok(bytes)
}

/// Returns the blocks that hold the inode's attribute records.
pub(super) fn record_blocks(blocks: &dyn Blocks, inode: &Dinode) -> Result<Vec<u64>, Error> {
    if inode.attributes == 0 {
        return Ok(Vec::new());
    }
    if !inode.flags.contains(DinodeFlags::EA_INDIRECT) {
        return Ok(alloc::vec![inode.attributes]);
    }
    let block = read(blocks, inode, inode.attributes, BlockKind::Indirect)?;
    let pointers = block[BlockHeader::BYTES..].chunks_exact(8);
    let pointers = pointers.map(|bytes| u64_at(bytes, 0));
    Ok(pointers.take_while(|&pointer| pointer != 0).collect())
}

pub(super) fn read(
    blocks: &dyn Blocks,
    inode: &Dinode,
    number: u64,
    kind: BlockKind,
) -> Result<Block, Error> {
    if !blocks.contains(number) {
        return Err(Corrupt::pointer(inode.inum.address, number).into());
    }
    blocks.read_kind(number, GlockName::inode(inode.inum.address), kind)
}
