//! The system calls that neither std nor rustix has: locks of open file descriptions, and a loop device's status.

use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;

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

fn set(file: &File, kind: i32, start: i64, length: i64) -> io::Result<()> {
    let range = libc::flock {
        l_type: kind as i16,
        l_whence: libc::SEEK_SET as i16,
        l_start: start,
        l_len: length,
        l_pid: 0,
    };
    // SAFETY: the kernel only reads the structure, which belongs to this command.
    match unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_SETLK, &raw const range) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// What lies behind a loop device: `loop_info64` of `linux/loop.h`.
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

/// Asks a loop device, or a partition of one.
pub(super) fn backing(device: &File) -> Option<Backing> {
    const LOOP_GET_STATUS64: u32 = 0x4C05;
    let mut backing = Backing::default();
    // SAFETY: the structure is ours and has the size that the request writes; any bytes are valid in it.
    let result =
        unsafe { libc::ioctl(device.as_raw_fd(), LOOP_GET_STATUS64 as _, &raw mut backing) };
    (result == 0).then_some(backing)
}
