//! Opens the daemon's own mount, and makes sure that no other mount has taken its place.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use rustix::fs::{Mode, OFlags, open, openat};

use crate::mount::callers::device::device;

/// Where the volume was mounted. After a move or a lazy unmount, the directory may have another daemon's mount.
#[derive(Clone)]
pub(crate) struct MountPoint {
    pub(crate) at: PathBuf,
    pub(crate) device: (u32, u32),
}

impl MountPoint {
    /// Opens the mount's root directory, which keeps it from being unmounted.
    pub(crate) fn open(&self) -> io::Result<OwnedFd> {
        Ok(openat(self.hold()?, ".", OFlags::RDONLY, Mode::empty())?)
    }

    /// Works like [`Self::open`], but sends no request.
    pub(crate) fn hold(&self) -> io::Result<OwnedFd> {
        let root = open(&self.at, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
        match device(&root, Path::new(""))? == self.device {
            true => Ok(root),
            false => Err(io::ErrorKind::NotFound.into()),
        }
    }
}
