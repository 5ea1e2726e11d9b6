//! A model of a gfs2 file's expected data, as a map of its blocks. Tests compare it with the file on the volume.

use std::collections::BTreeMap;
use std::ops::Range;

use fs_core::gfs2::disk::{Dinode, Geometry};
use fs_core::gfs2::{Blocks, Image, file};
use glock_core::GlockName;

/// A file, block by block.
#[derive(Clone, Debug)]
pub(crate) struct Model {
    geometry: Geometry,
    pub(crate) size: u64,
    /// The data blocks by index, without holes. The data of a stuffed file (one stored in its inode) is block 0.
    blocks: BTreeMap<u64, Vec<u8>>,
    is_stuffed: bool,
}

impl Model {
    pub(crate) fn new(geometry: Geometry) -> Self {
        Self {
            geometry,
            size: 0,
            blocks: BTreeMap::new(),
            is_stuffed: true,
        }
    }

    fn bytes(&self) -> u64 {
        self.geometry.block_bytes() as u64
    }

    fn unstuff(&mut self) {
        if self.is_stuffed {
            self.is_stuffed = false;
            match self.size {
                0 => self.blocks.clear(),
                _ => drop(self.block(0)),
            }
        }
    }

    fn block(&mut self, at: u64) -> &mut Vec<u8> {
        let bytes = self.geometry.block_bytes();
        self.blocks.entry(at).or_insert_with(|| vec![0; bytes])
    }

    pub(crate) fn write(&mut self, offset: u64, bytes: &[u8]) {
        let end = offset + bytes.len() as u64;
        if end > self.geometry.stuffed_bytes() as u64 {
            self.unstuff();
        }
        let per_block = self.bytes();
        for (at, &byte) in (offset..).zip(bytes) {
            self.block(at / per_block)[(at % per_block) as usize] = byte;
        }
        self.size = self.size.max(end);
    }

    pub(crate) fn allocate(&mut self, blocks: Range<u64>) {
        self.unstuff();
        for at in blocks {
            self.block(at);
        }
    }

    pub(crate) fn truncate(&mut self, size: u64) {
        let per_block = self.bytes();
        if size < self.size {
            drop(self.blocks.split_off(&size.div_ceil(per_block)));
            if let Some(last) = self.blocks.get_mut(&(size / per_block)) {
                last[(size % per_block) as usize..].fill(0);
            }
            self.is_stuffed |= size == 0;
        } else if size > self.geometry.stuffed_bytes() as u64 {
            self.unstuff();
        }
        self.size = size;
    }

    pub(crate) fn punch(&mut self, blocks: Range<u64>) {
        let gone: Vec<u64> = self.blocks.range(blocks).map(|(&at, _)| at).collect();
        for at in gone {
            self.blocks.remove(&at);
        }
    }

    /// Compares the model with the file on the volume.
    pub(crate) fn check(&self, image: &Image, inode: &Dinode) {
        self.check_among(image, inode, &[self]);
        self.check_reads(image, inode);
    }

    /// Compares the model with the file on the volume, but lets each 512-byte sector match any of the models in `all`.
    pub(crate) fn check_among(&self, image: &Image, inode: &Dinode, all: &[&Self]) {
        assert_eq!(inode.size, self.size);
        assert_eq!(inode.is_stuffed(), self.is_stuffed, "{} bytes", self.size);
        if self.is_stuffed {
            let data = file::read_all(image, inode, 4096).expect("its data");
            let zeros = vec![0; data.len()];
            let expected = self.blocks.get(&0).unwrap_or(&zeros);
            assert_eq!(data, expected[..data.len()]);
            return;
        }
        let mut found = Vec::new();
        let mut next = 0;
        let last = self.blocks.last_key_value().map_or(0, |(&last, _)| last);
        for extent in file::extents(image, inode, 0..last.saturating_add(1_000_000)) {
            let extent = extent.expect("a sound tree");
            assert_eq!(extent.blocks.start, next, "a gap");
            next = extent.blocks.end;
            if let Some(address) = extent.address {
                found.extend(extent.blocks.zip(address..));
            }
        }
        let mapped = found.iter().map(|(at, _)| at);
        assert!(mapped.eq(self.blocks.keys()), "wrong blocks are mapped");
        let glock = GlockName::inode(inode.inum.address);
        for (at, number) in found {
            let data = image.read(number, glock).expect("a block");
            for (sector, data) in data.chunks(512).enumerate() {
                let matches_model = |model: &&Self| {
                    let block = model.blocks.get(&at);
                    block.is_some_and(|block| block[sector * 512..][..512] == *data)
                };
                assert!(all.iter().any(matches_model), "wrong data in block {at}");
            }
        }
    }

    /// Checks reads across some block boundaries, and seeks for data and holes from there.
    fn check_reads(&self, image: &Image, inode: &Dinode) {
        let per_block = self.bytes();
        let has = |at: u64| self.blocks.contains_key(&(at / per_block));
        for &block in self.blocks.keys().step_by(7) {
            let from = (block * per_block).saturating_sub(3);
            let mut data = vec![0xff; self.geometry.block_bytes() + 6];
            let read = file::read(image, inode, from, &mut data).expect("its data");
            assert_eq!(
                read as u64,
                self.size.saturating_sub(from).min(data.len() as u64)
            );
            for (at, &byte) in (from..).zip(&data[..read]) {
                let expected = self.blocks.get(&(at / per_block));
                assert_eq!(
                    byte,
                    expected.map_or(0, |data| data[(at % per_block) as usize])
                );
            }
            let is_inside = from < self.size;
            let found = file::seek_data(image, inode, from).expect("a sound tree");
            let first = self.blocks.range(from / per_block..).next();
            let first = first.map(|(&first, _)| from.max(first * per_block));
            assert_eq!(found, first.filter(|&first| first < self.size));
            let found = file::seek_hole(image, inode, from).expect("a sound tree");
            let mut hole = from;
            while hole < self.size && has(hole) {
                hole = (hole / per_block + 1) * per_block;
            }
            assert_eq!(found, is_inside.then_some(hole.min(self.size)));
        }
    }
}
