//! The layout of one flush (commit) in a gfs2 journal. It has copies of the changed blocks, descriptors that list their
//! addresses, and revokes: addresses whose older copies must not be replayed. The log header follows them.
//!
//! As in the kernel's journals, data comes first, then metadata, then revokes. A descriptor's list of copies fills at
//! most one block, while a list of revokes may extend into continuation blocks.

use alloc::vec::Vec;

use crate::gfs2::Block;
use crate::gfs2::disk::fields::put_u64;
use crate::gfs2::disk::{BlockHeader, BlockKind, Descriptor, DescriptorKind, Geometry, MAGIC};

/// The size of a block number in a descriptor, in bytes. An entry for data has a second field this size: the escape
/// flag.
const NUMBER: usize = 8;

/// Returns the number of journal blocks that a flush needs for these copies and revokes, without its log header.
pub(super) const fn length(
    geometry: Geometry,
    metadata: usize,
    data: usize,
    revokes: usize,
) -> usize {
    let list = geometry.block_bytes() - Descriptor::BYTES;
    let more = (geometry.block_bytes() - BlockHeader::BYTES) / NUMBER;
    let revokes = match revokes.checked_sub(list / NUMBER) {
        None if revokes == 0 => 0,
        None => 1,
        Some(rest) => 1 + rest.div_ceil(more),
    };
    metadata
        + metadata.div_ceil(list / NUMBER)
        + data
        + data.div_ceil(list / (2 * NUMBER))
        + revokes
}

/// Builds the journal blocks of a flush, in order: copies of data, copies of metadata, and revokes.
pub(super) fn lay_out(
    geometry: Geometry,
    data: &[(u64, &Block)],
    metadata: &[(u64, &Block)],
    revokes: &[u64],
) -> Vec<Block> {
    let mut blocks =
        Vec::with_capacity(length(geometry, metadata.len(), data.len(), revokes.len()));
    let list = geometry.block_bytes() - Descriptor::BYTES;
    for part in data.chunks(list / (2 * NUMBER)) {
        put_copies(geometry, DescriptorKind::Data, part, &mut blocks);
    }
    for part in metadata.chunks(list / NUMBER) {
        put_copies(geometry, DescriptorKind::Metadata, part, &mut blocks);
    }
    put_revokes(geometry, revokes, &mut blocks);
    blocks
}

/// Appends a descriptor and the copies that it lists. A data block that starts with gfs2's magic number is *escaped*:
/// the copy has those four bytes zeroed, so that a scan for log headers cannot mistake it for one.
fn put_copies(
    geometry: Geometry,
    kind: DescriptorKind,
    copies: &[(u64, &Block)],
    blocks: &mut Vec<Block>,
) {
    let mut list = alloc::vec![0; geometry.block_bytes()];
    let descriptor = Descriptor {
        kind,
        length: copies.len() as u32 + 1,
        count: copies.len() as u32,
    };
    descriptor.encode(&mut list);
    let at = blocks.len();
    let mut end = Descriptor::BYTES;
    for (number, block) in copies {
        put_u64(&mut list, end, *number);
        end += NUMBER;
        let mut copy = Block::clone(block);
        if kind == DescriptorKind::Data {
            if block.starts_with(&MAGIC.to_be_bytes()) {
                put_u64(&mut list, end, 1);
                alloc::sync::Arc::make_mut(&mut copy)[..4].fill(0);
            }
            end += NUMBER;
        }
        blocks.push(copy);
    }
    blocks.insert(at, list.into());
}

fn put_revokes(geometry: Geometry, revokes: &[u64], blocks: &mut Vec<Block>) {
    if revokes.is_empty() {
        return;
    }
    let mut block = alloc::vec![0; geometry.block_bytes()];
    let descriptor = Descriptor {
        kind: DescriptorKind::Revoke,
        length: length(geometry, 0, 0, revokes.len()) as u32,
        count: revokes.len() as u32,
    };
    descriptor.encode(&mut block);
    let mut end = Descriptor::BYTES;
    for &number in revokes {
        if end + NUMBER > block.len() {
            blocks.push(block.into());
            block = alloc::vec![0; geometry.block_bytes()];
            BlockHeader::encode(&mut block, BlockKind::LogContinued);
            end = BlockHeader::BYTES;
        }
        put_u64(&mut block, end, number);
        end += NUMBER;
    }
    blocks.push(block.into());
}
