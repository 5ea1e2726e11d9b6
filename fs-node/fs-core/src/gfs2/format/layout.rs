//! The layout of a whole new gfs2 volume, for `mkfs`: where each structure goes, and the blocks to write.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::draft::Draft;
use super::groups::place;
use super::journal::{Journal, Shape};
use super::options::{FormatError, Options};
use super::section::Section;
use crate::gfs2::disk::{
    BlockHeader, BlockKind, FileType, IndexEntry, SUPERBLOCK_OFFSET, Superblock,
};
use crate::gfs2::space::Index;
use crate::gfs2::{Block, Image};

/// A new volume, ready to be written to a device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    superblock: Superblock,
    /// The device's size in blocks.
    length: u64,
    /// The resource groups: first one per journal, then the ordinary ones.
    sections: Vec<Section>,
    journals: Vec<Journal>,
    /// The blocks that cannot be computed from their address.
    stored: BTreeMap<u64, Block>,
}

/// Decides where each structure of a new volume goes.
pub fn lay_out(options: &Options) -> Result<Layout, FormatError> {
    let mib = options.check()?;
    let geometry = options.geometry;
    let shape = Shape::new(geometry, mib);
    let sections = place(options, shape.blocks())?;
    let mut draft = Draft::new(geometry, options.now, sections);
    let mut journals = Vec::new();
    for nth in 0..options.journals as usize {
        let section = &mut draft.sections[nth];
        section.taken = shape.blocks();
        section.dinodes.push(0);
        let address = section.entry.data_start;
        let mut inode = draft.inode(address, FileType::Regular, 0o600);
        inode.size = u64::from(mib) << 20;
        inode.blocks = shape.blocks().into();
        inode.goal_metadata = address + u64::from(shape.start()) - 1;
        inode.goal_data = address + u64::from(shape.blocks()) - 1;
        inode.height = shape.height();
        let shape = shape.clone();
        journals.push(Journal { shape, inode });
    }
    let directories = draft.system(options, &journals)?;
    Ok(Layout {
        superblock: Superblock {
            format: options.format,
            geometry,
            master: directories.master,
            root: directories.root,
            lock_protocol: options.lock_protocol.clone(),
            lock_table: options.lock_table.clone(),
            uuid: options.uuid,
        },
        length: options.blocks,
        sections: draft.sections,
        journals,
        stored: draft
            .stored
            .into_iter()
            .map(|(number, block)| (number, block.into()))
            .collect(),
    })
}

impl Layout {
    #[must_use]
    pub const fn superblock(&self) -> &Superblock {
        &self.superblock
    }

    /// Returns the resource group index.
    #[must_use]
    pub fn groups(&self) -> Vec<IndexEntry> {
        self.sections.iter().map(|section| section.entry).collect()
    }

    /// Returns the device's size in blocks, including any that belong to no resource group.
    #[must_use]
    pub const fn length(&self) -> u64 {
        self.length
    }

    /// Returns the number of journals.
    #[must_use]
    pub fn journals(&self) -> u32 {
        self.journals.len() as u32
    }

    /// Returns the size of each journal in MiB.
    #[must_use]
    pub fn journal_mib(&self) -> u32 {
        (self.journals[0].inode.size >> 20) as u32
    }

    /// Returns how many blocks [`Self::blocks`] generates.
    #[must_use]
    pub fn blocks_to_write(&self) -> u64 {
        let taken = |section: &Section| u64::from(section.entry.length + section.taken);
        self.superblock_at() + 1 + self.sections.iter().map(taken).sum::<u64>()
    }

    const fn superblock_at(&self) -> u64 {
        SUPERBLOCK_OFFSET >> self.superblock.geometry.block_shift()
    }

    /// Generates every block that must be written, with its address: zeros before the superblock, then the blocks in
    /// use, in ascending order. The superblock comes last, so that everything that it refers to is written before it.
    pub fn blocks(&self) -> impl Iterator<Item = (u64, Block)> {
        let geometry = self.superblock.geometry;
        let zeros = Block::from(alloc::vec![0; geometry.block_bytes()]);
        let first = (0..self.superblock_at()).map(move |number| (number, Block::clone(&zeros)));
        let used = self
            .sections
            .iter()
            .enumerate()
            .flat_map(move |(nth, section)| {
                let blocks = 0..section.entry.length + section.taken;
                blocks.map(move |offset| {
                    let number = section.entry.address + u64::from(offset);
                    (number, self.block(nth, offset))
                })
            });
        let mut superblock = alloc::vec![0; geometry.block_bytes()];
        self.superblock.encode(&mut superblock);
        first
            .chain(used)
            .chain([(self.superblock_at(), superblock.into())])
    }

    /// Builds the block at `offset` from the header of resource group `section`.
    fn block(&self, section: usize, offset: u32) -> Block {
        let geometry = self.superblock.geometry;
        let Section { entry, .. } = self.sections[section];
        let Some(data) = offset.checked_sub(entry.length) else {
            return self.sections[section].block(geometry, offset);
        };
        if let Some(journal) = self.journals.get(section)
            && data < journal.shape.blocks()
        {
            return journal.block(data);
        }
        let number = entry.data_start + u64::from(data);
        self.stored
            .get(&number)
            .map_or_else(|| self.quota_change(), Block::clone)
    }

    /// Builds an empty block of a quota change file. Outside the journals, these are the only allocated blocks that are
    /// not in `stored`.
    fn quota_change(&self) -> Block {
        let mut block = alloc::vec![0; self.superblock.geometry.block_bytes()];
        BlockHeader::encode(&mut block, BlockKind::QuotaChange);
        block.into()
    }

    /// Writes the volume to an image in memory.
    #[must_use]
    pub fn image(&self) -> Image {
        let mut image = Image::new(self.superblock.geometry, self.length);
        for (number, block) in self.blocks() {
            image.write(number, block);
        }
        image.index = Index::new(self.groups());
        image
    }
}
