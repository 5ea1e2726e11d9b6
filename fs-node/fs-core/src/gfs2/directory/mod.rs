//! gfs2 directories. A small one keeps its entries in the block of its dinode (on-disk inode). A larger one keeps them
//! in leaf blocks that a hash table points to.

mod change;
mod grow;
mod list;
mod read;
mod records;
mod release;
mod table;

pub(super) use change::add;
pub use change::{insert, put_first_entries, remove, replace};
pub use list::{Batch, Listed, cookie_at, list, list_from};
pub use read::{Found, look_up};
pub(super) use records::fill;
pub use release::release;

use super::Error;
use super::disk::Geometry;
use super::limits::{HASH_DEPTH_MAX, NAME_BYTES_MAX};

/// Returns the maximum number of blocks that one [`insert`] changes, not counting resource group headers and bitmaps.
/// The worst case writes the largest hash table and splits a leaf once per bit of the hash. That makes 280 blocks of
/// 4096 bytes, or about 2200 of 512 bytes. Few inserts change more than three.
#[must_use]
pub const fn blocks_per_insert_max(geometry: Geometry) -> usize {
    // The last three are the dinode, the full leaf, and the new leaf chained to it.
    table::blocks_max(geometry) + HASH_DEPTH_MAX as usize + 3
}

/// Checks that `name` is valid for a directory entry.
fn check_name(name: &[u8]) -> Result<(), Error> {
    if name.is_empty() || name.contains(&b'/') || name.contains(&0) {
        return Err(Error::Invalid);
    }
    match name.len() > NAME_BYTES_MAX {
        true => Err(Error::NameTooLong),
        false => Ok(()),
    }
}
