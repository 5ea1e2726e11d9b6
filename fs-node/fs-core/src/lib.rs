//! The pure state machines and the on-disk format of a cluster-filesystem node.
//!
//! This crate uses no clock, I/O or thread, so tests and model checkers can run the same code as a real node. Each
//! state machine has a *driver*, which does the I/O and feeds the results back. A *glock* is a cluster lock that a node
//! keeps cached after use, in the state UN (unlocked), SH (shared), DF (shared, for direct I/O) or EX (exclusive).
//!
//! | module | purpose |
//! |---|---|
//! | [`direct_io`] | Avoids deadlock when a task holds one file's glock and needs a page of another file. |
//! | [`order`] | Defines the lock order on which that protocol relies. |
//! | [`page`] | Tracks the state of an inode's pages. |
//! | [`gfs2`] | Implements the volume's format and the filesystem operations. |
//! | [`ranges`] | Builds byte-range locks from the lock manager's modes. |
//! | [`kernel_cache`] | Keeps the kernel's page cache coherent under a FUSE mount. |
//! | [`kernel_size`] | Corrects the kernel's cached file sizes. |
//! | [`kernel_names`] | Invalidates the kernel's stale dentries. |
//! | [`kernel_places`] | Moves the dentries of directories that another node has moved. |
//! | [`tenure`] | Ensures that only one cluster owns a volume at a time (multi-mount protection). |
//! | [`reservations`] | Fences dead nodes with the disk's persistent reservations. |
#![no_std]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod directory_wait;
pub mod gfs2;
pub mod kernel_cache;
pub mod kernel_names;
pub mod kernel_places;
pub mod kernel_size;
pub mod mount_life;
pub mod mounted_file;
pub mod page;
pub mod ranges;
pub mod reservations;
pub mod rollback;
pub mod tenure;

pub use glock_core::direct_io::{self, limits};
pub use glock_core::order;
