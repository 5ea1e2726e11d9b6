//! Keeps the write-back of a file's last page from zeroing the data of a concurrent write past EOF.
//!
//! A cached write copies its bytes into the page, unlocks the page, and sends the bytes from there. It raises the
//! kernel's cached size only after the reply. Since Linux 6.17, each write-back zeroes its page past the cached size
//! (`iomap_writeback_handle_eof`). So if a program has dirtied the page through a memory mapping, a write-back can zero
//! the write's bytes. Such bytes are called *exposed*. The daemon cannot prevent the write-back, because any program's
//! `close`, `msync` or `sync` can start it.
//!
//! The daemon's remedy depends on when the kernel zeroes the bytes:
//!
//! - If it happens before the daemon has read the request, the request contains zeros. The daemon takes the bytes from
//!   the writer's memory, or else fails the write.
//! - If it happens before the reply, a later write-back could see the new size and write the zeros to the volume. So
//!   the daemon drops the page before it replies.
//! - It can also happen after the reply, but before the writer has woken up. So the daemon raises the cached size
//!   before another thread may read the page again.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Range;

use super::event::{Write, Zeroing};
use crate::kernel_cache::Patch;
use crate::kernel_size::Thread;

pub(super) const PAGE: u64 = crate::limits::PAGE_BYTES as u64;

/// A future kernel may fix this bug by keeping the page locked until the reply. Each attempt to drop the page would
/// then stall its write. The kernel's version does not reveal whether it has such a fix. So after this many consecutive
/// stalls, a file's page is no longer dropped, unless the kernel has been seen to zero a write.
const STALLS_MAX: u8 = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct LastPage {
    /// The cached write that has no reply yet. The kernel sends one at a time.
    write: Option<Box<Pending>>,
    /// The zeroing that a write-back has done since the last cached write.
    zeroed: Option<Box<Zeroed>>,
    /// An offset in a page that the kernel has not cached, or is dropping. A write keeps such a page locked, so no
    /// write-back can zero it.
    absent: Option<u64>,
    /// The thread of the last extending write, which may not have raised the kernel's size yet.
    writer: Option<Thread>,
    had_write_back: bool,
    stalls: u8,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Pending {
    job: u64,
    /// The kernel's size when the write arrived.
    size: u64,
    exposed: Option<Range<u64>>,
    is_zeroed: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Zeroed {
    /// The size beyond which the page was zeroed.
    size: u64,
    /// A thread that has called `fsync` since then, so its next write began after the zeroing.
    syncer: Option<Thread>,
}

impl LastPage {
    fn pending(&self, job: u64) -> Option<&Pending> {
        self.write.as_deref().filter(|it| it.job == job)
    }

    #[must_use]
    pub fn exposed_by(&self, job: u64) -> Option<Range<u64>> {
        self.pending(job)?.exposed.clone()
    }

    /// Returns whether a write-back has zeroed this write's bytes in the kernel's page.
    #[must_use]
    pub fn zeroing_of(&self, job: u64) -> Zeroing {
        match self.pending(job) {
            Some(write) if write.is_zeroed => Zeroing::Proven,
            Some(write) if write.exposed.is_some() && self.had_write_back => Zeroing::Possible,
            _ => Zeroing::Never,
        }
    }

    #[must_use]
    pub const fn had_write_back(&self) -> bool {
        self.had_write_back
    }

    /// Returns whether a write-back has zeroed the page since the last cached write.
    #[must_use]
    pub const fn is_zeroed(&self) -> bool {
        self.zeroed.is_some()
    }

    /// Returns whether the page may have been zeroed during a write of this thread. `None` is an unknown thread.
    pub(super) fn may_have_zeroed(&self, thread: Thread) -> bool {
        self.zeroed.iter().any(|it| it.syncer != Some(thread))
    }

    pub(super) fn is_absent(&self, offset: u64) -> bool {
        self.absent.is_some_and(|it| it / PAGE == offset / PAGE)
    }

    /// Forgets the zeroing by earlier write-backs, which cannot affect a write through the new handle. Those
    /// write-backs may even belong to a removed file that had the same inode number.
    pub(super) fn note_first_open(&mut self) {
        self.zeroed = None;
    }

    pub(super) fn note_sync(&mut self, thread: Thread) {
        if let Some(zeroed) = &mut self.zeroed {
            zeroed.syncer = Some(thread);
        }
    }

    /// Notes a read's arrival, which shows that its thread's earlier write has raised the kernel's size.
    pub(super) fn note_reader(&mut self, thread: Thread) {
        self.writer.take_if(|it| thread.is_some() && *it == thread);
    }

    /// Notes that a read fills pages. Returns whether it has to wait until the kernel has the file's size.
    pub(super) fn note_fill(&mut self, bytes: &Range<u64>) -> bool {
        self.absent
            .take_if(|it| bytes.contains(&(*it / PAGE * PAGE)));
        self.writer.take().is_some() && self.had_write_back
    }

    /// Notes the arrival of a write-back that ends at offset `end`. Returns whether it has zeroed a write's bytes.
    pub(super) fn note_write_back(&mut self, end: u64) -> bool {
        self.had_write_back = true;
        if end.is_multiple_of(PAGE) {
            return false;
        }
        self.zeroed = Some(Box::new(Zeroed {
            size: end,
            syncer: None,
        }));
        self.note_zeroed(end)
    }

    /// Notes that the end of the page with this offset was zeroed. Returns whether a write's bytes were there.
    pub(super) fn note_zeroed(&mut self, offset: u64) -> bool {
        let Some(write) = &mut self.write else {
            return false;
        };
        let is_hit = write
            .exposed
            .iter()
            .any(|it| it.start / PAGE == offset / PAGE);
        write.is_zeroed |= is_hit;
        is_hit
    }

    /// Notes the arrival of a cached write, and finds its exposed bytes. `size` is the kernel's cached size.
    pub(super) fn note_write(
        &mut self,
        job: u64,
        bytes: &Range<u64>,
        size: u64,
        may_be_dirty: bool,
    ) {
        // A future write-back can zero the page past the current size, and an earlier write-back may have zeroed a page
        // past an earlier size.
        let cached = Some(size).filter(|_| may_be_dirty && !self.is_absent(size));
        let sizes = cached
            .into_iter()
            .chain(self.zeroed.iter().map(|it| it.size));
        let behind = |size: u64| bytes.start.max(size)..bytes.end.min(size.next_multiple_of(PAGE));
        let parts = sizes.map(behind).filter(|it| !it.is_empty());
        self.write = Some(Box::new(Pending {
            job,
            size,
            exposed: parts.reduce(|a, b| a.start.min(b.start)..a.end.max(b.end)),
            is_zeroed: false,
        }));
    }

    pub(super) fn note_written(&mut self, job: u64, thread: Thread, write: &Write) {
        let Range { start, end } = write.bytes;
        self.absent
            .take_if(|it| (start / PAGE..end / PAGE).contains(&(*it / PAGE)));
        if write.appends || self.pending(job).is_some_and(|it| it.size < end) {
            self.writer = Some(thread);
        }
    }

    /// Returns a patch that causes the page with a write's exposed bytes to be dropped. All of `data` has been written
    /// to the range `bytes`.
    pub(super) fn drop_exposed(
        &mut self,
        job: u64,
        bytes: &Range<u64>,
        data: &[u8],
        zeroing: Zeroing,
    ) -> Option<Patch> {
        let Pending { size, exposed, .. } = self.pending(job)?.clone();
        let exposed = exposed.filter(|_| self.stalls < STALLS_MAX || zeroing == Zeroing::Proven);
        let drops_last = exposed.iter().any(|it| it.start / PAGE == bytes.end / PAGE);
        // The page at the write's end is being dropped now, or lay past the old EOF and so was never cached.
        if drops_last || bytes.end / PAGE * PAGE >= size {
            self.absent = Some(bytes.end);
        }
        let Range { start, end } = exposed?;
        let fresh = &data[(start - bytes.start) as usize..(end - bytes.start) as usize];
        // The empty stale bytes stand for zeros: if a write-back has zeros here, the daemon stores `fresh` instead.
        Some(Patch::new(start, Vec::new(), fresh.to_vec()))
    }

    /// Notes that a write fails because of its exposed bytes. Its pages are dropped, so its repetition is not exposed.
    pub(super) fn note_refusal(&mut self, job: u64) {
        self.absent = self.exposed_by(job).map(|it| it.start).or(self.absent);
    }

    /// Notes that a write gets its reply. `is_stalled` means that the invalidation of its pages is blocked until this
    /// reply.
    pub(super) fn note_answer(&mut self, job: u64, is_stalled: bool) {
        if let Some(write) = self.write.take_if(|it| it.job == job) {
            self.zeroed = None;
            if write.exposed.is_some() && self.stalls < STALLS_MAX {
                self.stalls = if is_stalled { self.stalls + 1 } else { 0 };
            }
        }
    }
}
