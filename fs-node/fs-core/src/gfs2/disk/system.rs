//! The on-disk records in gfs2's hidden system files (statfs counts and quotas), and related lock value blocks. A node
//! collects its changes in files of its own; they are *unpublished* until it adds them to the shared files.

use core::ops::{Add, AddAssign, Neg};

use glock_core::VALUE_BYTES;

use super::fields::{put_u32, put_u64, u32_at, u64_at};

/// `gfs2_statfs_change`: the volume's statfs counts, or a node's unpublished changes to them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StatfsChange {
    /// All allocatable blocks.
    pub total: i64,
    /// Free blocks.
    pub free: i64,
    /// The number of inodes.
    pub dinodes: i64,
}

impl StatfsChange {
    pub const BYTES: usize = 24;

    /// Reads the record at byte `at`. Panics if `bytes` is too short.
    #[must_use]
    pub fn decode(bytes: &[u8], at: usize) -> Self {
        let number = |at| u64_at(bytes, at).cast_signed();
        Self {
            total: number(at),
            free: number(at + 8),
            dinodes: number(at + 16),
        }
    }

    /// Writes the record at byte `at`. Panics if `bytes` is too short.
    pub fn encode(&self, bytes: &mut [u8], at: usize) {
        put_u64(bytes, at, self.total.cast_unsigned());
        put_u64(bytes, at + 8, self.free.cast_unsigned());
        put_u64(bytes, at + 16, self.dinodes.cast_unsigned());
    }
}

/// Wraps on overflow, as in the kernel, so that a corrupt count causes no panic.
impl Add for StatfsChange {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            total: self.total.wrapping_add(other.total),
            free: self.free.wrapping_add(other.free),
            dinodes: self.dinodes.wrapping_add(other.dinodes),
        }
    }
}

impl AddAssign for StatfsChange {
    fn add_assign(&mut self, other: Self) {
        *self = *self + other;
    }
}

impl Neg for StatfsChange {
    type Output = Self;

    fn neg(self) -> Self {
        Self {
            total: self.total.wrapping_neg(),
            free: self.free.wrapping_neg(),
            dinodes: self.dinodes.wrapping_neg(),
        }
    }
}

/// `gfs2_quota`: the limits and usage of a user or group. The system file `quota` interleaves them: user 0, group 0,
/// user 1, and so on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuotaRecord {
    /// The limit in blocks, or 0 for none.
    pub limit: u64,
    /// The warning threshold in blocks.
    pub warn: u64,
    /// Blocks in use.
    pub value: i64,
}

impl QuotaRecord {
    pub const BYTES: usize = 88;

    /// Reads a record from the first 24 bytes, and panics if there are fewer. The rest is reserved.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Self {
        Self {
            limit: u64_at(bytes, 0),
            warn: u64_at(bytes, 8),
            value: u64_at(bytes, 16).cast_signed(),
        }
    }

    /// Writes the record to the first 24 bytes, and panics if there are fewer. The reserved rest is unchanged.
    pub fn encode(&self, bytes: &mut [u8]) {
        put_u64(bytes, 0, self.limit);
        put_u64(bytes, 8, self.warn);
        put_u64(bytes, 16, self.value.cast_unsigned());
    }
}

impl QuotaRecord {
    /// Decodes a quota lock's value block (`gfs2_quota_lvb`), which saves a disk read. Returns `None` if it is not set.
    #[must_use]
    pub fn from_value(bytes: &[u8; VALUE_BYTES]) -> Option<Self> {
        (u32_at(bytes, 0) == super::MAGIC).then(|| Self::decode(&bytes[8..]))
    }

    /// Encodes the record as a value block.
    #[must_use]
    pub fn to_value(&self) -> [u8; VALUE_BYTES] {
        let mut bytes = [0; VALUE_BYTES];
        put_u32(&mut bytes, 0, super::MAGIC);
        self.encode(&mut bytes[8..]);
        bytes
    }
}

/// `gfs2_inode_lvb`: the value block of an inode's lock. It tells a node, without a disk read, that every inode in this
/// block with a formal number up to and including `deleted` has been deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct InodeValue {
    /// [`super::Inum::formal`] of the last inode freed in this block.
    pub deleted: u64,
}

impl InodeValue {
    /// Decodes the value block, or returns `None` if it is not set.
    #[must_use]
    pub fn decode(bytes: &[u8; VALUE_BYTES]) -> Option<Self> {
        (u32_at(bytes, 0) == super::MAGIC).then(|| Self {
            deleted: u64_at(bytes, 8),
        })
    }

    #[must_use]
    pub fn encode(&self) -> [u8; VALUE_BYTES] {
        let mut bytes = [0; VALUE_BYTES];
        put_u32(&mut bytes, 0, super::MAGIC);
        put_u64(&mut bytes, 8, self.deleted);
        bytes
    }
}

/// `gfs2_quota_change`: a node's unpublished change to the usage of a user or group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QuotaChange {
    /// In blocks. 0 marks a free record.
    pub change: i64,
    /// Whether `id` is a user, not a group.
    pub user: bool,
    pub id: u32,
}

impl QuotaChange {
    pub const BYTES: usize = 16;

    /// Reads the record at byte `at`. Panics if `bytes` is too short.
    #[must_use]
    pub fn decode(bytes: &[u8], at: usize) -> Self {
        Self {
            change: u64_at(bytes, at).cast_signed(),
            user: u32_at(bytes, at + 8) & 1 != 0,
            id: u32_at(bytes, at + 12),
        }
    }

    /// Writes the record at byte `at`. Panics if `bytes` is too short.
    pub fn encode(&self, bytes: &mut [u8], at: usize) {
        put_u64(bytes, at, self.change.cast_unsigned());
        put_u32(bytes, at + 8, self.user.into());
        put_u32(bytes, at + 12, self.id);
    }
}
