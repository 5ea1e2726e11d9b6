//! Finds the Glockwork mount on a directory in the kernel's mount table, and unmounts it.

use std::os::unix::ffi::OsStrExt;
use std::path::{self, Path, PathBuf};
use std::process::Command;
use std::{fs, io};

use anyhow::anyhow;
use rustix::io::Errno;
use rustix::mount::UnmountFlags;

/// A line of a process's mount table.
pub(crate) struct Entry {
    /// The mount point, with the table's escapes.
    directory: Vec<u8>,
    /// The device number and the source, if this is a Glockwork mount. Its bind mounts have the same identity. The
    /// number alone would not do, because the kernel gives it to another mount right after an unmount.
    pub(crate) identity: Option<String>,
    has_dirsync: bool,
}

/// Reads a process's mount table. `process` is its directory in /proc. The table is empty if the process has ended.
pub(crate) fn table(process: &Path) -> Vec<Entry> {
    let table = fs::read(process.join("mountinfo")).unwrap_or_default();
    let entries = table.split(|&byte| byte == b'\n').filter_map(|line| {
        let fields: Vec<&[u8]> = line.split(|&byte| byte == b' ').collect();
        let [_, _, device, _, directory, .., kind, source, options] = fields[..] else {
            return None;
        };
        let identity = || format!("{} {}", device.escape_ascii(), source.escape_ascii());
        Some(Entry {
            directory: directory.to_vec(),
            identity: matches!(kind, b"fuse.glockwork" | b"fuseblk.glockwork").then(identity),
            has_dirsync: options
                .split(|&byte| byte == b',')
                .any(|one| one == b"dirsync"),
        })
    });
    entries.collect()
}

/// Returns the identity of the topmost mount on a directory, if it is Glockwork's. The path must come from `resolve`.
pub(crate) fn mounted_on(directory: &Path) -> Option<String> {
    topmost(directory)?.identity
}

/// Returns the major and minor device number in a mount's identity.
pub(super) fn device_number(identity: &str) -> Option<(u32, u32)> {
    let (major, minor) = identity.split(' ').next()?.split_once(':')?;
    major.parse().ok().zip(minor.parse().ok())
}

pub(crate) fn has_dirsync(directory: &Path) -> bool {
    topmost(directory).is_some_and(|entry| entry.has_dirsync)
}

fn topmost(directory: &Path) -> Option<Entry> {
    let bytes = directory.as_os_str().as_bytes().iter();
    let escaped = bytes.flat_map(|&byte| match byte {
        b' ' | b'\t' | b'\n' | b'\\' => format!("\\{byte:03o}").into_bytes(),
        _ => vec![byte],
    });
    let escaped: Vec<u8> = escaped.collect();
    let mut entries = table("/proc/self".as_ref()).into_iter();
    entries.rfind(|entry| entry.directory == escaped)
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
