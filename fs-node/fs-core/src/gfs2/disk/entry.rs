//! The on-disk format of gfs2's directory entries, and of leaves, the blocks that hold a large directory's entries.

use crc::{CRC_32_ISO_HDLC, Crc};

use super::fields::{put_u16, put_u32, put_u64, u16_at, u32_at, u64_at};
use super::{BlockHeader, BlockKind, FileType, Inum, Time};
use crate::gfs2::Corrupt;
use crate::gfs2::limits::HASH_DEPTH_MAX;

const CRC: Crc<u32> = Crc::<u32>::new(&CRC_32_ISO_HDLC);

/// Hashes a name as `gfs2_disk_hash` does. The hash gives its position in the hash table and in a listing.
#[must_use]
pub const fn name_hash(name: &[u8]) -> u32 {
    CRC.checksum(name)
}

/// `gfs2_dirent`: the header of a directory entry, followed by its name.
///
/// Entries fill their space without gaps: each one's length reaches to the start of the next. An entry without an inode
/// is free, and only the first can be free.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The inode. Its address is 0 if the entry is free.
    pub inum: Inum,
    /// [`name_hash`] of its name.
    pub hash: u32,
    /// Bytes to the next entry.
    pub length: u16,
    /// The name's length in bytes.
    pub name_length: u16,
    /// `de_type`: a [`FileType`]'s number.
    pub kind: u16,
    /// `de_rahead`: how many blocks after the inode's own a reader should fetch with it.
    pub read_ahead: u16,
}

impl Entry {
    /// The size of the header.
    pub const BYTES: usize = 40;

    /// Builds the header for `name`. Its `length` is 0 until the entry is placed in a block.
    pub(in crate::gfs2) const fn new(inum: Inum, kind: FileType, name: &[u8]) -> Self {
        Self {
            inum,
            hash: name_hash(name),
            length: 0,
            name_length: name.len() as u16,
            kind: kind as u16,
            read_ahead: 0,
        }
    }

    /// Returns the minimum length of an entry whose name has `name` bytes.
    #[must_use]
    pub const fn length(name: usize) -> usize {
        (Self::BYTES + name).next_multiple_of(8)
    }

    /// Reads the header at byte `at`. Panics if `block` is too short.
    #[must_use]
    pub fn decode(block: &[u8], at: usize) -> Self {
        Self {
            inum: Inum::decode(block, at),
            hash: u32_at(block, at + 16),
            length: u16_at(block, at + 20),
            name_length: u16_at(block, at + 22),
            kind: u16_at(block, at + 24),
            read_ahead: u16_at(block, at + 26),
        }
    }

    /// Writes the header at byte `at`. Panics if `block` is too short.
    pub fn encode(&self, block: &mut [u8], at: usize) {
        self.inum.encode(block, at);
        put_u32(block, at + 16, self.hash);
        put_u16(block, at + 20, self.length);
        put_u16(block, at + 22, self.name_length);
        put_u16(block, at + 24, self.kind);
        put_u16(block, at + 26, self.read_ahead);
        block[at + 28..at + Self::BYTES].fill(0);
    }

    /// Returns the inode's type, or `None` if `de_type` is unknown.
    #[must_use]
    pub fn file_type(&self) -> Option<FileType> {
        FileType::of_number(self.kind)
    }
}

/// `gfs2_leaf`: the header of a block of entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leaf {
    /// How many leading bits of the hash all names in this leaf share.
    pub depth: u16,
    pub entries: u16,
    /// The next leaf in the chain for the same hash prefix, or 0 at the end.
    pub next: u64,
    /// `lf_inode`: the block of the directory's dinode.
    pub directory: u64,
    /// `lf_dist`: the leaf's position in its chain. The leaf that the hash table points to has 1.
    pub distance: u32,
    /// When an entry was last added or removed.
    pub modified: Time,
}

impl Leaf {
    pub const BYTES: usize = super::geometry::LEAF_BYTES;

    /// Decodes and checks the leaf in block `number`.
    pub fn decode(block: &[u8], number: u64) -> Result<Self, Corrupt> {
        BlockHeader::expect(block, number, BlockKind::Leaf)?;
        let leaf = Self {
            depth: u16_at(block, 24),
            entries: u16_at(block, 26),
            next: u64_at(block, 32),
            directory: u64_at(block, 40),
            distance: u32_at(block, 48),
            modified: Time {
                seconds: u64_at(block, 56).cast_signed(),
                nanoseconds: u32_at(block, 52),
            },
        };
        if leaf.depth > HASH_DEPTH_MAX {
            return Err(Corrupt::field(number, "lf_depth", leaf.depth.into()));
        }
        Ok(leaf)
    }

    /// Writes the leaf's header, including the metadata header, to the start of a block.
    pub fn encode(&self, block: &mut [u8]) {
        BlockHeader::encode(block, BlockKind::Leaf);
        put_u16(block, 24, self.depth);
        put_u16(block, 26, self.entries);
        put_u32(block, 28, super::dinode::PAYLOAD_DIRECTORY);
        put_u64(block, 32, self.next);
        put_u64(block, 40, self.directory);
        put_u32(block, 48, self.distance);
        put_u32(block, 52, self.modified.nanoseconds);
        put_u64(block, 56, self.modified.seconds.cast_unsigned());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_hash_is_crc_32() {
        assert_eq!(name_hash(b"123456789"), 0xcbf4_3926);
    }

    #[test]
    fn an_entrys_length_is_its_header_and_name_rounded_up_to_8_bytes() {
        assert_eq!(Entry::length(1), 48);
        assert_eq!(Entry::length(8), 48);
        assert_eq!(Entry::length(9), 56);
    }
}
