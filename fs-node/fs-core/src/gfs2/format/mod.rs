//! Formats a new volume as `mkfs.gfs2` does, block for block.
//!
//! The superblock is followed by one resource group per journal, sized to fit it. Resource groups of about equal size
//! cover the rest. The system files take the lowest free blocks. [`lay_out`] decides the whole layout, but stores only
//! the blocks that cannot be computed from their address. [`Layout::blocks`] generates the blocks one at a time, so
//! even a volume of many tebibytes needs little memory beyond its resource group index.
//!
//! ```
//! use fs_core::gfs2::disk::{Geometry, Time};
//! use fs_core::gfs2::format::{Options, lay_out};
//!
//! let geometry = Geometry::new(4096).expect("a block size");
//! let options = Options::new(geometry, 8192, Time::default());
//! let image = lay_out(&options)?.image();
//! assert_eq!(image.length(), 8192);
//! # Ok::<(), fs_core::gfs2::format::FormatError>(())
//! ```

mod draft;
mod groups;
mod growth;
mod journal;
mod layout;
mod names;
mod options;
mod section;
mod system;

pub use growth::NewGroups;
pub use layout::{Layout, lay_out};
pub use options::{
    FormatError, GROUP_MIB, JOURNAL_MIB, LockTableFlaw, Options, QUOTA_CHANGE_MIB, Stripe,
};
