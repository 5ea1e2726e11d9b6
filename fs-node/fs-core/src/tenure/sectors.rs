//! The on-disk records of *volume ownership*, which is one cluster's exclusive use of a volume.
//!
//! The [`Owner`] names the cluster, and that cluster's nodes keep rewriting the [`Beat`], the disk heartbeat. A
//! *bidder* is a node that wants to take ownership of the volume.
//!
//! The sectors lie before the superblock, where gfs2 keeps nothing and `mkfs` writes zeros. Each has 4 KiB to itself,
//! so that writing one sector never rewrites another. Numbers are big-endian, as in gfs2.

use alloc::string::String;

use crc::{CRC_32_ISCSI, Crc};

use crate::gfs2::disk::SUPERBLOCK_OFFSET;

/// The size of a read or write. Only the first 512 bytes are used, because every device writes that much atomically.
pub const SECTOR_BYTES: usize = 4096;
/// The byte offset of the [`Owner`].
pub const OWNER_OFFSET: u64 = SUPERBLOCK_OFFSET - 2 * SECTOR_BYTES as u64;
/// The byte offset of the disk heartbeat, a [`Beat`].
pub const BEAT_OFFSET: u64 = SUPERBLOCK_OFFSET - SECTOR_BYTES as u64;
/// The byte offset of a second [`Beat`], which marks the ownership as slow and so lengthens the lease on a slow disk.
pub const SLOW_OFFSET: u64 = SUPERBLOCK_OFFSET - 4 * SECTOR_BYTES as u64;

const CRC: Crc<u32> = Crc::<u32>::new(&CRC_32_ISCSI);
const MAGIC: &[u8; 16] = b"Glockwork owner1";
const CHECKSUM_AT: usize = 508;
/// The offset and size of each text field.
const TEXTS: [(usize, usize); 4] = [(40, 256), (296, 64), (360, 64), (424, 64)];
/// One day. The limit keeps a damaged record from overflowing a bidder's sums.
const LEASE_US_MAX: u64 = 86_400_000_000;

/// The cluster that has the volume mounted, or had it mounted when its nodes crashed. The last node to leave erases
/// this record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Owner {
    /// The random id of this period of ownership.
    pub tenure: u64,
    /// How long a heartbeat lets a node write, in microseconds.
    pub lease_us: u64,
    /// Whether the nodes require fencing. If so, missing heartbeats do not prove that the nodes are dead.
    pub fenced: bool,
    /// The lock servers' addresses, as the first node was given them.
    pub servers: String,
    pub lockspace: String,
    /// The superblock's `CLUSTER:FILESYSTEM` when the cluster took ownership.
    pub lock_table: String,
    /// The first node's name.
    pub node: String,
}

impl Owner {
    /// Returns `None` if the sector has no intact record.
    #[must_use]
    pub fn decode(sector: &[u8]) -> Option<Self> {
        let checksum = CRC.checksum(&sector[..CHECKSUM_AT]).to_be_bytes();
        if !sector.starts_with(MAGIC) || sector[CHECKSUM_AT..][..4] != checksum {
            return None;
        }
        let [servers, lockspace, lock_table, node] = TEXTS.map(|(at, bytes)| {
            let text = String::from_utf8_lossy(&sector[at..][..bytes]);
            text.chars().filter(|c| !c.is_control()).collect()
        });
        Some(Self {
            tenure: number(sector, 16),
            lease_us: number(sector, 24).min(LEASE_US_MAX),
            fenced: sector[32] != 0,
            servers,
            lockspace,
            lock_table,
            node,
        })
    }

    /// Writes the record into a sector of zeros. Truncates texts that are too long.
    pub fn encode(&self, sector: &mut [u8]) {
        sector[..16].copy_from_slice(MAGIC);
        sector[16..24].copy_from_slice(&self.tenure.to_be_bytes());
        sector[24..32].copy_from_slice(&self.lease_us.to_be_bytes());
        sector[32] = self.fenced.into();
        let texts = [&self.servers, &self.lockspace, &self.lock_table, &self.node];
        for ((at, bytes), text) in TEXTS.into_iter().zip(texts) {
            let bytes = bytes.min(text.len());
            sector[at..][..bytes].copy_from_slice(&text.as_bytes()[..bytes]);
        }
        let checksum = CRC.checksum(&sector[..CHECKSUM_AT]).to_be_bytes();
        sector[CHECKSUM_AT..][..4].copy_from_slice(&checksum);
    }
}

impl core::fmt::Display for Owner {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("the cluster ")?;
        if let Some((name, _)) = self.lock_table.split_once(':') {
            write!(f, "{name} ")?;
        }
        let (servers, lockspace, node) = (&self.servers, &self.lockspace, &self.node);
        write!(f, "at {servers} (lockspace {lockspace}, first node {node})")
    }
}

/// A disk heartbeat, which shows that a node is still using the volume. No two heartbeats are equal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Beat {
    /// The id of the period of ownership, as in [`Owner::tenure`].
    pub tenure: u64,
    pub session: u64,
    /// The number of the session's heartbeats.
    pub count: u64,
}

impl Beat {
    /// Reads any bytes as a heartbeat, since only changes matter.
    #[must_use]
    pub fn decode(sector: &[u8]) -> Self {
        let [tenure, session, count] = [0, 8, 16].map(|at| number(sector, at));
        Self {
            tenure,
            session,
            count,
        }
    }

    pub fn encode(&self, sector: &mut [u8]) {
        let numbers = [self.tenure, self.session, self.count].map(u64::to_be_bytes);
        sector[..24].copy_from_slice(numbers.as_flattened());
    }
}

fn number(sector: &[u8], at: usize) -> u64 {
    u64::from_be_bytes(sector[at..][..8].try_into().expect("eight bytes"))
}
