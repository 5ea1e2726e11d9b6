//! The functions that replace libc's. Each either serves its call, or passes it on.
//!
//! Their pointers are valid as far as libc's own manual demands. On x86-64 and arm64, an optional argument arrives like
//! a declared one, and a pointer like an integer.

use std::ffi::{CStr, c_char, c_int, c_void};
use std::path::Path;
use std::sync::atomic::{AtomicPtr, Ordering};
use std::{mem, ptr, slice};

use fs_node::gfs2::namespace::Content;
use fs_node::{Node, Task, UserBuf};
use libc::{AT_FDCWD, EFAULT, ENOTSUP, iovec};

use crate::files::Way::{Read, Write};
use crate::files::{self, File, Way};
use crate::process::{self, Errno, IN_NODE, require, serve};
use crate::{memory, paths};

/// The result of a call, or `None` if it is libc's.
type Served<T> = Option<Result<T, Errno>>;
type Name = *const c_char;
type Start = unsafe extern "C-unwind" fn(usize) -> usize;

unsafe extern "C-unwind" {
    /// Ends the thread if it has been cancelled, as libc's reads and writes do.
    safe fn pthread_testcancel();
}

/// Defines functions from lines such as `[open, open64] (arguments) -> type = served;`. They return -1 for an error.
macro_rules! hooks {
    ($([$($name:ident),+] $arguments:tt -> $result:ty = $served:expr;)+) => {
        $($(hooks!(@one $name $arguments -> $result = $served);)+)+
    };
    (@one $name:ident ($($argument:ident: $kind:ty),*) -> $result:ty = $served:expr) => {
        // A thread that is cancelled in libc's function unwinds through this one.
        #[unsafe(no_mangle)]
        unsafe extern "C-unwind" fn $name($($argument: $kind),*) -> $result {
            static NEXT: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());
            type Next = unsafe extern "C-unwind" fn($($kind),*) -> $result;
            // SAFETY: the caller keeps the contract of libc's function, whose type this one has.
            unsafe {
                let served: Served<$result> = if IN_NODE.get() { None } else { $served };
                match served {
                    Some(Ok(value)) => value,
                    Some(Err(Errno(errno))) => {
                        *libc::__errno_location() = errno;
                        -1
                    }
                    None => {
                        let next = next(&NEXT, concat!(stringify!($name), "\0"));
                        mem::transmute::<*mut c_void, Next>(next)($($argument),*)
                    }
                }
            }
        }
    };
}

hooks! {
    [open, open64, __open_2, __open64_2] (path: Name, flags: c_int, mode: u32) -> c_int =
        on_path(AT_FDCWD, path, |task, path| paths::open(task, path, flags, mode));
    [openat, openat64, __openat_2, __openat64_2] (base: c_int, path: Name, flags: c_int, mode: u32) -> c_int =
        on_path(base, path, |task, path| paths::open(task, path, flags, mode));
    [creat, creat64] (path: Name, mode: u32) -> c_int =
        Some(Ok(open(path, libc::O_CREAT | libc::O_WRONLY | libc::O_TRUNC, mode)));
    [close] (fd: c_int) -> c_int = close_placeholder(fd);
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
        Some(Ok(stat(path, to)));
    [__fxstat, __fxstat64] (version: c_int, fd: c_int, to: *mut libc::stat) -> c_int = Some(Ok(fstat(fd, to)));
    // The kernel would answer these for the placeholder.
    [fstatfs, fstatfs64, fstatvfs, fstatvfs64] (fd: c_int, to: usize) -> c_int =
        refuse_if(files::placeholder(fd).is_some());
    [fcntl, fcntl64] (fd: c_int, command: c_int, value: usize) -> c_int =
        (command == libc::F_GETFL).then(|| on_file(fd, |_, _, file| Ok(file.flags))).flatten();

    [read] (fd: c_int, addr: usize, len: usize) -> isize = single(fd, Read, addr, len, None);
    [write] (fd: c_int, addr: usize, len: usize) -> isize = single(fd, Write, addr, len, None);
    [pread, pread64] (fd: c_int, addr: usize, len: usize, at: i64) -> isize = single(fd, Read, addr, len, Some(at));
    [pwrite, pwrite64] (fd: c_int, addr: usize, len: usize, at: i64) -> isize = single(fd, Write, addr, len, Some(at));
    [__read_chk] (fd: c_int, addr: usize, len: usize, room: usize) -> isize =
        (len <= room).then(|| Ok(read(fd, addr, len)));
    [__pread_chk, __pread64_chk] (fd: c_int, addr: usize, len: usize, at: i64, room: usize) -> isize =
        (len <= room).then(|| Ok(pread(fd, addr, len, at)));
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
    [lseek, lseek64] (fd: c_int, offset: i64, whence: c_int) -> i64 =
        on_file(fd, |_, task, file| file.seek(task, offset, whence));
    [fsync, fdatasync] (fd: c_int) -> c_int = on_file(fd, |_, task, file| Ok(task.sync(file.inode).map(|()| 0)?));
    [ftruncate, ftruncate64] (fd: c_int, size: i64) -> c_int = on_file(fd, |_, task, file| file.truncate(task, size));
    [fallocate, fallocate64] (fd: c_int, mode: c_int, at: i64, len: i64) -> c_int =
        on_file(fd, |_, task, file| file.allocate(task, mode, at, len));
    // These two return the error itself.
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
    [mprotect] (addr: usize, len: usize, access: c_int) -> c_int = refuse_if(memory::is_mapped(addr, len));
    [mremap] (addr: usize, len: usize, new_len: usize, flags: c_int, to: usize) -> isize =
        refuse_if(memory::is_mapped(addr, len) || flags & libc::MREMAP_FIXED != 0 && memory::is_mapped(to, new_len));
    [madvise] (addr: usize, len: usize, advice: c_int) -> c_int =
        refuse_if(advice > libc::MADV_WILLNEED && memory::is_mapped(addr, len));

    [_exit, _Exit] (status: c_int) -> c_int = leave_first();
    [execve, execvpe] (path: Name, arguments: usize, variables: usize) -> c_int = leave_first();
    [execv, execvp] (path: Name, arguments: usize) -> c_int = leave_first();
}

/// Finds the function that a hook replaces. `name` ends with a NUL.
fn next(cache: &AtomicPtr<c_void>, name: &str) -> *mut c_void {
    if cache.load(Ordering::Relaxed).is_null() {
        // SAFETY: the name is a C string.
        cache.store(
            unsafe { libc::dlsym(libc::RTLD_NEXT, name.as_ptr().cast()) },
            Ordering::Relaxed,
        );
    }
    cache.load(Ordering::Relaxed)
}

fn refuse_if<T>(condition: bool) -> Served<T> {
    condition.then_some(Err(Errno(ENOTSUP)))
}

fn leave_first() -> Served<c_int> {
    process::leave();
    None
}

unsafe fn on_path<T>(
    base: c_int,
    path: Name,
    call: impl FnOnce(&Task, &Path) -> Result<T, Errno>,
) -> Served<T> {
    // SAFETY: the program passes a C string.
    let path = (!path.is_null()).then(|| unsafe { CStr::from_ptr(path) })?;
    let path = paths::on_volume(base, path)?;
    Some(serve(|_, task| call(task, &path)))
}

fn on_file<T>(fd: c_int, call: impl FnOnce(&Node, &Task, &File) -> Result<T, Errno>) -> Served<T> {
    let placeholder = files::placeholder(fd)?;
    // A descriptor that has come through an exec belongs to another node.
    let is_own = require(process::may_have_files(), libc::EBADF);
    Some(is_own.and_then(|()| serve(|node, task| call(node, task, &*files::get(placeholder)?))))
}

fn close_placeholder(fd: c_int) -> Served<c_int> {
    let placeholder = files::placeholder(fd)?;
    // SAFETY: the program gives this descriptor up.
    unsafe { libc::syscall(libc::SYS_close, fd) };
    files::closed(placeholder);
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

fn single(fd: c_int, way: Way, addr: usize, len: usize, at: Option<i64>) -> Served<isize> {
    pthread_testcancel();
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
    pthread_testcancel();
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

/// Marks the threads that the node starts as its own.
#[unsafe(no_mangle)]
unsafe extern "C" fn pthread_create(
    thread: usize,
    attributes: usize,
    start: Start,
    argument: usize,
) -> c_int {
    static NEXT: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());
    type Next = unsafe extern "C" fn(usize, usize, Start, usize) -> c_int;
    let (start, argument): (Start, _) = match IN_NODE.get() {
        true => (
            start_in_node,
            Box::into_raw(Box::new((start, argument))) as usize,
        ),
        false => (start, argument),
    };
    // SAFETY: this is the type of libc's function, and each routine gets its own argument.
    unsafe {
        mem::transmute::<*mut c_void, Next>(next(&NEXT, "pthread_create\0"))(
            thread, attributes, start, argument,
        )
    }
}

/// Runs a thread of the node, which takes none of the program's signals.
unsafe extern "C-unwind" fn start_in_node(boxed: usize) -> usize {
    IN_NODE.set(true);
    // SAFETY: the set is local, and `pthread_create` has made the box for this thread.
    unsafe {
        let mut blocked = mem::zeroed();
        libc::sigfillset(&raw mut blocked);
        libc::sigdelset(&raw mut blocked, libc::SIGSEGV);
        libc::sigdelset(&raw mut blocked, libc::SIGBUS);
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const blocked, ptr::null_mut());
        let (start, argument) = *Box::from_raw(boxed as *mut (Start, usize));
        start(argument)
    }
}
