//! The on-disk format of gfs2's resource groups: parts of the volume that each have a bitmap of their blocks.

use bitflags::bitflags;
use crc::{CRC_32_ISO_HDLC, Crc};

use super::fields::{put_u32, put_u64, u32_at, u64_at};
use super::{BlockHeader, BlockKind};
use crate::gfs2::{Corrupt, Flaw};

const CRC: Crc<u32> = Crc::<u32>::new(&CRC_32_ISO_HDLC);

/// A block's allocation state, `GFS2_BLKST_*`: two bits of a bitmap.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum BlockState {
    Free = 0,
    /// Data, or metadata other than an inode.
    Used = 1,
    /// An inode without a name, which may still be open.
    Unlinked = 2,
    /// An inode.
    Dinode = 3,
}

impl BlockState {
    /// Decodes the two low bits.
    #[must_use]
    pub const fn of_bits(bits: u8) -> Self {
        match bits & 3 {
            0 => Self::Free,
            1 => Self::Used,
            2 => Self::Unlinked,
            _ => Self::Dinode,
        }
    }
}

/// `gfs2_rindex`: the location of a resource group. The system file `rindex` is a list of these.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IndexEntry {
    /// The group's first block, which holds its header and the start of its bitmap.
    pub address: u64,
    /// The number of blocks that hold the header and the bitmap.
    pub length: u32,
    /// The first block that the bitmap covers.
    pub data_start: u64,
    pub data_blocks: u32,
    /// The bitmap's size. Each byte covers four blocks.
    pub bitmap_bytes: u32,
}

impl IndexEntry {
    pub const BYTES: usize = 96;

    /// Reads an entry. May panic if `bytes` is shorter than [`Self::BYTES`].
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Self {
        Self {
            address: u64_at(bytes, 0),
            length: u32_at(bytes, 8),
            data_start: u64_at(bytes, 16),
            data_blocks: u32_at(bytes, 24),
            bitmap_bytes: u32_at(bytes, 28),
        }
    }

    /// Returns the type of block `number`, which must be one of the group's header and bitmap blocks.
    #[must_use]
    pub const fn kind_of(&self, number: u64) -> BlockKind {
        if number == self.address {
            BlockKind::Group
        } else {
            BlockKind::Bitmap
        }
    }

    /// Writes the entry. Panics if `bytes` is shorter than [`Self::BYTES`].
    pub fn encode(&self, bytes: &mut [u8]) {
        put_u64(bytes, 0, self.address);
        put_u32(bytes, 8, self.length);
        put_u32(bytes, 12, 0);
        put_u64(bytes, 16, self.data_start);
        put_u32(bytes, 24, self.data_blocks);
        put_u32(bytes, 28, self.bitmap_bytes);
        bytes[32..Self::BYTES].fill(0);
    }
}

bitflags! {
    /// `GFS2_RGF_*`.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
    pub struct GroupFlags: u32 {
        /// The group contains a journal.
        const JOURNAL = 0x1;
        /// A gfs1 flag.
        const METADATA_ONLY = 0x2;
        /// A gfs1 flag.
        const DATA_ONLY = 0x4;
        /// The allocator skips the group.
        const NO_ALLOCATION = 0x8;
        /// The group's free blocks were discarded.
        const TRIMMED = 0x10;
        const _ = !0;
    }
}

/// `gfs2_rgrp`: the header in a resource group's first block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Group {
    pub flags: GroupFlags,
    /// Free blocks.
    pub free: u32,
    /// The number of inodes.
    pub dinodes: u32,
    /// The distance in blocks to the next group's header. 0 in the last group, or if an old `mkfs.gfs2` wrote it.
    pub skip: u32,
    /// The generation that the next inode gets.
    pub generation: u64,
    /// As in [`IndexEntry`]; 0 if an old `mkfs.gfs2` wrote it.
    pub data_start: u64,
    /// As in [`IndexEntry`].
    pub data_blocks: u32,
    /// As in [`IndexEntry`].
    pub bitmap_bytes: u32,
}

impl Group {
    /// The size of the header. The bitmap follows it.
    pub const BYTES: usize = 128;

    /// Reads the header in block `number`.
    ///
    /// # Errors
    /// [`Corrupt`] if the block's type or checksum is wrong. A checksum of 0 means that none was written.
    pub fn decode(block: &[u8], number: u64) -> Result<Self, Corrupt> {
        BlockHeader::expect(block, number, BlockKind::Group)?;
        let checksum = u32_at(block, 64);
        if checksum != 0 && checksum != Self::checksum(block) {
            return Err(Corrupt::new(number, Flaw::Checksum));
        }
        Ok(Self {
            flags: GroupFlags::from_bits_retain(u32_at(block, 24)),
            free: u32_at(block, 28),
            dinodes: u32_at(block, 32),
            skip: u32_at(block, 36),
            generation: u64_at(block, 40),
            data_start: u64_at(block, 48),
            data_blocks: u32_at(block, 56),
            bitmap_bytes: u32_at(block, 60),
        })
    }

    /// Writes the header and its checksum to the start of a block.
    pub fn encode(&self, block: &mut [u8]) {
        BlockHeader::encode(block, BlockKind::Group);
        put_u32(block, 24, self.flags.bits());
        put_u32(block, 28, self.free);
        put_u32(block, 32, self.dinodes);
        put_u32(block, 36, self.skip);
        put_u64(block, 40, self.generation);
        put_u64(block, 48, self.data_start);
        put_u32(block, 56, self.data_blocks);
        put_u32(block, 60, self.bitmap_bytes);
        let checksum = Self::checksum(block);
        put_u32(block, 64, checksum);
    }

    /// Computes the header's checksum, treating the checksum field as 0.
    fn checksum(block: &[u8]) -> u32 {
        let mut digest = CRC.digest();
        digest.update(&block[..64]);
        digest.update(&[0; 4]);
        digest.update(&block[68..Self::BYTES]);
        digest.finalize()
    }
}

/// `gfs2_rgrp_lvb`: the value block of a resource group's lock. It lets a node search for free blocks without reading
/// the disk. Its fields are copies of those in [`Group`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GroupValue {
    pub flags: GroupFlags,
    pub free: u32,
    pub dinodes: u32,
    pub generation: u64,
}

impl GroupValue {
    pub const BYTES: usize = 32;

    /// Copies the group's current values.
    #[must_use]
    pub const fn of(group: &Group) -> Self {
        Self {
            flags: group.flags,
            free: group.free,
            dinodes: group.dinodes,
            generation: group.generation,
        }
    }

    /// Decodes the value block, or returns `None` if it is not set.
    #[must_use]
    pub fn decode(bytes: &[u8; Self::BYTES]) -> Option<Self> {
        (u32_at(bytes, 0) == super::MAGIC).then(|| Self {
            flags: GroupFlags::from_bits_retain(u32_at(bytes, 4)),
            free: u32_at(bytes, 8),
            dinodes: u32_at(bytes, 12),
            generation: u64_at(bytes, 16),
        })
    }

    /// Encodes the value block. The count of unlinked inodes is not maintained.
    #[must_use]
    pub fn encode(&self) -> [u8; Self::BYTES] {
        let mut bytes = [0; Self::BYTES];
        put_u32(&mut bytes, 0, super::MAGIC);
        put_u32(&mut bytes, 4, self.flags.bits());
        put_u32(&mut bytes, 8, self.free);
        put_u32(&mut bytes, 12, self.dinodes);
        put_u64(&mut bytes, 16, self.generation);
        bytes
    }
}
