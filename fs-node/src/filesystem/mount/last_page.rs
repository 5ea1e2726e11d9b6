//! Keeps the write-back of a file's last page from turning a concurrent write behind the end into zeros.
//!
//! A cached write copies its bytes into the page, unlocks it, sends them from there, and raises the kernel's size only
//! after the answer. Since Linux 6.17, each write-back zeroes its page behind that size (`iomap_writeback_handle_eof`).
//! So these bytes are *exposed* if a program has dirtied the page through a mapping. The daemon cannot prevent the
//! write-back, because any program's `close`, `msync` or `sync` starts one too.
//!
//! | the kernel zeroes the bytes | so the daemon |
//! |---|---|
//! | before the daemon has read the request | takes them from the writer's memory, or else fails the write |
//! | before the answer | drops the page first, as a write-back could get the new size and save the zeros |
//! | before the writer has woken up | raises the size before another thread may read the page again |

use std::ops::Range;
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, Instant};

use dlm_locks::State;
use fs_core::kernel_cache::Patch;
use fs_core::limits::PAGE_BYTES;

use super::caller::Caller;
use super::daemon::{ASLEEP_MAX, Daemon, poll_until};
use super::inodes::{Errno, Inode, InodeState, Job, Write};
use super::own_calls::leave_descriptors;
use super::system_call::{SystemCall, total_length};
use crate::filesystem::vfs::WriteKind;

const PAGE: u64 = PAGE_BYTES as u64;

/// How long a doubtful write waits for a write-back's request, which the kernel sends only after it has zeroed the page.
const WRITE_BACK_WAIT: Duration = Duration::from_millis(20);

/// A kernel with the proposed fix keeps the page locked until the answer, so that each drop stalls its write. No version
/// tells that, so the daemon stops dropping a file's page after this many stalls in a row, unless `UNLOCKS`.
const STALLS_MAX: u8 = 16;

/// Whether the kernel has written a page back during a write of exposed bytes, which proves that it lacks that fix.
static UNLOCKS: AtomicBool = AtomicBool::new(false);

#[derive(Default)]
pub(super) struct LastPage {
    /// The unanswered cached write. The kernel sends one at a time.
    write: Option<Pending>,
    /// The size at which a write-back has zeroed its page since the last cached write.
    zeroed_at: Option<u64>,
    /// A thread that has called `fsync` since then, and so was not writing.
    syncer: Option<u32>,
    /// An offset in a page that the kernel has not cached, or is dropping. A write keeps such a page locked.
    absent: Option<u64>,
    /// The thread of the last extending write, which may not have raised the kernel's size yet.
    writer: Option<u32>,
    had_write_back: bool,
    stalls: u8,
}

struct Pending {
    job: u64,
    /// The kernel's size when the write arrived.
    size: u64,
    exposed: Option<Range<u64>>,
    is_zeroed: bool,
}

impl LastPage {
    pub(super) fn is_absent(&self, offset: u64) -> bool {
        self.absent.is_some_and(|it| it / PAGE == offset / PAGE)
    }

    pub(super) fn exposed_by(&self, job: u64) -> Option<Range<u64>> {
        let write = self.write.as_ref().filter(|it| it.job == job);
        write?.exposed.clone()
    }

    /// Returns how long the drop of a write's pages must seem stuck before the write gets its answer. A write-back can
    /// make it seem so, and the program would then find the zeros in its mapping.
    pub(super) fn patience(&self, job: u64) -> Duration {
        match self.write.as_ref().filter(|it| it.job == job) {
            Some(write) if write.is_zeroed => ASLEEP_MAX,
            Some(write) if write.exposed.is_some() && self.had_write_back => WRITE_BACK_WAIT,
            _ => Duration::ZERO,
        }
    }

    /// Notes that a write-back has zeroed the end of the page with this offset.
    fn note_zeroed(&mut self, offset: u64) {
        if let Some(write) = &mut self.write
            && write
                .exposed
                .iter()
                .any(|it| it.start / PAGE == offset / PAGE)
        {
            write.is_zeroed = true;
            UNLOCKS.store(true, Ordering::SeqCst);
        }
    }

    pub(super) const fn note_sync(&mut self, caller: Caller) {
        self.syncer = Some(caller.pid);
    }

    /// Notes a write that has landed in `written`. Returns a patch that has the page of its exposed bytes dropped.
    pub(super) fn note_written(
        &mut self,
        job: u64,
        write: &Write,
        written: &Range<u64>,
    ) -> Option<Patch> {
        let end = write.bytes().end;
        self.absent
            .take_if(|it| (write.offset / PAGE..end / PAGE).contains(&(*it / PAGE)));
        let pending = self.write.as_ref().filter(|it| it.job == job);
        if write.append || pending.is_some_and(|it| it.size < end) {
            self.writer = Some(write.caller.pid);
        }
        let Pending { size, exposed, .. } = pending.filter(|_| *written == write.bytes())?;
        let exposed = exposed
            .as_ref()
            .filter(|_| self.stalls < STALLS_MAX || UNLOCKS.load(Ordering::SeqCst));
        let drops_last = exposed.is_some_and(|it| it.start / PAGE == end / PAGE);
        if drops_last || end / PAGE * PAGE >= *size {
            self.absent = Some(end);
        }
        let bytes = exposed?;
        let fresh = write.data[indexes(write, bytes)].to_vec();
        Some(Patch::new(bytes.start, Vec::new(), fresh))
    }

    /// Notes that a write gets its answer. `is_stalled` means that the drop of its pages is waiting for that.
    pub(super) fn note_answer(&mut self, job: u64, is_stalled: bool) {
        if let Some(write) = self.write.take_if(|it| it.job == job) {
            self.zeroed_at = None;
            if write.exposed.is_some() && self.stalls < STALLS_MAX {
                self.stalls = if is_stalled { self.stalls + 1 } else { 0 };
            }
        }
    }
}

impl InodeState {
    /// Notes that a read fills pages. Returns whether it has to wait until the kernel has the file's size.
    pub(super) fn note_fill(&mut self, bytes: &Range<u64>) -> bool {
        let page = &mut self.last_page;
        page.absent
            .take_if(|it| bytes.contains(&(*it / PAGE * PAGE)));
        // The read shows that the old page is gone, so a larger size cannot expose its zeros.
        let is_dropped = |job: &mut u64| {
            page.exposed_by(*job)
                .is_some_and(|it| bytes.contains(&(it.start / PAGE * PAGE)))
        };
        self.undropped_write.take_if(is_dropped);
        page.writer.take().is_some() && page.had_write_back
    }

    /// Notes a job's arrival, on a kernel whose write-backs zero the last page.
    pub(super) fn watch_last_page(&mut self, caller: Caller, id: u64, job: &Job) {
        let may_be_dirty = self.mappers > 0 && self.had_pages && self.pages.loan() == State::Ex;
        let (page, size) = (&mut self.last_page, self.size.bounds().1);
        match job {
            Job::Read(..) if page.writer == caller.thread() => page.writer = None,
            Job::Write(write, _) if write.kind == WriteKind::WriteBack => {
                page.had_write_back = true;
                if !write.bytes().end.is_multiple_of(PAGE) {
                    (page.zeroed_at, page.syncer) = (Some(write.bytes().end), None);
                    page.note_zeroed(write.bytes().end);
                }
            }
            Job::Write(write, _) if write.cached => {
                let cached = Some(size).filter(|_| may_be_dirty && !page.is_absent(size));
                let sizes = cached.into_iter().chain(page.zeroed_at);
                let parts = sizes.filter_map(|size| behind(write, size));
                page.write = Some(Pending {
                    job: id,
                    is_zeroed: false,
                    size,
                    exposed: parts.reduce(|a, b| a.start.min(b.start)..a.end.max(b.end)),
                });
            }
            _ => {}
        }
    }
}

impl Daemon {
    /// Restores the exposed bytes of a write. If it cannot, and a write-back seems to have zeroed them, the write fails.
    pub(super) fn restore_exposed(&self, inode: &Inode, id: u64, mut job: Job) -> Job {
        static WARNING: Once = Once::new();
        let exposed = inode.state().last_page.exposed_by(id);
        let (Job::Write(write, _), Some(exposed)) = (&mut job, exposed) else {
            return job;
        };
        let part = indexes(write, &exposed);
        if !write.data[part.clone()].contains(&0) {
            return job;
        }
        let original = original(inode.number, write, part.clone());
        let sent = &mut write.data[part];
        let agrees = |it: &Vec<u8>| {
            sent.iter()
                .zip(it)
                .all(|(sent, it)| [0, *it].contains(sent))
        };
        if let Some(original) = original.filter(agrees) {
            if *sent != original {
                inode.state().last_page.note_zeroed(exposed.start);
            }
            sent.copy_from_slice(&original);
            return job;
        }
        let is_blank = sent.iter().all(|&byte| byte == 0);
        let since = Instant::now();
        let has_waited = || {
            since.elapsed() > ASLEEP_MAX
                || since.elapsed() > WRITE_BACK_WAIT && self.kernel().readers.has_read_all()
        };
        poll_until(|| !is_blank || inode.state().last_page.zeroed_at.is_some() || has_waited());
        let page = &inode.state().last_page;
        if page.had_write_back {
            WARNING.call_once(|| tracing::warn!(
                inode = inode.number,
                "a program extends a file that is also changed through a mapping, and the daemon cannot see its buffer; Linux 6.17 and later can zero such a write, which then fails with EINTR or, rarely, stores zeros; write with O_WRONLY and O_APPEND, or extend it with ftruncate first"
            ));
        }
        match is_blank && page.zeroed_at.is_some() && page.syncer != Some(write.caller.pid) {
            true => Job::Refused(Box::new(job), Errno(libc::EINTR)),
            false => job,
        }
    }
}

/// Returns the part of a write that lies between `size` and the end of that page.
fn behind(write: &Write, size: u64) -> Option<Range<u64>> {
    let part = write.offset.max(size)..write.bytes().end.min(size.next_multiple_of(PAGE));
    Some(part).filter(|it| !it.is_empty())
}

const fn indexes(write: &Write, bytes: &Range<u64>) -> Range<usize> {
    (bytes.start - write.offset) as usize..(bytes.end - write.offset) as usize
}

/// Reads a part of a write's data from the writer's memory. That may be a mapping of this mount, so the thread that
/// does it may wait for this very write, and must not keep `/dev/fuse` open (`own_calls.rs`).
fn original(inode: u64, write: &Write, part: Range<usize>) -> Option<Vec<u8>> {
    let call = SystemCall::of(write.caller.thread()?)?;
    // The kernel may have split the write, and the call does not show where an append began.
    let earlier = write.offset.checked_sub(call.writes_at(inode)?);
    let earlier = earlier.filter(|_| !write.append && !call.has_append_flag());
    let (sent, (done, result)) = (write.data.len() as u64, channel());
    let load = move || {
        leave_descriptors().ok()?;
        let (buffers, mut bytes) = (call.buffers()?, Vec::new());
        let earlier = (total_length(&buffers) == sent).then_some(0).or(earlier)?;
        let mut to_skip = earlier + part.start as u64;
        for buffer in buffers {
            let start = buffer.end.min(buffer.start.saturating_add(to_skip));
            to_skip -= start - buffer.start;
            let len = (buffer.end - start).min((part.len() - bytes.len()) as u64);
            if len > 0 {
                bytes.extend(call.load(start, len)?);
            }
        }
        Some(bytes).filter(|it| it.len() == part.len())
    };
    let thread = thread::Builder::new().name("mount-load".into());
    thread.spawn(move || done.send(load())).ok()?;
    result.recv_timeout(ASLEEP_MAX).ok()?
}
