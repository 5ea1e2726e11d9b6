//! Detects existing data on a device from its first bytes, so that mkfs does not overwrite it by accident.

use fs_core::gfs2::disk::{SUPERBLOCK_OFFSET, Superblock};

/// The number of bytes to examine. All of [`SIGNATURES`] lie within them.
pub(super) const PROBE_BYTES: usize = 1 << 20;

/// A marker that replaces the superblock while mkfs writes, so that an interrupted mkfs can be repeated without `-O`.
pub(super) const UNFINISHED: &[u8] = b"glockwork: fs-node mkfs has not finished\n";

/// A signature at a fixed offset, and the name of the format that it identifies.
struct Signature {
    at: usize,
    bytes: &'static [u8],
    name: &'static str,
}

const fn mark(at: usize, bytes: &'static [u8], name: &'static str) -> Signature {
    Signature { at, bytes, name }
}

/// The most specific signatures come first, because some filesystems also have a boot sector's signature.
const SIGNATURES: [Signature; 20] = [
    mark(0, b"XFSB", "an XFS filesystem"),
    mark(0x438, &[0x53, 0xef], "an ext2, ext3 or ext4 filesystem"),
    mark(0x1_0040, b"_BHRfS_M", "a Btrfs filesystem"),
    mark(
        0x1018,
        &[0xc6, 0x85, 0x73, 0xf6, 0x66, 0xce, 0x90, 0xa9],
        "a bcachefs filesystem",
    ),
    mark(0x400, &[0x10, 0x20, 0xf5, 0xf2], "an F2FS filesystem"),
    mark(0x800, b"OCFSV2", "an OCFS2 filesystem"),
    mark(0x1000, b"OCFSV2", "an OCFS2 filesystem"),
    mark(0x2000, b"OCFSV2", "an OCFS2 filesystem"),
    mark(0x8001, b"CD001", "an ISO 9660 filesystem"),
    mark(0, b"hsqs", "a SquashFS filesystem"),
    mark(3, b"NTFS    ", "an NTFS filesystem"),
    mark(3, b"EXFAT   ", "an exFAT filesystem"),
    mark(0, b"LUKS\xba\xbe", "an encrypted volume (LUKS)"),
    mark(0x218, b"LVM2 001", "an LVM physical volume"),
    mark(0x1000, &[0xfc, 0x4e, 0x2b, 0xa9], "a member of a RAID (md)"),
    mark(4086, b"SWAPSPACE2", "swap space"),
    mark(0x200, b"EFI PART", "a partition table (GPT)"),
    mark(0x36, b"FAT", "a FAT filesystem"),
    mark(0x52, b"FAT32", "a FAT filesystem"),
    mark(
        0x1fe,
        &[0x55, 0xaa],
        "a partition table (MBR) or a boot sector",
    ),
];

/// The existing content of a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Content {
    /// The examined bytes are all zero, or are those of an interrupted mkfs.
    Nothing,
    Gfs2(Box<Superblock>),
    /// Other data, with a description for messages.
    Other(&'static str),
}

impl Content {
    /// Classifies a device by its first [`PROBE_BYTES`] bytes, or by all of them if it is smaller.
    pub(super) fn of_bytes(bytes: &[u8]) -> Self {
        let superblock = bytes.get(SUPERBLOCK_OFFSET as usize..);
        if let Some(Ok(superblock)) = superblock.map(Superblock::decode) {
            return Self::Gfs2(Box::new(superblock));
        }
        let is_present = |mark: &&Signature| {
            let place = bytes.get(mark.at..mark.at + mark.bytes.len());
            place == Some(mark.bytes)
        };
        // After an interrupted mkfs, ignore the bytes from its marker onwards. If another program has used the device
        // since, it has most likely also written to the bytes in front of the marker.
        let own = superblock.filter(|rest| rest.starts_with(UNFINISHED));
        let foreign = &bytes[..bytes.len() - own.map_or(0, <[u8]>::len)];
        match SIGNATURES.iter().find(is_present) {
            Some(mark) => Self::Other(mark.name),
            None if foreign.iter().all(|&byte| byte == 0) => Self::Nothing,
            None => Self::Other("something unknown"),
        }
    }

    /// Describes the content for a message, or returns `None` if the device is blank.
    pub(super) const fn name(&self) -> Option<&'static str> {
        match self {
            Self::Nothing => None,
            Self::Gfs2(_) => Some("a gfs2 filesystem"),
            Self::Other(name) => Some(name),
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
        assert_eq!(Content::of_bytes(&bytes).name(), Some("something unknown"));
    }

    #[test]
    fn existing_content_is_identified_by_its_signature() {
        let mut bytes = vec![0; PROBE_BYTES];
        assert_eq!(Content::of_bytes(&bytes), Content::Nothing);
        assert_eq!(Content::of_bytes(&[]), Content::Nothing);
        bytes[700_000] = 1;
        assert_eq!(
            Content::of_bytes(&bytes),
            Content::Other("something unknown")
        );
        for mark in &SIGNATURES {
            let mut bytes = bytes.clone();
            bytes[0x1fe..0x200].copy_from_slice(&[0x55, 0xaa]);
            bytes[mark.at..mark.at + mark.bytes.len()].copy_from_slice(mark.bytes);
            assert_eq!(Content::of_bytes(&bytes).name(), Some(mark.name));
        }
    }
}
