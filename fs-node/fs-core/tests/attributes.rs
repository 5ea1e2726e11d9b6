//! Tests gfs2's extended attributes on volumes in memory: their limits, freeing them with their inode, random
//! operations compared with a map, and operations on damaged blocks. `Volume::check` runs `fsck.gfs2`.
//!
//! Failing cases are saved in `proptest-regressions`. `GLOCKWORK_LONG=1` runs at least twenty times as many cases.

use std::collections::BTreeMap;

use fs_core::gfs2::attribute::{self, SetMode};
use fs_core::gfs2::disk::{AttributeClass, BlockHeader, BlockKind, DinodeFlags};
use fs_core::gfs2::limits::TRANSACTION_BLOCKS_MAX;
use fs_core::gfs2::namespace::{self, Content, New};
use fs_core::gfs2::{Error, Need, inode};
use glockwork_testing::effort::is_long;
use glockwork_testing::needs::has_gfs2_utils;
use proptest::prelude::*;
use proptest::test_runner::{Config, TestRunner};

use crate::volume::{FILE, Volume, dentry};

const USER: AttributeClass = AttributeClass::User;

impl Volume {
    /// Creates an inode in the root directory, and returns its number.
    fn create_in_root(&mut self, name: &[u8], content: Content<'_>) -> u64 {
        let created = self.create(self.root(), name, &New { content, ..FILE });
        created.inum.address
    }

    /// Sets an attribute while holding the glocks of the resource groups `held`.
    fn set(
        &mut self,
        held: &[usize],
        number: u64,
        name: &[u8],
        value: &[u8],
        mode: SetMode,
    ) -> Result<(), Error> {
        let mut inode = self.inode(number);
        let before = inode.clone();
        let set = self.run_holding(held, |tx| {
            attribute::set(tx, &mut inode, USER, name, value, mode)
        });
        let expected = if set.is_ok() { inode } else { before };
        assert_eq!(self.inode(number), expected, "the inode on the volume");
        set
    }
}

/// The kernel took a value of 28,160 bytes on blocks of 512 bytes, and refused 28,416 and 60,000.
#[test]
fn the_value_size_limit_matches_the_kernel() {
    for (size, mut volume) in Volume::of_each_size() {
        let file = volume.create_in_root(b"file", Content::Regular);
        let all = volume.groups();
        let mut set = |length| volume.set(&all, file, b"max", &vec![7; length], SetMode::Any);
        let largest = if size == 512 { 58 * 488 } else { 65_536 };
        assert_eq!(set(largest), Ok(()));
        assert_eq!(set(largest + 1), Err(Error::OutOfRange));
        if size == 512 {
            assert_eq!(set(28_160), Ok(()));
            assert_eq!(set(28_416), Err(Error::OutOfRange));
        }
        let long = volume.set(&all, file, &[b'n'; 256], b"", SetMode::Any);
        assert_eq!(long, Err(Error::OutOfRange));
        let none = volume.set(&all, file, b"", b"", SetMode::Any);
        assert_eq!(none, Err(Error::Invalid));
        volume.check();
    }
}

/// A block of 512 bytes has 61 pointers to blocks of attributes.
#[test]
fn attribute_blocks_are_limited_to_one_indirect_block() {
    let mut volume = Volume::make(512);
    let file = volume.create_in_root(b"file", Content::Regular);
    let all = volume.groups();
    for nth in 0..61_u8 {
        let set = volume.set(&all, file, &[nth + 1], &[nth; 400], SetMode::Create);
        assert_eq!(set, Ok(()), "{nth}");
    }
    let full = volume.set(&all, file, b"more", &[0; 400], SetMode::Create);
    assert_eq!(full, Err(Error::NoSpace));
    // The space that is left in an existing block can still be used.
    let small = volume.set(&all, file, b"small", b"x", SetMode::Create);
    assert_eq!(small, Ok(()));
    let dinode = volume.inode(file);
    assert_eq!(dinode.blocks, 1 + 1 + 61);
    volume.check();
}

/// The attributes of an immutable or append-only file cannot be set or removed.
#[test]
fn flags_forbid_changes() {
    let mut volume = Volume::make(4096);
    let file = volume.create_in_root(b"file", Content::Regular);
    let all = volume.groups();
    assert_eq!(volume.set(&all, file, b"a", b"1", SetMode::Any), Ok(()));
    for flag in [DinodeFlags::IMMUTABLE, DinodeFlags::APPEND_ONLY] {
        let mut dinode = volume.inode(file);
        dinode.flags = flag;
        let flagged = volume.run(|tx| tx.put_inode(&dinode));
        flagged.expect("the inode");
        let set = volume.set(&all, file, b"a", b"2", SetMode::Any);
        assert_eq!(set, Err(Error::NotPermitted));
        let removed = volume.run(|tx| attribute::remove(tx, &mut dinode, USER, b"a"));
        assert_eq!(removed, Err(Error::NotPermitted));
    }
}

/// A call that lacks a resource group's glock changes nothing, and succeeds once it has the glock.
#[test]
fn a_set_that_needs_a_resource_group_asks_for_it() {
    let mut volume = Volume::make(4096);
    let file = volume.create_in_root(b"file", Content::Regular);
    // The journal fills the first group.
    let last = volume.groups().len() - 1;
    let value = vec![1; 10_000];
    let asked = volume.set(&[], file, b"a", &value, SetMode::Any);
    assert!(matches!(asked, Err(Error::Needs(Need::Space { .. }))));
    assert_eq!(
        volume.set(&[last], file, b"a", &value, SetMode::Any),
        Ok(())
    );
    let asked = volume.set(&[], file, b"a", b"short", SetMode::Any);
    assert_eq!(asked, Err(Error::Needs(Need::Group(last))));
    volume.check();
}

/// Creates a file with `count` attributes of `length` bytes, spread over the resource groups, and unlinks it. Returns
/// the volume and the file's inode number.
fn unlinked_file(block_bytes: u32, count: usize, length: usize) -> (Volume, u64) {
    let mut volume = Volume::make(block_bytes);
    let file = volume.create_in_root(b"file", Content::Regular);
    let groups = volume.groups();
    for nth in 0..count {
        let mut held = groups.clone();
        held.rotate_left(nth % groups.len());
        let (name, value) = (format!("name{nth}"), vec![nth as u8; length]);
        let set = volume.set(&held, file, name.as_bytes(), &value, SetMode::Any);
        set.expect("the attribute fits");
    }
    let dentry = dentry(volume.root(), b"file", file);
    let gone = volume.run(|tx| namespace::unlink(tx, &dentry));
    gone.expect("the name exists").expect("the last name");
    (volume, file)
}

#[test]
fn a_removed_inode_leaves_nothing_behind() {
    for (size, count, length) in [(512, 61, 27_000), (1024, 100, 20_000), (4096, 80, 5000)] {
        let (mut volume, number) = unlinked_file(size, count, length);
        volume.release_by_group(number, attribute::release, |_| {});
        let dinode = volume.inode(number);
        assert_eq!((dinode.blocks, dinode.attributes), (1, 0));
        volume.free_dinode(number);
        volume.check();
    }
}

/// The work does not fit into one transaction.
#[test]
fn many_attribute_blocks_are_freed_in_several_steps() {
    let (mut volume, number) = unlinked_file(2048, 540, 65_000);
    let steps = volume.release_by_group(number, attribute::release, |volume| {
        assert!(volume.last_size <= TRANSACTION_BLOCKS_MAX + 8);
    });
    assert!(steps > 1, "it took only one step");
    volume.free_dinode(number);
    volume.check();
}

/// `fsck.gfs2` can finish the work if the node crashes between two steps.
#[test]
fn fsck_repairs_half_freed_attributes() {
    if !has_gfs2_utils() {
        return;
    }
    for size in [512, 4096] {
        let (mut volume, number) = unlinked_file(size, 6, 9000);
        volume.release_by_group(number, attribute::release, |volume| {
            volume.repaired_by_fsck().check()
        });
    }
}

/// An operation on one of the inodes.
#[derive(Clone, Debug)]
enum Step {
    Set(usize, Name, usize, SetMode),
    Remove(usize, Name),
}

/// A class and a name. The names have various lengths, and are few enough to recur.
type Name = (AttributeClass, Vec<u8>);

/// An inode's expected attributes.
type Model = BTreeMap<Name, Vec<u8>>;

fn names() -> impl Strategy<Value = Name> {
    let class = prop::sample::select(AttributeClass::ALL.to_vec());
    let length = prop::sample::select(vec![1_usize, 2, 3, 8, 9, 60, 255]);
    let letter = prop::sample::select(b"ab".to_vec());
    (class, length, letter).prop_map(|(class, length, letter)| (class, vec![letter; length]))
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let length = prop_oneof![
        4 => 0..200_usize,
        3 => 200..5000_usize,
        1 => 5000..66_000_usize,
        1 => Just(65_536_usize),
    ];
    let mode = prop_oneof![
        6 => Just(SetMode::Any),
        1 => Just(SetMode::Create),
        1 => Just(SetMode::Replace),
    ];
    let set = (0..3_usize, names(), length, mode)
        .prop_map(|(inode, name, length, mode)| Step::Set(inode, name, length, mode));
    let remove = (0..3_usize, names()).prop_map(|(inode, name)| Step::Remove(inode, name));
    prop::collection::vec(prop_oneof![3 => set, 1 => remove], 1..80)
}

/// Returns whether the attribute is valid: the value, or a pointer to each of its blocks, must fit beside the name.
fn is_valid(block_bytes: usize, name: &[u8], value: &[u8]) -> bool {
    let room = block_bytes - 24;
    let fits = |bytes: usize| 16 + name.len() + bytes <= room;
    value.len() <= 65_536 && (fits(value.len()) || fits(value.len().div_ceil(room) * 8))
}

fn expected(
    model: &mut Model,
    block_bytes: usize,
    name: &Name,
    value: &[u8],
    mode: SetMode,
) -> Result<(), Error> {
    if !is_valid(block_bytes, &name.1, value) {
        return Err(Error::OutOfRange);
    }
    match (mode, model.contains_key(name)) {
        (SetMode::Create, true) => return Err(Error::Exists),
        (SetMode::Replace, false) => return Err(Error::NoAttribute),
        _ => {}
    }
    model.insert(name.clone(), value.to_vec());
    Ok(())
}

fn run(mut volume: Volume, block_bytes: usize, steps: Vec<Step>) {
    let inodes = [
        volume.create_in_root(b"file", Content::Regular),
        volume.create_in_root(b"directory", Content::Directory),
        volume.create_in_root(b"link", Content::Link(b"file")),
    ];
    let mut models = [Model::new(), Model::new(), Model::new()];
    for (nth, step) in steps.into_iter().enumerate() {
        let (Step::Set(which, ..) | Step::Remove(which, _)) = step;
        let number = inodes[which];
        let model = &mut models[which];
        let mut dinode = volume.inode(number);
        let (done, expected) = match step {
            Step::Set(_, name, length, mode) => {
                let value: Vec<u8> = (0..length).map(|at| (at + nth) as u8).collect();
                let expected = expected(model, block_bytes, &name, &value, mode);
                let (class, name) = name;
                let done =
                    volume.run(|tx| attribute::set(tx, &mut dinode, class, &name, &value, mode));
                (done, expected)
            }
            Step::Remove(_, name) => {
                let expected = model.remove(&name).map(drop).ok_or(Error::NoAttribute);
                let (class, name) = name;
                let done = volume.run(|tx| attribute::remove(tx, &mut dinode, class, &name));
                (done, expected)
            }
        };
        assert_eq!(done, expected, "step {nth}");
        assert_eq!(inode(&volume.image, number), Ok(dinode));
    }
    for (number, model) in inodes.into_iter().zip(models) {
        let dinode = volume.inode(number);
        let all = attribute::list(&volume.image, &dinode).expect("a list");
        assert_eq!(all.len(), model.len());
        for ((class, name), value) in model {
            let got = attribute::get(&volume.image, &dinode, class, &name);
            assert_eq!(got, Ok(value));
            let full = [class.prefix().as_bytes(), &name].concat();
            assert!(all.iter().any(|attribute| attribute.full_name() == full));
        }
    }
    volume.check();
}

fn runner(cases: u32) -> TestRunner {
    TestRunner::new(Config {
        source_file: Some(file!()),
        ..Config::with_cases(cases)
    })
}

#[test]
fn random_attribute_operations_match_a_map() {
    for (size, volume) in Volume::of_each_size() {
        let cases = if is_long() { 100 } else { 5 };
        let ran = runner(cases).run(&steps(), |steps| {
            run(volume.clone(), size as usize, steps);
            Ok(())
        });
        ran.unwrap_or_else(|error| panic!("blocks of {size} bytes: {error}"));
    }
}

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

/// The operations may fail or return anything.
#[test]
fn damaged_attribute_blocks_cause_no_panic() {
    for (size, mut volume) in Volume::of_each_size() {
        let (file, blocks) = file_with_attributes(&mut volume);
        assert!(volume.inode(file).flags.contains(DinodeFlags::EA_INDIRECT) || size == 4096);
        // Mostly near the beginning of a block, where its first records are.
        let place = prop_oneof![4 => 0..120_usize, 1 => 0..size as usize];
        let flips = prop::collection::vec((any::<prop::sample::Index>(), place, any::<u8>()), 1..6);
        let cases = if is_long() { 20_000 } else { 100 };
        let ran = runner(cases).run(&flips, |flips| {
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
