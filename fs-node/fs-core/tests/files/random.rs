//! Runs random writes, allocations, truncations and hole punches on several gfs2 files, compares each file with an
//! in-memory model, and then checks the volume with `fsck.gfs2`.

use fs_core::gfs2::disk::Geometry;
use fs_core::gfs2::file;
use glockwork_testing::effort::cases;
use proptest::prelude::*;
use proptest::sample::select;

use super::BLOCK_SIZES;
use super::model::Model;
use crate::volume::Volume;

/// An offset in a file.
#[derive(Clone, Copy, Debug)]
enum Offset {
    /// Near the file's start: a block index, and an offset into that block in thousandths.
    Near(u64, u64),
    /// Near the last block that a tree of this height can address, shifted by a number of blocks.
    Edge(u32, i64),
}

impl Offset {
    fn byte(self, geometry: Geometry) -> u64 {
        let per_block = geometry.block_bytes() as u64;
        match self {
            Self::Near(block, part) => block * per_block + part * per_block / 1000,
            Self::Edge(height, blocks) => {
                // Stay far enough below the maximum file size that every step fits.
                let last = (i64::MAX as u64 / per_block - 400).min(geometry.reach(height));
                last.saturating_add_signed(blocks).saturating_sub(20) * per_block
            }
        }
    }
}

#[derive(Clone, Debug)]
enum Step {
    Write(Offset, usize),
    Allocate(Offset, u64),
    Truncate(Offset),
    Punch(Offset, u64),
}

fn offsets() -> impl Strategy<Value = Offset> {
    prop_oneof![
        4 => (0..4_u64, 0..1000_u64).prop_map(|(block, part)| Offset::Near(block, part)),
        4 => (0..200_u64, 0..1000_u64).prop_map(|(block, part)| Offset::Near(block, part)),
        2 => (1..=10_u32, 0..40_i64).prop_map(|(height, blocks)| Offset::Edge(height, blocks - 20)),
    ]
}

fn steps() -> impl Strategy<Value = Vec<(usize, Step)>> {
    let step = prop_oneof![
        4 => (offsets(), 1..20_000_usize).prop_map(|(at, length)| Step::Write(at, length)),
        1 => (offsets(), 1..300_usize).prop_map(|(at, length)| Step::Write(at, length)),
        2 => (offsets(), 0..300_u64).prop_map(|(at, count)| Step::Allocate(at, count)),
        2 => offsets().prop_map(Step::Truncate),
        2 => (offsets(), 0..100_u64).prop_map(|(at, count)| Step::Punch(at, count)),
    ];
    proptest::collection::vec((0..3_usize, step), 1..60)
}

/// A volume, and the inode number and model of each of its files.
struct Harness {
    volume: Volume,
    files: Vec<(u64, Model)>,
    seed: u8,
}

impl Harness {
    fn run(&mut self, which: usize, step: &Step) {
        let geometry = self.volume.superblock.geometry;
        let per_block = geometry.block_bytes() as u64;
        let (number, model) = &mut self.files[which];
        let number = *number;
        self.seed = self.seed.wrapping_add(1);
        match *step {
            Step::Write(at, length) => {
                let offset = at.byte(geometry);
                let seed = self.seed;
                let bytes = (0..length).map(|at| (at as u8).wrapping_mul(seed) | 1);
                let bytes: Vec<u8> = bytes.collect();
                let mut done = 0;
                while done < bytes.len() {
                    let (offset, rest) = (offset + done as u64, &bytes[done..]);
                    let written = self
                        .volume
                        .run_on_inode(number, |tx, inode| file::write(tx, inode, offset, rest));
                    done += written.expect("room");
                }
                model.write(offset, &bytes);
            }
            Step::Allocate(at, count) => {
                let first = at.byte(geometry) / per_block;
                let blocks = first..first + count;
                let mut at = first;
                while at < blocks.end {
                    let rest = at..blocks.end;
                    let allocated = self
                        .volume
                        .run_on_inode(number, |tx, inode| file::allocate(tx, inode, rest.clone()));
                    let allocated = allocated.expect("room");
                    assert!(allocated.end > at, "the allocation made no progress");
                    at = allocated.end;
                    for extent in &allocated.new {
                        let address = extent.address.expect("a place");
                        for number in address..address + extent.length() {
                            self.volume.image.edit(number).fill(0);
                        }
                    }
                }
                if count > 0 {
                    model.allocate(blocks);
                }
            }
            Step::Truncate(at) => {
                self.volume.truncate(number, at.byte(geometry));
                model.truncate(at.byte(geometry));
            }
            Step::Punch(at, count) => {
                let first = at.byte(geometry) / per_block;
                let blocks = first..first + count;
                self.volume.punch(number, &blocks);
                model.punch(blocks);
            }
        }
    }

    fn check(&self, which: usize) {
        let (number, model) = &self.files[which];
        model.check(&self.volume.image, &self.volume.inode(*number));
    }
}

proptest! {
    #![proptest_config(cases(16))]

    #[test]
    fn random_file_operations_match_the_model(
        size in select(&BLOCK_SIZES[..]),
        steps in steps(),
    ) {
        let mut volume = Volume::make(size);
        let free = volume.free();
        let geometry = volume.superblock.geometry;
        let files = [("plain", false), ("journaled", true), ("other", false)];
        let files = files.map(|(name, journaled)| (volume.create_file(name, journaled), Model::new(geometry)));
        let mut harness = Harness { volume, files: files.into(), seed: 0 };
        for (which, step) in &steps {
            harness.run(*which, step);
            harness.check(*which);
        }
        (0..3).for_each(|which| harness.check(which));
        harness.volume.check();
        for (number, _) in &harness.files {
            harness.volume.release(*number);
        }
        harness.volume.check();
        prop_assert_eq!(harness.volume.free(), free - 3);
    }
}
