//! Decoding and encoding of the structures in `linux/gfs2_ondisk.h`, one family per file.
//!
//! Decoding runs the checks that need no other block. Encoding writes only the structure's own fields, which preserves
//! any that a newer kernel has added.

mod attribute;
mod dinode;
mod entry;
pub(crate) mod fields;
mod geometry;
mod group;
mod header;
mod kind;
mod log;
mod superblock;
mod system;

pub use attribute::{AttributeClass, AttributeHeader};
pub use dinode::{Dinode, DinodeFlags, FileType, Inum, PAYLOAD_DIRECTORY, Time};
pub use entry::{Entry, Leaf, name_hash};
pub use geometry::Geometry;
pub use group::{BlockState, Group, GroupFlags, GroupValue, IndexEntry};
pub use header::{BlockHeader, MAGIC};
pub use kind::BlockKind;
pub use log::{Descriptor, DescriptorKind, LogFlags, LogHeader};
pub use superblock::{FORMAT_MAX, FORMAT_MIN, SUPERBLOCK_OFFSET, Superblock, SuperblockError};
pub use system::{InodeValue, QuotaChange, QuotaRecord, StatfsChange};
