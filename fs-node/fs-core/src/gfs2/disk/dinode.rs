//! gfs2's on-disk inode, the dinode. Each has a block of its own. An inode is *stuffed* if its data is in that block.

use bitflags::bitflags;

use super::fields::{put_u16, put_u32, put_u64, u16_at, u32_at, u64_at};
use super::{BlockHeader, BlockKind, Geometry};
use crate::gfs2::Corrupt;
use crate::gfs2::limits::HASH_DEPTH_MAX;

/// `gfs2_inum`: an inode's number and address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Inum {
    /// `no_formal_ino`: never reused, so that a file handle to an earlier inode in the same block is seen to be stale.
    pub formal: u64,
    /// `no_addr`: its block, which is what users see as the inode's number.
    pub address: u64,
}

impl Inum {
    pub(crate) fn decode(bytes: &[u8], at: usize) -> Self {
        Self {
            formal: u64_at(bytes, at),
            address: u64_at(bytes, at + 8),
        }
    }

    pub(crate) fn encode(self, bytes: &mut [u8], at: usize) {
        put_u64(bytes, at, self.formal);
        put_u64(bytes, at + 8, self.address);
    }
}

/// A Unix timestamp.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time {
    /// Negative before 1970.
    pub seconds: i64,
    /// Less than 10⁹.
    pub nanoseconds: u32,
}

/// An inode's type: the upper bits of its mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u16)]
pub enum FileType {
    /// A named pipe.
    Fifo = 1,
    CharacterDevice = 2,
    Directory = 4,
    BlockDevice = 6,
    Regular = 8,
    /// A symbolic link.
    Link = 10,
    Socket = 12,
}

impl FileType {
    pub const ALL: [Self; 7] = [
        Self::Fifo,
        Self::CharacterDevice,
        Self::Directory,
        Self::BlockDevice,
        Self::Regular,
        Self::Link,
        Self::Socket,
    ];

    /// Decodes a directory entry's `d_type`, which equals the mode without its lower twelve bits.
    #[must_use]
    pub fn of_number(number: u16) -> Option<Self> {
        Self::ALL.into_iter().find(|&kind| kind as u16 == number)
    }

    /// Returns the type as the upper bits of a mode.
    #[must_use]
    pub const fn mode(self) -> u32 {
        (self as u32) << 12
    }
}

bitflags! {
    /// `GFS2_DIF_*`.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
    pub struct DinodeFlags: u32 {
        /// Its data goes through the journal.
        const JDATA = 0x1;
        /// A directory with a hash table.
        const EXHASH = 0x2;
        /// Its extended attributes are reached through an indirect block.
        const EA_INDIRECT = 0x8;
        /// A gfs1 hint.
        const DIRECTIO = 0x10;
        const IMMUTABLE = 0x20;
        const APPEND_ONLY = 0x40;
        /// Reading it does not change its access time.
        const NO_ATIME = 0x80;
        /// Every write is synchronous.
        const SYNC = 0x100;
        /// One of the filesystem's own files.
        const SYSTEM = 0x200;
        /// The top of a directory hierarchy. Its subdirectories are spread over the volume.
        const TOP_DIRECTORY = 0x400;
        /// A truncation is in progress. A node that finds this flag finishes it.
        const TRUNCATING = 0x2000_0000;
        /// A gfs1 flag.
        const INHERIT_DIRECTIO = 0x4000_0000;
        /// Files that are made in this directory are [`Self::JDATA`].
        const INHERIT_JDATA = 0x8000_0000;
        const _ = !0;
    }
}

/// `gfs2_dinode`: the first 232 bytes of an inode's block. Pointers, or a stuffed inode's data, follow it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Dinode {
    pub inum: Inum,
    /// Type and permissions.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// The link count. For a directory it includes `.` and its children's `..`.
    pub links: u32,
    /// The size in bytes. For a directory, the size of its hash table or, if it has none, of the space for entries in
    /// the dinode's block.
    pub size: u64,
    /// The number of blocks used, including the inode's own.
    pub blocks: u64,
    /// The approximate time of the last read.
    pub accessed: Time,
    /// When its content changed.
    pub modified: Time,
    /// When the inode changed.
    pub changed: Time,
    /// A device's major and minor number.
    pub device: (u32, u32),
    /// Where the search for the next metadata block starts.
    pub goal_metadata: u64,
    /// Where the search for the next data block starts.
    pub goal_data: u64,
    /// For file handles.
    pub generation: u64,
    pub flags: DinodeFlags,
    /// `GFS2_FORMAT_DE` for directories, otherwise 0.
    pub payload: u32,
    /// The number of pointer levels, or 0 if the inode is stuffed.
    pub height: u16,
    /// A directory's hash table has 2^`depth` pointers.
    pub depth: u16,
    /// A directory's entries, `.` and `..` included.
    pub entries: u32,
    /// The block of its extended attributes, or 0 if it has none.
    pub attributes: u64,
}

/// `GFS2_FORMAT_DE`: the payload format of a directory's inode.
pub const PAYLOAD_DIRECTORY: u32 = 1200;

impl Dinode {
    pub const BYTES: usize = super::geometry::DINODE_BYTES;

    /// Decodes the inode in block `number`, and runs the checks that need no other block.
    pub fn decode(block: &[u8], number: u64) -> Result<Self, Corrupt> {
        BlockHeader::expect(block, number, BlockKind::Dinode)?;
        let time = |seconds, nanoseconds| Time {
            seconds: u64_at(block, seconds).cast_signed(),
            nanoseconds: u32_at(block, nanoseconds),
        };
        let dinode = Self {
            inum: Inum::decode(block, 24),
            mode: u32_at(block, 40),
            uid: u32_at(block, 44),
            gid: u32_at(block, 48),
            links: u32_at(block, 52),
            size: u64_at(block, 56),
            blocks: u64_at(block, 64),
            accessed: time(72, 176),
            modified: time(80, 180),
            changed: time(88, 184),
            device: (u32_at(block, 96), u32_at(block, 100)),
            goal_metadata: u64_at(block, 104),
            goal_data: u64_at(block, 112),
            generation: u64_at(block, 120),
            flags: DinodeFlags::from_bits_retain(u32_at(block, 128)),
            payload: u32_at(block, 132),
            height: u16_at(block, 138),
            depth: u16_at(block, 146),
            entries: u32_at(block, 148),
            attributes: u64_at(block, 168),
        };
        let geometry = Geometry::new(block.len() as u32).expect("a block of a volume");
        dinode.check(number, geometry)?;
        Ok(dinode)
    }

    fn check(&self, number: u64, geometry: Geometry) -> Result<(), Corrupt> {
        let bad = |name, value| Err(Corrupt::field(number, name, value));
        if self.inum.address != number {
            return bad("di_num", self.inum.address);
        }
        let Some(kind) = self.file_type() else {
            return bad("di_mode", self.mode.into());
        };
        // The tree is too high if one level less would already address 2⁶⁴ bytes. Most trees have at most two levels,
        // and skip the computation.
        let height = u32::from(self.height);
        if height > 2 && geometry.reach(height - 1) > u64::MAX >> geometry.block_shift() {
            return bad("di_height", self.height.into());
        }
        if self.depth > HASH_DEPTH_MAX {
            return bad("di_depth", self.depth.into());
        }
        if self.size > i64::MAX as u64 {
            return bad("di_size", self.size);
        }
        let is_stuffed = self.height == 0;
        if is_stuffed && self.size > geometry.stuffed_bytes() as u64 {
            return bad("di_size", self.size);
        }
        if kind == FileType::Directory {
            let hashed = self.flags.contains(DinodeFlags::EXHASH);
            let is_small = (1 << self.depth) < geometry.hash_pointers_min();
            if hashed && (is_small || self.size != 8u64 << self.depth) {
                return bad("di_depth", self.depth.into());
            }
            if !hashed && !is_stuffed {
                return bad("di_height", self.height.into());
            }
        }
        Ok(())
    }

    /// Writes the header and the inode to the start of a block, and leaves the rest unchanged.
    pub fn encode(&self, block: &mut [u8]) {
        BlockHeader::encode(block, BlockKind::Dinode);
        self.inum.encode(block, 24);
        for (at, value) in [
            (40, self.mode),
            (44, self.uid),
            (48, self.gid),
            (52, self.links),
            (96, self.device.0),
            (100, self.device.1),
            (128, self.flags.bits()),
            (132, self.payload),
            (148, self.entries),
            (176, self.accessed.nanoseconds),
            (180, self.modified.nanoseconds),
            (184, self.changed.nanoseconds),
        ] {
            put_u32(block, at, value);
        }
        for (at, value) in [
            (56, self.size),
            (64, self.blocks),
            (72, self.accessed.seconds.cast_unsigned()),
            (80, self.modified.seconds.cast_unsigned()),
            (88, self.changed.seconds.cast_unsigned()),
            (104, self.goal_metadata),
            (112, self.goal_data),
            (120, self.generation),
            (168, self.attributes),
        ] {
            put_u64(block, at, value);
        }
        put_u16(block, 138, self.height);
        put_u16(block, 146, self.depth);
    }

    /// Returns the type in the mode, which is never `None` for a decoded inode.
    #[must_use]
    pub fn file_type(&self) -> Option<FileType> {
        FileType::of_number((self.mode >> 12) as u16)
    }

    #[must_use]
    pub fn is_directory(&self) -> bool {
        self.file_type() == Some(FileType::Directory)
    }

    /// Returns true if the data is in the inode's own block.
    #[must_use]
    pub const fn is_stuffed(&self) -> bool {
        self.height == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_inode_is_read_as_it_was_written() {
        let dinode = Dinode {
            inum: Inum {
                formal: 7,
                address: 99,
            },
            mode: FileType::Regular.mode() | 0o640,
            uid: 1,
            gid: 2,
            links: 3,
            size: 4,
            blocks: 5,
            accessed: Time {
                seconds: -6,
                nanoseconds: 7,
            },
            modified: Time {
                seconds: 8,
                nanoseconds: 9,
            },
            changed: Time {
                seconds: 10,
                nanoseconds: 11,
            },
            device: (12, 13),
            goal_metadata: 14,
            goal_data: 15,
            generation: 16,
            flags: DinodeFlags::JDATA | DinodeFlags::from_bits_retain(0x0100_0000),
            payload: 17,
            height: 2,
            depth: 0,
            entries: 18,
            attributes: 19,
        };
        let mut block = [0xff; 512];
        dinode.encode(&mut block);
        assert_eq!(Dinode::decode(&block, 99), Ok(dinode));
        let moved = Dinode::decode(&block, 98);
        assert_eq!(moved, Err(Corrupt::field(98, "di_num", 99)));
    }
}
