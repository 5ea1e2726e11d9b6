//! Replaces a failed mount with a new mount at the same mount point.
//!
//! Unmounting first would briefly expose the directory beneath the mount. A program could mistake that directory for an
//! empty volume, or write into it. So the new mount is attached before the failed mount is removed.
//!
//! Since Linux 6.5, the new mount is attached beneath the failed mount, which is then detached. On older kernels, the
//! new mount goes on top. The first failed mount then stays below it as a *cover*, which keeps the directory hidden.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use rustix::fs::CWD;
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MoveMountFlags, UnmountFlags, fsconfig_create,
    fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, move_mount, unmount,
};

use super::session::MountPoint;
use super::synchronous::options_of;

/// Makes a mount that is not attached yet, with the options that `old` has now. Returns it and its `/dev/fuse`.
pub(super) fn create(old: &MountPoint, source: &str) -> io::Result<(OwnedFd, OwnedFd)> {
    let [of_mount, of_filesystem] = options_of(old.device).ok_or_else(moved)?;
    let context = fsopen("fuse", FsOpenFlags::FSOPEN_CLOEXEC).map_err(|errno| match errno {
        Errno::PERM => io::Error::other("only root can replace a mount"),
        errno => errno.into(),
    })?;
    let connection = File::options().read(true).write(true).open("/dev/fuse")?;
    fsconfig_set_string(&context, "source", source)?;
    let fd = connection.as_raw_fd();
    let options = format!("subtype=glockwork,rootmode=40000,fd={fd},{of_filesystem}");
    for option in options.split(',') {
        match option.split_once('=') {
            Some((name, value)) => fsconfig_set_string(&context, name, value)?,
            None => fsconfig_set_flag(&context, option)?,
        }
    }
    fsconfig_create(&context)?;
    let attributes = of_mount.split(',').map(|option| match option {
        "ro" => MountAttrFlags::MOUNT_ATTR_RDONLY,
        "nosuid" => MountAttrFlags::MOUNT_ATTR_NOSUID,
        "nodev" => MountAttrFlags::MOUNT_ATTR_NODEV,
        "noexec" => MountAttrFlags::MOUNT_ATTR_NOEXEC,
        "noatime" => MountAttrFlags::MOUNT_ATTR_NOATIME,
        "nosymfollow" => MountAttrFlags::MOUNT_ATTR_NOSYMFOLLOW,
        _ => MountAttrFlags::empty(),
    });
    let mount = fsmount(
        &context,
        FsMountFlags::FSMOUNT_CLOEXEC,
        attributes.collect(),
    )?;
    Ok((mount, connection.into()))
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
