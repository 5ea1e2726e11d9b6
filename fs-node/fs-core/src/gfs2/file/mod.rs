//! Reads and changes a gfs2 inode's data. The data is either stored in the inode's own block (*stuffed*), or reached
//! through a tree of pointers.
//!
//! The page cache writes ordinary file data, into blocks from [`allocate`]. [`write()`] is for journaled data and for
//! unmounted volumes.
//!
//! An inode passed to these functions must equal the inode that is stored in its block. The functions write the inode
//! back on success, and leave it unchanged on failure. The caller checks permissions, and derives quota changes from
//! the change in [`Dinode::blocks`].

mod allocate;
mod deallocate;
mod map;
mod read;
mod tree;
mod truncate;
mod unstuff;
mod write;

pub use allocate::{Allocated, allocate};
pub use map::{Extent, Extents, extent, extents, seek_data, seek_hole};
pub use read::{read, read_all};
pub use truncate::{Stale, Truncated, punch, release, truncate};
pub use unstuff::unstuff;
pub use write::write;

use super::disk::{Dinode, DinodeFlags, Geometry, Time};
use super::{Error, Need};

/// The maximum file size. File offsets are signed 64-bit numbers.
const BYTES_MAX: u64 = i64::MAX as u64;

/// Counts the data blocks that a file's first `bytes` occupy.
const fn blocks_of(geometry: Geometry, bytes: u64) -> u64 {
    bytes.div_ceil(geometry.block_bytes() as u64)
}

/// Checks that the inode's data may be changed.
fn check_changeable(inode: &Dinode) -> Result<(), Error> {
    if inode.is_directory() {
        return Err(Error::IsDirectory);
    }
    // An unfinished truncation has left blocks past EOF.
    if inode.flags.contains(DinodeFlags::TRUNCATING) {
        Err(Error::Needs(Need::Truncation(inode.inum.address)))
    } else {
        Ok(())
    }
}

/// Sets the timestamps for a change of content.
const fn touch(inode: &mut Dinode, now: Time) {
    inode.modified = now;
    inode.changed = now;
}
