//! Tests freeing the blocks of a removed gfs2 directory, which takes several transactions.

use fs_core::gfs2::{Progress, directory, limits, namespace};
use glockwork_testing::needs::has_gfs2_utils;

use super::names::{Kind, name};
use super::{BLOCK_SIZES, with_names};
use crate::volume::{Volume, dentry};

/// Fills a directory, empties it and removes it. Returns the volume and the directory's inode number.
fn removed(size: u32) -> (Volume, u64) {
    let rows = [(Kind::Plain, 4000), (Kind::SameHash, 200)];
    let names = || {
        rows.into_iter()
            .flat_map(|(kind, count)| (0..count).map(move |n| name(kind, n)))
    };
    let (mut volume, file, number) = with_names(size, names());
    names().for_each(|name| volume.unlink(file, number, &name));
    let dentry = dentry(volume.root(), b"directory", number);
    let gone = volume.run(|tx| namespace::remove_directory(tx, &dentry));
    assert_eq!(gone.expect("an empty directory").address, number);
    (volume, number)
}

#[test]
fn a_removed_directory_is_freed_step_by_step() {
    for size in BLOCK_SIZES {
        let (mut volume, number) = removed(size);
        let max = directory::blocks_per_insert_max(volume.superblock.geometry);
        let max = max + limits::TRANSACTION_BLOCKS_MAX;
        // The glock of one resource group at a time is enough.
        let fits = |volume: &Volume| assert!(volume.last_size <= max);
        let steps = volume.release_by_group(number, directory::release, fits);
        assert!(steps > 1, "it took only one step");
        let dinode = volume.inode(number);
        assert_eq!((dinode.blocks, dinode.size), (1, 0));
        volume.free_dinode(number);
        volume.check();
    }
}

/// `fsck.gfs2` can finish the work if the node crashes between two steps.
#[test]
fn fsck_repairs_a_half_freed_directory() {
    if !has_gfs2_utils() {
        return;
    }
    let (mut volume, number) = removed(1024);
    loop {
        let mut dinode = volume.inode(number);
        let step = volume.run(|tx| directory::release(tx, &mut dinode));
        volume.repaired_by_fsck().check();
        if step.expect("a step") == Progress::Done {
            break;
        }
    }
}
