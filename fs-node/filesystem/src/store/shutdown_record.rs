//! Writes and reads clean-shutdown records, which let a node stop without being fenced while the lock servers are
//! unreachable.
//!
//! A node normally tells a lock server that it is closing its session. If that message does not arrive, the cluster
//! must assume that the node may still write. So the node also writes its session's number and nonce to a sector of the
//! volume, as its very last write. This record proves that the node has stopped writing, even if it is read from a copy
//! of the volume. If the sector is overwritten or erased, the only consequence is an unnecessary fence.
//!
//! The sectors lie before the superblock, where gfs2 stores nothing. The record cannot be kept in the node's journal,
//! for two reasons: a node releases its journal before it closes its session, and the fence would begin before a
//! starting node had read all journals.
//!
//! The record is needed only if no lock server receives the closing message, but the node always writes it. The node
//! cannot know the outcome in advance, and after it has sent the message, it has no lease under which it could write.

use std::io;

use dlm_locks::SessionId;
use dlm_locks::internal::Attest;
use fs_core::reservations::SEAL_OFFSET;
use fs_core::tenure::SECTOR_BYTES;

use super::{AlignedBuf, GuardedDevice, RawBuf, read_block};

/// The first sector stays empty, because other programs look for partition tables there.
const FIRST_OFFSET: u64 = SECTOR_BYTES as u64;
/// The number of sectors for clean-shutdown records. A node uses the sector at its journal's number modulo this count.
const SECTORS: usize = (SEAL_OFFSET - FIRST_OFFSET) as usize / SECTOR_BYTES;

/// There is no checksum, because the cluster refuses a wrong nonce.
const MAGIC: &[u8; 16] = b"Glockwork left 1";

/// Stops all other writes, then writes the attestation into the sector of `journal`. Fails at once without a lease, or
/// if an earlier write may still arrive.
pub(crate) fn write(device: &GuardedDevice, journal: usize, own: Attest) -> io::Result<()> {
    let record = [
        &MAGIC[..],
        &own.session.0.to_be_bytes(),
        &own.nonce.to_be_bytes(),
    ]
    .concat();
    let mut sector = AlignedBuf::new(SECTOR_BYTES);
    sector[..record.len()].copy_from_slice(&record);
    let (addr, len) = (sector.addr(), SECTOR_BYTES);
    let offset = FIRST_OFFSET + (journal % SECTORS * SECTOR_BYTES) as u64;
    device.stop_writes_with(offset, &[RawBuf { addr, len }])
}

pub(crate) fn read(device: &GuardedDevice) -> io::Result<Vec<Attest>> {
    let decode = |sector: &[u8]| {
        let (session, rest) = sector.strip_prefix(MAGIC)?.split_first_chunk()?;
        Some(Attest {
            session: SessionId(u64::from_be_bytes(*session)),
            nonce: u128::from_be_bytes(*rest.first_chunk()?),
        })
    };
    let all = read_block(device, FIRST_OFFSET, SECTORS * SECTOR_BYTES)?;
    Ok(all.chunks(SECTOR_BYTES).filter_map(decode).collect())
}
