//! Finds the Glockwork mount on a directory in the kernel's mount table, and unmounts it.

use std::os::unix::ffi::OsStrExt;
use std::path::{self, Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use anyhow::anyhow;
use glockwork_common::mount_table::{self, Mount};
use rustix::io::Errno;
use rustix::mount::UnmountFlags;

/// The error message for a directory that has no Glockwork mount.
pub(crate) const NOT_MOUNTED: &str =
    "no volume is mounted there; findmnt -t fuse.glockwork,fuseblk.glockwork lists the mounts";

/// Returns the device number and the source of a Glockwork mount. Its bind mounts have the same identity. The number
/// alone would not do, because the kernel gives it to another mount right after an unmount.
///
/// Running daemons have recorded their identity, so the source keeps the escapes that it has in the mount table.
fn identity(mount: &Mount) -> Option<String> {
    let source = mount.source.as_bytes().iter().map(|&byte| match byte {
        b' ' | b'\t' | b'\n' | b'\\' | b'#' => format!("\\\\{byte:03o}"),
        _ => byte.escape_ascii().to_string(),
    });
    let (major, minor) = mount.device;
    (mount.is_glockwork()).then(|| format!("{major}:{minor} {}", String::from_iter(source)))
}

/// Lists the identities of a process's Glockwork mounts. `process` is its directory in /proc. The list is empty if the
/// process has ended.
pub(crate) fn identities(process: &Path) -> Vec<String> {
    let table = mount_table::read(process).unwrap_or_default();
    table.iter().filter_map(identity).collect()
}

/// Returns the identity of the topmost mount on a directory, if it is Glockwork's. The path must come from `resolve`.
pub(crate) fn mounted_on(directory: &Path) -> Option<String> {
    identity(&topmost(directory)?)
}

/// Returns the major and minor device number in a mount's identity.
pub(super) fn device_number(identity: &str) -> Option<(u32, u32)> {
    let (major, minor) = identity.split(' ').next()?.split_once(':')?;
    major.parse().ok().zip(minor.parse().ok())
}

pub(crate) fn has_dirsync(directory: &Path) -> bool {
    topmost(directory).is_some_and(|mount| mount.filesystem_has("dirsync"))
}

fn topmost(directory: &Path) -> Option<Mount> {
    let mut table = mount_table::read("/proc/self").ok()?.into_iter();
    table.rfind(|mount| mount.directory == directory)
}

/// Returns a directory's path as it appears in the mount table, even if the mount on that directory does not respond.
pub(crate) fn resolve(directory: &Path) -> anyhow::Result<PathBuf> {
    // A trailing slash would make the C library access the mount itself.
    let plain = path::absolute(directory).map(|path| path.components().collect::<PathBuf>());
    let resolved = plain.and_then(fs::canonicalize);
    let shown = directory.display();
    resolved.map_err(|error| anyhow!("{shown}: {error}; name a directory that exists"))
}

/// Unmounts a directory. Uses fusermount3 if this process lacks the permission.
pub(crate) fn unmount(directory: &Path, flags: UnmountFlags) -> anyhow::Result<()> {
    let unmounted = rustix::mount::unmount(directory, flags | UnmountFlags::NOFOLLOW);
    let unmounted = unmounted.or_else(|errno| match errno {
        Errno::PERM => fusermount(directory, flags.contains(UnmountFlags::DETACH)),
        Errno::BUSY => Err(io::Error::other(
            "it is busy; end the programs that use it (fuser -m lists them), or add --lazy",
        )),
        _ => Err(errno.into()),
    });
    unmounted.map_err(|error| anyhow!("cannot unmount {}: {error}", directory.display()))
}

fn fusermount(directory: &Path, is_lazy: bool) -> io::Result<()> {
    let mut command = Command::new("fusermount3");
    command
        .arg(if is_lazy { "-uz" } else { "-u" })
        .arg(directory);
    Err(io::Error::other(match command.output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => format!("fusermount3: {error}; install fuse3, or unmount as root"),
    }))
}
