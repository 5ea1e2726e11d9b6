//! Sizes derived from a gfs2 volume's block size. Each on-disk inode (dinode) has a block of its own. The rest of that
//! block holds the top of its tree of block pointers or, if the inode is *stuffed*, its data.

use super::BlockHeader;

/// The size of `gfs2_dinode`.
pub(super) const DINODE_BYTES: usize = 232;
/// The size of `gfs2_leaf`.
pub(super) const LEAF_BYTES: usize = 104;

/// The maximum height of an inode's pointer tree.
const HEIGHT_MAX: u32 = 10;

/// The sizes of a volume's structures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Geometry {
    shift: u32,
}

impl Geometry {
    /// Returns the geometry for a block size, or `None` unless that is 512, 1024, 2048 or 4096.
    #[must_use]
    pub const fn new(bytes: u32) -> Option<Self> {
        match bytes {
            512 | 1024 | 2048 | 4096 => Some(Self {
                shift: bytes.trailing_zeros(),
            }),
            _ => None,
        }
    }

    #[must_use]
    pub const fn block_bytes(self) -> usize {
        1 << self.shift
    }

    /// Returns log2 of the block size.
    #[must_use]
    pub const fn block_shift(self) -> u32 {
        self.shift
    }

    /// Returns how many bytes of data fit into the inode's own block.
    #[must_use]
    pub const fn stuffed_bytes(self) -> usize {
        self.block_bytes() - DINODE_BYTES
    }

    /// Returns the number of pointers in an inode's own block.
    #[must_use]
    pub(crate) const fn dinode_pointers(self) -> usize {
        self.stuffed_bytes() / 8
    }

    /// Returns the number of pointers in an indirect block.
    #[must_use]
    pub const fn indirect_pointers(self) -> usize {
        (self.block_bytes() - BlockHeader::BYTES) / 8
    }

    /// Returns the usable bytes in a block of a directory's hash table, after the block's header.
    #[must_use]
    pub const fn journaled_bytes(self) -> usize {
        self.block_bytes() - BlockHeader::BYTES
    }

    /// Returns the number of pointers in the smallest directory hash table, which fills half a block.
    #[must_use]
    pub(crate) const fn hash_pointers_min(self) -> usize {
        self.block_bytes() / 16
    }

    /// Returns the bytes available for entries in a directory leaf.
    #[must_use]
    pub(crate) const fn leaf_bytes(self) -> usize {
        self.block_bytes() - LEAF_BYTES
    }

    /// Returns the usable bytes in a data block of a file or of a directory's hash table.
    #[must_use]
    pub const fn data_bytes(self, directory: bool) -> usize {
        if directory {
            self.journaled_bytes()
        } else {
            self.block_bytes()
        }
    }

    /// Returns how many data blocks an inode of `height` can address: none if it is stuffed (height 0). Saturates at
    /// `u64::MAX`.
    #[must_use]
    pub const fn reach(self, height: u32) -> u64 {
        if height == 0 {
            return 0;
        }
        let mut blocks = self.dinode_pointers() as u64;
        let mut level = 1;
        while level < height {
            blocks = blocks.saturating_mul(self.indirect_pointers() as u64);
            level += 1;
        }
        blocks
    }

    /// Returns the smallest height that can address data block `last`, if any.
    #[must_use]
    pub(crate) fn height_for(self, last: u64) -> Option<u32> {
        (1..=HEIGHT_MAX).find(|&height| last < self.reach(height))
    }

    /// Returns the maximum length of a symbolic link's target, which is stored NUL-terminated in the inode's block.
    #[must_use]
    pub const fn link_bytes_max(self) -> usize {
        self.stuffed_bytes() - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_follow_from_the_block_size() {
        let geometry = Geometry::new(4096).expect("a block size");
        assert_eq!(geometry.stuffed_bytes(), 3864);
        assert_eq!(geometry.dinode_pointers(), 483);
        assert_eq!(geometry.indirect_pointers(), 509);
        assert_eq!(geometry.reach(2), 483 * 509);
        assert_eq!(geometry.height_for(482), Some(1));
        assert_eq!(geometry.height_for(483), Some(2));
        assert_eq!(Geometry::new(8192), None);
        assert_eq!(Geometry::new(1000), None);
    }

    #[test]
    fn every_block_size_can_address_the_maximum_file_size() {
        for bytes in [512, 1024, 2048, 4096] {
            let geometry = Geometry::new(bytes).expect("a block size");
            let last = (i64::MAX as u64) >> geometry.block_shift();
            assert!(geometry.height_for(last).is_some(), "{bytes}");
        }
    }
}
