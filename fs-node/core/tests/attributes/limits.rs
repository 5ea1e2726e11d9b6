//! Tests the size limits of gfs2's extended attributes, and the preconditions for changing them.

use fs_core::gfs2::attribute::{self, SetMode};
use fs_core::gfs2::disk::{AttributeClass, DinodeFlags};
use fs_core::gfs2::namespace::Content;
use fs_core::gfs2::{Error, Need};

use crate::volume::Volume;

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
        let class = AttributeClass::User;
        let removed = volume.run(|tx| attribute::remove(tx, &mut dinode, class, b"a"));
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
