//! Counts the bytes of a buffered write that has found no space, but that a write-back has then put on the volume.
//!
//! The kernel copies a write into its cached pages before it sends the request. If a program has stored into such a page
//! through a mapping, the page is dirty, and the stored bytes in the write's range are gone. After the write has failed,
//! the daemon invalidates its pages, so the kernel writes the dirty ones back. A write-back may use the volume's reserve
//! (`holes.rs`). The write has thus taken effect in those pages, and its reply has to say so.
//!
//! # Kernel assumptions
//!
//! A write-back that arrives after a write has that write's bytes, or later stores. Otherwise the daemon would report
//! bytes as written that the volume lacks. Test: `a_write_over_a_store_on_a_full_volume_reports_what_it_has_changed`.

use std::ops::Range;

use super::jobs::{Job, Write};
use crate::mount::inodes::InodeState;
use crate::mount::reply::Errno;

impl InodeState {
    /// Notes a write's result. The kernel sends one buffered write of a file at a time.
    pub(super) fn note_shortage(&mut self, id: u64, write: &Write, count: Result<u32, Errno>) {
        let lacks_space = match count {
            Ok(count) => (count as usize) < write.data.len(),
            Err(Errno(errno)) => [libc::ENOSPC, libc::EDQUOT].contains(&errno),
        };
        if lacks_space && write.cached && !write.append {
            self.busy().short_write = Some((id, write.bytes()));
        }
    }

    /// Extends the result of a write that waits for its reply, if this write-back has continued it.
    pub(super) fn count_write_back(&mut self, saved: &Range<u64>) {
        let Some(busy) = self.if_busy() else { return };
        if let Some((id, bytes)) = &busy.short_write
            && let Some(Job::Written(count, _)) =
                busy.jobs.get_mut(id).and_then(|job| job.downcast_mut())
            && saved.contains(&(bytes.start + u64::from(count.unwrap_or(0))))
        {
            *count = Ok((saved.end.min(bytes.end) - bytes.start) as u32);
        }
    }
}
