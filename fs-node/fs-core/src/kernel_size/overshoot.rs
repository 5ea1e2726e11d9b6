//! Tracks an append that makes the kernel's cached size too large, which is called an *overshoot*.
//!
//! After another node has truncated a file, an append lands at the real EOF. The kernel, however, has chosen its stale
//! size as the offset, and raises that size by the record's length when the writer gets the reply. That undoes any
//! earlier correction. If a read has filled the page at EOF by then, the writer's next `sendfile` sends no request, and
//! returns that page's zeros as data. So reads should wait until the locked call has followed the writer, and the writer
//! must not wait for their pages.
//!
//! | rule | reason |
//! |---|---|
//! | The unlocked call waits until a probe shows the overshoot, or until the writer blocks. | A writer that waits for a CPU would undo the call. |
//! | The reply does not wait for an invalidation that a delayed read blocks (`mounted_file/appends.rs`). | The two would deadlock. |
//! | A delayed read fails if it has locked a page past EOF in which the kernel has placed the record. | Newer kernels invalidate those pages between the reply and the overshoot, so the writer would block. |
//!
//! The writer can then block only on a page within the file. The unlocked call ends that deadlock, and the writer's own
//! invalidation drops the page at EOF. If `/proc` hides the writer, the call starts after [`super::Timing::extension`].
//! The blocked read can still see the overshoot, and so can a read that arrives just before the writer continues.
//!
//! # Kernel assumptions
//!
//! A request for several pages is read-ahead. If it fails, the kernel requests the one page that a program needs.
//! Otherwise a read before EOF would fail with `EINTR`. Test: `a_writer_finds_the_end_of_its_record`.

use core::ops::Range;

use glock_core::Tick;

use super::{KernelSize, Overshoot, Thread, Writer};
use crate::limits::PAGE_BYTES;

impl KernelSize {
    fn writer(&self) -> Option<Writer> {
        self.overshoot.map(|it| it.writer)
    }

    /// Returns whether [`super::Input::Overshot`] is still to come. Until then no reply counts as applied: the kernel
    /// discards a reply's size during a cached append, and any append overwrites that size.
    pub(super) fn will_overshoot(&self) -> bool {
        self.writer() == Some(Writer::Unanswered)
    }

    /// Returns whether the writer has its reply, and is not known to have raised the size or to be blocked.
    pub(super) fn is_overshooting(&self) -> bool {
        self.writer() == Some(Writer::Answered)
    }

    pub(crate) fn overshooter(&self) -> Thread {
        self.changer.filter(|_| self.is_overshooting())
    }

    /// Returns whether an unlocked call has to wait, because an overshoot could undo it.
    pub(super) fn awaits_overshoot(&self, now: Tick) -> bool {
        self.will_overshoot()
            || self.is_overshooting() && !self.has_waited(now, self.timing.extension)
    }

    /// Returns whether a read of these whole pages has locked one that the writer may have to invalidate.
    pub(crate) fn may_block_writer(&self, read: &Range<u64>) -> bool {
        (self.overshoot).is_some_and(|it| read.start < it.end && it.start < read.end)
    }

    /// Returns whether such a page lies past EOF.
    pub(crate) fn obstructs_overshoot(&self, read: &Range<u64>) -> bool {
        let start = (read.start).max(self.file.size.next_multiple_of(PAGE_BYTES as u64));
        start < read.end && self.may_block_writer(&(start..read.end))
    }

    pub(super) const fn note_writer(&mut self, writer: Writer) {
        if let Some(overshoot) = &mut self.overshoot {
            overshoot.writer = writer;
        }
    }

    /// Ends the wait for an overshoot if the kernel's size has reached it. `size` is `None` if the wait is over for
    /// another reason, or if the driver cannot probe.
    pub(super) fn note_overshoot(&mut self, size: Option<u64>) {
        let is_over = |it: &mut Overshoot| {
            it.writer != Writer::Unanswered && size.is_none_or(|size| size >= it.end)
        };
        self.overshoot.take_if(is_over);
    }
}
