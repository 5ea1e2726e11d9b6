//! The calls on files and mappings that the node serves.

use std::ffi::{OsStr, c_int};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path};
use std::{ptr, slice};

use fs_node_filesystem::gfs2::namespace::Content;
use fs_node_filesystem::{Node, Task, UserBuf};
use libc::{AT_FDCWD, EFAULT, ENOTSUP, iovec};

use super::{Name, Served, refuse_if, text};
use crate::files::Way::{Read, Write};
use crate::files::{self, File, Way};
use crate::node::serve;
use crate::process::{self, Errno, STARTED, require};
use crate::{ending, memory, paths, pins};

unsafe extern "C-unwind" {
    /// Ends the thread if it has been cancelled, as libc's reads and writes do.
    safe fn pthread_testcancel();
}

const CREATE: c_int = libc::O_CREAT | libc::O_WRONLY | libc::O_TRUNC;

hooks! {
    error = -1, original = original;

    [open, open64, __open, __open64, __open_2, __open64_2] (path: Name, flags: c_int, mode: u32) -> c_int =
        on_path(AT_FDCWD, path, |task, path| paths::open(task, path, flags, mode))
            .or_else(|| (flags & libc::O_DIRECT != 0).then(|| Ok(pins::checked(original()))));
    [openat, openat64, __openat_2, __openat64_2] (base: c_int, path: Name, flags: c_int, mode: u32) -> c_int =
        on_path(base, path, |task, path| paths::open(task, path, flags, mode))
            .or_else(|| (flags & libc::O_DIRECT != 0).then(|| Ok(pins::checked(original()))));
    [creat, creat64] (path: Name, mode: u32) -> c_int =
        on_path(AT_FDCWD, path, |task, path| paths::open(task, path, CREATE, mode));
    [close, __close] (fd: c_int) -> c_int = close_placeholder(fd).or_else(|| close_all(fd as u32, fd as u32));
    [close_range] (first: u32, last: u32, flags: u32) -> c_int =
        (flags & libc::CLOSE_RANGE_CLOEXEC == 0).then(|| close_all(first, last)).flatten();
    [closefrom] (first: c_int) -> c_int = close_all(first.max(0) as u32, u32::MAX);
    [mkdir] (path: Name, mode: u32) -> c_int =
        on_path(AT_FDCWD, path, |task, path| paths::create(task, path, Content::Directory, mode));
    [mkdirat] (base: c_int, path: Name, mode: u32) -> c_int =
        on_path(base, path, |task, path| paths::create(task, path, Content::Directory, mode));
    [unlink, remove] (path: Name) -> c_int = on_path(AT_FDCWD, path, |task, path| paths::remove(task, path, 0));
    [rmdir] (path: Name) -> c_int = on_path(AT_FDCWD, path, |task, path| paths::remove(task, path, libc::AT_REMOVEDIR));
    [unlinkat] (base: c_int, path: Name, flags: c_int) -> c_int =
        on_path(base, path, |task, path| paths::remove(task, path, flags));
    [access, eaccess, euidaccess] (path: Name, mode: c_int) -> c_int =
        on_path(AT_FDCWD, path, |task, path| paths::find(task, path).map(|_| 0));
    [faccessat] (base: c_int, path: Name, mode: c_int, flags: c_int) -> c_int =
        on_path(base, path, |task, path| paths::find(task, path).map(|_| 0));

    [stat, stat64, lstat, lstat64] (path: Name, to: *mut libc::stat) -> c_int =
        describe(AT_FDCWD, path, to, paths::stat);
    [fstat, fstat64] (fd: c_int, to: *mut libc::stat) -> c_int = describe(fd, ptr::null(), to, paths::stat);
    [fstatat, fstatat64] (base: c_int, path: Name, to: *mut libc::stat, flags: c_int) -> c_int =
        describe(base, path, to, paths::stat);
    [statx] (base: c_int, path: Name, flags: c_int, mask: u32, to: *mut libc::statx) -> c_int =
        describe(base, path, to, paths::statx);
    // Programs that were built before glibc 2.33 call these.
    [__xstat, __xstat64, __lxstat, __lxstat64] (version: c_int, path: Name, to: *mut libc::stat) -> c_int =
        describe(AT_FDCWD, path, to, paths::stat);
    [__fxstat, __fxstat64] (version: c_int, fd: c_int, to: *mut libc::stat) -> c_int =
        describe(fd, ptr::null(), to, paths::stat);
    [__fxstatat, __fxstatat64] (version: c_int, base: c_int, path: Name, to: *mut libc::stat, flags: c_int) -> c_int =
        describe(base, path, to, paths::stat);
    [readlink, __readlink_chk] (path: Name, to: usize, len: usize, room: usize) -> isize =
        on_path(AT_FDCWD, path, paths::read_link);
    [readlinkat, __readlinkat_chk] (base: c_int, path: Name, to: usize, len: usize, room: usize) -> isize =
        on_path(base, path, paths::read_link);
    [fcntl, fcntl64, __fcntl] (fd: c_int, command: c_int, value: usize) -> c_int = match command {
        libc::F_DUPFD | libc::F_DUPFD_CLOEXEC | libc::F_GETFD | libc::F_SETFD => None,
        libc::F_GETFL => on_file(fd, |_, _, file| Ok(file.flags())),
        libc::F_SETFL => on_file(fd, |_, _, file| file.set_flags(value as c_int)).or_else(|| {
            let result = original();
            pins::checked(fd);
            Some(Ok(result))
        }),
        _ => refuse_if(files::placeholder(fd).is_some()),
    };

    [read, __read] (fd: c_int, addr: usize, len: usize) -> isize = single(fd, Read, addr, len, None);
    [write, __write] (fd: c_int, addr: usize, len: usize) -> isize = single(fd, Write, addr, len, None);
    [pread, pread64, __pread64] (fd: c_int, addr: usize, len: usize, at: i64) -> isize =
        single(fd, Read, addr, len, Some(at));
    [pwrite, pwrite64, __pwrite64] (fd: c_int, addr: usize, len: usize, at: i64) -> isize =
        single(fd, Write, addr, len, Some(at));
    [__read_chk] (fd: c_int, addr: usize, len: usize, room: usize) -> isize =
        (len <= room).then(|| single(fd, Read, addr, len, None)).flatten();
    [__pread_chk, __pread64_chk] (fd: c_int, addr: usize, len: usize, at: i64, room: usize) -> isize =
        (len <= room).then(|| single(fd, Read, addr, len, Some(at))).flatten();
    [readv] (fd: c_int, list: *const iovec, count: c_int) -> isize = vectored(fd, Read, list, count, None, 0);
    [writev] (fd: c_int, list: *const iovec, count: c_int) -> isize = vectored(fd, Write, list, count, None, 0);
    [preadv, preadv64] (fd: c_int, list: *const iovec, count: c_int, at: i64) -> isize =
        vectored(fd, Read, list, count, Some(at), 0);
    [pwritev, pwritev64] (fd: c_int, list: *const iovec, count: c_int, at: i64) -> isize =
        vectored(fd, Write, list, count, Some(at), 0);
    [preadv2, preadv64v2] (fd: c_int, list: *const iovec, count: c_int, at: i64, flags: c_int) -> isize =
        vectored(fd, Read, list, count, (at != -1).then_some(at), flags);
    [pwritev2, pwritev64v2] (fd: c_int, list: *const iovec, count: c_int, at: i64, flags: c_int) -> isize =
        vectored(fd, Write, list, count, (at != -1).then_some(at), flags);
    [lseek, lseek64, __lseek, llseek] (fd: c_int, offset: i64, whence: c_int) -> i64 =
        on_file(fd, |_, task, file| file.seek(task, offset, whence));
    [fsync, fdatasync] (fd: c_int) -> c_int = on_file(fd, |_, task, file| Ok(task.sync(file.inode).map(|()| 0)?));
    [ftruncate, ftruncate64] (fd: c_int, size: i64) -> c_int = on_file(fd, |_, task, file| file.truncate(task, size));
    [fallocate, fallocate64] (fd: c_int, mode: c_int, at: i64, len: i64) -> c_int =
        on_file(fd, |_, task, file| file.allocate(task, mode, at, len));
    // These two functions return the error number instead of setting `errno`.
    [posix_fallocate, posix_fallocate64] (fd: c_int, at: i64, len: i64) -> c_int =
        on_file(fd, |_, task, file| file.allocate(task, 0, at, len)).map(|done| done.or_else(|it| Ok(it.0)));
    [posix_fadvise, posix_fadvise64] (fd: c_int, at: i64, len: i64, advice: c_int) -> c_int =
        files::placeholder(fd).map(|_| Ok(0));

    [mmap, mmap64] (addr: usize, len: usize, access: c_int, flags: c_int, fd: c_int, at: i64) -> isize = {
        let fd = if flags & libc::MAP_ANONYMOUS == 0 { fd } else { -1 };
        refuse_if(flags & libc::MAP_FIXED != 0 && memory::is_mapped(addr, len))
            .or_else(|| on_file(fd, |node, _, file| memory::map(node, file, len, access, flags, at)))
    };
    [munmap] (addr: usize, len: usize) -> c_int =
        memory::is_mapped(addr, len).then(|| serve(|_, _| memory::unmap(addr, len)));
    // The kernel checks the arguments, and syncs other files in the range.
    [msync] (addr: usize, len: usize, flags: c_int) -> c_int =
        (flags & libc::MS_SYNC != 0 && memory::is_mapped(addr, len))
            .then(|| serve(|_, task| memory::sync(task, addr, len)))
            .filter(Result::is_err);
    [mprotect, pkey_mprotect] (addr: usize, len: usize, access: c_int, key: c_int) -> c_int =
        refuse_if(memory::is_mapped(addr, len));
    [mremap] (addr: usize, len: usize, new_len: usize, flags: c_int, to: usize) -> isize =
        refuse_if(memory::is_mapped(addr, len) || flags & libc::MREMAP_FIXED != 0 && memory::is_mapped(to, new_len));
    [madvise] (addr: usize, len: usize, advice: c_int) -> c_int =
        refuse_if(advice > libc::MADV_WILLNEED && memory::is_mapped(addr, len));
}

unsafe fn on_path<T>(
    base: c_int,
    path: Name,
    call: impl Fn(&Task, &Path) -> Result<T, Errno>,
) -> Served<T> {
    // SAFETY: the program passes a C string.
    let path = unsafe { text(path) };
    let is_relative = paths::is_below_placeholder(base, path);
    let path = match is_relative {
        true => OsStr::from_bytes(path.to_bytes()).into(),
        false => paths::on_volume(base, path)?,
    };
    // A descriptor that was inherited across an exec belongs to another node.
    let is_inherited = is_relative && !process::may_have_files();
    let call = |task: &Task| match is_relative {
        true => call(task, &paths::below_placeholder(base, &path)?),
        false => call(task, &path),
    };
    refuse_if(is_inherited || path.components().any(|name| name == Component::ParentDir))
        .or_else(|| Some(serve(|_, task| call(task))))
}

fn on_file<T>(fd: c_int, call: impl Fn(&Node, &Task, &File) -> Result<T, Errno>) -> Served<T> {
    let placeholder = files::placeholder(fd)?;
    // A descriptor that was inherited across an exec belongs to another node.
    let is_own = require(process::may_have_files(), ENOTSUP);
    Some(is_own.and_then(|()| serve(|node, task| call(node, task, &*files::get(placeholder)?))))
}

fn close_placeholder(fd: c_int) -> Served<c_int> {
    let placeholder = files::placeholder(fd)?;
    // SAFETY: the program gives this descriptor up.
    unsafe { libc::syscall(libc::SYS_close, fd) };
    files::closed(placeholder);
    Some(Ok(0))
}

/// Makes the node leave if the program closes descriptors that it has not opened, as many programs do before an exec.
fn close_all(first: u32, last: u32) -> Served<c_int> {
    /// The node opens fewer descriptors than this at startup, and the first of them is the connection to the
    /// supervisor.
    const COUNT: u32 = 64;
    let ours = STARTED.get()?.1.as_raw_fd() as u32;
    if !((first..=last).contains(&ours)
        || ending::goes_on() && (ours..ours + COUNT).contains(&first))
        || process::is_forked()
    {
        return None;
    }
    // The node's idle threads still poll their descriptors, so these stay open until the exec.
    let parts = [
        (0, ours - 1, 0),
        (ours, ours + COUNT - 1, libc::CLOSE_RANGE_CLOEXEC),
        (ours + COUNT, u32::MAX, 0),
    ];
    ending::leave_before(|| {
        for (from, to, flags) in parts {
            // SAFETY: the program gives these descriptors up. For an empty range, the call just fails.
            unsafe { libc::syscall(libc::SYS_close_range, first.max(from), last.min(to), flags) };
        }
    });
    Some(Ok(0))
}

/// Serves the family of `stat`. An empty path stands for `base` itself.
unsafe fn describe<T>(
    base: c_int,
    path: Name,
    to: *mut T,
    read: fn(&Task, u64) -> Result<T, Errno>,
) -> Served<c_int> {
    // SAFETY: the program passes a C string, and room for the result.
    unsafe {
        let found = match path.as_ref() {
            None | Some(0) => on_file(base, |_, task, file| read(task, file.inode)),
            Some(_) => on_path(base, path, |task, path| {
                read(task, paths::find(task, path)?)
            }),
        }?;
        Some(
            require(!to.is_null(), EFAULT)
                .and(found)
                .map(|found| to.write(found))
                .map(|()| 0),
        )
    }
}

fn begin_transfer(fd: c_int, way: Way) {
    pthread_testcancel();
    if way == Read {
        pins::checked(fd);
    }
}

fn single(fd: c_int, way: Way, addr: usize, len: usize, at: Option<i64>) -> Served<isize> {
    begin_transfer(fd, way);
    on_file(fd, |_, task, file| {
        file.transfer(task, way, &[UserBuf { addr, len }], at)
    })
}

unsafe fn vectored(
    fd: c_int,
    way: Way,
    list: *const iovec,
    count: c_int,
    at: Option<i64>,
    flags: c_int,
) -> Served<isize> {
    begin_transfer(fd, way);
    on_file(fd, |_, task, file| {
        require(flags == 0, ENOTSUP)?;
        require((0..=libc::UIO_MAXIOV).contains(&count), libc::EINVAL)?;
        if list.is_null() {
            return require(count == 0, EFAULT).map(|()| 0);
        }
        // SAFETY: the program passes a list of this length.
        let list = unsafe { slice::from_raw_parts(list, count as usize) };
        let bufs = list.iter().map(|it| UserBuf {
            addr: it.iov_base as usize,
            len: it.iov_len,
        });
        file.transfer(task, way, &Vec::from_iter(bufs), at)
    })
}
