//! Fencing by SCSI or NVMe persistent reservations: the disk rejects writes from a host whose key was removed. This
//! module does the device I/O and locking, and [`fs_core::reservations`] makes the decisions.

mod kernel;
mod nvme;
mod paths;
mod registration;
mod scsi;
mod setting;

use std::io;
use std::path::Path;

use fs_core::reservations::{self, Failure};

pub use self::paths::{Paths, SharedDisk};
pub(crate) use self::registration::{KeyGuard, Registration};
use self::setting::Setting;
pub use self::setting::{is_set, repair, repair_in_passing, set};
use super::Store;

/// Returns the disk of a volume that is set to use reservations, and checks that the disk responds.
pub(crate) fn disk_of(path: &Path, device: &dyn Store) -> io::Result<Option<SharedDisk>> {
    let find = || {
        let disk = SharedDisk::find(path)?;
        reservations::state(&disk.paths()?).map_err(to_error)?;
        Ok(disk)
    };
    let disk = Setting::read(path, device)?.is_on.then(find).transpose();
    disk.map_err(|error: io::Error| match error.kind() {
        io::ErrorKind::Unsupported => io::Error::other(format!(
            "it is set to use reservations, but {error}; give the shared disk, or for a copy run fs-node \
             reservations --off"
        )),
        _ => error,
    })
}

/// Converts a failure, and keeps the kind of a device's error.
#[must_use]
pub fn to_error(failure: Failure<io::Error>) -> io::Error {
    match failure {
        Failure::Disk(error) => error,
        failure => io::Error::other(failure),
    }
}
