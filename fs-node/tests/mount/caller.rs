//! Lets tests make system calls in three ways: natively, as a 32-bit program, and through io_uring. A FUSE daemon that
//! inspected its callers' threads would understand only native calls, so all three must be tested.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::LazyLock;
use std::{io, ptr, slice};

use glockwork_testing::needs::has;
use io_uring::types::Fd;
use io_uring::{IoUring, opcode, squeue};
use rustix::fs::{AtFlags, RenameFlags};

use crate::deep::completed;

const HERE: usize = libc::AT_FDCWD as usize;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    Native,
    /// Enters the kernel as a 32-bit program on x86 does.
    Compat,
    Ring,
}

/// Whole pages, which a 32-bit call can address.
pub(crate) struct Memory(*mut u8, usize);

impl Memory {
    /// Maps the start of `file` with `MAP_SHARED`, or anonymous memory if there is no file.
    pub(crate) fn new(file: Option<&File>, length: usize) -> Self {
        let (kind, fd) = file.map_or((libc::MAP_PRIVATE | libc::MAP_ANONYMOUS, -1), |file| {
            (libc::MAP_SHARED, file.as_raw_fd())
        });
        #[cfg(target_arch = "x86_64")]
        let kind = kind | libc::MAP_32BIT;
        let rights = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: the kernel chooses an unused address.
        let start = unsafe { libc::mmap(ptr::null_mut(), length + 1, rights, kind, fd, 0) };
        assert_ne!(start, libc::MAP_FAILED);
        Self(start.cast(), length)
    }

    /// Copies bytes, and appends a NUL.
    fn of(bytes: &[u8]) -> Self {
        let mut memory = Self::new(None, bytes.len());
        memory.bytes().copy_from_slice(bytes);
        memory
    }

    fn of_path(path: &Path) -> Self {
        Self::of(path.as_os_str().as_bytes())
    }

    pub(crate) const fn bytes(&mut self) -> &mut [u8] {
        // SAFETY: the memory is mapped for as long as `self` lives, and no other process changes it.
        unsafe { slice::from_raw_parts_mut(self.0, self.1) }
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        // SAFETY: nothing borrows the memory any more.
        unsafe { libc::munmap(self.0.cast(), self.1 + 1) };
    }
}

impl Caller {
    /// Lists the ways of calling that this host supports.
    pub(crate) fn available() -> &'static [Self] {
        static ALL: LazyLock<Vec<Caller>> = LazyLock::new(|| {
            let all = [
                (Caller::Native, true),
                (Caller::Compat, has_compat()),
                (Caller::Ring, has("io_uring", IoUring::new(1))),
            ];
            all.iter().filter(|it| it.1).map(|it| it.0).collect()
        });
        &ALL
    }

    /// Makes a system call by its `native` number, by its `compat` number on 32-bit x86, or as the io_uring `entry`.
    /// The arguments may point only to memory that is reserved for this call.
    fn call(
        self,
        (native, compat): (libc::c_long, u32),
        arguments: [usize; 5],
        entry: Option<squeue::Entry>,
    ) -> io::Result<usize> {
        let [a, b, c, d, e] = arguments;
        let result = match (self, entry) {
            (Self::Compat, _) => call_compat(compat, arguments.map(|it| it as u32)),
            (Self::Ring, Some(entry)) => {
                thread_local!(static RING: std::cell::RefCell<IoUring> = IoUring::new(1).expect("a ring").into());
                RING.with_borrow_mut(|ring| {
                    // SAFETY: the entry's memory lives until the completion, which is awaited here.
                    unsafe { ring.submission().push(&entry) }.expect("the queue has room");
                    loop {
                        // A stop of the process interrupts the wait.
                        let _ = ring.submit_and_wait(1);
                        if let Some(done) = ring.completion().next() {
                            return done.result();
                        }
                    }
                })
            }
            // SAFETY: the arguments name only memory that the caller has for this call.
            _ => match unsafe { libc::syscall(native, a, b, c, d, e) } {
                -1 => return Err(io::Error::last_os_error()),
                result => result as i32,
            },
        };
        completed(result)
    }

    pub(crate) fn rename(self, from: &Path, to: &Path, flags: RenameFlags) -> io::Result<()> {
        let ([from, to], here) = ([from, to].map(Memory::of_path), Fd(libc::AT_FDCWD));
        let entry =
            opcode::RenameAt::new(here, from.0.cast(), here, to.0.cast()).flags(flags.bits());
        let arguments = [
            HERE,
            from.0.addr(),
            HERE,
            to.0.addr(),
            flags.bits() as usize,
        ];
        (self.call((libc::SYS_renameat2, 353), arguments, Some(entry.build()))).map(drop)
    }

    pub(crate) fn remove(self, path: &Path, flags: AtFlags) -> io::Result<()> {
        let (path, flags) = (Memory::of_path(path), flags.bits());
        let entry = opcode::UnlinkAt::new(Fd(libc::AT_FDCWD), path.0.cast()).flags(flags as i32);
        let arguments = [HERE, path.0.addr(), flags as usize, 0, 0];
        (self.call((libc::SYS_unlinkat, 301), arguments, Some(entry.build()))).map(drop)
    }

    pub(crate) fn make_directory(self, path: &Path) -> io::Result<()> {
        let path = Memory::of_path(path);
        let entry = opcode::MkDirAt::new(Fd(libc::AT_FDCWD), path.0.cast()).mode(0o777);
        let arguments = [HERE, path.0.addr(), 0o777, 0, 0];
        (self.call((libc::SYS_mkdirat, 296), arguments, Some(entry.build()))).map(drop)
    }

    pub(crate) fn size_of(self, path: &Path) -> io::Result<u64> {
        let (path, found) = (
            Memory::of_path(path),
            Memory::new(None, size_of::<libc::statx>()),
        );
        let entry = opcode::Statx::new(Fd(libc::AT_FDCWD), path.0.cast(), found.0.cast());
        let arguments = [
            HERE,
            path.0.addr(),
            0,
            libc::STATX_SIZE as usize,
            found.0.addr(),
        ];
        self.call(
            (libc::SYS_statx, 383),
            arguments,
            Some(entry.mask(libc::STATX_SIZE).build()),
        )?;
        // SAFETY: the memory is aligned, and the kernel has filled it.
        Ok(unsafe { (*found.0.cast::<libc::statx>()).stx_size })
    }

    pub(crate) fn seek_end(self, file: &File) -> io::Result<u64> {
        let arguments = [file.as_raw_fd() as usize, 0, libc::SEEK_END as usize, 0, 0];
        Ok(self.call((libc::SYS_lseek, 19), arguments, None)? as u64)
    }

    /// Reads the start of a file.
    pub(crate) fn read_into(self, file: &File, memory: &mut Memory) -> io::Result<usize> {
        self.read_from(file, memory, 0)
    }

    fn read_from(self, file: &File, memory: &mut Memory, at: u64) -> io::Result<usize> {
        let entry = opcode::Read::new(Fd(file.as_raw_fd()), memory.0, memory.1 as u32).offset(at);
        let arguments = [
            file.as_raw_fd() as usize,
            memory.0.addr(),
            memory.1,
            at as usize,
            0,
        ];
        self.call((libc::SYS_pread64, 180), arguments, Some(entry.build()))
    }

    pub(crate) fn read_at(self, file: &File, bytes: &mut [u8], at: u64) -> io::Result<usize> {
        let mut memory = Memory::new(None, bytes.len());
        let count = self.read_from(file, &mut memory, at)?;
        bytes.copy_from_slice(memory.bytes());
        Ok(count)
    }

    pub(crate) fn write_at(self, file: &File, bytes: &[u8], at: u64) -> io::Result<usize> {
        let memory = Memory::of(bytes);
        let entry = opcode::Write::new(Fd(file.as_raw_fd()), memory.0, memory.1 as u32).offset(at);
        let arguments = [
            file.as_raw_fd() as usize,
            memory.0.addr(),
            memory.1,
            at as usize,
            0,
        ];
        self.call((libc::SYS_pwrite64, 181), arguments, Some(entry.build()))
    }
}

/// Writes with `RWF_APPEND` through io_uring.
pub(crate) fn append_by_ring(file: &File, bytes: &[u8]) -> io::Result<usize> {
    let entry = opcode::Write::new(Fd(file.as_raw_fd()), bytes.as_ptr(), bytes.len() as u32);
    let entry = entry.rw_flags(libc::RWF_APPEND).build();
    Caller::Ring.call((0, 0), [0; 5], Some(entry))
}

/// Reads the start of a file through io_uring, in segments of `segment_bytes`.
pub(crate) fn read_segments_by_ring(
    file: &File,
    bytes: &mut [u8],
    segment_bytes: usize,
    flags: squeue::Flags,
) -> io::Result<usize> {
    let segments = Vec::from_iter(bytes.chunks_mut(segment_bytes).map(|it| libc::iovec {
        iov_base: it.as_mut_ptr().cast(),
        iov_len: it.len(),
    }));
    let entry = opcode::Readv::new(
        Fd(file.as_raw_fd()),
        segments.as_ptr(),
        segments.len() as u32,
    );
    Caller::Ring.call((0, 0), [0; 5], Some(entry.build().flags(flags)))
}

#[cfg(target_arch = "x86_64")]
fn call_compat(mut number: u32, [a, b, c, d, e]: [u32; 5]) -> i32 {
    // SAFETY: as for a native call. The compiler keeps rbx for itself, so it is swapped in and out.
    unsafe {
        std::arch::asm!(
            "xchg {a:r}, rbx", "int 0x80", "xchg {a:r}, rbx",
            a = inout(reg) u64::from(a) => _, inout("eax") number,
            in("ecx") b, in("edx") c, in("esi") d, in("edi") e,
            out("r8") _, out("r9") _, out("r10") _, out("r11") _,
        );
    }
    number.cast_signed()
}

#[cfg(not(target_arch = "x86_64"))]
fn call_compat(_: u32, _: [u32; 5]) -> i32 {
    -libc::ENOSYS
}

/// Tries a 32-bit `getpid` in a child, which a kernel without such calls kills.
fn has_compat() -> bool {
    let mut status = 0;
    // SAFETY: the child makes only system calls.
    unsafe {
        match libc::fork() {
            0 => libc::_exit((call_compat(20, [0; 5]) < 0).into()),
            child => libc::waitpid(child, &raw mut status, 0) == child && status == 0,
        }
    }
}
