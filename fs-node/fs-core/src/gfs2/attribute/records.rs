//! The records in a gfs2 block of extended attributes. A record has a header, a name, and the value or pointers to its
//! blocks. The records fill the block without gaps: each extends to the start of the next.

use alloc::vec::Vec;

use crate::gfs2::Corrupt;
use crate::gfs2::disk::fields::u64_at;
use crate::gfs2::disk::{AttributeClass, AttributeHeader, BlockHeader};

/// The size limit of a value: `GFS2_EA_MAX_DATA_LEN`.
pub(super) const VALUE_BYTES_MAX: usize = 65536;

/// A record's header, and its byte offset in the block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) at: usize,
    pub(super) header: AttributeHeader,
}

impl Record {
    /// Checks whether the record is unused. It may still own blocks if a node crashed while replacing its value.
    pub(super) const fn is_free(&self) -> bool {
        self.header.class == 0
    }

    pub(super) fn name<'a>(&self, block: &'a [u8]) -> &'a [u8] {
        let start = self.at + AttributeHeader::BYTES;
        &block[start..start + usize::from(self.header.name_length)]
    }

    /// Returns how many of the record's bytes its contents need.
    pub(super) fn used(&self) -> usize {
        let AttributeHeader {
            name_length: name,
            pointers,
            data_length: value,
            ..
        } = self.header;
        if self.is_free() && pointers == 0 {
            return 0;
        }
        length(name.into(), value as usize, pointers.into())
    }

    /// Returns the number of spare bytes at the record's end, which a new record can take.
    pub(super) fn room(&self) -> usize {
        self.header.length as usize - self.used()
    }

    /// Returns the byte offset in the block of the inline value, or of the pointers to the value's blocks.
    pub(super) fn value_at(&self) -> usize {
        let name = usize::from(self.header.name_length);
        let name = match self.header.pointers {
            0 => name,
            _ => name.next_multiple_of(8),
        };
        self.at + AttributeHeader::BYTES + name
    }

    /// Lists the pointers to the value's blocks, each as its byte offset in `block` and its target.
    pub(super) fn pointers(&self, block: &[u8]) -> Vec<(usize, u64)> {
        let first = self.value_at();
        let places = (0..usize::from(self.header.pointers)).map(|nth| first + nth * 8);
        places.map(|at| (at, u64_at(block, at))).collect()
    }
}

/// Returns the bytes that a record needs. `pointers` is the number of the value's blocks, or 0 for an inline value.
pub(super) const fn length(name: usize, value: usize, pointers: usize) -> usize {
    let value = if pointers == 0 { value } else { pointers * 8 };
    (AttributeHeader::BYTES + name + value).next_multiple_of(8)
}

/// Decodes all records of block `number`, including free ones.
///
/// # Errors
/// If a record extends past the block, is too short for its contents, or has an unknown class or an invalid value
/// length, or if the last record ends before the block does.
pub(super) fn records(block: &[u8], number: u64) -> Result<Vec<Record>, Corrupt> {
    let mut found = Vec::new();
    let mut at = BlockHeader::BYTES;
    loop {
        let bad = |name, value| Err(Corrupt::field(number, name, value));
        if at + AttributeHeader::BYTES > block.len() {
            return bad("ea_rec_len", at as u64);
        }
        let header = AttributeHeader::decode(block, at);
        let length = header.length as usize;
        if length < AttributeHeader::BYTES || length > block.len() - at {
            return bad("ea_rec_len", length as u64);
        }
        let record = Record { at, header };
        if !record.is_free() && AttributeClass::of_number(header.class).is_none() {
            return bad("ea_type", header.class.into());
        }
        if record.used() > 0 {
            let value = header.data_length as usize;
            let room = usize::from(header.pointers) * (block.len() - BlockHeader::BYTES);
            let is_short = header.pointers > 0 && room < value;
            if value > VALUE_BYTES_MAX || record.used() > length || is_short {
                return bad("ea_data_len", value as u64);
            }
        }
        found.push(record);
        at += length;
        if header.last {
            return match at == block.len() {
                true => Ok(found),
                false => bad("ea_flags", 1),
            };
        }
    }
}
