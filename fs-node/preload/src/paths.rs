//! The program's calls on paths of the volume. They follow no symbolic link, and check no permission.

use std::ffi::{CStr, OsStr, c_int};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::{fs, mem};

use fs_node_filesystem::gfs2::namespace::{Content, New};
use fs_node_filesystem::{Open, Task};
use libc::{EISDIR, ENOTSUP, O_CREAT, O_EXCL, S_IFDIR, S_IFMT, S_IFREG};

use crate::files::{self, Opened};
use crate::process::{self, Errno, require};

/// The size that `stat` recommends for I/O.
const IO_BYTES: u16 = 4096;

/// Returns the part of `path` below the volume's directory, if it begins with that.
pub(crate) fn on_volume(base: c_int, path: &CStr) -> Option<PathBuf> {
    let directory = process::setting("DIRECTORY")?;
    let path = Path::new(OsStr::from_bytes(path.to_bytes()));
    // No working directory is on the volume, so most other paths need neither a system call nor an allocation.
    path.iter()
        .find(|&name| Some(name) == directory.file_name())?;
    (path.is_absolute() || base == libc::AT_FDCWD).then_some(())?;
    let whole = std::path::absolute(path).ok()?;
    whole.strip_prefix(directory).ok().map(Into::into)
}

/// Returns whether `path` is relative to an open file of the volume.
pub(crate) fn is_below_placeholder(base: c_int, path: &CStr) -> bool {
    !path.to_bytes().starts_with(b"/") && files::placeholder(base).is_some()
}

/// Returns the path on the volume of a `path` that is relative to the open directory `base`.
pub(crate) fn below_placeholder(base: c_int, path: &Path) -> Result<PathBuf, Errno> {
    let file = files::get(files::placeholder(base).ok_or(Errno(libc::EBADF))?)?;
    match &file.opened {
        Opened::Directory(directory) => Ok(directory
            .join(path)
            .iter()
            .filter(|&name| name != ".")
            .collect()),
        Opened::File { .. } => Err(Errno(libc::ENOTDIR)),
    }
}

/// Fails with the error for a file that is not a symbolic link. If the file is a link, [`stat`] refuses it.
pub(crate) fn read_link(task: &Task, path: &Path) -> Result<isize, Errno> {
    stat(task, find(task, path)?).and(Err(Errno(libc::EINVAL)))
}

pub(crate) fn find(task: &Task, path: &Path) -> Result<u64, Errno> {
    Ok(path
        .iter()
        .try_fold(task.root(), |at, name| task.look_up(at, name.as_bytes()))?)
}

/// Returns a path's parent directory and last component. Fails with `errno` for the root, which has neither.
fn split<'a>(task: &Task, path: &'a Path, errno: c_int) -> Result<(u64, &'a [u8]), Errno> {
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno(errno))?;
    Ok((find(task, parent)?, name.as_bytes()))
}

/// Returns the process's umask, and the attributes of an inode that the process creates with `mode`.
fn new_inode(content: Content<'_>, mode: u32) -> Result<(New<'_>, u32), Errno> {
    // Reading the mask with umask(2) would briefly change it for other threads too.
    let status = fs::read_to_string("/proc/thread-self/status")?;
    let mask = status
        .lines()
        .find_map(|line| u32::from_str_radix(line.strip_prefix("Umask:\t")?, 8).ok());
    // SAFETY: the calls have no arguments.
    let (uid, gid) = unsafe { (libc::geteuid(), libc::getegid()) };
    let new = New {
        content,
        permissions: mode & 0o7777,
        uid,
        gid,
    };
    Ok((new, mask.unwrap_or(0o077)))
}

pub(crate) fn create(
    task: &Task,
    path: &Path,
    content: Content<'_>,
    mode: u32,
) -> Result<c_int, Errno> {
    let (parent, name) = split(task, path, libc::EEXIST)?;
    let (new, umask) = new_inode(content, mode)?;
    fs_node_filesystem::internal::create_and_open(task, parent, name, &new, umask)?;
    Ok(0)
}

/// Opens or creates the entry `name`, as `O_CREAT` and `O_EXCL` say. Also returns whether it has created the file.
///
/// Another node may create or remove the name at any time. So each attempt either takes effect completely, or has no
/// effect and is repeated.
fn open_entry(
    task: &Task,
    (parent, name): (u64, &[u8]),
    flags: c_int,
    mode: u32,
) -> Result<(Open, bool), Errno> {
    let (creates, is_exclusive) = (flags & O_CREAT != 0, flags & O_EXCL != 0);
    loop {
        if !(creates && is_exclusive) {
            match task.open(parent, name).map_err(Errno::from) {
                Err(Errno(libc::ENOENT)) if creates => {}
                opened => return Ok((opened?, false)),
            }
        }
        let (new, umask) = new_inode(Content::Regular, mode)?;
        let created =
            fs_node_filesystem::internal::create_and_open(task, parent, name, &new, umask);
        match created.map_err(Errno::from) {
            Err(Errno(libc::EEXIST)) if !is_exclusive => {}
            created => return Ok((created?.expect("a regular file is opened"), true)),
        }
    }
}

pub(crate) fn open(task: &Task, path: &Path, flags: c_int, mode: u32) -> Result<c_int, Errno> {
    // As in open(2), `O_PATH` ignores most other flags.
    let flags = match flags & libc::O_PATH {
        0 => flags,
        _ => flags & (libc::O_PATH | libc::O_DIRECTORY | libc::O_CLOEXEC),
    };
    let has = |all: c_int| flags & all == all;
    require(
        !has(libc::O_TMPFILE) && !has(libc::O_APPEND | libc::O_DIRECT),
        ENOTSUP,
    )?;
    let open_directory = |inode| {
        require(!has(O_CREAT | O_EXCL), libc::EEXIST)?;
        require(
            flags & (libc::O_ACCMODE | O_CREAT | libc::O_TRUNC) == 0,
            EISDIR,
        )?;
        files::add(inode, Opened::Directory(path.into()), flags)
    };
    if path.file_name().is_none() {
        return open_directory(task.root());
    }
    let (open, is_new) = open_entry(task, split(task, path, EISDIR)?, flags, mode)?;
    if stat(task, open.inode())?.st_mode & S_IFMT == S_IFDIR {
        return open_directory(open.inode());
    }
    require(!has(libc::O_DIRECTORY), libc::ENOTDIR)?;
    if let Some(top) = process::setting("DIRECTORY") {
        fs_node_filesystem::internal::set_path(&open, top.join(path).display().to_string());
    }
    // Another node may already have written to a new file.
    if has(libc::O_TRUNC) && !is_new {
        task.truncate(open.inode(), 0)?;
    }
    files::add(open.inode(), Opened::File { _open: open }, flags)
}

pub(crate) fn remove(task: &Task, path: &Path, flags: c_int) -> Result<c_int, Errno> {
    let (parent, name) = split(task, path, libc::EBUSY)?;
    match flags {
        0 => task.unlink(parent, name)?,
        libc::AT_REMOVEDIR => task.remove_directory(parent, name)?,
        _ => return Err(Errno(libc::EINVAL)),
    }
    Ok(0)
}

pub(crate) fn stat(task: &Task, inode: u64) -> Result<libc::stat, Errno> {
    let found = task.attributes(inode)?;
    require(matches!(found.mode & S_IFMT, S_IFREG | S_IFDIR), ENOTSUP)?;
    // SAFETY: zeros are a valid `stat`.
    let mut to: libc::stat = unsafe { mem::zeroed() };
    (to.st_ino, to.st_mode, to.st_nlink) = (inode, found.mode, found.links as _);
    (to.st_uid, to.st_gid, to.st_blksize) = (found.uid, found.gid, IO_BYTES.into());
    (to.st_size, to.st_blocks) = (
        found.size as i64,
        (found.blocks * (task.block_bytes() / 512)) as i64,
    );
    (to.st_atime, to.st_atime_nsec) = (found.accessed.seconds, found.accessed.nanoseconds.into());
    (to.st_mtime, to.st_mtime_nsec) = (found.modified.seconds, found.modified.nanoseconds.into());
    (to.st_ctime, to.st_ctime_nsec) = (found.changed.seconds, found.changed.nanoseconds.into());
    Ok(to)
}

pub(crate) fn statx(task: &Task, inode: u64) -> Result<libc::statx, Errno> {
    let from = stat(task, inode)?;
    // SAFETY: zeros are a valid `statx`.
    let mut to: libc::statx = unsafe { mem::zeroed() };
    to.stx_mask = libc::STATX_BASIC_STATS;
    (to.stx_ino, to.stx_mode, to.stx_nlink) = (inode, from.st_mode as u16, from.st_nlink as _);
    (to.stx_uid, to.stx_gid, to.stx_blksize) = (from.st_uid, from.st_gid, IO_BYTES.into());
    (to.stx_size, to.stx_blocks) = (from.st_size as u64, from.st_blocks as u64);
    (to.stx_atime.tv_sec, to.stx_atime.tv_nsec) = (from.st_atime, from.st_atime_nsec as u32);
    (to.stx_mtime.tv_sec, to.stx_mtime.tv_nsec) = (from.st_mtime, from.st_mtime_nsec as u32);
    (to.stx_ctime.tv_sec, to.stx_ctime.tv_nsec) = (from.st_ctime, from.st_ctime_nsec as u32);
    Ok(to)
}
