//! Stores a volume's *generation* on its disk. The cluster uses this number to distinguish the disk from older copies
//! of the disk.
//!
//! Each journal has a *mark*, which holds a generation and the id of the cluster's record for the volume. The volume's
//! generation is the highest generation among the marks with that id. Only the node that owns a journal writes the
//! journal's mark. So no lock is needed, and a delayed write cannot lower the volume's generation.
//!
//! A mark is stored in unused bytes of the journal's `inum_range` inode, because no kernel or node changes that inode,
//! and `fsck.gfs2` preserves it. The space before the superblock is unsuitable, because `fsck.gfs2` erases it.

use alloc::format;

use glock_core::GlockName;

use super::disk::Dinode;
use super::{Block, Blocks, Error, directory, inode};

/// The byte offset of the id, which lies in `di_reserved`. The generation follows the id. Both are big-endian.
const MARK_AT: usize = 216;

/// The marks of a volume.
pub struct Marks<'a> {
    blocks: &'a dyn Blocks,
    per_node: Dinode,
}

impl<'a> Marks<'a> {
    /// Finds the marks, starting from the master directory. `blocks` must not return previously cached blocks.
    pub fn find(blocks: &'a dyn Blocks, master: u64) -> Result<Self, Error> {
        let entry = directory::look_up(blocks, &inode(blocks, master)?, b"per_node")?;
        let per_node = inode(blocks, entry.ok_or(Error::NotFound)?.inum.address)?;
        Ok(Self { blocks, per_node })
    }

    /// Returns the highest generation among the marks with this `id`, or 0 if there is no such mark.
    pub fn generation(&self, id: u64) -> Result<u64, Error> {
        let (mut highest, mut journal) = (0, 0);
        while let Some((_, block)) = self.block(journal)? {
            highest = highest.max(generation_in(&block, id));
            journal += 1;
        }
        Ok(highest)
    }

    /// Builds the block that raises a journal's mark to at least `generation`. Returns the block's number and its new
    /// contents.
    pub fn raised(&self, journal: usize, id: u64, generation: u64) -> Result<(u64, Block), Error> {
        let (number, block) = self.block(journal)?.ok_or(Error::NotFound)?;
        // Check that the block is an inode, because a damaged directory entry could point at a file's data.
        inode(self.blocks, number)?;
        let mark = [id, generation.max(generation_in(&block, id))].map(u64::to_be_bytes);
        let mut block = block.to_vec();
        block[MARK_AT..][..16].copy_from_slice(mark.as_flattened());
        Ok((number, block.into()))
    }

    /// Returns the number of the inode that holds a journal's mark.
    pub fn address(&self, journal: usize) -> Result<u64, Error> {
        let (number, _) = self.block(journal)?.ok_or(Error::NotFound)?;
        inode(self.blocks, number).map(|_| number)
    }

    fn block(&self, journal: usize) -> Result<Option<(u64, Block)>, Error> {
        let name = format!("inum_range{journal}");
        let Some(entry) = directory::look_up(self.blocks, &self.per_node, name.as_bytes())? else {
            return Ok(None);
        };
        let number = entry.inum.address;
        Ok(Some((
            number,
            self.blocks.read(number, GlockName::inode(number))?,
        )))
    }
}

fn generation_in(block: &[u8], id: u64) -> u64 {
    let number = |at: usize| u64::from_be_bytes(block[at..][..8].try_into().expect("eight bytes"));
    if number(MARK_AT) == id {
        number(MARK_AT + 8)
    } else {
        0
    }
}
