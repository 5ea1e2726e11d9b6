//! The header with which every gfs2 metadata block starts on disk.

use super::BlockKind;
use super::fields::{put_u32, put_u64, u32_at};
use crate::gfs2::{Corrupt, Flaw};

/// The first four bytes of metadata.
pub const MAGIC: u32 = 0x0116_1970;

/// `gfs2_meta_header`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BlockHeader {
    /// `mh_type`, not validated.
    pub kind: u32,
    /// `mh_format`.
    pub format: u32,
    /// `mh_jid`: the journal of the node that wrote the block last. Informational only.
    pub journal: u32,
}

impl BlockHeader {
    pub const BYTES: usize = 24;

    /// Reads the header, or returns `None` if the block is not metadata.
    #[must_use]
    pub fn decode(block: &[u8]) -> Option<Self> {
        (u32_at(block, 0) == MAGIC).then(|| Self {
            kind: u32_at(block, 4),
            format: u32_at(block, 16),
            journal: u32_at(block, 20),
        })
    }

    /// Writes a header of this kind, and leaves the rest of `block` unchanged.
    pub fn encode(block: &mut [u8], kind: BlockKind) {
        put_u32(block, 0, MAGIC);
        put_u32(block, 4, kind as u32);
        put_u64(block, 8, 0);
        put_u32(block, 16, kind.format());
        put_u32(block, 20, 0);
    }

    /// Checks that block `number` is metadata of the `wanted` kind.
    pub fn expect(block: &[u8], number: u64, wanted: BlockKind) -> Result<(), Corrupt> {
        let flaw = match Self::decode(block) {
            None => Flaw::NoMetadata,
            Some(header) if header.kind == wanted as u32 => return Ok(()),
            Some(header) => Flaw::Kind {
                found: header.kind,
                wanted,
            },
        };
        Err(Corrupt::new(number, flaw))
    }
}
