//! The sectors in which leaving nodes vouch for themselves, in case no lock server hears their goodbye.
//!
//! A node writes its session's number and nonce as its very last write. So whoever reads them knows that it has
//! stopped, and that stays true on any copy of the volume. A sector that is overwritten or erased only costs a fence.
//!
//! They lie before the superblock, where gfs2 keeps nothing. A journal would not do: a node has released its own before
//! it says goodbye, and a newcomer would need longer to read all journals than a fence takes to begin.

use std::io;

use dlm_locks::SessionId;
use dlm_locks::internal::Attest;
use fs_core::reservations::SEAL_OFFSET;
use fs_core::tenure::SECTOR_BYTES;

use super::{Door, RawBuf, read_block};
use crate::filesystem::cache::AlignedBuf;

/// The first sector stays empty, because other programs look for partition tables there.
const FIRST_OFFSET: u64 = SECTOR_BYTES as u64;
/// Journals share them in turn.
const SECTORS: usize = (SEAL_OFFSET - FIRST_OFFSET) as usize / SECTOR_BYTES;

/// There is no checksum, because the cluster refuses a wrong nonce.
const MAGIC: &[u8; 16] = b"Glockwork left 1";

/// Gives the device up, and then writes the words for the owner of `journal`. Fails at once without a lease.
pub(crate) fn write(door: &Door, journal: usize, own: Attest) -> io::Result<()> {
    let words = [
        &MAGIC[..],
        &own.session.0.to_be_bytes(),
        &own.nonce.to_be_bytes(),
    ]
    .concat();
    let mut sector = AlignedBuf::new(SECTOR_BYTES);
    sector[..words.len()].copy_from_slice(&words);
    let (addr, len) = (sector.addr(), SECTOR_BYTES);
    let offset = FIRST_OFFSET + (journal % SECTORS * SECTOR_BYTES) as u64;
    door.give_up_with(offset, &[RawBuf { addr, len }])
}

pub(crate) fn read(door: &Door) -> io::Result<Vec<Attest>> {
    let decode = |sector: &[u8]| {
        let (session, rest) = sector.strip_prefix(MAGIC)?.split_first_chunk()?;
        Some(Attest {
            session: SessionId(u64::from_be_bytes(*session)),
            nonce: u128::from_be_bytes(*rest.first_chunk()?),
        })
    };
    let all = read_block(door, FIRST_OFFSET, SECTORS * SECTOR_BYTES)?;
    Ok(all.chunks(SECTOR_BYTES).filter_map(decode).collect())
}
