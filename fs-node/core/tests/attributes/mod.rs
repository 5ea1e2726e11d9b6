//! Tests extended attributes on real volumes: against a model, at their limits, with damage, and when they are freed.
//!
//! Failing cases are saved in `proptest-regressions`. `GLOCKWORK_LONG=1` runs at least twenty times as many cases.

mod damage;
mod gone;
mod limits;
mod values;

use fs_core::gfs2::Error;
use fs_core::gfs2::attribute::{self, SetMode};
use fs_core::gfs2::disk::AttributeClass;
use fs_core::gfs2::namespace::{Content, New};

use crate::volume::{FILE, Volume};

impl Volume {
    /// Creates an inode in the root directory, and returns its number.
    fn create_in_root(&mut self, name: &[u8], content: Content<'_>) -> u64 {
        let created = self.create(self.root(), name, &New { content, ..FILE });
        created.inum.address
    }

    /// Sets an attribute while holding the glocks of the resource groups `held`.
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
        assert_eq!(self.inode(number), expected, "the inode on the volume");
        set
    }
}
