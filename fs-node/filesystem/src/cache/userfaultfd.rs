//! A thin wrapper around the kernel's userfaultfd.
//!
//! The constants come from `linux/userfaultfd.h`. The interface consists of ioctls on one descriptor and reads of
//! 32-byte messages. All `unsafe` code of the fault path is here.

use std::fs::OpenOptions;
use std::io::{self, PipeReader};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use fs_core::limits::PAGE_BYTES;

use super::{Memory, Protection, Share};

/// A page fault reported by the kernel. The faulting thread sleeps until it is woken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    /// The address, rounded down to its page.
    pub addr: usize,
    /// Whether the thread wants to write.
    pub write: bool,
    /// Whether the page is mapped and write-protected (as opposed to not mapped).
    pub protected: bool,
    pub thread: i32,
}

/// No usable userfaultfd is available.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// Both the device and the system call failed.
    #[error(
        "userfaultfd is not available: /dev/userfaultfd: {device}; system call: {call}. Give Docker \
         --device /dev/userfaultfd, and let this user read and write that device, which needs Linux 6.1 with \
         CONFIG_USERFAULTFD"
    )]
    Denied {
        /// The error from opening the device.
        device: io::Error,
        /// The error from the system call.
        call: io::Error,
    },
    /// The kernel's userfaultfd lacks a feature that the page cache needs.
    #[error("{}", lack(*.0, page_bytes()))]
    Features(u64),
}

/// Explains why a kernel with these features and this page size cannot run a node, and what to do.
fn lack(features: u64, page_bytes: usize) -> String {
    if page_bytes != PAGE_BYTES {
        return format!(
            "this kernel has pages of {page_bytes} bytes; a node needs a kernel with pages of {PAGE_BYTES} bytes"
        );
    }
    let what = match REQUIRED & !features {
        0 => "fails to map and protect a page of shared memory",
        missing if missing & FEATURE_MINOR_SHMEM != 0 => "lacks minor faults for shared memory",
        _ => "lacks write protection for shared memory",
    };
    format!(
        "this kernel's userfaultfd {what} (features {features:#x}); a node needs Linux 6.1 or later on x86-64, \
         6.10 or later on arm64, with CONFIG_PTE_MARKER_UFFD_WP"
    )
}

fn page_bytes() -> usize {
    // SAFETY: takes a number and touches nothing.
    unsafe { libc::sysconf(libc::_SC_PAGESIZE) as usize }
}

#[repr(C)]
struct ApiArg {
    api: u64,
    features: u64,
    ioctls: u64,
}

#[repr(C)]
struct RegisterArg {
    range: RangeArg,
    mode: u64,
    ioctls: u64,
}

#[repr(C)]
struct RangeArg {
    start: u64,
    len: u64,
}

impl RangeArg {
    const fn new(addr: usize, len: usize) -> Self {
        Self {
            start: addr as u64,
            len: len as u64,
        }
    }
}

#[repr(C)]
struct ProtectArg {
    range: RangeArg,
    mode: u64,
}

/// `uffdio_continue`.
#[repr(C)]
struct CountedArg {
    range: RangeArg,
    mode: u64,
    count: i64,
}

#[repr(C)]
#[derive(Clone, Copy, Default)]
struct Message {
    event: u8,
    reserved1: u8,
    reserved2: u16,
    reserved3: u32,
    flags: u64,
    address: u64,
    thread: u32,
    reserved4: u32,
}

const fn ioctl(read_write: u64, number: u64, size: usize) -> u64 {
    (read_write << 30) | ((size as u64) << 16) | (0xAA << 8) | number
}

const API: u64 = 0xAA;
const IOC_NEW: u64 = ioctl(0, 0x00, 0);
const IOC_API: u64 = ioctl(3, 0x3F, size_of::<ApiArg>());
const IOC_REGISTER: u64 = ioctl(3, 0x00, size_of::<RegisterArg>());
const IOC_UNREGISTER: u64 = ioctl(2, 0x01, size_of::<RangeArg>());
const IOC_WAKE: u64 = ioctl(2, 0x02, size_of::<RangeArg>());
const IOC_WRITEPROTECT: u64 = ioctl(3, 0x06, size_of::<ProtectArg>());
const IOC_CONTINUE: u64 = ioctl(3, 0x07, size_of::<CountedArg>());

const MODE_MISSING_WP_MINOR: u64 = 1 | 2 | 4;
const FEATURE_FLAG_WP: u64 = 1 << 0;
const FEATURE_EVENT_REMAP: u64 = 1 << 2;
const FEATURE_MISSING_SHMEM: u64 = 1 << 5;
const FEATURE_THREAD_ID: u64 = 1 << 8;
const FEATURE_MINOR_SHMEM: u64 = 1 << 10;
const FEATURE_WP_SHMEM: u64 = 1 << 12;
// A page that is moved into a mapping stays registered only with EVENT_REMAP.
const REQUIRED: u64 = FEATURE_FLAG_WP
    | FEATURE_EVENT_REMAP
    | FEATURE_MISSING_SHMEM
    | FEATURE_THREAD_ID
    | FEATURE_MINOR_SHMEM
    | FEATURE_WP_SHMEM;

const CONTINUE_DONTWAKE: u64 = 1;
const CONTINUE_WP: u64 = 2;
const PROTECT_WP: u64 = 1;
const PROTECT_DONTWAKE: u64 = 2;

const EVENT_PAGEFAULT: u8 = 0x12;
const FLAG_WRITE: u64 = 1 << 0;
const FLAG_WP: u64 = 1 << 1;
const USER_MODE_ONLY: libc::c_long = 1;

const _: () = assert!(size_of::<Message>() == 32);

/// A userfaultfd with the features that the page cache needs.
#[derive(Debug)]
pub(crate) struct Userfaultfd {
    /// The error is the reason why the node runs without a userfaultfd.
    fd: Result<OwnedFd, String>,
    maps_protected: bool,
}

/// Checks that this process can get a userfaultfd, which a node needs to start. The error says how to fix the problem.
pub fn userfaultfd_available() -> Result<(), OpenError> {
    Userfaultfd::open().map(drop)
}

impl Userfaultfd {
    /// Opens a userfaultfd. Tries `/dev/userfaultfd`, then the system call, then the system call for user-mode faults
    /// only, which needs no privilege. In the last case, a system call on an absent page gets EFAULT. The node's own
    /// I/O still works, because it never lets the kernel fault.
    pub(crate) fn open() -> Result<Self, OpenError> {
        // A descriptor accepts only one handshake, so each attempt needs a new one.
        let offered = handshake(&descriptor()?, 0).unwrap_or(0);
        if offered & REQUIRED != REQUIRED || page_bytes() != PAGE_BYTES {
            return Err(OpenError::Features(offered));
        }
        // No feature bit tells whether one call can map and write-protect a page, so try it. If it cannot, the node
        // protects each page at a temporary address and then moves it.
        for maps_protected in [true, false] {
            let fd = descriptor()?;
            let agreed = handshake(&fd, REQUIRED);
            let uffd = Self {
                fd: Ok(fd),
                maps_protected,
            };
            if agreed.is_ok() && uffd.probe().is_ok() {
                return Ok(uffd);
            }
        }
        Err(OpenError::Features(offered))
    }

    /// Opens a userfaultfd if the kernel grants one. Otherwise no mapping can be registered, and no fault arrives.
    pub(crate) fn open_if_possible() -> Result<Self, OpenError> {
        // The page cache depends on the page size even without mappings.
        if page_bytes() != PAGE_BYTES {
            return Err(OpenError::Features(0));
        }
        Ok(Self::open().unwrap_or_else(|why| Self {
            fd: Err(why.to_string()),
            maps_protected: false,
        }))
    }

    pub(crate) const fn is_open(&self) -> bool {
        self.fd.is_ok()
    }

    /// Maps and protects a page, as a fault will.
    fn probe(&self) -> io::Result<()> {
        let memory = Memory::new(c"glockwork-probe", PAGE_BYTES)?;
        memory.zero(0..PAGE_BYTES);
        let page = memory.map_user(0, PAGE_BYTES, Share::Shared, Protection::ReadWrite)?;
        self.register(page.addr(), PAGE_BYTES)?;
        self.map_page(page.addr(), PAGE_BYTES, self.maps_protected)?;
        self.protect(page.addr(), PAGE_BYTES, true)
    }

    /// Returns whether [`Self::map_page`] can write-protect the page that it maps, which needs Linux 6.4.
    pub(crate) const fn maps_protected(&self) -> bool {
        self.maps_protected
    }

    /// Registers a mapping, so that its faults arrive on this descriptor.
    pub(crate) fn register(&self, addr: usize, len: usize) -> io::Result<()> {
        if let Err(why) = &self.fd {
            return Err(io::Error::new(io::ErrorKind::Unsupported, why.clone()));
        }
        let mut arg = RegisterArg {
            range: RangeArg::new(addr, len),
            mode: MODE_MISSING_WP_MINOR,
            ioctls: 0,
        };
        call(self.raw(), IOC_REGISTER, &mut arg)
    }

    /// Unregisters a mapping, and wakes the threads that wait for its pages.
    pub(crate) fn unregister(&self, addr: usize, len: usize) -> io::Result<()> {
        call(self.raw(), IOC_UNREGISTER, &mut RangeArg::new(addr, len))
    }

    /// Maps the cached page for `addr`, optionally write-protected. Leaves an already mapped page unchanged. Wakes no
    /// thread: [`Self::wake`] does that.
    pub(crate) fn map_page(&self, addr: usize, len: usize, protect: bool) -> io::Result<()> {
        let mode = CONTINUE_DONTWAKE | if protect { CONTINUE_WP } else { 0 };
        let mut arg = CountedArg {
            range: RangeArg::new(addr, len),
            mode,
            count: 0,
        };
        match call(self.raw(), IOC_CONTINUE, &mut arg) {
            Err(error) if error.raw_os_error() == Some(libc::EEXIST) => Ok(()),
            other => other,
        }
    }

    /// Sets or lifts the write protection of a range. Wakes no thread.
    pub(crate) fn protect(&self, addr: usize, len: usize, on: bool) -> io::Result<()> {
        let mode = if on { PROTECT_WP } else { PROTECT_DONTWAKE };
        let range = RangeArg::new(addr, len);
        call(
            self.raw(),
            IOC_WRITEPROTECT,
            &mut ProtectArg { range, mode },
        )
    }

    /// Wakes the threads that wait for a page in the range, so that they retry their access.
    pub(crate) fn wake(&self, addr: usize, len: usize) -> io::Result<()> {
        call(self.raw(), IOC_WAKE, &mut RangeArg::new(addr, len))
    }

    /// Runs `moves`, which moves registered pages. Each move blocks until its message is read, and the usual reader may
    /// have stopped, or may be waiting for a lock that the caller holds. So this thread reads the messages meanwhile.
    /// It wakes the threads whose faults it has read, and they fault again.
    pub(crate) fn while_reading(&self, moves: impl FnOnce() + Send) -> io::Result<()> {
        let (ended, running) = io::pipe()?;
        std::thread::scope(|threads| {
            std::thread::Builder::new().spawn_scoped(threads, move || {
                let _running = running;
                moves();
            })?;
            let mut faults = Vec::new();
            while self.wait(&ended)? {
                self.read(&mut faults)?;
            }
            (faults.iter()).try_for_each(|fault| self.wake(fault.addr, PAGE_BYTES))
        })
    }

    /// Appends up to 32 pending faults to `faults`, without blocking.
    pub(crate) fn read(&self, faults: &mut Vec<Fault>) -> io::Result<()> {
        let mut messages = [Message::default(); 32];
        // SAFETY: the buffer is valid for its whole size, and any bytes are a valid `Message`.
        let got = unsafe {
            libc::read(
                self.raw(),
                messages.as_mut_ptr().cast(),
                size_of_val(&messages),
            )
        };
        if got < 0 {
            let error = io::Error::last_os_error();
            return if error.kind() == io::ErrorKind::WouldBlock {
                Ok(())
            } else {
                Err(error)
            };
        }
        let count = got as usize / size_of::<Message>();
        faults.extend(
            messages[..count]
                .iter()
                .filter(|m| m.event == EVENT_PAGEFAULT)
                .map(|m| Fault {
                    addr: m.address as usize & !(PAGE_BYTES - 1),
                    write: m.flags & (FLAG_WRITE | FLAG_WP) != 0,
                    protected: m.flags & FLAG_WP != 0,
                    thread: m.thread as i32,
                }),
        );
        Ok(())
    }

    /// Waits until a fault can be read. Returns `false` once the other end of `stop` is closed.
    pub(crate) fn wait(&self, stop: &PipeReader) -> io::Result<bool> {
        let entry = |fd| libc::pollfd {
            fd,
            events: libc::POLLIN,
            revents: 0,
        };
        let mut entries = [entry(self.raw()), entry(stop.as_raw_fd())];
        loop {
            // SAFETY: the array is ours and has two entries.
            if unsafe { libc::poll(entries.as_mut_ptr(), 2, -1) } >= 0 {
                return Ok(entries[1].revents == 0);
            }
            let error = io::Error::last_os_error();
            if error.kind() != io::ErrorKind::Interrupted {
                return Err(error);
            }
        }
    }

    fn raw(&self) -> RawFd {
        // poll(2) skips a negative descriptor.
        self.fd.as_ref().map_or(-1, AsRawFd::as_raw_fd)
    }
}

/// A guard that aborts the process if a thread that serves faults panics. Without that thread, accesses to mappings
/// would hang or, worse, read zeros.
pub(crate) struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            std::process::abort();
        }
    }
}

/// Returns the calling thread's ID, as fault messages report it.
pub(crate) fn thread_number() -> i32 {
    // SAFETY: takes nothing and touches nothing.
    unsafe { libc::gettid() }
}

fn descriptor() -> Result<OwnedFd, OpenError> {
    by_device().or_else(|device| {
        let made = by_call(0).or_else(|_| by_call(USER_MODE_ONLY));
        made.map_err(|call| OpenError::Denied { device, call })
    })
}

/// Asks for features, and returns all that the kernel has.
fn handshake(fd: &OwnedFd, features: u64) -> io::Result<u64> {
    let mut arg = ApiArg {
        api: API,
        features,
        ioctls: 0,
    };
    call(fd.as_raw_fd(), IOC_API, &mut arg)?;
    Ok(arg.features)
}

fn by_device() -> io::Result<OwnedFd> {
    let device = OpenOptions::new()
        .read(true)
        .write(true)
        .open("/dev/userfaultfd")?;
    let flags = libc::O_CLOEXEC | libc::O_NONBLOCK;
    // SAFETY: USERFAULTFD_IOC_NEW takes flags by value and touches no memory of ours.
    let fd = unsafe { libc::ioctl(device.as_raw_fd(), IOC_NEW as _, flags) };
    owned(i64::from(fd))
}

fn by_call(flags: libc::c_long) -> io::Result<OwnedFd> {
    let flags = libc::c_long::from(libc::O_CLOEXEC | libc::O_NONBLOCK) | flags;
    // SAFETY: the system call takes flags by value and touches no memory of ours.
    let fd = unsafe { libc::syscall(libc::SYS_userfaultfd, flags) };
    owned(fd)
}

fn owned(fd: i64) -> io::Result<OwnedFd> {
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the kernel just created this descriptor, so it has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as RawFd) })
}

fn call<T>(fd: RawFd, request: u64, arg: &mut T) -> io::Result<()> {
    loop {
        // SAFETY: every caller passes the argument structure that belongs to the request, and the kernel reads and
        // writes no more than that. Its ranges cover memory that was mapped for user space and that no Rust reference
        // points into.
        let result = unsafe { libc::ioctl(fd, request as _, std::ptr::from_mut(arg)) };
        if result >= 0 {
            return Ok(());
        }
        let error = io::Error::last_os_error();
        // EAGAIN: the address space is changing (a fork, or a munmap elsewhere).
        if error.raw_os_error() != Some(libc::EAGAIN) {
            return Err(error);
        }
        std::thread::yield_now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_names_the_missing_kernel_feature() {
        let old_arm64 = lack(REQUIRED & !(FEATURE_FLAG_WP | FEATURE_WP_SHMEM), PAGE_BYTES);
        assert!(old_arm64.contains("lacks write protection") && old_arm64.contains("6.10"));
        assert!(lack(FEATURE_THREAD_ID, PAGE_BYTES).contains("lacks minor faults"));
        assert!(lack(REQUIRED, 65_536).contains("pages of 65536 bytes"));
    }

    #[test]
    fn ioctl_numbers_match_the_kernel_header() {
        assert_eq!(IOC_NEW, 0xAA00);
        assert_eq!(IOC_API, 0xC018_AA3F);
        assert_eq!(IOC_REGISTER, 0xC020_AA00);
        assert_eq!(IOC_UNREGISTER, 0x8010_AA01);
        assert_eq!(IOC_WAKE, 0x8010_AA02);
        assert_eq!(IOC_WRITEPROTECT, 0xC018_AA06);
        assert_eq!(IOC_CONTINUE, 0xC020_AA07);
    }
}
