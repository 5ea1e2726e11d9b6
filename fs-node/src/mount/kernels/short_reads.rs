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
//!
//! That is not possible if `/proc` does not show the first attempt, and a short read with many small buffers is split
//! too. So the daemon also treats consecutive requests of one thread as a *run*, which may be one read. If a run ends
//! short, a request that goes back into the run may be its repetition, and fails too.
//!
//! # Kernel assumptions
//!
//! If the repetition fails, `io_uring` returns the bytes that it already has. If it reported the error, a read that
//! crosses EOF would fail. Test: `every_read_and_write_around_the_end_is_like_a_local_one`.

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};

use fs_node_filesystem::for_mount::Buffer;

use super::Workarounds;
use crate::mount::call::Call;
use crate::mount::callers::caller::proc_file;
use crate::mount::callers::system_call::SystemCall;
use crate::mount::inodes::reads::{Repetition, Stage};
use crate::mount::reply::Errno;

/// The maximum number of repetitions that the daemon expects for one file. It then forgets the oldest.
const REPETITIONS_MAX: usize = 4096;

/// A request of this length may be the first part of a split read. The kernel splits a read after 256 pages or memory
/// segments.
const LONG_BYTES: u64 = 512 << 10;

/// A shorter request is not followed by another part of its read, because each of the 256 segments has a byte.
const PART_BYTES_MIN: u64 = 256;

/// Whether a program has polled a file, as io_uring does before it attempts a read without `O_NONBLOCK`. The kernel
/// reports this only once per mount, so the flag must survive a rejoin.
static WAS_POLLED: AtomicBool = AtomicBool::new(false);

impl Stage {
    fn is_repeated_by(&self, bytes: &Range<u64>) -> bool {
        let len = bytes.end - bytes.start;
        matches!(self, Self::Short { earlier, got, missing }
            if !got.is_empty() && (bytes.start, len) == (got.start, *missing)
                || earlier.contains(&bytes.start) && len >= *missing)
    }

    fn is_continued_by(&self, bytes: &Range<u64>) -> bool {
        matches!(self, Self::Short { got, missing, .. } if *bytes == (got.end..got.end + missing))
    }
}

pub(crate) fn note_poll() {
    WAS_POLLED.store(true, Ordering::SeqCst);
}

impl Workarounds {
    /// Runs `read` for these bytes of a handle with these flags, unless io_uring would deliver them twice.
    pub(crate) fn read_once(
        &self,
        call: &Call,
        (handle, flags): (u64, i32),
        bytes: &Range<u64>,
        read: impl FnOnce() -> Result<Buffer, Errno>,
    ) -> Result<Buffer, Errno> {
        // Linux 6.1 does not poll first, and repeats only direct reads.
        let may_repeat = flags & (libc::O_NONBLOCK | libc::O_DIRECT) != 0
            || self.connection.abilities().tries_reads_first && WAS_POLLED.load(Ordering::SeqCst);
        if self.is_direct_io_async || !may_repeat {
            return read();
        }
        call.read_unless_repeated(handle, bytes, read)
    }
}

impl Call {
    fn read_unless_repeated(
        &self,
        handle: u64,
        bytes: &Range<u64>,
        read: impl FnOnce() -> Result<Buffer, Errno>,
    ) -> Result<Buffer, Errno> {
        let (thread, len) = (self.caller.pid, bytes.end - bytes.start);
        let is_own = |it: &Repetition| (it.thread, it.handle) == (thread, handle);
        let is_running = |it: &Repetition| is_own(it) && matches!(it.stage, Stage::Running { .. });
        let (earlier, is_in_final_run) = match self.take_stage(is_running) {
            Some(Stage::Running {
                starts,
                end,
                is_final,
            }) if end == bytes.start => (starts, is_final),
            _ => (0..0, false),
        };
        let is_repeated = |it: &Repetition| is_own(it) && it.stage.is_repeated_by(bytes);
        if let Some(short) = self.take_stage(is_repeated) {
            if self.is_first_try() != Some(false) {
                return Err(Errno(libc::EINTR));
            }
            self.keep_stage(handle, short);
        }
        self.take_stage(|it| is_own(it) && it.stage.is_continued_by(bytes));
        let is_refused = |it: &Repetition| {
            it.handle == handle && matches!(&it.stage, Stage::Refused(refused) if refused == bytes)
        };
        let was_refused = len >= LONG_BYTES && self.take_stage(is_refused).is_some();
        if len >= LONG_BYTES && self.is_first_try() == Some(true) {
            self.keep_stage(handle, Stage::Refused(bytes.clone()));
            return Err(Errno(libc::EAGAIN));
        }
        let data = read()?;
        let (got, is_final) = (
            bytes.start..bytes.start + data.len() as u64,
            was_refused || is_in_final_run,
        );
        let missing = bytes.end - got.end;
        if missing == 0 && len >= PART_BYTES_MIN {
            let first = if earlier.is_empty() {
                got.start
            } else {
                earlier.start
            };
            let (starts, end) = (first..got.start + 1, got.end);
            self.keep_stage(
                handle,
                Stage::Running {
                    starts,
                    end,
                    is_final,
                },
            );
        } else if missing > 0 {
            let earlier = if is_final { 0..0 } else { earlier };
            if !(got.is_empty() && earlier.is_empty()) && self.is_first_try() != Some(false) {
                self.keep_stage(
                    handle,
                    Stage::Short {
                        earlier,
                        got,
                        missing,
                    },
                );
            }
        }
        Ok(data)
    }

    fn take_stage(&self, is_wanted: impl Fn(&Repetition) -> bool) -> Option<Stage> {
        let mut state = self.inode.state();
        let all = &mut state.busy().repetitions;
        Some(all.remove(all.iter().position(is_wanted)?)?.stage)
    }

    fn keep_stage(&self, handle: u64, stage: Stage) {
        let (mut state, thread) = (self.inode.state(), self.caller.pid);
        let all = &mut state.busy().repetitions;
        if all.len() >= REPETITIONS_MAX {
            all.pop_front();
        }
        all.push_back(Repetition {
            thread,
            handle,
            stage,
        });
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
