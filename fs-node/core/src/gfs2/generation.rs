//! A volume's *generation* on its disk: a number by which the cluster tells the disk from its older copies.
//!
//! Each journal has a *mark* with a generation and the id of the cluster's record, and the highest under an id counts.
//! Only a journal's node writes its mark, so no lock is needed, and no late write lowers the generation.
//!
//! A mark lies in the unused bytes of the journal's inode `inum_range`. No kernel or node changes that inode, and
//! `fsck.gfs2` keeps it, whereas it erases all before the superblock.

use alloc::format;

use glock_core::GlockName;

use super::disk::Dinode;
use super::{Block, Blocks, Error, directory, inode};

/// The place of the id in `di_reserved`. The generation follows. Both are big-endian.
const MARK_AT: usize = 216;

/// The marks of a volume.
pub struct Marks<'a> {
    blocks: &'a dyn Blocks,
    per_node: Dinode,
}

impl<'a> Marks<'a> {
    /// Finds the marks below the master directory. `blocks` must have no cache from before.
    pub fn find(blocks: &'a dyn Blocks, master: u64) -> Result<Self, Error> {
        let entry = directory::look_up(blocks, &inode(blocks, master)?, b"per_node")?;
        let per_node = inode(blocks, entry.ok_or(Error::NotFound)?.inum.address)?;
        Ok(Self { blocks, per_node })
    }

    /// Returns the generation under `id`, or 0.
    pub fn generation(&self, id: u64) -> Result<u64, Error> {
        let (mut highest, mut journal) = (0, 0);
        while let Some((_, block)) = self.block(journal)? {
            highest = highest.max(generation_in(&block, id));
            journal += 1;
        }
        Ok(highest)
    }

    /// Returns the number and the new content of the block that gives a journal's mark at least this generation.
    pub fn raised(&self, journal: usize, id: u64, generation: u64) -> Result<(u64, Block), Error> {
        let (number, block) = self.block(journal)?.ok_or(Error::NotFound)?;
        // A damaged entry could point at a file's data.
        inode(self.blocks, number)?;
        let mark = [id, generation.max(generation_in(&block, id))].map(u64::to_be_bytes);
        let mut block = block.to_vec();
        block[MARK_AT..][..16].copy_from_slice(mark.as_flattened());
        Ok((number, block.into()))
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
