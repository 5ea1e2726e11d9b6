//! The device's and the locks' side of [`fs_core::reservations`], which has the decisions.

mod kernel;
mod nvme;
mod paths;
mod registration;
mod scsi;

use std::io;
use std::path::Path;

use fs_core::reservations::{self, Failure, SETTING_OFFSET, SETTING_ON};

pub use self::paths::{Paths, SharedDisk};
pub(crate) use self::registration::Registration;
use super::{DeviceFile, Store, tenure};

/// Returns whether the volume at `path` is set to use reservations.
///
/// # Errors
/// If it cannot be opened or read.
pub fn is_set(path: &Path) -> io::Result<bool> {
    is_on(&DeviceFile::open_to_look(path).map_err(io::Error::other)?)
}

fn is_on(device: &dyn Store) -> io::Result<bool> {
    Ok(tenure::read(device, SETTING_OFFSET)?.starts_with(SETTING_ON))
}

/// Changes the setting. The volume must not be mounted.
///
/// # Errors
/// The device's.
pub fn set(device: &dyn Store, on: bool) -> io::Result<()> {
    let text: &[u8] = if on { SETTING_ON } else { &[] };
    tenure::write(device, SETTING_OFFSET, |sector| {
        sector[..text.len()].copy_from_slice(text);
    })?;
    device.flush()
}

/// Returns the disk of a volume that is set to use reservations, and checks that it answers.
pub(crate) fn disk_of(path: &Path, device: &dyn Store) -> io::Result<Option<SharedDisk>> {
    let find = || {
        let disk = SharedDisk::find(path)?;
        reservations::state(&disk.paths()?).map_err(to_error)?;
        Ok(disk)
    };
    let disk = is_on(device)?.then(find).transpose();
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
