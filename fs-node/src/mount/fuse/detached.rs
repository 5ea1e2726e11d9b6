//! Makes a mount that is not attached to a directory yet, with the kernel's new mount API. This needs root.
//!
//! The crate `fuser` can neither make a mount of the type `fuseblk`, nor put a mount beneath another mount.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use rustix::fs::Dev;
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_flag,
    fsconfig_set_string, fsmount, fsopen,
};
use rustix::process::{getgid, getuid};

use crate::mount::options::MountOptions;
use crate::mount::sync_device::loop_device::{DEVICE_BYTES, with_device_at};

pub(super) struct Detached {
    pub(super) root: OwnedFd,
    /// The mount's `/dev/fuse`.
    pub(super) connection: OwnedFd,
}

/// Writes the options as the mount table does: those of the mount, and those of its filesystem.
pub(super) fn table_options(options: &MountOptions) -> [String; 2] {
    let list = |names: &[(&str, bool)]| {
        let set = names.iter().filter(|(_, is_set)| *is_set);
        Vec::from_iter(set.map(|(name, _)| *name)).join(",")
    };
    let of_mount = list(&[
        ("ro", options.read_only),
        ("nosuid", !options.suid),
        ("nodev", !options.devices),
        ("noexec", !options.exec),
        ("noatime", !options.atime),
    ]);
    let of_filesystem = list(&[
        ("default_permissions", true),
        ("ro", options.read_only),
        ("sync", options.sync),
        ("dirsync", options.dirsync),
        ("allow_other", options.allow_other),
    ]);
    let (user, group) = (getuid().as_raw(), getgid().as_raw());
    [
        of_mount,
        format!("{of_filesystem},user_id={user},group_id={group}"),
    ]
}

/// Makes a mount with options in the form of [`table_options`]. With a `block_device`, its type is `fuseblk`.
pub(super) fn create(
    source: &str,
    [of_mount, of_filesystem]: &[String; 2],
    block_device: Option<Dev>,
) -> io::Result<Detached> {
    let kind = block_device.map_or("fuse", |_| "fuseblk");
    let context = fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC).map_err(|errno| match errno {
        Errno::PERM => io::Error::other("only root can replace a mount"),
        errno => errno.into(),
    })?;
    let connection = File::options().read(true).write(true).open("/dev/fuse")?;
    fsconfig_set_string(&context, "source", source)?;
    let fd = connection.as_raw_fd();
    let options = format!("subtype=glockwork,rootmode=40000,fd={fd},{of_filesystem}");
    for option in options.split(',') {
        match option.split_once('=') {
            Some(("blksize", _)) => {}
            Some((name, value)) => fsconfig_set_string(&context, name, value)?,
            None => fsconfig_set_flag(&context, option)?,
        }
    }
    match block_device {
        Some(number) => {
            fsconfig_set_string(&context, "blksize", DEVICE_BYTES.to_string())?;
            with_device_at(source.as_ref(), number, || Ok(fsconfig_create(&context)?))?;
        }
        None => fsconfig_create(&context)?,
    }
    let attributes = of_mount.split(',').map(|option| match option {
        "ro" => MountAttrFlags::MOUNT_ATTR_RDONLY,
        "nosuid" => MountAttrFlags::MOUNT_ATTR_NOSUID,
        "nodev" => MountAttrFlags::MOUNT_ATTR_NODEV,
        "noexec" => MountAttrFlags::MOUNT_ATTR_NOEXEC,
        "noatime" => MountAttrFlags::MOUNT_ATTR_NOATIME,
        "nosymfollow" => MountAttrFlags::MOUNT_ATTR_NOSYMFOLLOW,
        _ => MountAttrFlags::empty(),
    });
    let flags = FsMountFlags::FSMOUNT_CLOEXEC;
    Ok(Detached {
        root: fsmount(&context, flags, attributes.collect())?,
        connection: connection.into(),
    })
}
