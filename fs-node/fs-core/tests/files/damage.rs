//! Checks that every operation on a damaged gfs2 file terminates, at worst with an error.

use fs_core::gfs2::disk::{BlockHeader, BlockKind};
use fs_core::gfs2::{Block, Progress, file, inode};
use glockwork_testing::effort::cases;
use proptest::prelude::*;
use proptest::sample::{Index, select};

use super::BLOCK_SIZES;
use crate::volume::Volume;

/// Creates a sparse file with a tree of up to `height` levels. Returns the volume, the file, and the blocks to damage:
/// the file's blocks of pointers and the resource group headers.
fn sparse(size: u32, height: u32) -> (Volume, u64, Vec<u64>) {
    let mut volume = Volume::make(size);
    let number = volume.create_file("sparse", false);
    let per_block = u64::from(size);
    let last = volume.superblock.geometry.reach(height) - 1;
    for at in [0, 1, 40, last / 2, last].map(|block| block.min(i64::MAX as u64 / per_block - 1)) {
        let written = volume.run_on_inode(number, |tx, inode| {
            file::write(tx, inode, at * per_block, b"data")
        });
        written.expect("room");
    }
    let kind = BlockKind::Indirect as u32;
    let has_pointers = |&(_, block): &(u64, &Block)| {
        BlockHeader::decode(block).is_some_and(|header| header.kind == kind)
    };
    let blocks = volume.image.written().filter(has_pointers);
    // Skip the journal's indirect blocks, which come before the file.
    let blocks = blocks.map(|(at, _)| at).filter(|&at| at > number);
    let groups = volume.image.index.groups().iter();
    let groups = groups.map(|group| group.address);
    let blocks = [number].into_iter().chain(blocks).chain(groups).collect();
    (volume, number, blocks)
}

#[derive(Clone, Debug)]
enum Flaw {
    Byte(usize, u8),
    /// Redirects a pointer, counted from the end of the block, to another of the blocks to damage.
    Pointer(usize, Index),
}

fn flaws() -> impl Strategy<Value = Vec<(Index, Flaw)>> {
    let flaw = prop_oneof![
        (0..512_usize, prop_oneof![Just(0), any::<u8>()])
            .prop_map(|(at, byte)| Flaw::Byte(at, byte)),
        (1..30_usize, any::<Index>()).prop_map(|(at, to)| Flaw::Pointer(at, to)),
    ];
    proptest::collection::vec((any::<Index>(), flaw), 1..20)
}

proptest! {
    #![proptest_config(cases(100))]

    #[test]
    fn nothing_hangs_or_panics(
        size in select(&BLOCK_SIZES[..]),
        height in 1..=10_u32,
        flaws in flaws(),
        cut in 0..100_u64,
    ) {
        let (mut volume, number, blocks) = sparse(size, height);
        for (block, flaw) in flaws {
            let block = volume.image.edit(*block.get(&blocks));
            match flaw {
                Flaw::Byte(at, byte) => block[at] = byte,
                Flaw::Pointer(at, to) => {
                    let at = block.len() - at * 8;
                    block[at..at + 8].copy_from_slice(&to.get(&blocks).to_be_bytes());
                }
            }
        }
        let Ok(mut dinode) = inode(&volume.image, number) else {
            return Ok(());
        };
        // Any result is acceptable. The test only requires that each operation returns.
        let mut data = [0; 3000];
        for offset in [0, 20_000, dinode.size / 2, dinode.size.saturating_sub(1000)] {
            let _ = file::read(&volume.image, &dinode, offset, &mut data);
            let _ = file::seek_hole(&volume.image, &dinode, offset);
            let _ = file::seek_data(&volume.image, &dinode, offset);
            let _ = volume.run(|tx| file::write(tx, &mut dinode, offset, &data));
        }
        let blocks = cut..cut * 1000;
        let _ = volume.run(|tx| file::punch(tx, &mut dinode, blocks.clone()));
        let _ = volume.run(|tx| file::truncate(tx, &mut dinode, cut * 1000));
        let mut steps = 0;
        while let Ok(Progress::More) = volume.run(|tx| file::release(tx, &mut dinode)) {
            steps += 1;
            prop_assert!(steps < 1000, "freeing the file does not end");
        }
    }
}
