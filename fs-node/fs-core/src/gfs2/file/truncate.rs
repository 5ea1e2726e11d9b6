//! Shrinking and growing gfs2 files, and punching holes. A file is *stuffed* if its data is in its inode's own block.
//!
//! A large truncation takes several transactions. The first sets the new size and [`DinodeFlags::TRUNCATING`], and the
//! last clears the flag. A crash in between leaves the same state as in the kernel, so either implementation can finish
//! the truncation.

use alloc::sync::Arc;
use core::ops::Range;

use glock_core::GlockName;

use super::deallocate::cut;
use super::unstuff::unstuff_data;
use super::{BYTES_MAX, blocks_of, check_changeable, extent, touch};
use crate::gfs2::disk::{Dinode, DinodeFlags};
use crate::gfs2::{Blocks, Error, Progress, Transaction};

/// The result of one step of a truncation.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct Truncated {
    pub progress: Progress,
    /// Bytes that the caller must zero on the volume before the commit.
    pub stale: Option<Stale>,
}

/// Old data in a file's last block, past its new end. It must read as zeros if the file grows again. In journaled and
/// stuffed files, the truncation zeroes it itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stale {
    /// The block on the volume.
    pub address: u64,
    /// The bytes within the block, from the end of the file on.
    pub bytes: Range<usize>,
}

/// Sets a file's size in one or more steps. After [`Progress::More`], the caller commits and calls again with the same
/// size. A file that grows ends in a hole.
///
/// Finishes an interrupted truncation first.
///
/// # Errors
/// [`super::super::Need::Group`] for one group at a time, [`super::super::Need::Space`] if a stuffed file outgrows its
/// block; [`Error::TooLarge`], [`Error::IsDirectory`], [`Error::Corrupt`], [`Error::Io`].
pub fn truncate(
    tx: &mut Transaction<'_>,
    inode: &mut Dinode,
    size: u64,
) -> Result<Truncated, Error> {
    if inode.is_directory() {
        return Err(Error::IsDirectory);
    }
    if size > BYTES_MAX {
        return Err(Error::TooLarge);
    }
    let mut changed = inode.clone();
    let mut truncated = Truncated {
        progress: Progress::Done,
        stale: None,
    };
    if size < changed.size {
        truncated.stale = shrink(tx, &mut changed, size)?;
    }
    if changed.flags.contains(DinodeFlags::TRUNCATING) {
        truncated.progress = free_past_end(tx, &mut changed)?;
    }
    if truncated.progress == Progress::Done && size > changed.size {
        grow(tx, &mut changed, size)?;
    }
    touch(&mut changed, tx.now());
    tx.put_inode(&changed)?;
    *inode = changed;
    Ok(truncated)
}

/// Reduces the file's size, and marks a file that is not stuffed as truncating. Zeroes the rest of the last block, or
/// returns those bytes for the caller to zero.
fn shrink(tx: &mut Transaction<'_>, inode: &mut Dinode, size: u64) -> Result<Option<Stale>, Error> {
    let own = inode.inum.address;
    inode.size = size;
    if inode.is_stuffed() {
        let block = tx.edit(own, GlockName::inode(own))?;
        block[Dinode::BYTES + size as usize..].fill(0);
        return Ok(None);
    }
    inode.flags.insert(DinodeFlags::TRUNCATING);
    let per_block = tx.geometry().block_bytes() as u64;
    let rest = (size % per_block) as usize;
    if rest == 0 {
        return Ok(None);
    }
    let last = extent(tx, inode, size / per_block, 1)?;
    let Some(address) = last.address else {
        return Ok(None);
    };
    let bytes = rest..per_block as usize;
    if inode.flags.contains(DinodeFlags::JDATA) {
        tx.edit_data(address, GlockName::inode(own))?[bytes].fill(0);
        return Ok(None);
    }
    if let Some(data) = tx.changes.ordered.get_mut(&address) {
        // This transaction wrote the block, so change its pending copy.
        Arc::make_mut(data)[bytes].fill(0);
        return Ok(None);
    }
    Ok(Some(Stale { address, bytes }))
}

/// Frees blocks past the end of a file that is being truncated.
fn free_past_end(tx: &mut Transaction<'_>, inode: &mut Dinode) -> Result<Progress, Error> {
    let end = blocks_of(tx.geometry(), inode.size);
    let progress = cut(tx, inode, end..u64::MAX)?;
    if progress == Progress::Done {
        inode.flags.remove(DinodeFlags::TRUNCATING);
        if inode.size == 0 {
            // The tree is empty, so reset it to that of a new file.
            inode.height = 0;
            inode.goal_metadata = inode.inum.address;
            inode.goal_data = inode.inum.address;
        }
    }
    Ok(progress)
}

/// Increases the file's size, and unstuffs it if necessary.
fn grow(tx: &mut Transaction<'_>, inode: &mut Dinode, size: u64) -> Result<(), Error> {
    if inode.is_stuffed() {
        if size > tx.geometry().stuffed_bytes() as u64 {
            unstuff_data(tx, inode)?;
        } else {
            let own = inode.inum.address;
            let block = tx.edit(own, GlockName::inode(own))?;
            block[Dinode::BYTES + inode.size as usize..].fill(0);
        }
    }
    inode.size = size;
    Ok(())
}

/// Frees a range of a file's data blocks in one or more steps. After [`Progress::More`], the caller commits and calls
/// again. The caller zeroes partial blocks itself. The file's size is unchanged, and the range may extend past it.
///
/// # Errors
/// [`super::super::Need::Group`] for one group at a time, [`super::super::Need::Truncation`]; [`Error::IsDirectory`],
/// [`Error::Corrupt`], [`Error::Io`].
pub fn punch(
    tx: &mut Transaction<'_>,
    inode: &mut Dinode,
    blocks: Range<u64>,
) -> Result<Progress, Error> {
    check_changeable(inode)?;
    if blocks.is_empty() {
        return Ok(Progress::Done);
    }
    let mut changed = inode.clone();
    let mut progress = Progress::Done;
    if !changed.is_stuffed() {
        progress = cut(tx, &mut changed, blocks)?;
    } else if blocks.start == 0 {
        let own = changed.inum.address;
        tx.edit(own, GlockName::inode(own))?[Dinode::BYTES..].fill(0);
    }
    touch(&mut changed, tx.now());
    tx.put_inode(&changed)?;
    *inode = changed;
    Ok(progress)
}

/// Frees all data of an inode that is unlinked and no longer open, in one or more steps. After [`Progress::More`], the
/// caller commits and calls again. At the end the caller frees the inode's own block and its attributes.
///
/// # Errors
/// As [`truncate`].
pub fn release(tx: &mut Transaction<'_>, inode: &mut Dinode) -> Result<Progress, Error> {
    if inode.is_stuffed() {
        return Ok(Progress::Done);
    }
    let mut changed = inode.clone();
    // A removed directory arrives here as a file with the size of its hash table.
    changed.size = 0;
    changed.flags.insert(DinodeFlags::TRUNCATING);
    let truncated = truncate(tx, &mut changed, 0)?;
    *inode = changed;
    Ok(truncated.progress)
}
