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

use fs_core::gfs2::disk::Dinode;
use fs_core::gfs2::namespace::{self, Content, Dentry, New};

use crate::volume::Volume;

const BLOCK_SIZES: [u32; 4] = [512, 1024, 2048, 4096];

const FILE: New<'_> = New {
    content: Content::Regular,
    permissions: 0o644,
    uid: 1,
    gid: 2,
};

const DIRECTORY: New<'_> = New {
    content: Content::Directory,
    permissions: 0o755,
    ..FILE
};

impl Volume {
    /// A new inode of this name.
    fn create(&mut self, parent: u64, name: &[u8], new: &New<'_>) -> Dinode {
        let created = self.run(|tx| namespace::create(tx, parent, name, new));
        created.unwrap_or_else(|error| panic!("{name:?}: {error}"))
    }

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
