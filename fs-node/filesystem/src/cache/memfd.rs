//! Memory that the node's page cache owns: memory files, the node's own view of them, and user space's mappings.
//!
//! A memory file holds the pages of one inode. The node accesses all of it through an *alias*, a mapping that is not
//! registered with userfaultfd, so that the node's own accesses, and I/O on its pages, never wait for the node. User
//! space's mappings of the same file are separate, and are registered.

use std::ffi::CStr;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::ptr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};

use fs_core::limits::PAGE_BYTES;
use rustix::fs::{MemfdFlags, memfd_create};

use super::access;
use super::backing::Backing;
use crate::error::BusError;
use crate::locked;
use crate::store::RawBuf;

/// A memory file and the node's alias of it. It grows, and does not shrink.
#[derive(Debug)]
pub(crate) struct Memory {
    name: &'static CStr,
    /// Created when the first byte is needed, because many cached inodes never have a page.
    backing: OnceLock<Backing>,
    /// The alias's address and length. They are written in this order and read in reverse, so a thread that sees a
    /// length also sees an alias at least that long.
    alias: AtomicUsize,
    len: AtomicUsize,
    grown: Mutex<Grown>,
}

#[derive(Debug, Default)]
struct Grown {
    /// The file's length. User space's mappings may need it to be longer than the alias.
    file: usize,
    /// Earlier aliases. They stay mapped because I/O on them may still be in progress.
    aliases: Vec<(usize, usize)>,
}

/// Whether stores to a mapping are visible outside it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Share {
    /// Stores go to the file and are visible to all its users (`MAP_SHARED`).
    Shared,
    /// Stores are visible only in this mapping: the first store to a page copies it (`MAP_PRIVATE`).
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
    /// Creates a memory file of `len` bytes, a multiple of the page size. It uses no memory until pages are filled.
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

    /// Grows the file and the alias to at least `bytes` bytes.
    pub(crate) fn grow(&self, bytes: usize) -> io::Result<()> {
        if bytes <= self.len() {
            return Ok(());
        }
        let mut grown = locked(&self.grown);
        let old = self.len();
        if bytes <= old {
            return Ok(());
        }
        // A file that has grown is likely to grow again, so grow at least fourfold: each old alias stays mapped, and
        // the number of mappings is limited.
        let len = match old {
            0 => bytes.next_multiple_of(PAGE_BYTES),
            _ => bytes
                .next_multiple_of(PAGE_BYTES)
                .max(old.saturating_mul(4)),
        };
        self.lengthen(&mut grown, len)?;
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let alias = map(self.backing().at(0), len, libc::MAP_SHARED, access)?;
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
        self.backing
            .get()
            .expect("a memory that is not empty has a file")
    }

    /// Returns the alias's length in bytes.
    pub(crate) fn len(&self) -> usize {
        self.len.load(Ordering::Acquire)
    }

    /// Returns the address in the alias of `len` contiguous bytes at `offset`, for system calls that read or write
    /// them.
    pub(crate) fn address(&self, offset: usize, len: usize) -> usize {
        assert!(offset + len <= self.len());
        self.alias.load(Ordering::Acquire) + offset
    }

    /// Copies from the alias. Bytes that user space stores concurrently may be torn, as for any reader of a shared
    /// mapping.
    pub(crate) fn copy_to(&self, offset: usize, to: &mut [u8]) {
        let from = self.address(offset, to.len());
        // SAFETY: the range lies in the alias, which lives as long as `self`; `to` is ours alone.
        unsafe { ptr::copy_nonoverlapping(from as *const u8, to.as_mut_ptr(), to.len()) }
    }

    /// Copies into the alias.
    pub(crate) fn copy_from(&self, offset: usize, from: &[u8]) {
        let to = self.address(offset, from.len());
        // SAFETY: the range lies in the alias, of which no Rust reference exists; `from` is valid.
        unsafe { ptr::copy_nonoverlapping(from.as_ptr(), to as *mut u8, from.len()) }
    }

    /// Zeroes a range. Its pages then use memory, like any written page.
    pub(crate) fn zero(&self, bytes: Range<usize>) {
        let to = self.address(bytes.start, bytes.len());
        // SAFETY: as in `copy_from`.
        unsafe { ptr::write_bytes(to as *mut u8, 0, bytes.len()) }
    }

    /// Discards whole pages and frees their memory. They disappear from every mapping of the file, except for the
    /// copies that private mappings have made.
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
    pub(crate) fn map_user(
        &self,
        offset: usize,
        len: usize,
        share: Share,
        protection: Protection,
    ) -> io::Result<UserMemory> {
        // Extend the memory file over the whole mapping. The node, not the kernel, must decide whether to refuse a page
        // past the end of the file, because the file may have grown.
        let mut grown = locked(&self.grown);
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
            addr: map(self.backing().at(offset), len, flags, access)?,
            len,
            access: Mutex::new(access),
        })
    }

    /// Copies into this file from an address that may be unmapped, and returns the bytes copied. The kernel does the
    /// copy, and returns `EFAULT` if a direct access would kill the process.
    ///
    /// # Errors
    /// EFAULT if not even the first byte is accessible.
    pub(crate) fn fetch_user(&self, offset: usize, addr: usize, len: usize) -> io::Result<usize> {
        let (fd, offset) = self.backing().at(offset);
        // SAFETY: the kernel checks the address; it reads there and writes into our file.
        let done =
            unsafe { libc::pwrite(fd.as_raw_fd(), addr as *const _, len, offset as libc::off_t) };
        usize::try_from(done).map_err(|_| io::Error::last_os_error())
    }

    /// Works like [`Self::fetch_user`], but copies from this file to the address.
    ///
    /// # Errors
    /// EFAULT if not even the first byte is accessible.
    pub(crate) fn store_user(&self, offset: usize, addr: usize, len: usize) -> io::Result<usize> {
        let (fd, offset) = self.backing().at(offset);
        // SAFETY: the kernel checks the address; the caller that passed it to the node owns the memory there, as with
        // read(2).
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
            // SAFETY: the alias is ours, and nothing points into it once its owner is dropped.
            unsafe { libc::munmap(alias as *mut _, len) };
        }
    }
}

/// A mapping that user space's loads and stores go to. Unmapped when dropped.
#[derive(Debug)]
pub(crate) struct UserMemory {
    addr: usize,
    len: usize,
    /// The mapping's `PROT_` flags. Locked while a page is made accessible, so that this cannot happen after
    /// [`Self::make_inaccessible`].
    access: Mutex<i32>,
}

impl UserMemory {
    pub(crate) const fn addr(&self) -> usize {
        self.addr
    }

    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// Performs a real load, as user space would. It may fault.
    ///
    /// # Errors
    /// [`BusError`] if the page cannot be faulted in.
    pub(crate) fn load(&self, offset: usize) -> Result<u64, BusError> {
        assert!(
            offset.is_multiple_of(8) && offset + 8 <= self.len,
            "load outside the mapping"
        );
        // SAFETY: in the mapping and aligned.
        unsafe { access::load(self.addr + offset) }
    }

    /// Performs a real store, as user space would. It may fault. The caller has checked that the mapping is writable.
    ///
    /// # Errors
    /// [`BusError`] if the page cannot be faulted in.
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
    /// [`BusError`] if a page cannot be faulted in.
    pub(crate) fn copy_to(&self, offset: usize, to: &mut [u8]) -> Result<(), BusError> {
        assert!(offset + to.len() <= self.len);
        // SAFETY: in the mapping; `to` is ours alone.
        unsafe { access::copy(to.as_mut_ptr() as usize, self.addr + offset, to.len()) }
    }

    /// Copies into the mapping by plain stores, which fault.
    ///
    /// # Errors
    /// [`BusError`] if a page cannot be faulted in.
    pub(crate) fn copy_from(&self, offset: usize, from: &[u8]) -> Result<(), BusError> {
        assert!(offset + from.len() <= self.len);
        // SAFETY: in the mapping, of which no Rust reference exists.
        unsafe { access::copy(self.addr + offset, from.as_ptr() as usize, from.len()) }
    }

    /// Unmaps whole pages, so that they fault again. A private mapping loses its own copies of them.
    pub(crate) fn forget_pages(&self, addr: usize, len: usize) {
        assert!(self.addr <= addr && addr + len <= self.addr + self.len);
        // SAFETY: in the mapping, of which no Rust reference exists.
        unsafe { libc::madvise(addr as *mut _, len, libc::MADV_DONTNEED) };
    }

    /// Makes accesses to the page at `addr` raise `SIGBUS`, by mapping an empty file over it. `UFFDIO_POISON` would be
    /// simpler, but the kernel logs each such access as a hardware memory corruption.
    pub(crate) fn bar_page(&self, addr: usize) -> io::Result<()> {
        assert!((self.addr..self.addr + self.len).contains(&addr));
        let empty = memfd_create(c"glockwork-no-page", MemfdFlags::CLOEXEC)?;
        let access = *locked(&self.access);
        let page = Self {
            addr: map((empty, 0), PAGE_BYTES, libc::MAP_SHARED, access)?,
            len: PAGE_BYTES,
            access: Mutex::new(access),
        };
        self.replace_page(addr, page)
    }

    /// Allows loads from the page at `addr`. If `stores` is set, allows every access that the mapping allows.
    pub(crate) fn open_page(&self, addr: usize, stores: bool) -> io::Result<()> {
        let access = locked(&self.access);
        if *access == libc::PROT_NONE {
            return Err(io::Error::other("the node has revoked the mapping"));
        }
        let wanted = if stores { *access } else { libc::PROT_READ };
        self.protect(addr, PAGE_BYTES, wanted)
    }

    /// Makes accesses to a range raise `SIGSEGV` until [`Self::open_page`].
    pub(crate) fn close_pages(&self, addr: usize, len: usize) -> io::Result<()> {
        self.protect(addr, len, libc::PROT_NONE)
    }

    /// Sets the `PROT_` flags of a range. Each run of pages with equal flags counts against `vm.max_map_count`. If that
    /// limit is reached, this makes all other pages inaccessible, so that the kernel merges their VMAs again.
    fn protect(&self, addr: usize, len: usize, access: i32) -> io::Result<()> {
        assert!(self.addr <= addr && addr + len <= self.addr + self.len);
        // SAFETY: in the mapping, of which no Rust reference exists.
        let set =
            |addr: usize, len, access| unsafe { libc::mprotect(addr as *mut _, len, access) == 0 };
        match set(addr, len, access)
            || set(self.addr, self.len, libc::PROT_NONE) && set(addr, len, access)
        {
            true => Ok(()),
            false => Err(io::Error::last_os_error()),
        }
    }

    /// Moves the mapping `page`, with its entry in the page table, to `addr` in one step. Does nothing if this mapping
    /// is inaccessible.
    pub(crate) fn replace_page(&self, addr: usize, page: Self) -> io::Result<()> {
        assert!((self.addr..self.addr + self.len).contains(&addr) && page.len == PAGE_BYTES);
        let access = locked(&self.access);
        if *access == libc::PROT_NONE {
            return Ok(());
        }
        let flags = libc::MREMAP_MAYMOVE | libc::MREMAP_FIXED;
        let (from, to) = (page.addr as *mut _, addr as *mut libc::c_void);
        // SAFETY: both pages are ours, and no Rust reference points into them.
        if unsafe { libc::mremap(from, PAGE_BYTES, PAGE_BYTES, flags, to) } == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        // Do not unmap the old address: another mapping may already use it.
        std::mem::forget(page);
        Ok(())
    }

    /// Revokes all access, so that a load or store raises `SIGSEGV` instead of finding a page of zeros.
    pub(crate) fn make_inaccessible(&self) {
        let mut access = locked(&self.access);
        *access = libc::PROT_NONE;
        // SAFETY: the mapping is ours; a thread that loads from it afterwards receives a signal.
        unsafe { libc::mprotect(self.addr as *mut _, self.len, *access) };
    }
}

impl Drop for UserMemory {
    fn drop(&mut self) {
        // SAFETY: the mapping is ours; only its owner hands out its address.
        unsafe { libc::munmap(self.addr as *mut _, self.len) };
    }
}

/// Zeroes memory that may be unmapped, and returns the bytes written. The kernel does the writing, and returns `EFAULT`
/// if a store would kill the process.
///
/// # Errors
/// EFAULT if not even the first byte is accessible.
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

fn map(
    (fd, offset): (impl AsRawFd, usize),
    len: usize,
    flags: i32,
    access: i32,
) -> io::Result<usize> {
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
