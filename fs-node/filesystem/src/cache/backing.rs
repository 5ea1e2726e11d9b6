//! The memory files (memfd) that hold the page cache's pages, one `Memory` for each inode. They work even with a low
//! limit on open files.
//!
//! A `Memory` gets its own file if a descriptor can be spared. Otherwise it gets a window in one shared sparse file.
//! That is only a fallback, because the kernel serializes the calls that drop pages of one file.

use std::ffi::CStr;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, Once, OnceLock};

use rustix::fs::{FallocateFlags, MemfdFlags, fallocate, ftruncate, memfd_create};
use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

use crate::locked;

/// The size of a window. It is half of the address space: the node could hardly map more of one file.
const WINDOW_BYTES: usize = 1 << 46;

/// The number of windows that fit into a file. It is twice the default limit on a process's mappings.
const WINDOWS: usize = isize::MAX as usize / WINDOW_BYTES;

/// The cache leaves this many descriptors, plus half of the remaining descriptors, for connections and the embedding
/// program.
const FILES_KEPT: u64 = 64;

static OWN_FILES: AtomicU64 = AtomicU64::new(0);
static SHARED: OnceLock<SharedFile> = OnceLock::new();

#[derive(Debug)]
pub(super) struct SharedFile {
    fd: OwnedFd,
    windows: Mutex<Windows>,
}

#[derive(Debug, Default)]
struct Windows {
    ever_used: usize,
    free: Vec<usize>,
}

/// Opens the shared file, before the process runs out of descriptors.
pub(super) fn prepare() {
    // With a limit on file sizes, the kernel would kill the process for creating such a long file.
    if SHARED.get().is_none()
        && getrlimit(Resource::Fsize).current.is_none()
        && let Ok(fd) = memfd_create(c"glockwork-shared", MemfdFlags::CLOEXEC)
        && ftruncate(&fd, (WINDOWS * WINDOW_BYTES) as u64).is_ok()
    {
        let windows = Mutex::default();
        SHARED.get_or_init(|| SharedFile { fd, windows });
    }
}

/// The file, or the part of a file, that holds the bytes of one `Memory`.
#[derive(Debug)]
pub(super) enum Backing {
    Own(OwnedFd),
    Window(&'static SharedFile, usize),
}

impl Backing {
    pub(super) fn new(name: &CStr) -> io::Result<Self> {
        let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        if OWN_FILES.load(Ordering::Relaxed) >= limit.saturating_sub(FILES_KEPT) / 2
            && let Some(window) = Self::window(limit)
        {
            return Ok(window);
        }
        match memfd_create(name, MemfdFlags::CLOEXEC) {
            Ok(fd) => {
                OWN_FILES.fetch_add(1, Ordering::Relaxed);
                Ok(Self::Own(fd))
            }
            Err(error) => Self::window(limit).ok_or_else(|| error.into()),
        }
    }

    fn window(limit: u64) -> Option<Self> {
        static LOGGED: Once = Once::new();
        LOGGED.call_once(|| {
            tracing::warn!(
                limit,
                "open files are running out: additional cached files will share one descriptor, which is slower; \
                 raise the limit (ulimit -n, LimitNOFILE)"
            );
        });
        let shared = SHARED.get()?;
        let mut windows = locked(&shared.windows);
        let number = windows.free.pop().unwrap_or(windows.ever_used);
        (number < WINDOWS).then(|| {
            windows.ever_used = windows.ever_used.max(number + 1);
            Self::Window(shared, number)
        })
    }

    /// Returns the file, and where byte `offset` of the memory lies in it.
    pub(super) fn at(&self, offset: usize) -> (BorrowedFd<'_>, usize) {
        match self {
            Self::Own(fd) => (fd.as_fd(), offset),
            Self::Window(shared, number) => (shared.fd.as_fd(), number * WINDOW_BYTES + offset),
        }
    }

    pub(super) fn lengthen(&self, bytes: usize) -> io::Result<()> {
        match self {
            Self::Own(fd) => Ok(ftruncate(fd, bytes as u64)?),
            Self::Window(..) if bytes <= WINDOW_BYTES => Ok(()),
            Self::Window(..) => Err(Errno::NOMEM.into()),
        }
    }

    /// Frees pages, and takes them out of every mapping.
    pub(super) fn punch(&self, offset: usize, len: usize) -> io::Result<()> {
        let (fd, offset) = self.at(offset);
        let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        Ok(fallocate(fd, mode, offset as u64, len as u64)?)
    }
}

impl Drop for Backing {
    fn drop(&mut self) {
        match *self {
            Self::Own(_) => {
                OWN_FILES.fetch_sub(1, Ordering::Relaxed);
            }
            Self::Window(shared, number) => {
                // The window's next user expects zeros.
                if self.punch(0, WINDOW_BYTES).is_ok() {
                    locked(&shared.windows).free.push(number);
                }
            }
        }
    }
}
