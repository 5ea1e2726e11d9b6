//! Tests freeing the extended-attribute blocks of an unlinked gfs2 inode.

use fs_core::gfs2::attribute::{self, SetMode};
use fs_core::gfs2::limits::TRANSACTION_BLOCKS_MAX;
use fs_core::gfs2::namespace::{self, Content, Dentry};
use glockwork_testing::needs::has_gfs2_utils;

use crate::volume::Volume;

/// Creates a file with `count` attributes of `length` bytes, spread over the resource groups, and unlinks it. Returns
/// the volume and the file's inode number.
fn removed(block_bytes: u32, count: usize, length: usize) -> (Volume, u64) {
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
    let dentry = Dentry {
        directory: volume.root(),
        name: b"file",
        inode: Some(file),
    };
    let gone = volume.run(|tx| namespace::unlink(tx, &dentry));
    gone.expect("the name exists").expect("the last name");
    (volume, file)
}

#[test]
fn a_removed_inode_leaves_nothing_behind() {
    for (size, count, length) in [(512, 61, 27_000), (1024, 100, 20_000), (4096, 80, 5000)] {
        let (mut volume, number) = removed(size, count, length);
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
    let (mut volume, number) = removed(2048, 540, 65_000);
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
        let (mut volume, number) = removed(size, 6, 9000);
        volume.release_by_group(number, attribute::release, |volume| volume.mended().check());
    }
}
