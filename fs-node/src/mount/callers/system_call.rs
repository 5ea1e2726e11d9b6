//! Reads from `/proc` in which system call a program's thread is waiting for the daemon, and which buffers the call
//! uses. This requires permission to trace the program, so every caller must also work without this information.

use std::fs::File;
use std::mem::offset_of;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::mpsc::channel;
use std::thread::{self, sleep, yield_now};
use std::time::{Duration, Instant};

use rustix::fs::CWD;

use super::caller::{id_in_proc, possible_senders, task_file};
use super::device::device;
use crate::mount::threads::{ASLEEP_MAX, POLL_INTERVAL, leave_descriptors};

/// How long a thread may take to fall asleep after it has sent its request.
const FALLING_ASLEEP_MAX: Duration = Duration::from_secs(1);

/// How long a search for a request's sender goes on, in case the sender has not fallen asleep yet.
const SEARCH_MAX: Duration = Duration::from_millis(50);

/// The most requests in one `io_submit` that are inspected.
const SUBMISSIONS_MAX: u64 = 1024;

/// The numbers of 32-bit x86. The native calls with these numbers read and write no file.
const READS_32: [libc::c_long; 3] = [3, 145, 180];
const WRITE_32: libc::c_long = 4;
const PWRITE_32: libc::c_long = 181;
/// `write`, `writev`, `pwrite64`, `sendfile`, `sendfile64`, `splice`, `pwritev` and `copy_file_range` of 32-bit x86.
const PLAIN_WRITES_32: [libc::c_long; 8] = [WRITE_32, 146, PWRITE_32, 187, 239, 313, 334, 377];
/// `ftruncate` and `ftruncate64` of 32-bit x86 and Arm. The native calls with these numbers truncate no file.
const FTRUNCATES_32: [libc::c_long; 2] = [93, 194];
/// `open` and `creat` of x86-64.
const OPEN_X86: libc::c_long = 2;
const CREAT_X86: libc::c_long = 85;
/// The calls that open a file by its name. No 32-bit call with these numbers renames.
const OPENS: [libc::c_long; 4] = [
    OPEN_X86,
    libc::SYS_openat,
    libc::SYS_openat2,
    libc::SYS_execve,
];

/// A file on a mount: the mount's device number, and the inode number.
pub(crate) type FileId = ((u32, u32), u64);

pub(crate) struct SystemCall {
    /// The thread's id in `/proc`.
    thread: u32,
    pub(crate) number: libc::c_long,
    arguments: [u64; 6],
    /// Whether the thread runs only in the kernel, like an io_uring worker. `/proc` then shows a system call of the
    /// thread that created it.
    pub(crate) is_kernels: bool,
}

impl SystemCall {
    pub(crate) fn of(thread: u32) -> Option<Self> {
        Self::in_proc(id_in_proc(thread)?, FALLING_ASLEEP_MAX)
    }

    /// Returns whether a request of `thread` comes from a call for which `matches` is true. The daemon may have to
    /// search among all threads, so `matches` must identify the file and the request.
    pub(crate) fn is_sender(
        thread: Option<u32>,
        matches: impl Fn(&Self) -> bool + Send + 'static,
    ) -> bool {
        let since = Instant::now();
        let search = move || loop {
            let senders = possible_senders(thread);
            let mut calls = senders
                .iter()
                .filter_map(|&it| Self::in_proc(it, Duration::ZERO));
            if calls.any(|it| matches(&it)) {
                return Some(());
            } else if senders.len() <= 1 || since.elapsed() > SEARCH_MAX {
                return None;
            }
            sleep(POLL_INTERVAL);
        };
        apart(search).is_some()
    }

    fn in_proc(thread: u32, patience: Duration) -> Option<Self> {
        let since = Instant::now();
        let mut text = task_file(thread, "syscall")?;
        while text.starts_with("running") && since.elapsed() < patience {
            match since.elapsed() < POLL_INTERVAL {
                true => yield_now(),
                false => sleep(POLL_INTERVAL),
            }
            text = task_file(thread, "syscall")?;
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

    pub(crate) fn reads_from(&self, file: FileId) -> bool {
        self.reads(file.1) && self.has_open(self.arguments[0], file)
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

    /// Inspects an `fcntl` that locks the file `inode`. If its range is relative to `SEEK_END`, returns the offset of the
    /// range's first byte from there. The outer `None` means that this is no such call. This can block like
    /// [`Self::load`].
    pub(crate) fn lock_from_end(&self, inode: u64) -> Option<Option<i64>> {
        if !self.is_one_of(&[libc::SYS_fcntl]) || self.position_in(inode).is_none() {
            return None;
        }
        let lock = self.load(self.arguments[2], size_of::<libc::flock>() as u64)?;
        let field = |at: usize| lock[at..].first_chunk().copied().map(i64::from_ne_bytes);
        let whence = lock[offset_of!(libc::flock, l_whence)..].first_chunk()?;
        let start = field(offset_of!(libc::flock, l_start))?;
        // A negative length means the bytes before `start`.
        let first = start.checked_add(field(offset_of!(libc::flock, l_len))?.min(0))?;
        Some((i32::from(i16::from_ne_bytes(*whence)) == libc::SEEK_END).then_some(first))
    }

    /// Returns whether this call writes to `file` at `offset`, and certainly has no `RWF_APPEND`. This can block like
    /// [`Self::load`].
    pub(crate) fn overwrites(&self, file: FileId, offset: u64) -> bool {
        if !self.is_one_of(&[libc::SYS_io_submit]) {
            return self.lacks_append_flag()
                && self.writes_at(file.1) == Some(offset)
                && self.has_open(self.arguments[0], file);
        }
        let submissions = self.submissions().unwrap_or_default();
        let appends = |it: &Submission| it.flags & libc::RWF_APPEND as u32 != 0;
        let is_it = |it: &Submission| it.offset == offset && self.has_open(it.descriptor, file);
        !submissions.iter().any(appends) && submissions.iter().any(is_it)
    }

    /// Reads the `struct iocb` of each request of an `io_submit`.
    fn submissions(&self) -> Option<Vec<Submission>> {
        let [_, count, list, ..] = self.arguments;
        let list = (count <= SUBMISSIONS_MAX).then(|| self.load(list, 8 * count))??;
        let read = |&address: &[u8; 8]| {
            let block = self.load(u64::from_ne_bytes(address), 48)?;
            let word = |at: usize| block[at..].first_chunk().copied().map(u32::from_ne_bytes);
            Some(Submission {
                flags: word(if cfg!(target_endian = "little") {
                    12
                } else {
                    8
                })?,
                descriptor: word(20)?.into(),
                offset: u64::from_ne_bytes(*block[40..].first_chunk()?),
            })
        };
        list.as_chunks().0.iter().map(read).collect()
    }

    /// Returns whether this call is an `ftruncate` of `file` to `size`.
    pub(crate) fn truncates(&self, file: FileId, size: u64) -> bool {
        self.is_ftruncate() && self.arguments[1] == size && self.has_open(self.arguments[0], file)
    }

    fn has_open(&self, descriptor: u64, (mount, inode): FileId) -> bool {
        let path = format!("/proc/{}/fd/{descriptor}", self.thread);
        self.position_of(descriptor, inode).is_some()
            && device(CWD, path.as_ref()).ok() == Some(mount)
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

    /// Returns whether the call may be an open with `O_CREAT`, which locks the directory after its first lookup.
    pub(crate) fn may_create(&self) -> bool {
        let has_flag = |at: usize| self.arguments[at] & libc::O_CREAT as u64 != 0;
        self.is_one_of(&[OPEN_X86]) && has_flag(1)
            || self.is_one_of(&[libc::SYS_openat]) && has_flag(2)
            || self.is_one_of(&[CREAT_X86, libc::SYS_openat2])
    }

    fn is_one_of(&self, numbers: &[libc::c_long]) -> bool {
        !self.is_kernels && numbers.contains(&self.number)
    }

    pub(crate) const fn has_append_flag(&self) -> bool {
        self.number == libc::SYS_pwritev2 && self.arguments[5] & libc::RWF_APPEND as u64 != 0
    }

    pub(crate) const fn has_no_append_flag(&self) -> bool {
        self.number == libc::SYS_pwritev2 && self.arguments[5] & libc::RWF_NOAPPEND as u64 != 0
    }

    /// Returns whether a write for which this thread is waiting certainly has no `RWF_APPEND`.
    pub(crate) fn lacks_append_flag(&self) -> bool {
        use libc::{SYS_copy_file_range, SYS_sendfile, SYS_splice};
        if self.is_kernels {
            // The kernel's own writers, such as the NFS server, never set the flag.
            return task_file(self.thread, "comm").is_some_and(|name| !name.starts_with("iou-"));
        }
        self.is_write() && self.number != libc::SYS_io_submit && !self.has_append_flag()
            || self.is_one_of(&[SYS_sendfile, SYS_splice, SYS_copy_file_range])
            || cfg!(target_arch = "x86_64") && self.is_one_of(&PLAIN_WRITES_32)
    }

    /// Returns the file position from before the call, if the first argument is a descriptor of the file `inode`.
    fn position_in(&self, inode: u64) -> Option<u64> {
        self.position_of(self.arguments[0], inode)
    }

    fn position_of(&self, descriptor: u64, inode: u64) -> Option<u64> {
        let info = task_file(self.thread, &format!("fdinfo/{descriptor}"))?;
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

/// One request of an `io_submit`.
struct Submission {
    descriptor: u64,
    offset: u64,
    flags: u32,
}

/// Runs an inspection that reads a program's memory, and gives up if it blocks. The memory may be a mapping of this
/// mount, so the inspection may wait for the very request that it is about. Its thread therefore must not keep
/// `/dev/fuse` open (`connection/own_calls.rs`).
pub(crate) fn apart<T: Send + 'static>(
    inspect: impl FnOnce() -> Option<T> + Send + 'static,
) -> Option<T> {
    let (done, result) = channel();
    let run = move || done.send(leave_descriptors().ok().and_then(|()| inspect()));
    let thread = thread::Builder::new().name("mount-load".into());
    thread.spawn(run).ok()?;
    result.recv_timeout(ASLEEP_MAX).ok()?
}

pub(crate) fn total_length(buffers: &[Range<u64>]) -> u64 {
    (buffers.iter()).fold(0, |sum, it| sum.saturating_add(it.end - it.start))
}

pub(crate) fn hex(text: &str) -> Option<u64> {
    u64::from_str_radix(text.trim_start_matches("0x"), 16).ok()
}
