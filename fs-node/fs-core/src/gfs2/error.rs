//! Errors of a gfs2 volume and of operations on it. An operation takes no glocks (cluster locks) itself: if it lacks
//! one, it fails with a `Need`, and the caller takes the glock and retries.

use core::fmt;

use super::disk::BlockKind;

/// Why an operation failed. A failed operation has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// A block cannot be read. The implementation of `Blocks` has the cause.
    Io {
        block: u64,
    },
    /// The volume is damaged.
    Corrupt(Corrupt),
    /// The caller must satisfy this need and run the operation again.
    Needs(Need),
    /// The name does not exist.
    NotFound,
    /// The name already exists.
    Exists,
    NotDirectory,
    IsDirectory,
    /// The directory has entries.
    NotEmpty,
    /// The name is longer than 255 bytes, or a symbolic link's target does not fit beside its inode.
    NameTooLong,
    /// The volume is full.
    NoSpace,
    /// The inode's user or group would exceed its block quota.
    QuotaExceeded,
    /// The file or the value would be larger than the format allows.
    TooLarge,
    /// The link count would overflow.
    TooManyLinks,
    /// The request is invalid: an empty name, a directory moved into itself, or a feature that this volume's format
    /// lacks.
    Invalid,
    /// The inode has no extended attribute of that name.
    NoAttribute,
    /// An extended attribute's name or value is longer than the volume's blocks allow: `ERANGE`.
    OutOfRange,
    /// The volume does not support this class of extended attribute. Maps to `EOPNOTSUPP`, which programs that copy
    /// files tolerate.
    NotSupported,
    /// The inode's flags forbid it (immutable, append-only).
    NotPermitted,
    /// `.` and `..` cannot be renamed.
    Busy,
}

/// A precondition for running an operation again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The glock of the resource group with this index, in EX.
    Group(usize),
    /// The glock of the inode in this block, in EX. The directory entry to be changed refers to this inode, and not to
    /// the inode that the caller locked.
    Inode(u64),
    /// A crash interrupted the truncation of the inode in this block. Finish it first, by calling
    /// [`super::file::truncate`] with the inode's size.
    Truncation(u64),
    /// More free blocks than the held resource groups have. Lock another group.
    Space {
        /// The minimum needed.
        blocks: u32,
    },
}

/// A damaged block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Corrupt {
    /// For a bad pointer, this is the block that contains the pointer.
    pub block: u64,
    pub flaw: Flaw,
}

/// The kind of damage in a block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    /// The block lacks gfs2's magic number.
    NoMetadata,
    /// The block is the wrong kind of metadata.
    Kind {
        /// The kind's number in the block.
        found: u32,
        wanted: BlockKind,
    },
    /// A field has an invalid value.
    Field {
        /// The field's name in `gfs2_ondisk.h`.
        name: &'static str,
        value: u64,
    },
    /// A pointer leads outside the volume, or to a block that is not a valid target.
    Pointer {
        /// The target's block number.
        to: u64,
    },
    /// A checksum does not match.
    Checksum,
    /// A chain of blocks has a cycle or is too long.
    Loop,
    /// The allocation bitmap disagrees with the block's use.
    Bitmap,
}

impl Corrupt {
    pub(super) const fn new(block: u64, flaw: Flaw) -> Self {
        Self { block, flaw }
    }

    /// Reports an invalid field in `block`.
    #[must_use]
    pub const fn field(block: u64, name: &'static str, value: u64) -> Self {
        Self::new(block, Flaw::Field { name, value })
    }

    /// Reports an invalid pointer in `block`.
    #[must_use]
    pub const fn pointer(block: u64, to: u64) -> Self {
        Self::new(block, Flaw::Pointer { to })
    }
}

impl From<Corrupt> for Error {
    fn from(corrupt: Corrupt) -> Self {
        Self::Corrupt(corrupt)
    }
}

impl fmt::Display for Corrupt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "block {}: {}", self.block, self.flaw)
    }
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoMetadata => f.write_str("this is not a gfs2 metadata block"),
            Self::Kind { found, wanted } => {
                write!(f, "expected {wanted}, but found metadata of type {found}")
            }
            Self::Field { name, value } => write!(f, "{name} cannot be {value}"),
            Self::Pointer { to } => write!(f, "it has an invalid pointer to block {to}"),
            Self::Checksum => f.write_str("its checksum does not match"),
            Self::Loop => f.write_str("its chain of blocks loops or is too long"),
            Self::Bitmap => f.write_str("the allocation bitmap disagrees with its use"),
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Io { block } => return write!(f, "block {block} cannot be read"),
            Self::Corrupt(corrupt) => {
                return write!(
                    f,
                    "the volume is damaged; unmount it everywhere and run fsck.gfs2: {corrupt}"
                );
            }
            Self::Needs(_) => "a glock is needed first",
            Self::NotFound => "no such file or directory",
            Self::Exists => "the name already exists",
            Self::NotDirectory => "it is not a directory",
            Self::IsDirectory => "it is a directory",
            Self::NotEmpty => "the directory is not empty",
            Self::NameTooLong => "the name or the link's target is too long",
            Self::NoSpace => "the volume is full",
            Self::QuotaExceeded => "the user's or the group's quota would be exceeded",
            Self::TooLarge => "the file would be larger than the volume's format allows",
            Self::TooManyLinks => "the inode has too many links",
            Self::Invalid => "the request is invalid, or this volume's format does not support it",
            Self::NoAttribute => "there is no attribute of that name",
            Self::OutOfRange => "the attribute's name or value is too long for this volume",
            Self::NotSupported => "this volume has no attributes of that class",
            Self::NotPermitted => "the inode is immutable or append-only",
            Self::Busy => "the inode is in use by the filesystem",
        })
    }
}

impl core::error::Error for Corrupt {}
impl core::error::Error for Error {}
