//! The block allocator and file writer of `mkfs`, which lays out a new gfs2 volume in memory. It allocates the lowest
//! free block first. A `Section` is a resource group: a region of the volume with its own allocation bitmap.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::options::FormatError;
use super::section::Section;
use crate::gfs2::disk::fields::{put_u64, u64_at};
use crate::gfs2::disk::{
    BlockHeader, BlockKind, Dinode, DinodeFlags, FileType, Geometry, Inum, StatfsChange, Time,
};

/// A partly laid out volume, in memory.
pub(super) struct Draft {
    pub(super) geometry: Geometry,
    pub(super) now: Time,
    pub(super) sections: Vec<Section>,
    /// No section before this one has a free block.
    first: usize,
    /// The blocks written so far, by address.
    pub(super) stored: BTreeMap<u64, Vec<u8>>,
    /// The number of inodes created so far.
    inodes: u64,
}

impl Draft {
    pub(super) const fn new(geometry: Geometry, now: Time, sections: Vec<Section>) -> Self {
        Self {
            geometry,
            now,
            sections,
            first: 0,
            stored: BTreeMap::new(),
            inodes: 0,
        }
    }

    /// Returns the next inode's formal number: gfs2's serial number, which is independent of the inode's address.
    pub(super) const fn next_formal(&self) -> u64 {
        self.inodes + 1
    }

    /// Returns the volume's current `statfs` counts.
    pub(super) fn numbers(&self) -> StatfsChange {
        let sum = |number: fn(&Section) -> u32| -> i64 {
            self.sections
                .iter()
                .map(|section| i64::from(number(section)))
                .sum()
        };
        StatfsChange {
            total: sum(|section| section.entry.data_blocks),
            free: sum(Section::free),
            dinodes: sum(|section| section.dinodes.len() as u32),
        }
    }

    /// Allocates the lowest free block.
    fn take(&mut self) -> Result<u64, FormatError> {
        while self
            .sections
            .get(self.first)
            .ok_or(FormatError::Full)?
            .free()
            == 0
        {
            self.first += 1;
        }
        let section = &mut self.sections[self.first];
        let number = section.entry.data_start + u64::from(section.taken);
        section.taken += 1;
        Ok(number)
    }

    /// Builds a system dinode for block `address`, with the next formal number. Does not allocate or write the block.
    pub(super) fn inode(&mut self, address: u64, kind: FileType, permissions: u32) -> Dinode {
        let inum = Inum {
            formal: self.next_formal(),
            address,
        };
        self.inodes += 1;
        Dinode {
            inum,
            mode: kind.mode() | permissions,
            uid: 0,
            gid: 0,
            links: 1,
            size: 0,
            blocks: 1,
            accessed: self.now,
            modified: self.now,
            changed: self.now,
            device: (0, 0),
            goal_metadata: address,
            goal_data: address,
            generation: 0,
            flags: DinodeFlags::SYSTEM,
            payload: 0,
            height: 0,
            depth: 0,
            entries: 0,
            attributes: 0,
        }
    }

    /// Allocates a zeroed block and builds a dinode for it. The caller writes the dinode with `put`.
    pub(super) fn create(
        &mut self,
        kind: FileType,
        permissions: u32,
    ) -> Result<Dinode, FormatError> {
        let address = self.take()?;
        let section = &mut self.sections[self.first];
        section.dinodes.push(section.taken - 1);
        self.stored.insert(address, self.zeros());
        Ok(self.inode(address, kind, permissions))
    }

    fn zeros(&self) -> Vec<u8> {
        alloc::vec![0; self.geometry.block_bytes()]
    }

    /// Returns block `number` for modification. Panics if it was never written.
    pub(super) fn edit(&mut self, number: u64) -> &mut [u8] {
        self.stored
            .get_mut(&number)
            .expect("a block that was written")
    }

    /// Writes a dinode to the start of its block, and leaves the pointers or stuffed data after it unchanged.
    pub(super) fn put(&mut self, inode: &Dinode) {
        inode.encode(self.edit(inode.inum.address));
    }

    /// Allocates a block and adds it to the block count of `inode`.
    pub(super) fn allocate(&mut self, inode: &mut Dinode) -> Result<u64, FormatError> {
        let number = self.take()?;
        inode.goal_metadata = number;
        inode.blocks += 1;
        Ok(number)
    }

    /// Allocates a block for `inode`, and writes a metadata header of this `kind` to it.
    pub(super) fn metadata(
        &mut self,
        inode: &mut Dinode,
        kind: BlockKind,
    ) -> Result<u64, FormatError> {
        let number = self.allocate(inode)?;
        let mut block = self.zeros();
        BlockHeader::encode(&mut block, kind);
        self.stored.insert(number, block);
        Ok(number)
    }

    /// Allocates the inode's next data block, whose index is `nth`, and any missing indirect blocks. Returns the data
    /// block's address, and does not write it.
    pub(super) fn append(&mut self, inode: &mut Dinode, nth: u64) -> Result<u64, FormatError> {
        while nth >= self.geometry.reach(inode.height.into()) {
            self.grow(inode, nth > 0)?;
        }
        let per_block = self.geometry.indirect_pointers() as u64;
        let (mut number, mut start, mut rest) = (inode.inum.address, Dinode::BYTES, nth);
        for level in (1..u32::from(inode.height)).rev() {
            let span = per_block.pow(level);
            let at = start + (rest / span) as usize * 8;
            rest %= span;
            let mut next = u64_at(self.edit(number), at);
            if next == 0 {
                next = self.metadata(inode, BlockKind::Indirect)?;
                put_u64(self.edit(number), at, next);
            }
            (number, start) = (next, BlockHeader::BYTES);
        }
        let data = self.allocate(inode)?;
        put_u64(self.edit(number), start + rest as usize * 8, data);
        Ok(data)
    }

    /// Increases the tree's height by one. Moves the dinode's pointers, if it has any, into a new indirect block.
    fn grow(&mut self, inode: &mut Dinode, has_pointers: bool) -> Result<(), FormatError> {
        if has_pointers {
            let new = self.metadata(inode, BlockKind::Indirect)?;
            let own = self.edit(inode.inum.address);
            let pointers = own[Dinode::BYTES..].to_vec();
            own[Dinode::BYTES..].fill(0);
            put_u64(own, Dinode::BYTES, new);
            self.edit(new)[BlockHeader::BYTES..][..pointers.len()].copy_from_slice(&pointers);
        }
        inode.height += 1;
        Ok(())
    }

    /// Writes all data of an inode, stuffed if it fits, and sets its size. A directory's data is its hash table.
    pub(super) fn write(&mut self, inode: &mut Dinode, data: &[u8]) -> Result<(), FormatError> {
        inode.size = data.len() as u64;
        if data.len() <= self.geometry.stuffed_bytes() {
            self.edit(inode.inum.address)[Dinode::BYTES..][..data.len()].copy_from_slice(data);
            return Ok(());
        }
        let is_table = inode.is_directory();
        let parts = data.chunks(self.geometry.data_bytes(is_table));
        for (nth, part) in parts.enumerate() {
            let number = self.append(inode, nth as u64)?;
            let mut block = self.zeros();
            let mut start = 0;
            if is_table {
                BlockHeader::encode(&mut block, BlockKind::Journaled);
                start = BlockHeader::BYTES;
            }
            block[start..start + part.len()].copy_from_slice(part);
            self.stored.insert(number, block);
        }
        Ok(())
    }
}
