//! Frees a range of a gfs2 inode's data blocks, and the indirect blocks that become empty as a result.
//!
//! This code differs from the kernel's gfs2 in one case. If an indirect block is emptied from both sides, the kernel
//! keeps the empty block, whereas this code frees it. The difference is harmless, because each implementation accepts
//! the trees that the other leaves.

use alloc::vec::Vec;
use core::ops::Range;

use glock_core::GlockName;

use super::tree::Node;
use crate::gfs2::disk::fields::put_u64;
use crate::gfs2::disk::{Dinode, DinodeFlags};
use crate::gfs2::limits::TRANSACTION_BLOCKS_MAX;
use crate::gfs2::placement::Remap;
use crate::gfs2::{Error, Progress, Transaction};

/// The approximate limit on the blocks that one step frees, because each stays in memory until the step commits. With
/// 4096-byte blocks, this frees 256 MiB.
const FREED_MAX: u64 = 1 << 16;

/// Frees a range of an inode's data blocks, or as much of it as fits into one transaction. A step ends after it has
/// changed about [`TRANSACTION_BLOCKS_MAX`] blocks or freed about [`FREED_MAX`]. Once it has freed something, it also
/// ends at a resource group whose glock is not held, so that no step needs more than one such glock. The caller writes
/// the dinode back.
pub(super) fn cut(
    tx: &mut Transaction<'_>,
    inode: &mut Dinode,
    blocks: Range<u64>,
) -> Result<Progress, Error> {
    if inode.is_stuffed() {
        return Ok(Progress::Done);
    }
    tx.remaps.push(Remap {
        inode: inode.inum.address,
        blocks: blocks.clone(),
        jump: None,
    });
    let root = Node::root(tx, inode)?;
    let mut cutting = Deallocation {
        tx,
        inode,
        blocks,
        freed: 0,
    };
    Ok(match cutting.strip(root)? {
        Stripped::Freed | Stripped::Kept => Progress::Done,
        Stripped::Unfinished => Progress::More,
    })
}

/// The result of stripping a block of pointers.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stripped {
    /// The indirect block became empty and was freed.
    Freed,
    /// Its part of the range is freed. The block itself stays, because it has other pointers or is the dinode.
    Kept,
    /// The step ended early, and the next one must visit the block again.
    Unfinished,
}

/// The state of one step.
struct Deallocation<'t, 'a> {
    tx: &'t mut Transaction<'a>,
    inode: &'t mut Dinode,
    blocks: Range<u64>,
    freed: u64,
}

impl Deallocation<'_, '_> {
    /// Frees the part of the range that `node` covers, and then `node` itself if it is an empty indirect block. The
    /// tree's height bounds the recursion.
    fn strip(&mut self, mut node: Node) -> Result<Stripped, Error> {
        let own = self.inode.inum.address;
        let glock = GlockName::inode(own);
        let mut pointers = Vec::from_iter(node.pointers());
        let is_done = match node.level {
            0 => self.strip_data(&node, &mut pointers)?,
            _ => self.strip_nodes(&mut node, &mut pointers)?,
        };
        let is_empty = pointers.iter().all(|&pointer| pointer == 0);
        if is_empty && node.number != own {
            let number = node.number..node.number.saturating_add(1);
            if self.free(number, true)? {
                return Ok(Stripped::Freed);
            }
        }
        if node.pointers().ne(pointers.iter().copied()) {
            let block = self.tx.edit(node.number, glock)?;
            for (place, &pointer) in block[node.start..].chunks_exact_mut(8).zip(&pointers) {
                put_u64(place, 0, pointer);
            }
        }
        Ok(match is_done && (!is_empty || node.number == own) {
            true => Stripped::Kept,
            false => Stripped::Unfinished,
        })
    }

    /// Frees the data blocks in the range, and zeroes their `pointers`. Returns false if the step ended early.
    fn strip_data(&mut self, node: &Node, pointers: &mut [u64]) -> Result<bool, Error> {
        let is_journaled = self.inode.flags.contains(DinodeFlags::JDATA);
        let mut rest = &mut pointers[node.within(&self.blocks)];
        while let Some(&first) = rest.first() {
            let follow = (first..).zip(rest.iter()).take_while(|(a, b)| a == *b);
            let count = follow.count();
            if first != 0 {
                node.checked(self.tx, first)?;
                if !self.free(first..first + count as u64, is_journaled)? {
                    return Ok(false);
                }
            }
            let (run, after) = rest.split_at_mut(if first == 0 { 1 } else { count });
            run.fill(0);
            rest = after;
        }
        Ok(true)
    }

    /// Strips the indirect blocks that overlap the range, and zeroes the `pointers` to those that it frees. Returns
    /// false if the step ended early.
    fn strip_nodes(&mut self, node: &mut Node, pointers: &mut [u64]) -> Result<bool, Error> {
        for index in node.within(&self.blocks) {
            if pointers[index] == 0 {
                continue;
            }
            let below = node.child(self.tx, index, self.blocks.end)?;
            match self.strip(below)? {
                Stripped::Freed => pointers[index] = 0,
                Stripped::Kept => (),
                Stripped::Unfinished => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Frees contiguous blocks. Returns false, and leaves them to the next step, if this step has already freed
    /// something and is now full or lacks their resource group's glock.
    fn free(&mut self, blocks: Range<u64>, is_journaled: bool) -> Result<bool, Error> {
        let has_freed = self.freed > 0;
        let is_full = self.tx.size() >= TRANSACTION_BLOCKS_MAX || self.freed >= FREED_MAX;
        if has_freed && is_full {
            return Ok(false);
        }
        let count = blocks.end - blocks.start;
        let freed = match is_journaled {
            true => self.tx.free_all_journaled(blocks),
            false => self.tx.free(blocks),
        };
        match freed {
            Err(Error::Needs(_)) if has_freed => return Ok(false),
            freed => freed?,
        }
        self.freed += count;
        self.inode.blocks = self.inode.blocks.saturating_sub(count);
        Ok(true)
    }
}
