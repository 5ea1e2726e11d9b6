//! Unstuffing a gfs2 file. A small file is *stuffed*: its data is in the inode's own block. Unstuffing moves the data
//! to a block of its own, so that the file can grow.

use glock_core::GlockName;

use super::check_changeable;
use crate::gfs2::disk::fields::put_u64;
use crate::gfs2::disk::{BlockKind, Dinode, DinodeFlags};
use crate::gfs2::{Blocks, Error, Transaction};

/// Moves a stuffed inode's data to a new block, and returns its address. An empty file gets a tree without a data
/// block, and an inode that is not stuffed is unchanged.
///
/// # Errors
/// [`super::super::Need::Space`], [`super::super::Need::Truncation`]; [`Error::IsDirectory`], [`Error::Corrupt`],
/// [`Error::Io`].
pub fn unstuff(tx: &mut Transaction<'_>, inode: &mut Dinode) -> Result<Option<u64>, Error> {
    check_changeable(inode)?;
    if !inode.is_stuffed() {
        return Ok(None);
    }
    let mut changed = inode.clone();
    let address = unstuff_data(tx, &mut changed)?;
    tx.put_inode(&changed)?;
    *inode = changed;
    Ok(address)
}

/// Works like [`unstuff`], but requires a stuffed inode and leaves writing it to the caller.
pub(super) fn unstuff_data(
    tx: &mut Transaction<'_>,
    inode: &mut Dinode,
) -> Result<Option<u64>, Error> {
    let own = inode.inum.address;
    let glock = GlockName::inode(own);
    let block = tx.read_kind(own, glock, BlockKind::Dinode)?;
    let length = inode.size.min(tx.geometry().stuffed_bytes() as u64) as usize;
    let mut address = None;
    if length > 0 {
        let number = tx.allocate(inode.goal_data, 1)?.start;
        let data = &block[Dinode::BYTES..][..length];
        if inode.flags.contains(DinodeFlags::JDATA) {
            tx.create_data(number, glock)[..length].copy_from_slice(data);
        } else {
            let mut whole = alloc::vec![0; block.len()];
            whole[..length].copy_from_slice(data);
            tx.write_ordered(number, whole);
        }
        inode.goal_data = number;
        inode.goal_metadata = number;
        inode.blocks = inode.blocks.saturating_add(1);
        address = Some(number);
    }
    let block = tx.edit(own, glock)?;
    block[Dinode::BYTES..].fill(0);
    put_u64(block, Dinode::BYTES, address.unwrap_or(0));
    inode.height = 1;
    Ok(address)
}
