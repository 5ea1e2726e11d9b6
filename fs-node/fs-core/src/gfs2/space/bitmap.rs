//! The allocation bitmap of a resource group, a region of a gfs2 volume. It has two bits for the state of each block,
//! and may span several blocks.

use core::ops::Range;

use crate::gfs2::disk::{BlockHeader, BlockState, Geometry, Group, IndexEntry};

/// The number of blocks that one byte covers.
const PER_BYTE: u32 = 4;

/// The layout of a resource group's bitmap.
#[derive(Clone, Copy, Debug)]
pub struct Bitmap {
    group: IndexEntry,
    /// The number of bitmap bytes in the group's first block.
    head: u32,
    /// The number of bitmap bytes in each later block.
    rest: u32,
}

/// The part of a bitmap that lies in one block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    pub block: u64,
    /// The bitmap's byte range within the block.
    pub bytes: Range<usize>,
    /// The blocks that it covers, counted from the group's first data block.
    pub blocks: Range<u32>,
}

impl Bitmap {
    #[must_use]
    pub const fn new(group: IndexEntry, geometry: Geometry) -> Self {
        let bytes = geometry.block_bytes();
        Self {
            group,
            head: (bytes - Group::BYTES) as u32,
            rest: (bytes - BlockHeader::BYTES) as u32,
        }
    }

    /// Returns the number of parts. The last ones may be empty.
    #[must_use]
    pub const fn parts(&self) -> u32 {
        self.group.length
    }

    /// Returns the part stored in the group's block `index`.
    #[must_use]
    pub fn part(&self, index: u32) -> Part {
        let (at, from, room) = match index {
            0 => (Group::BYTES, 0, self.head),
            _ => (
                BlockHeader::BYTES,
                self.head
                    .saturating_add((index - 1).saturating_mul(self.rest)),
                self.rest,
            ),
        };
        let from = from.min(self.group.bitmap_bytes);
        let length = room.min(self.group.bitmap_bytes - from);
        let first = from.saturating_mul(PER_BYTE).min(self.group.data_blocks);
        let last = (from + length)
            .saturating_mul(PER_BYTE)
            .min(self.group.data_blocks);
        Part {
            block: self.group.address + u64::from(index),
            bytes: at..at + length as usize,
            blocks: first..last,
        }
    }

    /// Returns the part that covers the group's data block `offset`.
    #[must_use]
    pub fn part_of(&self, offset: u32) -> Part {
        let byte = offset / PER_BYTE;
        match byte.checked_sub(self.head) {
            None => self.part(0),
            Some(byte) => self.part(1 + byte / self.rest),
        }
    }
}

impl Part {
    /// Returns the state of the group's data block `offset`. Panics if this part does not cover it.
    #[must_use]
    pub fn state(&self, block: &[u8], offset: u32) -> BlockState {
        let (byte, shift) = self.locate(offset);
        BlockState::of_bits(block[byte] >> shift)
    }

    /// Sets the state of the group's data block `offset`. Panics if this part does not cover it.
    pub fn set(&self, block: &mut [u8], offset: u32, state: BlockState) {
        let (byte, shift) = self.locate(offset);
        block[byte] = block[byte] & !(3 << shift) | (state as u8) << shift;
    }

    /// Returns the byte offset in the bitmap's block, and the bit shift, of the group's data block `offset`.
    fn locate(&self, offset: u32) -> (usize, u32) {
        assert!(self.blocks.contains(&offset), "a block of another part");
        let at = offset - self.blocks.start;
        (
            self.bytes.start + (at / PER_BYTE) as usize,
            at % PER_BYTE * 2,
        )
    }

    /// Sets the state of a range of the group's data blocks. Panics if this part does not cover them.
    pub fn fill(&self, block: &mut [u8], within: Range<u32>, state: BlockState) {
        let mut offset = within.start;
        while offset < within.end {
            let (byte, shift) = self.locate(offset);
            if shift == 0 && within.end - offset >= PER_BYTE {
                block[byte] = uniform_byte(state);
                offset += PER_BYTE;
            } else {
                self.set(block, offset, state);
                offset += 1;
            }
        }
    }

    /// Finds the first block of `within` in this state.
    #[must_use]
    pub fn find(&self, block: &[u8], within: Range<u32>, state: BlockState) -> Option<u32> {
        self.find_match(block, within, |byte| !differing(byte, state) & LOW_BITS)
    }

    /// Finds the first block of `within` in any other state.
    #[must_use]
    pub fn find_other(&self, block: &[u8], within: Range<u32>, state: BlockState) -> Option<u32> {
        self.find_match(block, within, |byte| differing(byte, state))
    }

    /// Finds the first matching block of `within`. For a bitmap byte, `hits` sets the low bit of each matching block.
    fn find_match(&self, block: &[u8], within: Range<u32>, hits: impl Fn(u8) -> u8) -> Option<u32> {
        let end = within.end.min(self.blocks.end);
        let start = within.start.max(self.blocks.start);
        if start >= end {
            return None;
        }
        let (first, shift) = self.locate(start);
        let in_first = hits(block[first]) >> shift;
        let found = if in_first == 0 {
            let (last, _) = self.locate(end - 1);
            let rest = &block[first + 1..last + 1];
            let skipped = rest.iter().position(|&byte| hits(byte) != 0)?;
            let aligned = start - shift / 2 + PER_BYTE * (skipped as u32 + 1);
            aligned + hits(rest[skipped]).trailing_zeros() / 2
        } else {
            start + in_first.trailing_zeros() / 2
        };
        (found < end).then_some(found)
    }
}

/// The low bit of each of a byte's four blocks.
const LOW_BITS: u8 = 0x55;

/// Returns the byte for four blocks in this state.
const fn uniform_byte(state: BlockState) -> u8 {
    state as u8 * LOW_BITS
}

/// Returns a mask with the low bit set for each block of `byte` that is not in `state`.
const fn differing(byte: u8, state: BlockState) -> u8 {
    let bits = byte ^ uniform_byte(state);
    (bits | bits >> 1) & LOW_BITS
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A group whose bitmap needs three 512-byte blocks, and fills the last only in part.
    const GROUP: IndexEntry = IndexEntry {
        address: 100,
        length: 3,
        data_start: 103,
        data_blocks: 3997,
        bitmap_bytes: 1000,
    };

    fn bitmap() -> Bitmap {
        Bitmap::new(GROUP, Geometry::new(512).expect("a block size"))
    }

    #[test]
    fn the_parts_of_a_bitmap_cover_each_block_of_the_group_once() {
        let mut next = 0;
        for index in 0..bitmap().parts() {
            let part = bitmap().part(index);
            assert_eq!(part.blocks.start, next);
            assert_eq!(part.block, 100 + u64::from(index));
            next = part.blocks.end;
            for offset in part.blocks.clone() {
                assert_eq!(bitmap().part_of(offset), part);
            }
        }
        assert_eq!(next, GROUP.data_blocks);
    }

    fn state() -> impl Strategy<Value = BlockState> {
        (0..4_u8).prop_map(BlockState::of_bits)
    }

    proptest! {
        /// Filling and searching ranges gives the same results as going block by block.
        #[test]
        fn range_operations_match_single_block_operations(
            index in 0..3_u32,
            runs in prop::collection::vec((0..2000_u32, 0..40_u32, state()), 0..60),
            (from, length, wanted) in (0..2000_u32, 0..2000_u32, state()),
        ) {
            let part = bitmap().part(index);
            let within = |from: u32, length: u32| {
                let start = part.blocks.start + from % part.blocks.len() as u32;
                start..(start + length).min(part.blocks.end)
            };
            let (mut filled, mut set) = ([0; 512], [0; 512]);
            for (from, length, state) in runs {
                part.fill(&mut filled, within(from, length), state);
                for offset in within(from, length) {
                    part.set(&mut set, offset, state);
                }
            }
            prop_assert_eq!(filled, set);
            let is_wanted = |&offset: &u32| part.state(&set, offset) == wanted;
            let found = within(from, length).find(is_wanted);
            prop_assert_eq!(part.find(&set, within(from, length), wanted), found);
            let other = within(from, length).find(|offset| !is_wanted(offset));
            prop_assert_eq!(part.find_other(&set, within(from, length), wanted), other);
        }
    }
}
