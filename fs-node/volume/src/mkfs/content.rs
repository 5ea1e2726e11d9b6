//! Detects existing data on a device from its first bytes, so that mkfs does not overwrite it by accident.

use fs_core::gfs2::disk::{SUPERBLOCK_OFFSET, Superblock};

/// The number of bytes to examine.
pub(super) const PROBE_BYTES: usize = 1 << 20;

/// A marker that replaces the superblock while mkfs writes, so that an interrupted mkfs can be repeated without `-O`.
pub(super) const UNFINISHED: &[u8] = b"glockwork: fs-node mkfs has not finished\n";

/// The existing content of a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// The examined bytes are all zero, or are those of an interrupted mkfs.
    Nothing,
    Gfs2(Box<Superblock>),
    Other,
}

impl Content {
    /// Classifies a device by its first [`PROBE_BYTES`] bytes, or by all of them if it is smaller.
    pub(super) fn of_bytes(bytes: &[u8]) -> Self {
        let superblock = bytes.get(SUPERBLOCK_OFFSET as usize..);
        if let Some(Ok(superblock)) = superblock.map(Superblock::decode) {
            return Self::Gfs2(Box::new(superblock));
        }
        // After an interrupted mkfs, ignore the bytes from its marker onwards. If another program has used the device
        // since, it has most likely also written to the bytes in front of the marker.
        let own = superblock.filter(|rest| rest.starts_with(UNFINISHED));
        let foreign = &bytes[..bytes.len() - own.map_or(0, <[u8]>::len)];
        match foreign.iter().all(|&byte| byte == 0) {
            true => Self::Nothing,
            false => Self::Other,
        }
    }

    /// Returns the superblock if the content is a gfs2 volume.
    pub(super) fn superblock(&self) -> Option<&Superblock> {
        match self {
            Self::Gfs2(superblock) => Some(superblock),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interrupted_mkfs_counts_as_nothing_until_something_else_has_written() {
        let mut bytes = vec![0; PROBE_BYTES];
        bytes[SUPERBLOCK_OFFSET as usize..][..UNFINISHED.len()].copy_from_slice(UNFINISHED);
        bytes[700_000] = 1;
        assert_eq!(Content::of_bytes(&bytes), Content::Nothing);
        bytes[100] = 1;
        assert_eq!(Content::of_bytes(&bytes), Content::Other);
    }

    #[test]
    fn any_byte_that_is_not_zero_counts_as_data() {
        assert_eq!(Content::of_bytes(&[]), Content::Nothing);
        for at in [0, SUPERBLOCK_OFFSET as usize, PROBE_BYTES - 1] {
            let mut bytes = vec![0; PROBE_BYTES];
            assert_eq!(Content::of_bytes(&bytes), Content::Nothing);
            bytes[at] = 1;
            assert_eq!(Content::of_bytes(&bytes), Content::Other);
        }
    }
}
