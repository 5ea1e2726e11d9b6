//! Directories and names on real volumes: against a map, against a tree, against what the kernel lists.
//!
//! What is found stays in `proptest-regressions`. `GLOCKWORK_LONG=1` runs twenty times as much.

mod damage;
mod gone;
mod listing;
mod names;
mod one;
mod tree;
mod whiteout;

use fs_core::gfs2::namespace::{self, Content, Dentry, New};

use crate::volume::{BLOCK_SIZES, FILE, Volume};

const DIRECTORY: New<'_> = New {
    content: Content::Directory,
    permissions: 0o755,
    ..FILE
};

/// A volume with a file and a directory that has these names of it: the volume, the file and the directory.
fn with_names(
    size: u32,
    names: impl IntoIterator<Item = impl AsRef<[u8]>>,
) -> Option<(Volume, u64, u64)> {
    let mut volume = Volume::make(size)?;
    let root = volume.root();
    let file = volume.create(root, b"file", &FILE).inum.address;
    let directory = volume.create(root, b"directory", &DIRECTORY).inum.address;
    for name in names {
        volume.link(file, directory, name.as_ref());
    }
    Some((volume, file, directory))
}

impl Volume {
    /// One more name for an inode.
    fn link(&mut self, inode: u64, parent: u64, name: &[u8]) {
        let linked = self.run(|tx| namespace::link(tx, inode, parent, name));
        linked.unwrap_or_else(|error| panic!("{name:?}: {error}"));
    }

    /// One name less for an inode that has more.
    fn unlink(&mut self, inode: u64, directory: u64, name: &[u8]) {
        let dentry = Dentry {
            directory,
            name,
            inode: Some(inode),
        };
        let unlinked = self.run(|tx| namespace::unlink(tx, &dentry));
        assert_eq!(unlinked, Ok(None), "{name:?}");
    }
}
