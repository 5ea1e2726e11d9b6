//! Finds data and holes in a file: `SEEK_DATA` and `SEEK_HOLE`.

use super::extents;
use super::rules::blocks_of;
use crate::gfs2::disk::Dinode;
use crate::gfs2::{Blocks, Error};

/// Returns the first data byte at or after `offset`, or `None` if there is none before the end of the file.
pub fn seek_data(blocks: &dyn Blocks, inode: &Dinode, offset: u64) -> Result<Option<u64>, Error> {
    seek(blocks, inode, offset, true)
}

/// Returns the first byte in a hole at or after `offset`. The end of the file counts as a hole. Returns `None` if
/// `offset` is at or past the end.
pub fn seek_hole(blocks: &dyn Blocks, inode: &Dinode, offset: u64) -> Result<Option<u64>, Error> {
    let found = seek(blocks, inode, offset, false)?;
    Ok(found.or_else(|| (offset < inode.size).then_some(inode.size)))
}

fn seek(
    blocks: &dyn Blocks,
    inode: &Dinode,
    offset: u64,
    data: bool,
) -> Result<Option<u64>, Error> {
    if offset >= inode.size {
        return Ok(None);
    }
    if inode.is_stuffed() {
        return Ok(data.then_some(offset));
    }
    let geometry = blocks.geometry();
    let per_block = geometry.block_bytes() as u64;
    let within = offset / per_block..blocks_of(geometry, inode.size);
    for extent in extents(blocks, inode, within) {
        let extent = extent?;
        if extent.address.is_some() == data {
            return Ok(Some(offset.max(extent.blocks.start * per_block)));
        }
    }
    Ok(None)
}
