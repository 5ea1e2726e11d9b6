//! Inodes that are removed and freed, with all that they have.

use fs_core::gfs2::attribute::{self, SetMode};
use fs_core::gfs2::limits::TRANSACTION_BLOCKS_MAX;
use fs_core::gfs2::namespace::{self, Content, Dentry};
use fs_core::gfs2::{Error, Need, Progress};

use crate::volume::Volume;

/// A file that had so many attributes of so many bytes, in turn in each resource group, and lost its name. The volume,
/// and the file's number.
fn removed(block_bytes: u32, count: usize, length: usize) -> Option<(Volume, u64)> {
    let mut volume = Volume::make(block_bytes)?;
    let file = volume.create_in_root(b"file", Content::Regular);
    let groups = volume.groups();
    for nth in 0..count {
        let mut held = groups.clone();
        held.rotate_left(nth % groups.len());
        let name = format!("name{nth}");
        let set = volume.set(
            &held,
            file,
            name.as_bytes(),
            &vec![nth as u8; length],
            SetMode::Any,
        );
        set.expect("room for it");
    }
    let dentry = Dentry {
        directory: volume.superblock.root.address,
        name: b"file",
        inode: Some(file),
    };
    let gone = volume.run(|tx| namespace::unlink(tx, &dentry));
    gone.expect("it had one name").expect("it was the last one");
    Some((volume, file))
}

/// Frees the attributes with the glock of one resource group at a time; how many steps that took.
fn release(volume: &mut Volume, number: u64, mut each: impl FnMut(&Volume)) -> usize {
    let (mut held, mut steps) = (0, 0);
    loop {
        let mut dinode = volume.inode(number);
        match volume.run_holding(&[held], |tx| attribute::release(tx, &mut dinode)) {
            Err(Error::Needs(Need::Group(group))) => held = group,
            Err(error) => panic!("{error}"),
            Ok(progress) => {
                assert_eq!(volume.inode(number), dinode);
                steps += 1;
                each(volume);
                if progress == Progress::Done {
                    return steps;
                }
            }
        }
    }
}

#[test]
fn a_removed_inode_leaves_nothing_behind() {
    for (size, count, length) in [(512, 61, 27_000), (1024, 100, 20_000), (4096, 80, 5000)] {
        let Some((mut volume, number)) = removed(size, count, length) else {
            return;
        };
        release(&mut volume, number, |_| {});
        let dinode = volume.inode(number);
        assert_eq!((dinode.blocks, dinode.attributes), (1, 0));
        let freed = volume.run(|tx| tx.free_dinode(number));
        freed.expect("nothing else is left");
        volume.check();
    }
}

/// A journal does not have room for all of it at once.
#[test]
fn much_is_freed_in_several_steps() {
    let Some((mut volume, number)) = removed(2048, 540, 65_000) else {
        return;
    };
    let steps = release(&mut volume, number, |volume| {
        assert!(volume.last_size <= TRANSACTION_BLOCKS_MAX + 8);
    });
    assert!(steps > 1, "one step for all of it");
    let freed = volume.run(|tx| tx.free_dinode(number));
    freed.expect("nothing else is left");
    volume.check();
}

/// A node that fails in between leaves something that the usual tools can end.
#[test]
fn what_is_half_freed_can_be_mended() {
    for size in [512, 4096] {
        let Some((mut volume, number)) = removed(size, 6, 9000) else {
            return;
        };
        release(&mut volume, number, |volume| volume.mended().check());
    }
}
