//! The limits and checks shared by all operations that change a gfs2 file's data: writing, allocating and truncating.

use crate::gfs2::disk::{Dinode, DinodeFlags, Geometry, Time};
use crate::gfs2::{Error, Need};

/// The maximum file size. File offsets are signed 64-bit numbers.
pub(super) const BYTES_MAX: u64 = i64::MAX as u64;

/// Counts the data blocks that a file's first `bytes` occupy.
pub(super) const fn blocks_of(geometry: Geometry, bytes: u64) -> u64 {
    bytes.div_ceil(geometry.block_bytes() as u64)
}

/// Checks that the inode's data may be changed.
pub(super) fn check(inode: &Dinode) -> Result<(), Error> {
    if inode.is_directory() {
        return Err(Error::IsDirectory);
    }
    // An unfinished truncation has left blocks beyond the end.
    if inode.flags.contains(DinodeFlags::TRUNCATING) {
        Err(Error::Needs(Need::Truncation(inode.inum.address)))
    } else {
        Ok(())
    }
}

/// Sets the timestamps for a change of content.
pub(super) const fn touch(inode: &mut Dinode, now: Time) {
    inode.modified = now;
    inode.changed = now;
}
