//! What a directory leaves behind when it is gone: its leaves and its hash table.
//!
//! First go the leaves, and the pointers to each with it. Then the inode becomes a regular file, whose data the table
//! is, as it does in the kernel: whoever finds it half done after a crash frees a directory or a file, as it says.

use glock_core::GlockName;

use super::read::read_leaf;
use super::table::{pointers, redirect};
use crate::gfs2::disk::fields::{put_u64, u64_at};
use crate::gfs2::disk::{BlockHeader, BlockKind, Dinode, DinodeFlags, FileType};
use crate::gfs2::limits::TRANSACTION_BLOCKS_MAX;
use crate::gfs2::{Blocks, Error, Progress, Transaction};

/// Blocks that a step still frees. Most change the few that speak of them; a leaf that has much of a large table
/// changes that as well.
struct Step {
    left: usize,
}

impl Step {
    /// Frees a block of metadata; false: the step is over, and the next one does it. That is so where it would need
    /// another resource group's glock as well.
    fn free(
        &mut self,
        tx: &mut Transaction<'_>,
        directory: &mut Dinode,
        number: u64,
    ) -> Result<bool, Error> {
        let is_begun = self.left < TRANSACTION_BLOCKS_MAX;
        if self.left == 0 || is_begun && tx.size() >= TRANSACTION_BLOCKS_MAX {
            return Ok(false);
        }
        match tx.free_journaled(number) {
            Err(Error::Needs(_)) if is_begun => return Ok(false),
            freed => freed?,
        }
        self.left -= 1;
        directory.blocks = directory.blocks.saturating_sub(1);
        Ok(true)
    }
}

/// Frees a part of the leaves and of the hash table of a directory that has no name any more and that nobody has
/// open. When all of it is done the inode has only its own block and its attributes. A step changes no more than
/// [`TRANSACTION_BLOCKS_MAX`] blocks and what an insert does ([`super::blocks_per_insert_max`]).
///
/// In between it is a directory with fewer leaves, and then a regular file ([`super::super::file`] can free the rest
/// of it just as well): [`DinodeFlags::EXHASH`] says that there is something for this.
///
/// # Errors
/// [`super::super::Need::Group`], of one group at a time; [`Error::Corrupt`], [`Error::Io`]. `directory` is as it was
/// then.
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
            return keep(tx, directory, changed, Progress::More);
        }
        changed.mode = FileType::Regular.mode();
    }
    if !changed.is_stuffed() {
        let (own, height) = (changed.inum.address, changed.height);
        if !free_tree(tx, &mut changed, &mut step, own, height)? {
            return keep(tx, directory, changed, Progress::More);
        }
    }
    changed.flags.remove(DinodeFlags::EXHASH);
    changed.height = 0;
    changed.depth = 0;
    changed.size = 0;
    keep(tx, directory, changed, Progress::Done)
}

fn keep(
    tx: &mut Transaction<'_>,
    directory: &mut Dinode,
    changed: Dinode,
    progress: Progress,
) -> Result<Progress, Error> {
    tx.put_inode(&changed)?;
    *directory = changed;
    Ok(progress)
}

/// Frees leaves, the first of each chain first: the table leads to the next one then. Whether all are gone.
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
            // A chain that comes back to itself ends here: what is free cannot be freed.
            if !step.free(tx, directory, number)? {
                return Ok(false);
            }
            redirect(tx, directory, range.clone(), number, next)?;
            number = next;
        }
    }
    Ok(true)
}

/// Frees what the pointers in a block lead to, over so many levels. Whether all of it is gone.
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
