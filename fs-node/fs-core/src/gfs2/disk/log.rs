//! The on-disk structures of a gfs2 journal. Each node has a journal, and appends to it in flushes. A flush consists of
//! descriptors, the blocks that they list, and a final log header that commits it.

use bitflags::bitflags;
use crc::{CRC_32_ISCSI, CRC_32_ISO_HDLC, Crc, Table};

use super::fields::{put_u32, put_u64, u32_at, u64_at};
use super::{BlockHeader, BlockKind, StatfsChange, Time};

const CRC: Crc<u32> = Crc::<u32>::new(&CRC_32_ISO_HDLC);
/// Uses the larger, faster table, because this CRC covers whole blocks and a new journal consists entirely of headers.
static CRC_C: Crc<u32, Table<16>> = Crc::<u32, Table<16>>::new(&CRC_32_ISCSI);

/// The size of a version 1 header, which ends with the hash.
const BYTES_V1: usize = 48;

bitflags! {
    /// `GFS2_LOG_HEAD_*`, and the cause of the flush.
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
    pub struct LogFlags: u32 {
        /// The journal is clean: nothing before this has to be replayed.
        const UNMOUNT = 0x1;
        /// An ordinary flush.
        const NORMAL = 0x2;
        /// A flush that a caller waited for.
        const SYNC = 0x4;
        /// The last flush before a shutdown.
        const SHUTDOWN = 0x8;
        /// Before a freeze.
        const FREEZE = 0x10;
        /// Written after a replay.
        const RECOVERY = 0x20;
        /// Written by a user-space program.
        const USERSPACE = 0x8000_0000;
        const _ = !0;
    }
}

/// `gfs2_log_header`, which ends a flush. This is version 2, which kernels have written since 4.16. In version 1, which
/// older `gfs2-utils` wrote, the additional fields are 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogHeader {
    /// The sequence number, which is one more than the previous header's.
    pub sequence: u64,
    /// The cluster session of the node that wrote the header. A surviving node uses it to identify the journal's owner.
    /// It is stored in an obsolete field of the metadata header, in which kernels and tools write 0.
    pub session: u64,
    pub flags: LogFlags,
    /// The journal's block where replay begins.
    pub tail: u32,
    /// This header's block number within the journal.
    pub position: u32,
    pub written: Time,
    /// This header's block number on the volume.
    pub address: u64,
    /// The journal's inode.
    pub journal: u64,
    /// The inode of the node's own statfs changes.
    pub statfs: u64,
    /// The inode of the node's own quota changes.
    pub quota: u64,
    /// The node's statfs changes that are not yet in the volume's shared counts, up to and including this flush.
    pub local: StatfsChange,
}

impl LogHeader {
    pub const BYTES: usize = 120;

    /// Reads the header. Returns `None` if the block is not an intact log header, which means that the journal ends.
    #[must_use]
    pub fn decode(block: &[u8]) -> Option<Self> {
        BlockHeader::expect(block, 0, BlockKind::LogHeader).ok()?;
        if u32_at(block, 44) != Self::hash(block) {
            return None;
        }
        let checksum = u32_at(block, BYTES_V1);
        if checksum != 0 && checksum != Self::checksum(block) {
            return None;
        }
        Some(Self {
            sequence: u64_at(block, 24),
            session: u64_at(block, 8),
            flags: LogFlags::from_bits_retain(u32_at(block, 32)),
            tail: u32_at(block, 36),
            position: u32_at(block, 40),
            written: Time {
                seconds: u64_at(block, 56).cast_signed(),
                nanoseconds: u32_at(block, 52),
            },
            address: u64_at(block, 64),
            journal: u64_at(block, 72),
            statfs: u64_at(block, 80),
            quota: u64_at(block, 88),
            local: StatfsChange::decode(block, 96),
        })
    }

    /// Writes the header and its checksums to the start of a block, which must be zeroed.
    pub fn encode(&self, block: &mut [u8]) {
        BlockHeader::encode(block, BlockKind::LogHeader);
        put_u64(block, 8, self.session);
        put_u64(block, 24, self.sequence);
        put_u32(block, 32, self.flags.bits());
        put_u32(block, 36, self.tail);
        put_u32(block, 40, self.position);
        let hash = Self::hash(block);
        put_u32(block, 44, hash);
        put_u32(block, 52, self.written.nanoseconds);
        put_u64(block, 56, self.written.seconds.cast_unsigned());
        put_u64(block, 64, self.address);
        put_u64(block, 72, self.journal);
        put_u64(block, 80, self.statfs);
        put_u64(block, 88, self.quota);
        self.local.encode(block, 96);
        let checksum = Self::checksum(block);
        put_u32(block, BYTES_V1, checksum);
    }

    /// Hashes the version 1 fields, treating the hash field as 0.
    fn hash(block: &[u8]) -> u32 {
        let mut digest = CRC.digest();
        digest.update(&block[..44]);
        digest.update(&[0; 4]);
        digest.finalize()
    }

    /// Computes the CRC of the bytes after the checksum field. Like the kernel's `crc32c`, it omits the final
    /// inversion.
    fn checksum(block: &[u8]) -> u32 {
        !CRC_C.checksum(&block[BYTES_V1 + 4..])
    }
}

/// The type of the blocks after a descriptor: `GFS2_LOG_DESC_*`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u32)]
pub enum DescriptorKind {
    /// Metadata blocks. The descriptor lists their addresses.
    Metadata = 300,
    /// Addresses of blocks whose earlier copies must not be replayed.
    Revoke = 301,
    /// File data. The list has a second number for each block: whether its first bytes were escaped because they look
    /// like metadata.
    Data = 302,
}

/// `gfs2_log_descriptor`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Descriptor {
    pub kind: DescriptorKind,
    /// Blocks in the journal from this one to the next descriptor or header.
    pub length: u32,
    /// The number of items in its list.
    pub count: u32,
}

impl Descriptor {
    /// The size of the descriptor. Its list follows it.
    pub const BYTES: usize = 72;

    /// Reads the descriptor, or returns `None` if the block is not one.
    #[must_use]
    pub fn decode(block: &[u8]) -> Option<Self> {
        BlockHeader::expect(block, 0, BlockKind::LogDescriptor).ok()?;
        let kind = match u32_at(block, 24) {
            300 => DescriptorKind::Metadata,
            301 => DescriptorKind::Revoke,
            302 => DescriptorKind::Data,
            _ => return None,
        };
        Some(Self {
            kind,
            length: u32_at(block, 28),
            count: u32_at(block, 32),
        })
    }

    /// Writes the descriptor to the start of a block.
    pub fn encode(&self, block: &mut [u8]) {
        BlockHeader::encode(block, BlockKind::LogDescriptor);
        put_u32(block, 24, self.kind as u32);
        put_u32(block, 28, self.length);
        put_u32(block, 32, self.count);
        block[36..Self::BYTES].fill(0);
    }
}
