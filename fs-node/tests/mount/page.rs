//! A shared mapping of a file's first page, through which tests load and store on a mount.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{io, ptr};

pub(crate) const PAGE_BYTES: usize = 4096;

pub(crate) struct Page(*mut libc::c_void);

impl Page {
    /// Maps for writing and closes the file, so that only the mapping keeps it open.
    pub(crate) fn map(path: &Path) -> Self {
        let file = File::options().read(true).write(true).open(path).unwrap();
        let (rights, fd) = (libc::PROT_READ | libc::PROT_WRITE, file.as_raw_fd());
        // SAFETY: the kernel chooses an unused address.
        let at =
            unsafe { libc::mmap(ptr::null_mut(), PAGE_BYTES, rights, libc::MAP_SHARED, fd, 0) };
        assert_ne!(at, libc::MAP_FAILED, "{}", io::Error::last_os_error());
        Self(at)
    }

    /// Returns the first eight bytes.
    pub(crate) fn word(&self) -> &AtomicU64 {
        // SAFETY: the page is aligned, and mapped for as long as `self` lives.
        unsafe { AtomicU64::from_ptr(self.0.cast()) }
    }

    /// Loads from the page in a child process, and returns the signal that killed it.
    pub(crate) fn signal_of_load(&self) -> Option<i32> {
        let mut status = 0;
        // SAFETY: the child takes no lock, allocates nothing and never returns.
        unsafe {
            let child = libc::fork();
            if child == 0 {
                libc::prctl(libc::PR_SET_DUMPABLE, 0_usize);
                libc::signal(libc::SIGBUS, libc::SIG_DFL);
                libc::_exit(self.word().load(Ordering::SeqCst) as i32);
            }
            assert!(child > 0 && libc::waitpid(child, &raw mut status, 0) == child);
        }
        libc::WIFSIGNALED(status).then(|| libc::WTERMSIG(status))
    }
}

impl Drop for Page {
    fn drop(&mut self) {
        // SAFETY: nothing borrows the page any more.
        unsafe { libc::munmap(self.0, PAGE_BYTES) };
    }
}
