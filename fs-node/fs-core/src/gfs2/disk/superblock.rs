//! gfs2's on-disk superblock, from which all other structures are reached.

use alloc::string::String;

use super::fields::{array_at, put_u32, u32_at};
use super::{BlockHeader, BlockKind, Geometry, Inum};

/// The superblock's byte offset, for every block size.
pub const SUPERBLOCK_OFFSET: u64 = 65536;

/// The oldest supported volume format: `GFS2_FORMAT_FS`.
pub const FORMAT_MIN: u32 = 1801;

/// The newest supported format. 1802 adds trusted extended attributes.
pub const FORMAT_MAX: u32 = 1802;

/// `sb_multihost_format`.
const MULTIHOST_FORMAT: u32 = 1900;

const NAME_BYTES: usize = 64;
const PROTOCOL_AT: usize = 96;
const TABLE_AT: usize = PROTOCOL_AT + NAME_BYTES;
const UUID_AT: usize = TABLE_AT + NAME_BYTES + 32;

/// `gfs2_sb`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Superblock {
    /// `sb_fs_format`.
    pub format: u32,
    /// The block size and the sizes derived from it.
    pub geometry: Geometry,
    /// The directory of the system files.
    pub master: Inum,
    /// The directory that users see as `/`.
    pub root: Inum,
    /// `lock_dlm`, `lock_nolock`; at most 63 bytes.
    pub lock_protocol: String,
    /// `CLUSTER:FILESYSTEM`; at most 63 bytes.
    pub lock_table: String,
    pub uuid: [u8; 16],
}

/// The superblock is missing, invalid or unsupported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SuperblockError {
    /// There is no gfs2 superblock.
    None,
    /// The format is not supported.
    Format {
        /// The name of the superblock field.
        name: &'static str,
        value: u32,
    },
    /// The block size is not supported, or disagrees with the block shift.
    BlockSize(u32),
    /// The named field is not NUL-terminated UTF-8.
    Text(&'static str),
}

impl core::fmt::Display for SuperblockError {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::None => f.write_str(
                "there is no gfs2 filesystem on it, or its superblock is lost; if it has held files, write nothing \
                 to it, and rescue them with `fs-node mount --read-only`; only if it is new, use `fs-node mkfs`",
            ),
            Self::Format { name, value } => write!(
                f,
                "{name} is {value}, an unsupported format (volume formats {FORMAT_MIN} and {FORMAT_MAX} are supported)"
            ),
            Self::BlockSize(bytes) => write!(
                f,
                "its blocks have {bytes} bytes; 512, 1024, 2048 and 4096 can be used"
            ),
            Self::Text(name) => write!(f, "{name} in its superblock is not valid text"),
        }
    }
}

impl core::error::Error for SuperblockError {}

impl Superblock {
    pub const BYTES: usize = UUID_AT + 16;

    /// Decodes the bytes at [`SUPERBLOCK_OFFSET`]. The first 512 are enough.
    pub fn decode(bytes: &[u8]) -> Result<Self, SuperblockError> {
        if bytes.len() < Self::BYTES
            || BlockHeader::expect(bytes, 0, BlockKind::Superblock).is_err()
        {
            return Err(SuperblockError::None);
        }
        let format = u32_at(bytes, 24);
        if !(FORMAT_MIN..=FORMAT_MAX).contains(&format) {
            return Err(SuperblockError::Format {
                name: "sb_fs_format",
                value: format,
            });
        }
        let multihost = u32_at(bytes, 28);
        if multihost != MULTIHOST_FORMAT {
            return Err(SuperblockError::Format {
                name: "sb_multihost_format",
                value: multihost,
            });
        }
        let size = u32_at(bytes, 36);
        let geometry = Geometry::new(size)
            .filter(|geometry| geometry.block_shift() == u32_at(bytes, 40))
            .ok_or(SuperblockError::BlockSize(size))?;
        Ok(Self {
            format,
            geometry,
            master: Inum::decode(bytes, 48),
            root: Inum::decode(bytes, 80),
            lock_protocol: text(bytes, PROTOCOL_AT).ok_or(SuperblockError::Text("sb_lockproto"))?,
            lock_table: text(bytes, TABLE_AT).ok_or(SuperblockError::Text("sb_locktable"))?,
            uuid: array_at(bytes, UUID_AT),
        })
    }

    /// Writes the superblock into a block.
    ///
    /// # Panics
    /// If `lock_protocol` or `lock_table` is longer than 63 bytes.
    pub fn encode(&self, block: &mut [u8]) {
        BlockHeader::encode(block, BlockKind::Superblock);
        put_u32(block, 24, self.format);
        put_u32(block, 28, MULTIHOST_FORMAT);
        put_u32(block, 36, self.geometry.block_bytes() as u32);
        put_u32(block, 40, self.geometry.block_shift());
        self.master.encode(block, 48);
        self.root.encode(block, 80);
        put_text(block, PROTOCOL_AT, &self.lock_protocol);
        put_text(block, TABLE_AT, &self.lock_table);
        block[UUID_AT..UUID_AT + 16].copy_from_slice(&self.uuid);
    }

    /// Returns the filesystem's name in its cluster: the part of the lock table after the colon.
    #[must_use]
    pub fn filesystem(&self) -> &str {
        self.lock_table
            .split_once(':')
            .map_or(&self.lock_table, |(_, name)| name)
    }
}

fn text(bytes: &[u8], at: usize) -> Option<String> {
    let field = &bytes[at..at + NAME_BYTES];
    let end = field.iter().position(|&byte| byte == 0)?;
    core::str::from_utf8(&field[..end]).ok().map(String::from)
}

fn put_text(block: &mut [u8], at: usize, text: &str) {
    assert!(text.len() < NAME_BYTES, "no room for the name's NUL");
    let field = &mut block[at..at + NAME_BYTES];
    field.fill(0);
    field[..text.len()].copy_from_slice(text.as_bytes());
}
