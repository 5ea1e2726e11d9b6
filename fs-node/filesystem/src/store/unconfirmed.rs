//! Counts a node's *unconfirmed* writes, which the storage has neither completed nor rejected.
//!
//! An unconfirmed write may be waiting in a socket buffer or on a storage server, and can reach the disk long after its
//! system call has failed or its process has ended. Only a fence stops such a write. So while the count is above zero,
//! nobody may attest that the node's session has stopped writing. A write that has failed without a definite rejection
//! stays unconfirmed forever.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{io, ptr};

/// The errors with which the kernel refuses to send a write, or which are the storage's own response (`blk_errors`).
const REFUSALS: [i32; 13] = [
    libc::EBADF,
    libc::EFAULT,
    libc::EINVAL,
    libc::EPERM,
    libc::EROFS,
    libc::EFBIG,
    libc::EOPNOTSUPP,
    libc::ENOSPC,
    libc::EDQUOT,
    libc::EBADE,
    libc::EREMOTEIO,
    libc::ENODATA,
    libc::EILSEQ,
];

/// Returns whether a write that has failed with `error` may still reach the volume.
pub(super) fn may_arrive(error: &io::Error) -> bool {
    let errno = error.raw_os_error();
    errno.is_none_or(|errno| !REFUSALS.contains(&errno))
}

#[derive(Default)]
pub(crate) struct UnconfirmedWrites {
    private: AtomicU64,
    /// The address of a counter in a mapped file, which replaces the private counter.
    shared: OnceLock<usize>,
}

impl UnconfirmedWrites {
    /// Keeps the count in the first eight bytes of `file`, where it outlasts the process. No write may have begun.
    pub(crate) fn keep_in(&self, file: &File) -> io::Result<()> {
        let (len, access) = (size_of::<u64>(), libc::PROT_READ | libc::PROT_WRITE);
        let fd = file.as_raw_fd();
        // SAFETY: a new mapping; nothing else is there.
        let addr = unsafe { libc::mmap(ptr::null_mut(), len, access, libc::MAP_SHARED, fd, 0) };
        if addr == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let is_first = self.shared.set(addr as usize).is_ok();
        assert!(is_first, "a node has one session");
        self.count().store(0, Ordering::SeqCst);
        Ok(())
    }

    fn count(&self) -> &AtomicU64 {
        // SAFETY: the mapping is aligned, lasts as long as `self`, and is accessed only as this atomic.
        let mapped = |&addr: &usize| unsafe { AtomicU64::from_ptr(addr as *mut u64) };
        self.shared.get().map_or(&self.private, mapped)
    }

    pub(super) fn any(&self) -> bool {
        self.count().load(Ordering::SeqCst) > 0
    }

    pub(super) fn begin(&self) {
        self.count().fetch_add(1, Ordering::SeqCst);
    }

    pub(super) fn confirm(&self) {
        self.count().fetch_sub(1, Ordering::SeqCst);
    }

    pub(super) fn during<T>(&self, write: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        self.begin();
        let result = write();
        if !result.as_ref().is_err_and(may_arrive) {
            self.confirm();
        }
        result
    }
}

impl Drop for UnconfirmedWrites {
    fn drop(&mut self) {
        if let Some(&addr) = self.shared.get() {
            // SAFETY: the mapping is ours, and no borrow of it outlives `self`.
            unsafe { libc::munmap(addr as *mut _, size_of::<u64>()) };
        }
    }
}
