//! Reads from `/proc` in which system call a program's thread is waiting for the daemon, and which buffers the call
//! uses. This requires permission to trace the program, so every caller must also work without this information.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::thread::{sleep, yield_now};
use std::time::{Duration, Instant};

use super::caller::proc_file;
use crate::filesystem::mount::threads::POLL_INTERVAL;

/// How long a thread may take to fall asleep after it has sent its request.
const FALLING_ASLEEP_MAX: Duration = Duration::from_secs(1);

/// The numbers of 32-bit x86. The native calls with these numbers read and write no file.
const READS_32: [libc::c_long; 3] = [3, 145, 180];
const WRITE_32: libc::c_long = 4;
const PWRITE_32: libc::c_long = 181;
/// `write`, `writev`, `pwrite64`, `sendfile`, `sendfile64`, `splice`, `pwritev` and `copy_file_range` of 32-bit x86.
const PLAIN_WRITES_32: [libc::c_long; 8] = [WRITE_32, 146, PWRITE_32, 187, 239, 313, 334, 377];
/// `ftruncate` and `ftruncate64` of 32-bit x86 and Arm. The native calls with these numbers truncate no file.
const FTRUNCATES_32: [libc::c_long; 2] = [93, 194];
/// The calls that open a file by its name. 2 is x86's `open`. No 32-bit call with these numbers renames.
const OPENS: [libc::c_long; 4] = [2, libc::SYS_openat, libc::SYS_openat2, libc::SYS_execve];

pub(crate) struct SystemCall {
    thread: u32,
    pub(crate) number: libc::c_long,
    arguments: [u64; 6],
    /// Whether the thread runs only in the kernel, like an io_uring worker. `/proc` then shows a system call of the
    /// thread that created it.
    pub(crate) is_kernels: bool,
}

impl SystemCall {
    pub(crate) fn of(thread: u32) -> Option<Self> {
        let since = Instant::now();
        let mut text = proc_file(thread, "syscall")?;
        while text.starts_with("running") && since.elapsed() < FALLING_ASLEEP_MAX {
            match since.elapsed() < POLL_INTERVAL {
                true => yield_now(),
                false => sleep(POLL_INTERVAL),
            }
            text = proc_file(thread, "syscall")?;
        }
        let mut words = text.split_whitespace();
        let number = words.next()?.parse().ok()?;
        // The last two are the stack pointer and the program counter.
        let values = Vec::from_iter(words.map_while(hex));
        Some(Self {
            thread,
            number,
            arguments: values.first_chunk().copied().unwrap_or_default(),
            is_kernels: *values.last()? == 0,
        })
    }

    /// Returns whether this is a native (not 32-bit) call that reads the file `inode` into memory.
    pub(crate) fn reads(&self, inode: u64) -> bool {
        use libc::{SYS_pread64, SYS_preadv, SYS_preadv2, SYS_read, SYS_readv};
        [SYS_read, SYS_pread64, SYS_readv, SYS_preadv, SYS_preadv2].contains(&self.number)
            && self.position_in(inode).is_some()
    }

    pub(crate) fn reads_as_32_bit(&self, inode: u64) -> bool {
        cfg!(target_arch = "x86_64")
            && READS_32.contains(&self.number)
            && self.position_in(inode).is_some()
    }

    /// Returns the offset that the program has asked for, if this call writes from memory to the file `inode`.
    pub(crate) fn writes_at(&self, inode: u64) -> Option<u64> {
        let (position, [.., offset, high, _]) = (self.position_in(inode)?, self.arguments);
        match self.number {
            libc::SYS_write | libc::SYS_writev => Some(position),
            libc::SYS_pwritev2 if offset == u64::MAX => Some(position),
            libc::SYS_pwrite64 | libc::SYS_pwritev | libc::SYS_pwritev2 => Some(offset),
            WRITE_32 if cfg!(target_arch = "x86_64") => Some(position),
            PWRITE_32 if cfg!(target_arch = "x86_64") => Some(high << 32 | offset),
            _ => None,
        }
    }

    pub(crate) fn is_ftruncate(&self) -> bool {
        self.is_one_of(&[libc::SYS_ftruncate]) || self.is_one_of(&FTRUNCATES_32)
    }

    pub(crate) fn is_write(&self) -> bool {
        use libc::{SYS_io_submit, SYS_pwrite64, SYS_pwritev, SYS_pwritev2, SYS_write, SYS_writev};
        self.is_one_of(&[SYS_write, SYS_pwrite64, SYS_io_submit])
            || self.is_one_of(&[SYS_writev, SYS_pwritev, SYS_pwritev2])
    }

    pub(crate) fn is_open(&self) -> bool {
        self.is_one_of(&OPENS)
    }

    fn is_one_of(&self, numbers: &[libc::c_long]) -> bool {
        !self.is_kernels && numbers.contains(&self.number)
    }

    pub(crate) const fn has_append_flag(&self) -> bool {
        self.number == libc::SYS_pwritev2 && self.arguments[5] & libc::RWF_APPEND as u64 != 0
    }

    /// Returns whether a write for which this thread is waiting certainly has no `RWF_APPEND`.
    pub(crate) fn lacks_append_flag(&self) -> bool {
        use libc::{SYS_copy_file_range, SYS_sendfile, SYS_splice};
        if self.is_kernels {
            // The kernel's own writers, such as the NFS server, never set the flag.
            return proc_file(self.thread, "comm").is_some_and(|name| !name.starts_with("iou-"));
        }
        self.is_write() && self.number != libc::SYS_io_submit && !self.has_append_flag()
            || self.is_one_of(&[SYS_sendfile, SYS_splice, SYS_copy_file_range])
            || cfg!(target_arch = "x86_64") && self.is_one_of(&PLAIN_WRITES_32)
    }

    /// Returns the file position from before the call, if the first argument is a descriptor of the file `inode`.
    fn position_in(&self, inode: u64) -> Option<u64> {
        let info = proc_file(self.thread, &format!("fdinfo/{}", self.arguments[0]))?;
        let position = info.lines().next()?.strip_prefix("pos:\t")?.parse().ok();
        position.filter(|_| !self.is_kernels && info.contains(&format!("\nino:\t{inode}\n")))
    }

    /// Returns the addresses of a read's or write's buffers. This can block like [`Self::load`].
    pub(crate) fn buffers(&self) -> Option<Vec<Range<u64>>> {
        use libc::{SYS_preadv, SYS_preadv2, SYS_pwritev, SYS_pwritev2, SYS_readv, SYS_writev};
        let has_list = [SYS_readv, SYS_preadv, SYS_preadv2].contains(&self.number)
            || [SYS_writev, SYS_pwritev, SYS_pwritev2].contains(&self.number);
        let [_, at, count, ..] = self.arguments;
        let mut pieces = vec![at, count];
        if has_list {
            let list = self.load(at, 16 * count.min(libc::UIO_MAXIOV as u64))?;
            pieces = Vec::from_iter(list.as_chunks().0.iter().copied().map(u64::from_ne_bytes));
        }
        let range = |piece: &[u64]| piece[0]..piece[0].saturating_add(piece[1]);
        Some(pieces.chunks(2).map(range).collect())
    }

    /// Reads the program's memory. That needs kernel locks which the program may hold while it waits for the daemon.
    pub(crate) fn load(&self, address: u64, len: u64) -> Option<Vec<u8>> {
        let mut bytes = vec![0; len as usize];
        let memory = File::open(format!("/proc/{}/mem", self.thread)).ok()?;
        memory.read_exact_at(&mut bytes, address).ok()?;
        Some(bytes)
    }
}

pub(crate) fn total_length(buffers: &[Range<u64>]) -> u64 {
    (buffers.iter()).fold(0, |sum, it| sum.saturating_add(it.end - it.start))
}

pub(crate) fn hex(text: &str) -> Option<u64> {
    u64::from_str_radix(text.trim_start_matches("0x"), 16).ok()
}
