//! Checks that operations on damaged gfs2 extended-attribute blocks never panic. They may fail or return anything.

use fs_core::gfs2::attribute::{self, SetMode};
use fs_core::gfs2::disk::{AttributeClass, BlockHeader, BlockKind, DinodeFlags};
use fs_core::gfs2::namespace::Content;
use glockwork_testing::effort::is_long;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

use crate::volume::Volume;

const USER: AttributeClass = AttributeClass::User;

/// Creates a file with short and long values in several blocks. Returns the file and its attribute blocks.
fn file_with_attributes(volume: &mut Volume) -> (u64, Vec<u64>) {
    let file = volume.create_in_root(b"file", Content::Regular);
    let all = volume.groups();
    for nth in 0..20_u8 {
        let length = if nth % 5 == 0 { 5000 } else { 250 };
        let set = volume.set(&all, file, &[b'a' + nth], &vec![nth; length], SetMode::Any);
        assert_eq!(set, Ok(()));
    }
    let kinds = [
        BlockKind::Attributes,
        BlockKind::Indirect,
        BlockKind::AttributeData,
    ];
    let is_ours = |block: &[u8]| {
        let kind = BlockHeader::decode(block).and_then(|header| BlockKind::of_number(header.kind));
        kind.is_some_and(|kind| kinds.contains(&kind))
    };
    let dinode = volume.inode(file);
    let near = dinode.attributes.saturating_sub(100)..dinode.attributes + 200;
    let blocks = volume.image.written();
    let blocks = blocks.filter(|(number, block)| near.contains(number) && is_ours(block));
    (file, blocks.map(|(number, _)| number).collect())
}

/// Runs every attribute operation, and ignores the results.
fn run_all_operations(mut volume: Volume, file: u64) {
    let dinode = volume.inode(file);
    if let Ok(all) = attribute::list(&volume.image, &dinode) {
        for attribute in &all {
            let _ = attribute::value(&volume.image, &dinode, attribute);
        }
    }
    for nth in 0..20_u8 {
        let name = [b'a' + nth];
        let mut dinode = volume.inode(file);
        let length = usize::from(nth) * 100;
        let _ = volume
            .run(|tx| attribute::set(tx, &mut dinode, USER, &name, &vec![0; length], SetMode::Any));
        let mut dinode = volume.inode(file);
        let _ = volume.run(|tx| attribute::remove(tx, &mut dinode, USER, &[b'z' - nth]));
    }
    let mut dinode = volume.inode(file);
    let _ = volume.run(|tx| attribute::release(tx, &mut dinode));
}

#[test]
fn damaged_attribute_blocks_cause_no_panic() {
    for (size, mut volume) in Volume::of_each_size() {
        let (file, blocks) = file_with_attributes(&mut volume);
        assert!(volume.inode(file).flags.contains(DinodeFlags::EA_INDIRECT) || size == 4096);
        // Mostly near the beginning of a block, where its first records are.
        let place = prop_oneof![4 => 0..120_usize, 1 => 0..size as usize];
        let flips = prop::collection::vec((any::<prop::sample::Index>(), place, any::<u8>()), 1..6);
        let config = Config {
            source_file: Some(file!()),
            ..Config::with_cases(if is_long() { 20_000 } else { 100 })
        };
        let ran = TestRunner::new(config).run(&flips, |flips| {
            let mut volume = volume.clone();
            for (block, at, value) in flips {
                volume.image.edit(*block.get(&blocks))[at] = value;
            }
            run_all_operations(volume, file);
            Ok(())
        });
        ran.unwrap_or_else(|error| panic!("blocks of {size} bytes: {error}"));
    }
}
