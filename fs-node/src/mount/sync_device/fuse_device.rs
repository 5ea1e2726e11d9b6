//! Looks at a mount's FUSE connection through a descriptor of `/dev/fuse`, without serving the connection.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::OpenOptionsExt;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;

const FUSE_DEV_IOC_CLONE: u32 = 0x8004_e500;
const FUSE_NOTIFY_STORE: u32 = 4;

/// Opens another `/dev/fuse` for the connection of `device`. A read from it does not block.
pub(crate) fn clone(device: impl AsFd) -> io::Result<File> {
    let mut options = File::options();
    let options = options.read(true).write(true);
    let clone = options.custom_flags(libc::O_NONBLOCK).open("/dev/fuse")?;
    let original = device.as_fd().as_raw_fd();
    // SAFETY: the kernel only reads a 32-bit descriptor from the argument.
    match unsafe { libc::ioctl(clone.as_raw_fd(), FUSE_DEV_IOC_CLONE as _, &original) } {
        0.. => Ok(clone),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Returns whether the connection has `event` now: `IN` if a request is unread, or `ERR` if the connection has ended.
pub(crate) fn has_event(device: impl AsFd, event: PollFlags) -> bool {
    let mut device = [PollFd::new(&device, event)];
    poll(&mut device, Some(&Timespec::default())).is_ok() && device[0].revents().contains(event)
}

/// Returns whether the last reference to the mount is gone, although the connection still exists.
///
/// This stores no bytes into the root directory, which has no effect. The kernel finds no root directory once the
/// unmount has begun.
pub(crate) fn is_unmounted(device: impl AsFd) -> bool {
    let [len, code] = [40, FUSE_NOTIFY_STORE].map(u32::to_ne_bytes);
    let [unique, node, offset, size] = [0, fuser::INodeNo::ROOT.0, 0, 0].map(u64::to_ne_bytes);
    let message = [&len[..], &code, &unique, &node, &offset, &size].concat();
    rustix::io::write(device, &message) == Err(Errno::NOENT)
}
