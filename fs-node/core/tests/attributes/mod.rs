//! Extended attributes on real volumes: against a map, at their limits, and what they leave behind.
//!
//! What is found stays in `proptest-regressions`. `GLOCKWORK_LONG=1` runs twenty times as much.

mod damage;
mod gone;
mod limits;
mod values;

use fs_core::gfs2::Error;
use fs_core::gfs2::attribute::{self, SetMode};
use fs_core::gfs2::disk::AttributeClass;
use fs_core::gfs2::namespace::{self, Content, New};

use crate::volume::Volume;

const BLOCK_SIZES: [u32; 4] = [512, 1024, 2048, 4096];

impl Volume {
    /// A new inode below the root.
    fn create_in_root(&mut self, name: &[u8], content: Content<'_>) -> u64 {
        let new = New {
            content,
            permissions: 0o644,
            uid: 1,
            gid: 2,
        };
        let root = self.superblock.root.address;
        let created = self.run(|tx| namespace::create(tx, root, name, &new));
        created.expect("a new inode").inum.address
    }

    /// Sets an attribute, with the glocks of these resource groups.
    fn set(
        &mut self,
        held: &[usize],
        number: u64,
        name: &[u8],
        value: &[u8],
        mode: SetMode,
    ) -> Result<(), Error> {
        let class = AttributeClass::User;
        let mut inode = self.inode(number);
        let before = inode.clone();
        let set = self.run_holding(held, |tx| {
            attribute::set(tx, &mut inode, class, name, value, mode)
        });
        let expected = if set.is_ok() { inode } else { before };
        assert_eq!(self.inode(number), expected, "what the volume has");
        set
    }

    /// The places of all its resource groups.
    fn groups(&self) -> Vec<usize> {
        (0..self.image.index.groups().len()).collect()
    }
}
