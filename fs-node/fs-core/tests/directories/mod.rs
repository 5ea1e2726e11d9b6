//! Tests gfs2 directories on volumes in memory. `single` compares one directory with a map of its names, and `tree` a
//! whole tree with a model. `listing` checks the kernel's order of names. `release` tests freeing a removed directory,
//! `damage` corrupt directories, and `whiteout` the flag `RENAME_WHITEOUT`. `names` generates file names.
//!
//! Failing cases are saved in `proptest-regressions`. `GLOCKWORK_LONG=1` runs twenty times as many cases.

mod damage;
mod listing;
mod names;
mod release;
mod single;
mod tree;
mod whiteout;

use fs_core::gfs2::namespace;

use crate::volume::{BLOCK_SIZES, DIRECTORY, FILE, Volume, dentry};

/// Creates a file, and a directory with these names as hard links to it. Returns the volume, the file and the
/// directory.
fn with_names(size: u32, names: impl IntoIterator<Item = impl AsRef<[u8]>>) -> (Volume, u64, u64) {
    let mut volume = Volume::make(size);
    let root = volume.root();
    let file = volume.create(root, b"file", &FILE).inum.address;
    let directory = volume.create(root, b"directory", &DIRECTORY).inum.address;
    for name in names {
        volume.link(file, directory, name.as_ref());
    }
    (volume, file, directory)
}

impl Volume {
    /// Adds a hard link.
    fn link(&mut self, inode: u64, parent: u64, name: &[u8]) {
        let linked = self.run(|tx| namespace::link(tx, inode, parent, name));
        linked.unwrap_or_else(|error| panic!("{name:?}: {error}"));
    }

    /// Removes a hard link, which must not be the inode's last.
    fn unlink(&mut self, inode: u64, directory: u64, name: &[u8]) {
        let dentry = dentry(directory, name, inode);
        let unlinked = self.run(|tx| namespace::unlink(tx, &dentry));
        assert_eq!(unlinked, Ok(None), "{name:?}");
    }
}
