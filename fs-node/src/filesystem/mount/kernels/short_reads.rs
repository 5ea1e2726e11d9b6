//! Prevents io_uring from reading a file's last bytes repeatedly through a handle that bypasses the page cache.
//!
//! io_uring first attempts a read in the submitting thread. If the read is short, io_uring asks for the rest. But
//! without `FUSE_ASYNC_DIO`, the kernel does not advance the offset of such a read (`fuse_direct_read_iter`). So this
//! *repetition* has the original offset, and the length that was missing. If the daemon fails the repetition, io_uring
//! returns the bytes that it already has. The error is `EINTR`, so that a read that only looks like a repetition does
//! not see a false EOF.
//!
//! The kernel splits a long read into several requests, so its repetition can have any length. The daemon therefore
//! replies with `EAGAIN` until io_uring passes the read to a worker thread, which accepts a short result.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::filesystem::mount::call::Call;
use crate::filesystem::mount::callers::caller::proc_file;
use crate::filesystem::mount::callers::system_call::SystemCall;
use crate::filesystem::mount::reply::Errno;
use crate::filesystem::volume::Buffer;

/// The maximum number of repetitions that the daemon expects for one file. It then forgets the oldest.
const REPETITIONS_MAX: usize = 4096;

/// A request of this length may be the first part of a split read. The kernel splits a read after 256 pages or memory
/// segments.
const LONG_BYTES: u64 = 512 << 10;

/// Whether a program has polled a file, as io_uring does before it attempts a read without `O_NONBLOCK`. The kernel
/// reports this only once per mount, so the flag must survive a rejoin.
static WAS_POLLED: AtomicBool = AtomicBool::new(false);

/// A short read, whose remainder io_uring may request. A kernel with the bug reads at the start of `got`, and a correct
/// kernel reads at its end.
pub(crate) struct Repetition {
    thread: u32,
    pub(crate) handle: u64,
    got: Range<u64>,
    missing: u64,
}

pub(crate) fn note_poll() {
    WAS_POLLED.store(true, Ordering::SeqCst);
}

impl Call {
    /// Runs `read` for these bytes of a handle with these flags, unless io_uring would deliver them twice.
    pub(crate) fn read_once(
        &self,
        (handle, flags): (u64, i32),
        bytes: &Range<u64>,
        read: impl FnOnce() -> Result<Buffer, Errno>,
    ) -> Result<Buffer, Errno> {
        // Linux 6.1 does not poll first, and repeats only direct reads.
        let may_repeat = flags & (libc::O_NONBLOCK | libc::O_DIRECT) != 0
            || self.daemon.abilities().tries_reads_first && WAS_POLLED.load(Ordering::SeqCst);
        if self.daemon.options.async_direct_io || !may_repeat {
            return read();
        }
        let (thread, len) = (self.caller.pid, bytes.end - bytes.start);
        let mut state = self.inode.state();
        let is_continued = |it: &Repetition| {
            (it.thread, it.handle, it.missing) == (thread, handle, len)
                && [it.got.start, it.got.end].contains(&bytes.start)
        };
        let nth = state.busy().repetitions.iter().position(is_continued);
        let first = nth.and_then(|nth| state.busy().repetitions.remove(nth));
        if first.is_some_and(|it| it.got.start == bytes.start) {
            return Err(Errno(libc::EINTR));
        }
        drop(state);
        if len >= LONG_BYTES && self.is_first_try() == Some(true) {
            return Err(Errno(libc::EAGAIN));
        }
        let data = read()?;
        let count = data.len() as u64;
        if (1..len).contains(&count) && self.is_first_try() != Some(false) {
            let mut state = self.inode.state();
            let expected = &mut state.busy().repetitions;
            if expected.len() >= REPETITIONS_MAX {
                expected.pop_front();
            }
            expected.push_back(Repetition {
                thread,
                handle,
                got: bytes.start..bytes.start + count,
                missing: len - count,
            });
        }
        Ok(data)
    }

    /// Returns whether this read is io_uring's first attempt, if `/proc` shows that. A first attempt can run at the end
    /// of any system call.
    fn is_first_try(&self) -> Option<bool> {
        let call = SystemCall::of(self.caller.thread()?)?;
        match call.number {
            _ if call.is_kernels => match proc_file(self.caller.pid, "comm")?.get(..7) {
                // With `IOSQE_ASYNC`, a worker also makes the first attempt.
                Some("iou-wrk") => None,
                name => Some(name == Some("iou-sqp")),
            },
            libc::SYS_io_uring_enter => Some(true),
            libc::SYS_io_submit
            | libc::SYS_splice
            | libc::SYS_sendfile
            | libc::SYS_copy_file_range => Some(false),
            _ => (call.reads(self.inode.number) || call.reads_as_32_bit(self.inode.number))
                .then_some(false),
        }
    }
}
