//! Directories that are removed and freed.

use fs_core::gfs2::namespace::{self, Dentry};
use fs_core::gfs2::{Error, Need, Progress, directory, inode, limits};

use super::names::{Kind, name};
use super::{BLOCK_SIZES, DIRECTORY, FILE};
use crate::volume::Volume;

/// A directory that was large, and then removed. The volume, and the directory's number.
fn removed(size: u32) -> Option<(Volume, u64)> {
    let mut volume = Volume::make(size)?;
    let root = volume.superblock.root.address;
    let file = volume.create(root, b"file", &FILE).inum.address;
    let number = volume.create(root, b"directory", &DIRECTORY).inum.address;
    let rows = [(Kind::Plain, 4000), (Kind::SameHash, 200)];
    let names = || {
        rows.into_iter()
            .flat_map(|(kind, count)| (0..count).map(move |n| name(kind, n)))
    };
    names().for_each(|name| volume.link(file, number, &name));
    names().for_each(|name| volume.unlink(file, number, &name));
    let dentry = Dentry {
        directory: root,
        name: b"directory",
        inode: Some(number),
    };
    let gone = volume.run(|tx| namespace::remove_directory(tx, &dentry));
    assert_eq!(gone.expect("an empty directory").address, number);
    Some((volume, number))
}

#[test]
fn a_removed_directory_is_freed_step_by_step() {
    for size in BLOCK_SIZES {
        let Some((mut volume, number)) = removed(size) else {
            return;
        };
        let max = directory::blocks_per_insert_max(volume.superblock.geometry);
        let max = max + limits::TRANSACTION_BLOCKS_MAX;
        // The glock of one resource group at a time is enough.
        let (mut held, mut steps) = (0, 0);
        loop {
            let mut dinode = inode(&volume.image, number).expect("an inode");
            let step = volume.run_holding(&[held], |tx| directory::release(tx, &mut dinode));
            match step {
                Err(Error::Needs(Need::Group(group))) => held = group,
                Err(error) => panic!("{error}"),
                Ok(progress) => {
                    assert_eq!(inode(&volume.image, number), Ok(dinode));
                    assert!(volume.last_size <= max);
                    steps += 1;
                    if progress == Progress::Done {
                        break;
                    }
                }
            }
        }
        assert!(steps > 1, "one step for all of it");
        let dinode = inode(&volume.image, number).expect("an inode");
        assert_eq!((dinode.blocks, dinode.size), (1, 0));
        let freed = volume.run(|tx| tx.free_dinode(number));
        freed.expect("nothing else is left");
        volume.check();
    }
}

/// A node that fails in between leaves something that the usual tools can end.
#[test]
fn a_half_freed_directory_can_be_mended() {
    let Some((mut volume, number)) = removed(1024) else {
        return;
    };
    loop {
        let mut dinode = inode(&volume.image, number).expect("an inode");
        let step = volume.run(|tx| directory::release(tx, &mut dinode));
        volume.mended().check();
        if step.expect("a step") == Progress::Done {
            break;
        }
    }
}
