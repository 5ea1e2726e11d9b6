//! Shares with the mount's *sentinel* which inodes the kernel knows, and until when the kernel may cache them.
//!
//! A killed or stopped daemon invalidates nothing, so the sentinel, a helper process, has to do it. The daemon cannot
//! tell the sentinel anything at that point, so it keeps the list up to date in shared memory. That costs no system
//! call. The memory is an array of 64-bit words:
//!
//! | word | content |
//! |---|---|
//! | 0 | The deadline in microseconds of `CLOCK_BOOTTIME`, or 0 if there is none |
//! | 1 | The highest index that has been used |
//! | others | 0, or an inode's FUSE node id, with the top bit set if the file is open |

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::ptr::{self, NonNull};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};
use std::time::Duration;
use std::{io, slice};

use parking_lot::Mutex;
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::time::{ClockId, clock_gettime};

const DEADLINE: usize = 0;
const HIGHEST: usize = 1;
const OPEN: u64 = 1 << 63;

/// The size of the array, of which only the used part takes memory. This many inodes would take 64 GiB in the kernel
/// and the daemon. Further inodes are not listed.
const WORDS: usize = 1 << 25;

/// The time that the sentinel has for its work before the lease ends.
pub const SENTINEL_TIME: Duration = Duration::from_millis(500);

/// How long a daemon must have been unresponsive. A running daemon empties the kernel's caches itself.
const UNRESPONSIVE_MIN: Duration = Duration::from_secs(1);

/// The daemon's side. It does nothing until a sentinel is about to start.
#[derive(Default)]
pub(crate) struct Published {
    memory: OnceLock<Memory>,
    free: Mutex<Vec<u32>>,
}

struct Memory {
    file: File,
    start: NonNull<AtomicU64>,
}

// SAFETY: the mapping belongs to this value, and is accessed only through atomics.
unsafe impl Send for Memory {}
// SAFETY: as above.
unsafe impl Sync for Memory {}

impl Memory {
    fn new() -> io::Result<Self> {
        let file = File::from(memfd_create("glockwork-inodes", MemfdFlags::CLOEXEC)?);
        file.set_len(8 * WORDS as u64)?;
        let (rights, fd) = (libc::PROT_READ | libc::PROT_WRITE, file.as_raw_fd());
        // SAFETY: the kernel chooses an unused address.
        let start =
            unsafe { libc::mmap(ptr::null_mut(), 8 * WORDS, rights, libc::MAP_SHARED, fd, 0) };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        let start = NonNull::new(start.cast()).expect("a mapping is not at address 0");
        Ok(Self { file, start })
    }

    const fn words(&self) -> &[AtomicU64] {
        // SAFETY: the mapping is aligned, has this length, and lives as long as `self`.
        unsafe { slice::from_raw_parts(self.start.as_ptr(), WORDS) }
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        // SAFETY: nothing borrows the mapping any more.
        unsafe { libc::munmap(self.start.as_ptr().cast(), 8 * WORDS) };
    }
}

impl Published {
    pub(super) fn open(&self) -> io::Result<File> {
        let new = Memory::new()?;
        new.words()[HIGHEST].store(HIGHEST as u64, SeqCst);
        self.memory.get_or_init(|| new).file.try_clone()
    }

    /// Writes an inode's entry. If `slot` is 0, first chooses the entry's index and stores it there.
    pub(super) fn set(&self, slot: &mut u32, node: u64, is_open: bool) {
        let Some(words) = self.memory.get().map(Memory::words) else {
            return;
        };
        if *slot == 0 {
            let unused = || words[HIGHEST].fetch_add(1, SeqCst) as u32 + 1;
            *slot = self.free.lock().pop().unwrap_or_else(unused);
        }
        if let Some(word) = words.get(*slot as usize) {
            word.store(if is_open { node | OPEN } else { node }, SeqCst);
        }
    }

    pub(super) fn remove(&self, mut slot: u32) {
        if slot != 0 {
            self.set(&mut slot, 0, false);
            self.free.lock().push(slot);
        }
    }

    /// Notes that the daemon is running, and has a lease that ends at this boot time.
    pub(crate) fn note_lease(&self, ends: Duration) {
        if let Some(memory) = self.memory.get() {
            let deadline = (ends.saturating_sub(SENTINEL_TIME)).max(boot_time() + UNRESPONSIVE_MIN);
            let us = u64::try_from(deadline.as_micros()).unwrap_or(u64::MAX);
            memory.words()[DEADLINE].store(us, SeqCst);
        }
    }
}

fn boot_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

/// The sentinel's side.
pub struct InodeList(pub File);

/// An inode that the kernel knows.
#[derive(Clone, Copy)]
pub struct ListedInode {
    pub node: u64,
    pub is_open: bool,
}

impl InodeList {
    /// Returns how long the kernel may still use its caches, unless the daemon extends that time. `None` is unlimited.
    pub fn time_left(&self) -> io::Result<Option<Duration>> {
        let us = self.read(DEADLINE + 1)?[DEADLINE];
        Ok((us != 0).then(|| Duration::from_micros(us).saturating_sub(boot_time())))
    }

    pub fn inodes(&self) -> io::Result<Vec<ListedInode>> {
        let highest = self.read(HIGHEST + 1)?[HIGHEST] as usize;
        let words = self.read(WORDS.min(highest + 1))?;
        let used = words[HIGHEST + 1..].iter().filter(|&&word| word != 0);
        Ok(Vec::from_iter(used.map(|word| ListedInode {
            node: word & !OPEN,
            is_open: word & OPEN != 0,
        })))
    }

    fn read(&self, words: usize) -> io::Result<Vec<u64>> {
        let mut bytes = vec![0; 8 * words];
        self.0.read_exact_at(&mut bytes, 0)?;
        Ok(Vec::from_iter(
            bytes.as_chunks().0.iter().copied().map(u64::from_ne_bytes),
        ))
    }
}
