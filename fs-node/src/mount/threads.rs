//! What the daemon's threads need in order to wait for other threads, and to make system calls on the daemon's mount.

use std::time::Duration;
use std::{io, ptr};

/// How often the daemon checks on a program's thread, if the kernel sends no request to show that thread's progress.
pub(super) const POLL_INTERVAL: Duration = Duration::from_micros(200);

/// How long the daemon holds a loan or delays a reply for a thread that is stuck in the kernel. The thread may need a
/// file that another node is holding for a stuck thread of its own, so waiting without a limit could deadlock.
pub(super) const ASLEEP_MAX: Duration = Duration::from_secs(1);

/// Polls until `is_done`. This is for waits that are too rare to justify a condition variable.
pub(super) fn poll_until(mut is_done: impl FnMut() -> bool) {
    while !is_done() {
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Gives this thread an empty descriptor table. Blocks all signals first, because their handlers use descriptors of the
/// old table.
pub(super) fn leave_descriptors() -> io::Result<()> {
    // SAFETY: the set is filled before it is read. The thread owns no descriptor, and closes only copies.
    let status = unsafe {
        let mut all = std::mem::zeroed();
        libc::sigfillset(&raw mut all);
        libc::pthread_sigmask(libc::SIG_BLOCK, &raw const all, ptr::null_mut());
        libc::syscall(
            libc::SYS_close_range,
            3,
            u32::MAX,
            libc::CLOSE_RANGE_UNSHARE,
        )
    };
    if status < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}
