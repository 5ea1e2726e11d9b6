//! Wrappers for system calls that neither std nor our build of rustix provides: open file description (OFD) locks,
//! `poll`, and a loop device's status. The parent module needs them to detect which processes on this host use a
//! volume.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::time::Duration;

#[derive(Clone, Copy)]
pub(super) enum Lock {
    Shared,
    Exclusive,
}

/// Locks one byte, or fails with [`io::ErrorKind::WouldBlock`].
pub(super) fn lock(file: &File, lock: Lock, byte: u64) -> io::Result<()> {
    let kind = match lock {
        Lock::Shared => libc::F_RDLCK,
        Lock::Exclusive => libc::F_WRLCK,
    };
    set(file, kind, byte.cast_signed(), 1)
}

/// Unlocks all bytes.
pub(super) fn unlock(file: &File) -> io::Result<()> {
    set(file, libc::F_UNLCK, 0, 0)
}

pub(super) fn unlock_byte(file: &File, byte: u64) -> io::Result<()> {
    set(file, libc::F_UNLCK, byte.cast_signed(), 1)
}

/// Returns whether another open file has a lock on just this byte. A lock on a wider range does not count.
pub(super) fn is_locked_exactly(file: &File, byte: u64) -> bool {
    let mut range = range(libc::F_WRLCK, byte.cast_signed(), 1);
    // SAFETY: the structure is ours, and belongs to this command.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_GETLK, &raw mut range) };
    result == 0
        && range.l_type != libc::F_UNLCK as i16
        && (range.l_start, range.l_len) == (byte.cast_signed(), 1)
}

fn set(file: &File, kind: i32, start: i64, length: i64) -> io::Result<()> {
    let range = range(kind, start, length);
    // SAFETY: the kernel only reads the structure, which belongs to this command.
    match unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_SETLK, &raw const range) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

const fn range(kind: i32, start: i64, length: i64) -> libc::flock {
    libc::flock {
        l_type: kind as i16,
        l_whence: libc::SEEK_SET as i16,
        l_start: start,
        l_len: length,
        l_pid: 0,
    }
}

/// A mapping that keeps a file open, with its locks, until a dying process's asynchronous writes have ended.
///
/// Linux waits for a process's AIO when it frees the address space, before it removes the mappings (`__mmput`,
/// `exit_aio`). The descriptors can be closed earlier: the address space's last user may be a thread with descriptors
/// of its own, or another process that reads `/proc`.
#[derive(Debug)]
pub struct KeptOpen(usize);

impl KeptOpen {
    /// # Errors
    /// If the file was not opened for reading, or its filesystem does not support `mmap`.
    pub fn new(file: &File) -> io::Result<Self> {
        let (null, fd) = (std::ptr::null_mut(), file.as_raw_fd());
        // SAFETY: a new mapping, which allows no access.
        match unsafe { libc::mmap(null, 1, libc::PROT_NONE, libc::MAP_PRIVATE, fd, 0) } {
            libc::MAP_FAILED => Err(io::Error::last_os_error()),
            address => Ok(Self(address as usize)),
        }
    }
}

impl Drop for KeptOpen {
    fn drop(&mut self) {
        // SAFETY: the mapping is ours, and nothing points into it.
        unsafe { libc::munmap(self.0 as *mut _, 1) };
    }
}

/// Waits until a file can be read, `pause` is over or a signal arrives. Returns which files can be read.
pub(super) fn poll(files: [Option<BorrowedFd<'_>>; 2], pause: Option<Duration>) -> [bool; 2] {
    let mut files = files.map(|file| libc::pollfd {
        fd: file.map_or(-1, |file| file.as_raw_fd()),
        events: libc::POLLIN,
        revents: 0,
    });
    let pause_ms = pause.map_or(-1, |pause| pause.as_millis() as i32);
    // SAFETY: the array is ours, and has that many entries.
    unsafe { libc::poll(files.as_mut_ptr(), files.len() as _, pause_ms) };
    files.map(|file| file.revents != 0)
}

/// The file or device behind a loop device: `loop_info64` of `linux/loop.h`.
#[repr(C)]
#[derive(Default)]
pub(super) struct Backing {
    pub(super) filesystem: u64,
    pub(super) inode: u64,
    /// The number of a block device; 0 for a file.
    pub(super) device: u64,
    pub(super) offset: u64,
    pub(super) rest: [u64; 25],
}

const _: () = assert!(size_of::<Backing>() == 232);

/// Reads the status of a loop device, or of a partition of one.
pub(super) fn backing(device: &File) -> Option<Backing> {
    const LOOP_GET_STATUS64: u32 = 0x4C05;
    let mut backing = Backing::default();
    // SAFETY: the structure is ours and has the size that the request writes; any bytes are valid in it.
    let result =
        unsafe { libc::ioctl(device.as_raw_fd(), LOOP_GET_STATUS64 as _, &raw mut backing) };
    (result == 0).then_some(backing)
}
