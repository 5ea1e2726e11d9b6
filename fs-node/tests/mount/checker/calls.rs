//! Safe wrappers for the system calls that the coherence checker for two mounts needs and that our libraries lack.

use std::ffi::CString;
use std::fs::File;
use std::ops::Range;
use std::os::fd::{AsFd, AsRawFd};
use std::path::Path;
use std::sync::Once;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::{io, mem, ptr};

use crate::page::PAGE_BYTES;

static HAS_BUS_ERROR: AtomicBool = AtomicBool::new(false);

/// A shared mapping that survives `SIGBUS`. Only one thread of a process may use the guarded accesses.
pub(crate) struct Mapping {
    start: *mut u8,
    length: usize,
    rights: i32,
    file: File,
}

// SAFETY: other processes change the memory at any time anyway, and no access relies on being alone.
unsafe impl Sync for Mapping {}

impl Mapping {
    pub(crate) fn new(file: File, length: usize, writes: bool) -> io::Result<Self> {
        let rights = libc::PROT_READ | if writes { libc::PROT_WRITE } else { 0 };
        let fd = file.as_raw_fd();
        // SAFETY: the kernel chooses an unused address.
        let start = unsafe { libc::mmap(ptr::null_mut(), length, rights, libc::MAP_SHARED, fd, 0) };
        checked(start as isize)?;
        Ok(Self {
            start: start.cast(),
            length,
            rights,
            file,
        })
    }

    /// Returns the eight bytes at the offset `at`.
    pub(crate) fn word(&self, at: usize) -> &AtomicU64 {
        assert!(at.is_multiple_of(8) && at + 8 <= self.length);
        // SAFETY: the word is aligned, and mapped for as long as `self` lives.
        unsafe { AtomicU64::from_ptr(self.start.add(at).cast()) }
    }

    pub(crate) fn load(&self, range: Range<usize>) -> io::Result<Vec<u8>> {
        assert!(range.end <= self.length);
        let mut bytes = vec![0; range.len()];
        // SAFETY: the range is mapped, and the vector is as long.
        self.guard(|| unsafe {
            ptr::copy_nonoverlapping(self.start.add(range.start), bytes.as_mut_ptr(), range.len());
        })?;
        Ok(bytes)
    }

    pub(crate) fn store(&self, at: usize, bytes: &[u8]) -> io::Result<()> {
        assert!(at + bytes.len() <= self.length);
        // SAFETY: the range is mapped, and nothing borrows it but as atomic words.
        self.guard(|| unsafe {
            ptr::copy_nonoverlapping(bytes.as_ptr(), self.start.add(at), bytes.len());
        })
    }

    /// Runs an access, and fails with the text `SIGBUS` if it has raised that signal.
    pub(crate) fn guard<T>(&self, access: impl FnOnce() -> T) -> io::Result<T> {
        catch_bus_errors();
        let result = access();
        if !HAS_BUS_ERROR.swap(false, SeqCst) {
            return Ok(result);
        }
        let (flags, fd) = (libc::MAP_SHARED | libc::MAP_FIXED, self.file.as_raw_fd());
        // SAFETY: this maps the file again, over the handler's page of zeros, at the addresses that `self` owns.
        let start =
            unsafe { libc::mmap(self.start.cast(), self.length, self.rights, flags, fd, 0) };
        checked(start as isize)?;
        Err(io::Error::other("SIGBUS"))
    }

    pub(crate) fn msync(&self) -> io::Result<()> {
        // SAFETY: the call changes no memory.
        checked(unsafe { libc::msync(self.start.cast(), self.length, libc::MS_SYNC) } as isize)
            .map(drop)
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: nothing borrows the memory any more.
        unsafe { libc::munmap(self.start.cast(), self.length) };
    }
}

/// Lets an access that raises `SIGBUS` go on in a page of zeros.
fn catch_bus_errors() {
    extern "C" fn cover(_: i32, info: *mut libc::siginfo_t, _: *mut libc::c_void) {
        let rights = libc::PROT_READ | libc::PROT_WRITE;
        let flags = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_FIXED;
        // SAFETY: the kernel passes a valid description, and the page that it names cannot be used as it is.
        unsafe {
            let page = (*info).si_addr().map_addr(|at| at & !(PAGE_BYTES - 1));
            libc::mmap(page, PAGE_BYTES, rights, flags, -1, 0);
        }
        HAS_BUS_ERROR.store(true, SeqCst);
    }
    static INSTALLED: Once = Once::new();
    // SAFETY: zeros are a valid action, and the handler takes no lock.
    INSTALLED.call_once(|| unsafe {
        let mut action: libc::sigaction = mem::zeroed();
        action.sa_sigaction = cover as *const () as usize;
        action.sa_flags = libc::SA_SIGINFO;
        libc::sigaction(libc::SIGBUS, &raw const action, ptr::null_mut());
    });
}

pub(crate) fn checked(result: isize) -> io::Result<usize> {
    match result {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(result.cast_unsigned()),
    }
}

/// Moves bytes between a file and a pipe. Only the file has an offset.
pub(crate) fn splice(
    (from, from_at): (impl AsFd, Option<usize>),
    (to, to_at): (impl AsFd, Option<usize>),
    length: usize,
) -> io::Result<usize> {
    let mut offsets = [from_at, to_at].map(|at| at.map(|at| at as i64));
    let [from_at, to_at] = offsets
        .each_mut()
        .map(|at| at.as_mut().map_or_else(ptr::null_mut, ptr::from_mut));
    let (from, to) = (from.as_fd().as_raw_fd(), to.as_fd().as_raw_fd());
    // SAFETY: the call touches no memory but the offsets.
    checked(unsafe { libc::splice(from, from_at, to, to_at, length, 0) })
}

/// Starts the write-back of a file and does not wait for it, as the kernel's flusher does.
pub(crate) fn sync_file_range(file: &File) -> io::Result<()> {
    let (fd, flags) = (file.as_raw_fd(), libc::SYNC_FILE_RANGE_WRITE);
    // SAFETY: the call touches no memory.
    checked(unsafe { libc::sync_file_range(fd, 0, 0, flags) } as isize).map(drop)
}

pub(crate) fn truncate(path: &Path, size: usize) -> io::Result<()> {
    let path = CString::new(path.as_os_str().as_encoded_bytes())?;
    // SAFETY: the call only reads the path.
    checked(unsafe { libc::truncate(path.as_ptr(), size as i64) } as isize).map(drop)
}

/// Locks or unlocks a whole file with one of fcntl's commands.
pub(crate) fn lock(file: &File, command: i32, kind: i32) -> io::Result<()> {
    let lock = libc::flock {
        l_type: kind as i16,
        l_whence: 0,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    // SAFETY: the call touches no memory but `lock`.
    checked(unsafe { libc::fcntl(file.as_raw_fd(), command, &raw const lock) } as isize).map(drop)
}

/// Stops one thread of another process until the calling thread ends.
pub(crate) fn stop_thread(thread: i32) -> io::Result<()> {
    for request in [libc::PTRACE_SEIZE, libc::PTRACE_INTERRUPT] {
        // SAFETY: these requests touch no memory.
        checked(unsafe { libc::ptrace(request, thread, 0_usize, 0_usize) } as isize)?;
    }
    Ok(())
}

pub(crate) fn schedule(thread: i32, policy: i32) -> io::Result<()> {
    let priority = libc::sched_param { sched_priority: 0 };
    // SAFETY: the call only reads `priority`.
    checked(unsafe { libc::sched_setscheduler(thread, policy, &raw const priority) } as isize)
        .map(drop)
}
