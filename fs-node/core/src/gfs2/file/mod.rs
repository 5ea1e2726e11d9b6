//! Reads and changes a gfs2 inode's data. That is stored in the inode's own block (*stuffed*), or reached through a
//! tree of pointers.
//!
//! The page cache writes ordinary file data, into blocks from [`allocate`]. [`write()`] is for journaled data and for
//! unmounted volumes.
//!
//! An inode passed to these functions must equal the one stored in its block. They write it back on success, and leave
//! it unchanged on failure. The caller checks permissions, and derives quota changes from the change in
//! [`super::disk::Dinode::blocks`].

mod allocate;
mod cut;
mod map;
mod read;
mod rules;
mod truncate;
mod unstuff;
mod write;

pub use allocate::{Allocated, allocate};
pub use map::{Extent, Extents, extent, extents, seek_data, seek_hole};
pub use read::{read, read_all};
pub use truncate::{Stale, Truncated, punch, release, truncate};
pub use unstuff::unstuff;
pub use write::write;
