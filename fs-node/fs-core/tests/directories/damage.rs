//! Checks that every operation on a damaged gfs2 directory terminates, at worst with an error.

use fs_core::gfs2::disk::{BlockHeader, BlockKind};
use fs_core::gfs2::{Progress, directory, inode};
use glockwork_testing::effort::cases;
use proptest::prelude::*;

use super::names::{KINDS, name};
use super::{BLOCK_SIZES, with_names};
use crate::volume::Volume;

/// Creates a directory with `count` names. Returns the volume, the directory and all its blocks.
fn filled_directory(size: u32, count: u32) -> (Volume, u64, Vec<u64>) {
    let names = (0..count).map(|nth| name(KINDS[nth as usize % KINDS.len()], nth));
    let (volume, _, number) = with_names(size, names);
    let kinds = [BlockKind::Leaf, BlockKind::Journaled, BlockKind::Indirect];
    let kinds = kinds.map(|kind| kind as u32);
    let is_ours = |&(at, block): &(u64, &fs_core::gfs2::Block)| {
        at > number && BlockHeader::decode(block).is_some_and(|head| kinds.contains(&head.kind))
    };
    let blocks = volume.image.written().filter(is_ours).map(|(at, _)| at);
    let blocks = [number].into_iter().chain(blocks).collect();
    (volume, number, blocks)
}

proptest! {
    #![proptest_config(cases(100))]

    #[test]
    fn nothing_hangs_or_panics(
        size in proptest::sample::select(&BLOCK_SIZES[..]),
        count in prop_oneof![Just(5_u32), Just(60), Just(250)],
        flaws in proptest::collection::vec((any::<prop::sample::Index>(), 0..400_usize, any::<u8>()), 1..12),
    ) {
        let (mut volume, number, blocks) = filled_directory(size, count);
        for (block, at, byte) in flaws {
            volume.image.edit(*block.get(&blocks))[at] = byte;
        }
        let Ok(mut dinode) = inode(&volume.image, number) else {
            return Ok(());
        };
        // Any result is acceptable. The test only requires that each operation returns.
        let _ = directory::list(&volume.image, &dinode);
        for nth in 0..60 {
            let kind = KINDS[nth as usize % KINDS.len()];
            let file = dinode.clone();
            let _ = volume.run(|tx| directory::insert(tx, &mut dinode, &name(kind, 200 + nth), &file));
            let _ = volume.run(|tx| directory::remove(tx, &mut dinode, &name(kind, nth)));
        }
        let mut steps = 0;
        while let Ok(Progress::More) = volume.run(|tx| directory::release(tx, &mut dinode)) {
            steps += 1;
            prop_assert!(steps < 1000, "freeing the directory does not end");
        }
    }
}
