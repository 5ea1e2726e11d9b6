//! Reads a gfs2 inode's data, block by block. This serves system files, directory hash tables, symbolic links,
//! journaled files, stuffed files (whose data is in the inode's own block), and unmounted volumes. A mount reads other
//! file data from the device itself.

use alloc::vec::Vec;

use glock_core::GlockName;

use super::extents;
use crate::gfs2::disk::{BlockHeader, BlockKind, Dinode};
use crate::gfs2::{Blocks, Error};

/// How many data blocks are read at once.
const AHEAD_BLOCKS_MAX: u64 = 512;

/// Reads from byte `offset` into `to`, and returns the count read, which is short at the end of the file. Holes read as
/// zeros. A directory's data is its hash table.
pub fn read(
    blocks: &dyn Blocks,
    inode: &Dinode,
    offset: u64,
    to: &mut [u8],
) -> Result<usize, Error> {
    let length = inode.size.saturating_sub(offset).min(to.len() as u64) as usize;
    let to = &mut to[..length];
    if to.is_empty() {
        return Ok(0);
    }
    let glock = GlockName::inode(inode.inum.address);
    if inode.is_stuffed() {
        let block = blocks.read_kind(inode.inum.address, glock, BlockKind::Dinode)?;
        let at = Dinode::BYTES + offset as usize;
        to.copy_from_slice(&block[at..at + length]);
        return Ok(length);
    }
    let is_table = inode.is_directory();
    let per_block = blocks.geometry().data_bytes(is_table);
    let head = if is_table { BlockHeader::BYTES } else { 0 };
    let first = offset / per_block as u64;
    let end = (offset + length as u64).div_ceil(per_block as u64);
    let mut skip = (offset % per_block as u64) as usize;
    let mut rest = to;
    for extent in extents(blocks, inode, first..end) {
        let extent = extent?;
        for nth in 0..extent.length() {
            let part = (per_block - skip).min(rest.len());
            let (place, after) = rest.split_at_mut(part);
            match extent.address {
                None => place.fill(0),
                Some(first) => {
                    if nth % AHEAD_BLOCKS_MAX == 0 && extent.length() > 1 {
                        let ahead =
                            first + nth..first + extent.length().min(nth + AHEAD_BLOCKS_MAX);
                        blocks.read_ahead(&Vec::from_iter(ahead), glock);
                    }
                    let block = if is_table {
                        blocks.read_kind(first + nth, glock, BlockKind::Journaled)?
                    } else {
                        blocks.read(first + nth, glock)?
                    };
                    place.copy_from_slice(&block[head + skip..head + skip + part]);
                }
            }
            rest = after;
            skip = 0;
        }
    }
    Ok(length)
}

/// Reads all data of a small inode, such as a system file or a symbolic link.
///
/// # Errors
/// [`Error::TooLarge`] if the size exceeds `bytes_max`, and as [`read`].
pub fn read_all(blocks: &dyn Blocks, inode: &Dinode, bytes_max: usize) -> Result<Vec<u8>, Error> {
    if inode.size > bytes_max as u64 {
        return Err(Error::TooLarge);
    }
    let mut bytes = alloc::vec![0; inode.size as usize];
    read(blocks, inode, 0, &mut bytes)?;
    Ok(bytes)
}
