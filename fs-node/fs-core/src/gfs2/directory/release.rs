//! Frees the leaves (blocks of entries) and the hash table of a removed gfs2 directory, in steps of one transaction.
//!
//! The leaves are freed first, each in the same transaction that removes the pointers to it. Then, as in the kernel,
//! the inode becomes a regular file whose data is the hash table. After a crash, any node can finish the work by
//! freeing a directory or a file, according to the dinode's type.

use glock_core::GlockName;

use super::read::read_leaf;
use super::table::{pointers, redirect};
use crate::gfs2::disk::fields::{put_u64, u64_at};
use crate::gfs2::disk::{BlockHeader, BlockKind, Dinode, DinodeFlags, FileType};
use crate::gfs2::limits::TRANSACTION_BLOCKS_MAX;
use crate::gfs2::{Blocks, Error, Progress, Transaction};

/// The number of blocks that one step may still free. Freeing a block usually changes only the few blocks that refer to
/// it, such as its bitmap. Freeing a leaf that covers much of a large hash table also changes all blocks of the table
/// that point to the leaf.
struct Step {
    left: usize,
}

impl Step {
    /// Frees a metadata block. Returns false, and leaves it to the next step, if this step has already freed something
    /// and is now full or lacks the glock of the block's resource group.
    fn free(
        &mut self,
        tx: &mut Transaction<'_>,
        directory: &mut Dinode,
        number: u64,
    ) -> Result<bool, Error> {
        let has_freed = self.left < TRANSACTION_BLOCKS_MAX;
        if self.left == 0 || has_freed && tx.size() >= TRANSACTION_BLOCKS_MAX {
            return Ok(false);
        }
        match tx.free_journaled(number) {
            Err(Error::Needs(_)) if has_freed => return Ok(false),
            freed => freed?,
        }
        self.left -= 1;
        directory.blocks = directory.blocks.saturating_sub(1);
        Ok(true)
    }
}

/// Frees the leaves and the hash table of a directory that is unlinked and no longer open, in one or more steps. At the
/// end the inode has only its own block and its extended attributes. A step changes at most [`TRANSACTION_BLOCKS_MAX`]
/// blocks plus those of one insert ([`super::blocks_per_insert_max`]).
///
/// Between steps, the inode is first a directory with fewer leaves, and later a regular file, whose remaining blocks
/// [`super::super::file`] can free as well. This function has work to do as long as [`DinodeFlags::EXHASH`] is set.
///
/// # Errors
/// [`super::super::Need::Group`] for one group at a time; [`Error::Corrupt`], [`Error::Io`]. On failure, `directory` is
/// unchanged.
pub fn release(tx: &mut Transaction<'_>, directory: &mut Dinode) -> Result<Progress, Error> {
    if !directory.flags.contains(DinodeFlags::EXHASH) {
        return Ok(Progress::Done);
    }
    let mut changed = directory.clone();
    let mut step = Step {
        left: TRANSACTION_BLOCKS_MAX,
    };
    if changed.is_directory() {
        if !free_leaves(tx, &mut changed, &mut step)? {
            return save_inode(tx, directory, changed, Progress::More);
        }
        changed.mode = FileType::Regular.mode();
    }
    if !changed.is_stuffed() {
        let (own, height) = (changed.inum.address, changed.height);
        if !free_tree(tx, &mut changed, &mut step, own, height)? {
            return save_inode(tx, directory, changed, Progress::More);
        }
    }
    changed.flags.remove(DinodeFlags::EXHASH);
    changed.height = 0;
    changed.depth = 0;
    changed.size = 0;
    save_inode(tx, directory, changed, Progress::Done)
}

fn save_inode(
    tx: &mut Transaction<'_>,
    directory: &mut Dinode,
    changed: Dinode,
    progress: Progress,
) -> Result<Progress, Error> {
    tx.put_inode(&changed)?;
    *directory = changed;
    Ok(progress)
}

/// Frees each chain of leaves from its head, and points the hash table at the next leaf each time. Returns false if the
/// step ended before all leaves were freed.
fn free_leaves(
    tx: &mut Transaction<'_>,
    directory: &mut Dinode,
    step: &mut Step,
) -> Result<bool, Error> {
    let pointers = pointers(tx, directory)?;
    let mut index = 0;
    while index < pointers.len() {
        let first = pointers[index];
        let same = pointers[index..].iter().take_while(|&&leaf| leaf == first);
        let range = index as u32..(index + same.count()) as u32;
        index = range.end as usize;
        let mut number = first;
        while number != 0 {
            let next = read_leaf(tx, directory, number)?.0.next;
            // A cyclic chain ends in an error, because no block can be freed twice.
            if !step.free(tx, directory, number)? {
                return Ok(false);
            }
            redirect(tx, directory, range.clone(), number, next)?;
            number = next;
        }
    }
    Ok(true)
}

/// Frees the `levels` levels of blocks below block `number`, and zeroes the pointers to them. Does not free `number`
/// itself. Returns false if the step ended early.
fn free_tree(
    tx: &mut Transaction<'_>,
    directory: &mut Dinode,
    step: &mut Step,
    number: u64,
    levels: u16,
) -> Result<bool, Error> {
    let own = directory.inum.address;
    let glock = GlockName::inode(own);
    let (kind, start) = match number == own {
        true => (BlockKind::Dinode, Dinode::BYTES),
        false => (BlockKind::Indirect, BlockHeader::BYTES),
    };
    let block = tx.read_kind(number, glock, kind)?;
    for at in (start..block.len()).step_by(8) {
        let pointer = u64_at(&block, at);
        if pointer == 0 {
            continue;
        }
        let is_empty = levels == 1 || free_tree(tx, directory, step, pointer, levels - 1)?;
        if !is_empty || !step.free(tx, directory, pointer)? {
            return Ok(false);
        }
        put_u64(tx.edit(number, glock)?, at, 0);
    }
    Ok(true)
}
