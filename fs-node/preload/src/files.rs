//! The program's open files on the volume.
//!
//! A call that bypasses this library must not access the wrong data. So the program's descriptor for each file is a
//! *placeholder*: an `O_PATH` descriptor of a dedicated socket. The kernel fails all I/O on a placeholder with `EBADF`,
//! and cannot reopen it. The socket's inode identifies the file, so `dup` needs no hook.

use std::collections::BTreeMap;
use std::ffi::{CString, c_int};
use std::os::fd::AsRawFd;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Arc, Mutex};
use std::{fs, io, mem};

use fs_node_filesystem::{Open, Task, UserBuf};
use libc::{EBADF, EINVAL, ENOTSUP, O_APPEND, O_DIRECT, O_RDONLY, O_WRONLY};

use crate::ending;
use crate::halting::in_node;
use crate::process::{self, Errno, locked, require};

/// The limit on open files. It also bounds the files whose last descriptor was closed without `close`, such as by
/// `dup2`.
const FILES_MAX: usize = 4096;

/// From `linux/magic.h`.
const SOCKFS_MAGIC: i64 = 0x534f_434b;

static FILES: Mutex<BTreeMap<u64, Arc<File>>> = Mutex::new(BTreeMap::new());

pub(crate) struct File {
    pub(crate) inode: u64,
    flags: AtomicI32,
    position: Mutex<u64>,
    pub(crate) opened: Opened,
}

pub(crate) enum Opened {
    /// Keeps a regular file's contents, even after its last unlink.
    File { _open: Open },
    /// A directory, with its path on the volume.
    Directory(PathBuf),
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Way {
    Read,
    Write,
}

/// Returns the descriptor of a new open file.
pub(crate) fn add(inode: u64, opened: Opened, flags: c_int) -> Result<c_int, Errno> {
    let mut files = locked(&FILES);
    require(files.len() < FILES_MAX, libc::ENFILE)?;
    let socket = UnixDatagram::unbound()?;
    let path =
        CString::new(format!("/proc/thread-self/fd/{}", socket.as_raw_fd())).expect("no NUL");
    // SAFETY: the path ends with a NUL.
    let fd = unsafe { libc::open(path.as_ptr(), libc::O_PATH | flags & libc::O_CLOEXEC) };
    if fd < 0 {
        return Err(io::Error::last_os_error().into());
    }
    let file = File {
        inode,
        flags: AtomicI32::new(flags),
        position: Mutex::new(0),
        opened,
    };
    files.insert(placeholder(fd).ok_or(Errno(EBADF))?, Arc::new(file));
    Ok(fd)
}

/// Returns the inode of a placeholder. Takes no lock, so signal handlers can use other descriptors.
pub(crate) fn placeholder(fd: c_int) -> Option<u64> {
    // SAFETY: zeros are valid in both structures, and the kernel writes only into these structures.
    unsafe {
        let mut stat: libc::stat = mem::zeroed();
        let is_path = fd >= 0
            && libc::syscall(libc::SYS_fcntl, fd, libc::F_GETFL).max(0) as c_int & libc::O_PATH
                != 0;
        let is_open = is_path && libc::syscall(libc::SYS_fstat, fd, &raw mut stat) == 0;
        // A socket file in a directory has the same file type, but belongs to a different filesystem.
        let mut filesystem: libc::statfs = mem::zeroed();
        let is_known = is_open && libc::syscall(libc::SYS_fstatfs, fd, &raw mut filesystem) == 0;
        (is_known && filesystem.f_type == SOCKFS_MAGIC).then_some(stat.st_ino)
    }
}

pub(crate) fn get(placeholder: u64) -> Result<Arc<File>, Errno> {
    locked(&FILES)
        .get(&placeholder)
        .cloned()
        .ok_or(Errno(ENOTSUP))
}

/// Forgets a file if its last descriptor has been closed.
pub(crate) fn closed(inode: u64) {
    let is_copy = |entry: fs::DirEntry| {
        let fd = entry.file_name().to_string_lossy().parse();
        fd.ok().and_then(placeholder) == Some(inode)
    };
    if !process::is_forked() {
        in_node(|| {
            if fs::read_dir("/proc/thread-self/fd").is_ok_and(|all| !all.flatten().any(is_copy)) {
                locked(&FILES).remove(&inode);
            }
        });
    }
}

pub(crate) fn unsigned(number: i64) -> Result<u64, Errno> {
    number.try_into().map_err(|_| Errno(EINVAL))
}

impl File {
    pub(crate) fn flags(&self) -> c_int {
        self.flags.load(Ordering::Relaxed)
    }

    /// Serves `F_SETFL`.
    pub(crate) fn set_flags(&self, flags: c_int) -> Result<c_int, Errno> {
        const SETTABLE: c_int = O_APPEND | O_DIRECT | libc::O_NONBLOCK;
        require(flags & O_APPEND == 0 || flags & O_DIRECT == 0, ENOTSUP)?;
        self.flags.store(
            self.flags() & !SETTABLE | flags & SETTABLE,
            Ordering::Relaxed,
        );
        Ok(0)
    }

    pub(crate) fn allows(&self, way: Way) -> bool {
        let forbidden = if way == Way::Read { O_WRONLY } else { O_RDONLY };
        self.flags() & libc::O_PATH == 0 && self.flags() & libc::O_ACCMODE != forbidden
    }

    /// Reads or writes at `offset`, or else at the file's position.
    pub(crate) fn transfer(
        &self,
        task: &Task,
        way: Way,
        bufs: &[UserBuf],
        offset: Option<i64>,
    ) -> Result<isize, Errno> {
        require(self.allows(way), EBADF)?;
        let mut position = offset.is_none().then(|| locked(&self.position));
        let at = unsigned(offset.unwrap_or(0))? + position.as_deref().unwrap_or(&0);
        let is_direct = self.flags() & O_DIRECT != 0;
        let appends = way == Way::Write && self.flags() & O_APPEND != 0;
        let outcome = match (way, is_direct) {
            _ if appends => task.append(self.inode, bufs),
            (Way::Read, true) => task.direct_read(self.inode, at, bufs),
            (Way::Write, true) => task.direct_write(self.inode, at, bufs),
            (Way::Read, false) => task.read(self.inode, at, bufs),
            (Way::Write, false) => task.write(self.inode, at, bufs),
        }?;
        if is_direct {
            ending::count(&outcome);
        }
        if way == Way::Write && self.flags() & libc::O_DSYNC != 0 {
            task.sync(self.inode)?;
        }
        if let Some(position) = &mut position {
            **position = if appends {
                task.attributes(self.inode)?.size
            } else {
                at + outcome.bytes as u64
            };
        }
        Ok(outcome.bytes as isize)
    }

    pub(crate) fn seek(&self, task: &Task, offset: i64, whence: c_int) -> Result<i64, Errno> {
        let mut position = locked(&self.position);
        let from = match whence {
            libc::SEEK_SET => 0,
            libc::SEEK_CUR => *position,
            libc::SEEK_END => task.attributes(self.inode)?.size,
            _ => return Err(Errno(EINVAL)),
        };
        let to = offset.checked_add_unsigned(from).ok_or(Errno(EINVAL))?;
        *position = unsigned(to)?;
        Ok(to)
    }

    pub(crate) fn truncate(&self, task: &Task, size: i64) -> Result<c_int, Errno> {
        require(self.allows(Way::Write), EINVAL)?;
        task.truncate(self.inode, unsigned(size)?)?;
        Ok(0)
    }

    pub(crate) fn allocate(
        &self,
        task: &Task,
        mode: c_int,
        offset: i64,
        len: i64,
    ) -> Result<c_int, Errno> {
        const PUNCH: c_int = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
        require(len > 0, EINVAL)?;
        require(self.allows(Way::Write), EBADF)?;
        let range =
            unsigned(offset)?..unsigned(offset.checked_add(len).ok_or(Errno(libc::EFBIG))?)?;
        match mode {
            0 | libc::FALLOC_FL_KEEP_SIZE => task.allocate(self.inode, range, mode != 0)?,
            PUNCH => task.punch_hole(self.inode, range)?,
            _ => return Err(Errno(ENOTSUP)),
        }
        Ok(0)
    }
}
