//! Writes the data of gfs2's system files, of journaled files, and of files on unmounted volumes. A file is *stuffed*
//! if its data is in its inode's own block.

use alloc::vec::Vec;
use core::ops::Range;

use glock_core::GlockName;

use super::allocate::fill;
use super::{BYTES_MAX, Extent, blocks_of, check_changeable, extents, touch};
use crate::gfs2::disk::{Dinode, DinodeFlags};
use crate::gfs2::limits::TRANSACTION_BLOCKS_MAX;
use crate::gfs2::{Blocks, Error, Need, Transaction};

/// Writes `bytes` at `offset`, grows the file if necessary, and returns the count written. The count is short if the
/// transaction is full ([`TRANSACTION_BLOCKS_MAX`]); the caller then commits and writes the rest.
///
/// Data goes through the journal if the file is stuffed or has [`DinodeFlags::JDATA`], as system files do. Other data
/// is written in place before the journal commits the metadata.
///
/// # Errors
/// [`Need::Space`] even if a part could have been written, [`Need::Truncation`]; [`Error::TooLarge`],
/// [`Error::IsDirectory`], [`Error::Corrupt`], [`Error::Io`].
pub fn write(
    tx: &mut Transaction<'_>,
    inode: &mut Dinode,
    offset: u64,
    bytes: &[u8],
) -> Result<usize, Error> {
    check_changeable(inode)?;
    if bytes.is_empty() {
        return Ok(0);
    }
    let end = offset.checked_add(bytes.len() as u64);
    let end = end.filter(|&end| end <= BYTES_MAX).ok_or(Error::TooLarge)?;
    let mut changed = inode.clone();
    let written = if changed.is_stuffed() && end <= tx.geometry().stuffed_bytes() as u64 {
        let own = changed.inum.address;
        let block = tx.edit(own, GlockName::inode(own))?;
        let data = &mut block[Dinode::BYTES..];
        data[changed.size as usize..].fill(0);
        data[offset as usize..end as usize].copy_from_slice(bytes);
        bytes.len()
    } else {
        write_blocks(tx, &mut changed, offset, bytes)?
    };
    changed.size = changed.size.max(offset + written as u64);
    touch(&mut changed, tx.now());
    tx.put_inode(&changed)?;
    *inode = changed;
    Ok(written)
}

/// Writes into data blocks, and allocates those that are missing.
fn write_blocks(
    tx: &mut Transaction<'_>,
    inode: &mut Dinode,
    offset: u64,
    bytes: &[u8],
) -> Result<usize, Error> {
    let geometry = tx.geometry();
    let per_block = geometry.block_bytes() as u64;
    let end = blocks_of(geometry, offset + bytes.len() as u64);
    let allocated = fill(tx, inode, offset / per_block..end)?;
    if allocated.end < end && tx.size() < TRANSACTION_BLOCKS_MAX {
        return Err(Error::Needs(Need::Space { blocks: 1 }));
    }
    let is_journaled = inode.flags.contains(DinodeFlags::JDATA);
    if !is_journaled {
        // Zero the new blocks, so that their old contents are never exposed.
        for number in allocated.new.iter().flat_map(addresses) {
            tx.write_ordered(number, alloc::vec![0; per_block as usize]);
        }
    }
    let extents = extents(tx, inode, offset / per_block..allocated.end);
    let extents: Vec<Extent> = extents.collect::<Result<_, _>>()?;
    let mut done = 0;
    for (at, number) in extents
        .iter()
        .flat_map(|extent| extent.blocks.clone().zip(addresses(extent)))
    {
        if is_journaled && done > 0 && tx.size() >= TRANSACTION_BLOCKS_MAX {
            break;
        }
        let first = at * per_block;
        let skip = (offset + done as u64 - first) as usize;
        let part = (per_block as usize - skip).min(bytes.len() - done);
        // Bytes past the end of the file must read as zeros, whatever the block contains.
        let valid_bytes = inode.size.saturating_sub(first).min(per_block) as usize;
        let write = |block: &mut [u8]| {
            block[valid_bytes..].fill(0);
            block[skip..skip + part].copy_from_slice(&bytes[done..done + part]);
        };
        let glock = GlockName::inode(inode.inum.address);
        if is_journaled {
            write(tx.edit_data(number, glock)?);
        } else {
            let mut block = tx.read(number, glock)?.to_vec();
            write(&mut block);
            tx.write_ordered(number, block);
        }
        done += part;
    }
    Ok(done)
}

/// Returns an extent's blocks on the volume: an empty range for a hole.
fn addresses(extent: &Extent) -> Range<u64> {
    let first = extent.address.unwrap_or(0);
    first..extent.address.map_or(0, |first| first + extent.length())
}
