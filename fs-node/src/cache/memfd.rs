//! Memory that the cache owns: memory files, the node's own view of them, and user space's mappings.
//!
//! A memory file holds the pages of one inode. The node sees all of it through an *alias*, a mapping
//! that userfaultfd never hears of, so that the node's own accesses, and I/O on its pages, never wait
//! for the node. User space's mappings of the same file are separate, and are registered.

use std::ffi::CStr;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::ptr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use fs_core::limits::PAGE_BYTES;

use super::access::{self, BusError};
use super::backing::Backing;
use crate::store::RawBuf;

/// A memory file and the node's alias of it. It grows, and does not shrink.
#[derive(Debug)]
pub(crate) struct Memory {
    name: &'static CStr,
    /// Made with the first byte: many cached inodes never have a page.
    backing: OnceLock<Backing>,
    /// Where the alias is, and its bytes. Written in this order and read in the other, so that whoever sees a length
    /// sees an alias that is as long.
    alias: AtomicUsize,
    len: AtomicUsize,
    grown: Mutex<Grown>,
}

#[derive(Debug, Default)]
struct Grown {
    /// Bytes of the file, which mappings of user space may need longer than the node's own view.
    file: usize,
    /// Former aliases. Somebody may still do I/O on them.
    aliases: Vec<(usize, usize)>,
}

/// Who sees what is stored into a mapping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// Everybody: stores go to the file (MAP_SHARED).
    Shared,
    /// Nobody else: the first store to a page copies it (MAP_PRIVATE).
    Private,
}

/// What user space may do in a mapping.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protection {
    /// Load only.
    Read,
    /// Load and store.
    ReadWrite,
}

impl Memory {
    /// A memory file of `len` bytes, a multiple of the page; it takes no memory until pages come.
    ///
    /// # Errors
    /// The kernel's.
    pub(crate) fn new(name: &'static CStr, len: usize) -> io::Result<Self> {
        let memory = Self {
            name,
            backing: OnceLock::new(),
            alias: AtomicUsize::new(0),
            len: AtomicUsize::new(0),
            grown: Mutex::default(),
        };
        memory.grow(len)?;
        Ok(memory)
    }

    /// Makes room for so many bytes at least.
    ///
    /// # Errors
    /// The kernel's.
    pub(crate) fn grow(&self, bytes: usize) -> io::Result<()> {
        if bytes <= self.len() {
            return Ok(());
        }
        let mut grown = self.grown.lock().unwrap_or_else(PoisonError::into_inner);
        let old = self.len();
        if bytes <= old {
            return Ok(());
        }
        // A file that grows does so again: each view that it leaves behind is a mapping, of which there are not many.
        let len = match old {
            0 => bytes.next_multiple_of(PAGE_BYTES),
            _ => bytes
                .next_multiple_of(PAGE_BYTES)
                .max(old.saturating_mul(4)),
        };
        self.lengthen(&mut grown, len)?;
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let alias = map(self.backing(), 0, len, libc::MAP_SHARED, access)?;
        let before = self.alias.swap(alias, Ordering::Release);
        self.len.store(len, Ordering::Release);
        if old > 0 {
            grown.aliases.push((before, old));
        }
        Ok(())
    }

    fn lengthen(&self, grown: &mut Grown, bytes: usize) -> io::Result<()> {
        if bytes <= grown.file {
            return Ok(());
        }
        if self.backing.get().is_none() {
            let backing = Backing::new(self.name)?;
            self.backing.get_or_init(|| backing);
        }
        self.backing().lengthen(bytes)?;
        grown.file = bytes;
        Ok(())
    }

    fn backing(&self) -> &Backing {
        self.backing.get().expect("a memory with bytes has a file")
    }

    /// Bytes that the node sees.
    pub(crate) fn len(&self) -> usize {
        self.len.load(Ordering::Acquire)
    }

    /// Where the bytes from `offset` on are in the node's own view, `len` of them in one piece. For system calls that
    /// read or write them there.
    pub(crate) fn address(&self, offset: usize, len: usize) -> usize {
        assert!(offset + len <= self.len());
        self.alias.load(Ordering::Acquire) + offset
    }

    /// Copies from the node's own view. Bytes that user space stores at the same moment may be torn,
    /// as they are for anybody who reads a shared mapping.
    pub(crate) fn copy_to(&self, offset: usize, to: &mut [u8]) {
        let from = self.address(offset, to.len());
        // SAFETY: the range lies in the alias, which lives as long as `self`; `to` is ours alone.
        unsafe { ptr::copy_nonoverlapping(from as *const u8, to.as_mut_ptr(), to.len()) }
    }

    /// Copies into the node's own view.
    pub(crate) fn copy_from(&self, offset: usize, from: &[u8]) {
        let to = self.address(offset, from.len());
        // SAFETY: the range lies in the alias, of which no Rust reference exists; `from` is valid.
        unsafe { ptr::copy_nonoverlapping(from.as_ptr(), to as *mut u8, from.len()) }
    }

    /// Makes bytes zeros. Their pages take memory from then on, as any that is written.
    pub(crate) fn zero(&self, bytes: Range<usize>) {
        let to = self.address(bytes.start, bytes.len());
        // SAFETY: as in `copy_from`.
        unsafe { ptr::write_bytes(to as *mut u8, 0, bytes.len()) }
    }

    /// Drops the bytes of whole pages: they leave every mapping of the file, pages that a private
    /// mapping has copied excepted, and the memory is free.
    ///
    /// # Errors
    /// The kernel's.
    pub(crate) fn punch(&self, pages: Range<usize>) -> io::Result<()> {
        let pages = pages.start..pages.end.min(self.len() / PAGE_BYTES);
        if pages.is_empty() {
            return Ok(());
        }
        self.backing()
            .punch(pages.start * PAGE_BYTES, pages.len() * PAGE_BYTES)
    }

    /// Maps a part of the file for user space. Forks do not inherit it: a child would read and write
    /// without any lock.
    ///
    /// # Errors
    /// The kernel's.
    pub(crate) fn map_user(
        &self,
        offset: usize,
        len: usize,
        share: Share,
        protection: Protection,
    ) -> io::Result<UserMemory> {
        // A page behind the file's end is the node's to refuse, and not the kernel's: the file may have grown.
        let mut grown = self.grown.lock().unwrap_or_else(PoisonError::into_inner);
        self.lengthen(&mut grown, offset + len)?;
        drop(grown);
        let flags = match share {
            Share::Shared => libc::MAP_SHARED,
            Share::Private => libc::MAP_PRIVATE,
        };
        let access = match protection {
            Protection::Read => libc::PROT_READ,
            Protection::ReadWrite => libc::PROT_READ | libc::PROT_WRITE,
        };
        Ok(UserMemory {
            addr: map(self.backing(), offset, len, flags, access)?,
            len,
            access: Mutex::new(access),
        })
    }

    /// Copies between this file and an address that may not be mapped at all: the kernel copies, and
    /// says EFAULT where a load or store would end the process. Returns the bytes copied.
    ///
    /// # Errors
    /// EFAULT where not even the first byte is there.
    pub(crate) fn fetch_user(&self, offset: usize, addr: usize, len: usize) -> io::Result<usize> {
        let (fd, offset) = self.backing().at(offset);
        // SAFETY: the kernel checks the address; it reads there and writes into our file.
        let done =
            unsafe { libc::pwrite(fd.as_raw_fd(), addr as *const _, len, offset as libc::off_t) };
        usize::try_from(done).map_err(|_| io::Error::last_os_error())
    }

    /// The other way of [`Self::fetch_user`].
    ///
    /// # Errors
    /// EFAULT where not even the first byte is there.
    pub(crate) fn store_user(&self, offset: usize, addr: usize, len: usize) -> io::Result<usize> {
        let (fd, offset) = self.backing().at(offset);
        // SAFETY: the kernel checks the address; whoever called the node with it owns the memory there,
        // as with read(2).
        let done =
            unsafe { libc::pread(fd.as_raw_fd(), addr as *mut _, len, offset as libc::off_t) };
        usize::try_from(done).map_err(|_| io::Error::last_os_error())
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        let grown = self.grown.get_mut().unwrap_or_else(PoisonError::into_inner);
        let last = (*self.alias.get_mut(), *self.len.get_mut());
        let aliases = grown.aliases.iter().copied().chain([last]);
        for (alias, len) in aliases.filter(|&(_, len)| len > 0) {
            // SAFETY: the alias is ours and nothing points into it once its owner goes.
            unsafe { libc::munmap(alias as *mut _, len) };
        }
    }
}

/// A mapping that user space's loads and stores go to. Unmapped when dropped.
#[derive(Debug)]
pub(crate) struct UserMemory {
    addr: usize,
    len: usize,
    /// Its `PROT_` flags. Locked while a page is opened, so that none opens after [`Self::make_inaccessible`].
    access: Mutex<i32>,
}

impl UserMemory {
    /// Where it starts.
    pub(crate) const fn addr(&self) -> usize {
        self.addr
    }

    /// Its bytes.
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// A load of user space: a real one, which faults.
    ///
    /// # Errors
    /// [`BusError`] where the page cannot be had.
    pub(crate) fn load(&self, offset: usize) -> Result<u64, BusError> {
        assert!(
            offset.is_multiple_of(8) && offset + 8 <= self.len,
            "load outside the mapping"
        );
        // SAFETY: in the mapping and aligned.
        unsafe { access::load(self.addr + offset) }
    }

    /// A store of user space: a real one, which faults. The caller checked that it is writable.
    ///
    /// # Errors
    /// [`BusError`] where the page cannot be had.
    pub(crate) fn store(&self, offset: usize, value: u64) -> Result<(), BusError> {
        assert!(
            offset.is_multiple_of(8) && offset + 8 <= self.len,
            "store outside the mapping"
        );
        // SAFETY: in the mapping and aligned; no Rust reference points into it.
        unsafe { access::store(self.addr + offset, value) }
    }

    /// Copies out of the mapping by plain loads, which fault.
    ///
    /// # Errors
    /// [`BusError`] where a page cannot be had.
    pub(crate) fn copy_to(&self, offset: usize, to: &mut [u8]) -> Result<(), BusError> {
        assert!(offset + to.len() <= self.len);
        // SAFETY: in the mapping; `to` is ours alone.
        unsafe { access::copy(to.as_mut_ptr() as usize, self.addr + offset, to.len()) }
    }

    /// Copies into the mapping by plain stores, which fault.
    ///
    /// # Errors
    /// [`BusError`] where a page cannot be had.
    pub(crate) fn copy_from(&self, offset: usize, from: &[u8]) -> Result<(), BusError> {
        assert!(offset + from.len() <= self.len);
        // SAFETY: in the mapping, of which no Rust reference exists.
        unsafe { access::copy(self.addr + offset, from.as_ptr() as usize, from.len()) }
    }

    /// What was said of the page at `addr`, that it is not there, is forgotten: the next access asks again.
    pub(crate) fn forget_page(&self, addr: usize) {
        assert!((self.addr..self.addr + self.len).contains(&addr));
        let page = addr / PAGE_BYTES * PAGE_BYTES;
        // SAFETY: in the mapping; there are no bytes that could be lost, since the page was refused.
        unsafe { libc::madvise(page as *mut _, PAGE_BYTES, libc::MADV_DONTNEED) };
    }

    /// Makes loads and stores of the page at `addr` a SIGSEGV, or allows them again. Returns whether the kernel could.
    pub(crate) fn bar_page(&self, addr: usize, on: bool) -> bool {
        assert!((self.addr..self.addr + self.len).contains(&addr));
        let access = self.access();
        let wanted = if on { libc::PROT_NONE } else { *access };
        // SAFETY: in the mapping, of which no Rust reference exists.
        unsafe { libc::mprotect(addr as *mut _, PAGE_BYTES, wanted) == 0 }
    }

    /// Moves the mapping `page`, with its entry in the page table, to `addr` in one step. Does nothing if this mapping
    /// is inaccessible.
    ///
    /// # Errors
    /// The kernel's.
    pub(crate) fn replace_page(&self, addr: usize, page: Self) -> io::Result<()> {
        assert!((self.addr..self.addr + self.len).contains(&addr) && page.len == PAGE_BYTES);
        let access = self.access();
        if *access == libc::PROT_NONE {
            return Ok(());
        }
        let flags = libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED;
        let (from, to) = (page.addr as *mut _, addr as *mut libc::c_void);
        // SAFETY: both pages are ours, and no Rust reference points into them.
        if unsafe { libc::mremap(from, PAGE_BYTES, PAGE_BYTES, flags, to) } == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        // Its former address may be somebody else's already.
        std::mem::forget(page);
        Ok(())
    }

    /// Takes every access away: from now on a load or store is a SIGSEGV instead of a page of zeros.
    pub(crate) fn make_inaccessible(&self) {
        let mut access = self.access();
        *access = libc::PROT_NONE;
        // SAFETY: the mapping is ours; whoever loads from it afterwards is told so by a signal.
        unsafe { libc::mprotect(self.addr as *mut _, self.len, *access) };
    }

    fn access(&self) -> MutexGuard<'_, i32> {
        self.access.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for UserMemory {
    fn drop(&mut self) {
        // SAFETY: the mapping is ours; its owner is the only one who hands out its address.
        unsafe { libc::munmap(self.addr as *mut _, self.len) };
    }
}

/// Makes memory zeros that may not be there at all: the kernel writes it, and says EFAULT where a store would end the
/// process. Returns the bytes written.
///
/// # Errors
/// EFAULT where not even the first byte is there.
pub(crate) fn zero_user(bufs: &[RawBuf]) -> io::Result<usize> {
    const BYTES: usize = 1 << 20;
    static ZEROS: OnceLock<Memory> = OnceLock::new();
    let zeros = match ZEROS.get() {
        Some(zeros) => zeros,
        None => {
            let made = Memory::new(c"glockwork-zeros", BYTES)?;
            ZEROS.get_or_init(|| made)
        }
    };
    let mut done = 0;
    for buf in bufs {
        for from in (0..buf.len).step_by(BYTES) {
            let len = BYTES.min(buf.len - from);
            match zeros.store_user(0, buf.addr + from, len) {
                Ok(bytes) if bytes == len => done += len,
                Ok(bytes) => return Ok(done + bytes),
                Err(error) if done == 0 => return Err(error),
                Err(_) => return Ok(done),
            }
        }
    }
    Ok(done)
}

/// Page-aligned plain memory, as user space would have it from `posix_memalign`.
#[derive(Debug)]
pub struct AlignedBuf {
    memory: UserMemory,
}

impl AlignedBuf {
    /// Zeros, at least one page.
    ///
    /// # Panics
    /// If there is no memory.
    #[must_use]
    pub fn new(len: usize) -> Self {
        let len = len.max(1).next_multiple_of(PAGE_BYTES);
        // SAFETY: a new anonymous mapping; nothing else is there.
        let addr = unsafe {
            libc::mmap(
                ptr::null_mut(),
                len,
                libc::PROT_READ | libc::PROT_WRITE,
                libc::MAP_PRIVATE | libc::MAP_ANONYMOUS,
                -1,
                0,
            )
        };
        assert_ne!(
            addr,
            libc::MAP_FAILED,
            "no memory for a buffer of {len} bytes"
        );
        Self {
            memory: UserMemory {
                addr: addr as usize,
                len,
                access: Mutex::new(libc::PROT_READ | libc::PROT_WRITE),
            },
        }
    }

    /// Where it starts.
    #[must_use]
    pub const fn addr(&self) -> usize {
        self.memory.addr
    }
}

impl std::ops::Deref for AlignedBuf {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        // SAFETY: the mapping is ours, initialized (zeros), and borrowed through `self`.
        unsafe { std::slice::from_raw_parts(self.memory.addr as *const u8, self.memory.len) }
    }
}

impl std::ops::DerefMut for AlignedBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as above, and borrowed exclusively.
        unsafe { std::slice::from_raw_parts_mut(self.memory.addr as *mut u8, self.memory.len) }
    }
}

fn map(backing: &Backing, offset: usize, len: usize, flags: i32, access: i32) -> io::Result<usize> {
    let (fd, offset) = backing.at(offset);
    // SAFETY: a new mapping at a place that the kernel chooses; nothing else is there.
    let addr = unsafe {
        libc::mmap(
            ptr::null_mut(),
            len,
            access,
            flags,
            fd.as_raw_fd(),
            offset as libc::off_t,
        )
    };
    if addr == libc::MAP_FAILED {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the mapping was just made.
    unsafe { libc::madvise(addr, len, libc::MADV_DONTFORK) };
    Ok(addr as usize)
}
