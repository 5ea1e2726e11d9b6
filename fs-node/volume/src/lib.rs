//! Tools for unmounted gfs2 volumes, in a file or on a block device.
//!
//! All knowledge of the on-disk format is in [`fs_core::gfs2`]. This crate adds device access, command-line arguments
//! and output.

mod device;
mod direct;
mod error;
pub mod inspect;
pub mod mkfs;
pub mod quotacheck;
mod quotas;
pub mod replay;
mod usage;

pub use device::{Access, Device};
pub use error::{ReportError, VolumeError};
pub use mkfs::arguments::mebibytes;
pub use usage::{KeptOpen, Usage, Use};
