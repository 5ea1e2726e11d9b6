//! Tests `RENAME_WHITEOUT` on a gfs2 volume: the rename leaves a whiteout (character device 0:0) under the old name.

use fs_core::gfs2::disk::{Dinode, FileType, Inum};
use fs_core::gfs2::namespace::{self, Dentry, RenameMode};
use fs_core::gfs2::{Error, directory, inode};

use super::names::{Kind, name};
use super::{DIRECTORY, FILE};
use crate::volume::Volume;

/// A user and a group that own nothing else, so that the quota check shows who was charged for the whiteout.
const CALLER: (u32, u32) = (7, 8);

/// A directory and a name in it.
type Place<'a> = (u64, &'a [u8]);

impl Volume {
    fn named(&self, (parent, name): Place<'_>) -> Option<Dinode> {
        let parent = inode(&self.image, parent).expect("a directory");
        let found = directory::look_up(&self.image, &parent, name).expect("a sound directory")?;
        Some(inode(&self.image, found.inum.address).expect("an inode"))
    }

    fn white_out(
        &mut self,
        from: Place<'_>,
        to: Place<'_>,
        mode: RenameMode,
    ) -> Result<Option<Inum>, Error> {
        let [from, to] = [from, to].map(|place| Dentry {
            directory: place.0,
            name: place.1,
            inode: self.named(place).map(|found| found.inum.address),
        });
        self.run(|tx| namespace::rename_with_whiteout(tx, &from, &to, mode, CALLER))
    }

    #[track_caller]
    fn expect_whiteout(&self, place: Place<'_>) {
        let found = self.named(place).expect("a whiteout");
        assert_eq!(found.mode, FileType::CharacterDevice.mode());
        assert_eq!((found.device, found.links), ((0, 0), 1));
        assert_eq!((found.uid, found.gid), CALLER);
    }
}

#[test]
fn the_old_name_becomes_a_whiteout() {
    for (_, mut volume) in Volume::of_each_size() {
        let root = volume.root();
        let below = volume.create(root, b"below", &DIRECTORY).inum.address;
        // Each rename adds a name, so both directories outgrow their inode and split leaves on the way.
        for nth in 0..120 {
            let (old, new) = (name(Kind::Long, nth), name(Kind::Plain, nth));
            let kind = [FILE, DIRECTORY, FILE][nth as usize % 3];
            let mode = [RenameMode::Replace, RenameMode::NoReplace][nth as usize / 2 % 2];
            let (from, to) = ((root, &*old), ([root, below][nth as usize % 2], &*new));
            let moved = volume.create(root, &old, &kind).inum;
            assert_eq!(volume.white_out(from, to, mode), Ok(None));
            assert_eq!(volume.named(to).map(|found| found.inum), Some(moved));
            volume.expect_whiteout(from);
        }
        volume.check();
    }
}

#[test]
fn a_rename_that_moves_nothing_leaves_no_whiteout() {
    let mut volume = Volume::make(4096);
    let root = volume.root();
    let [one, other, link, none] =
        ["one", "other", "link", "none"].map(|name| (root, name.as_bytes()));
    let [moved, replaced] = [one, other].map(|(_, name)| volume.create(root, name, &FILE).inum);
    volume.link(moved.address, root, link.1);
    for (from, to, mode, result) in [
        (one, other, RenameMode::NoReplace, Err(Error::Exists)),
        (one, other, RenameMode::Exchange, Err(Error::Invalid)),
        (none, other, RenameMode::Replace, Err(Error::NotFound)),
        (one, link, RenameMode::Replace, Ok(None)),
        (one, one, RenameMode::Replace, Ok(None)),
    ] {
        assert_eq!(volume.white_out(from, to, mode), result);
        let found = [one, other, link, none].map(|place| Some(volume.named(place)?.inum));
        assert_eq!(found, [Some(moved), Some(replaced), Some(moved), None]);
    }
    let gone = volume.white_out(one, other, RenameMode::Replace);
    assert_eq!(gone, Ok(Some(replaced)));
    volume.expect_whiteout(one);
    volume.free_dinode(replaced.address);
    volume.check();
}
