//! gfs2 volumes that nobody has mounted, in a file or on a block device.
//!
//! Everything that is known of the format is in [`fs_core::gfs2`]; this is around it: a device, what people give on
//! the command line, and what they get to read.

mod device;
mod error;
pub mod inspect;
pub mod mkfs;
pub mod quotacheck;
mod quotas;
pub mod replay;
mod usage;

pub use device::{Access, Device};
pub use error::{ReportError, VolumeError};
pub use usage::{Usage, Use};
