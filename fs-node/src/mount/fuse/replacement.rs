//! Replaces a failed mount with a new mount at the same mount point.
//!
//! Unmounting first would briefly expose the directory beneath the mount. A program could mistake that directory for an
//! empty volume, or write into it. So the new mount is attached before the failed mount is removed.
//!
//! Since Linux 6.5, the new mount is attached beneath the failed mount, which is then detached. On older kernels, the
//! new mount goes on top. The first failed mount then stays below it as a *cover*, which keeps the directory hidden.

use std::io;
use std::os::fd::OwnedFd;

use rustix::fs::CWD;
use rustix::io::Errno;
use rustix::mount::{MoveMountFlags, UnmountFlags, move_mount, unmount};

use crate::mount::connection::mount_point::MountPoint;
use crate::mount::connection::synchronous::options_of;

/// Returns the options that `old` has now: those of the mount, and those of its filesystem.
pub(super) fn options(old: &MountPoint) -> io::Result<[String; 2]> {
    options_of(old.device).ok_or_else(moved)
}

/// Attaches `new` where `old` is, and aborts the connection of `old`, which may become the `cover`.
pub(super) fn attach(
    new: &OwnedFd,
    old: &MountPoint,
    cover: &mut Option<MountPoint>,
) -> io::Result<()> {
    let _busy = old.hold().map_err(|_| moved())?;
    let by_descriptor = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    let attach = |flags| move_mount(new, "", CWD, &old.at, by_descriptor | flags);
    let detach = || unmount(&old.at, UnmountFlags::FORCE | UnmountFlags::DETACH);
    match attach(MoveMountFlags::MOVE_MOUNT_BENEATH) {
        Ok(()) => return Ok(detach()?),
        Err(Errno::INVAL) if cover.is_some() => detach()?,
        // A forced unmount aborts the connection even if it then fails because the mount is busy.
        Err(Errno::INVAL) => match unmount(&old.at, UnmountFlags::FORCE) {
            Err(Errno::BUSY) => *cover = Some(old.clone()),
            other => other?,
        },
        Err(errno) => return Err(errno.into()),
    }
    Ok(attach(MoveMountFlags::empty())?)
}

fn moved() -> io::Error {
    io::Error::other("the mount was moved, covered or detached")
}
