//! The buffered write to which Linux's gfs2 falls back if a direct write makes no progress (`gfs2_file_buffered_write`
//! in `fs/gfs2/file.c`). Glockwork runs it only for comparison with the kernel.
//!
//! The write needs its own file's glock in EX. It must not take a page fault while it holds that glock, because the
//! fault may need another glock and deadlock. So the write repeats these steps:
//!
//! 1. With no glock held, fault in the next part of the buffer, the *window*.
//! 2. Take the file's glock in EX.
//! 3. Copy the pages of the window that are still present, up to the first missing page.
//! 4. Release the glock, and start the next round if any bytes are left.
//!
//! After a round that copied nothing, the next window is a single page. **The number of rounds is unlimited**, so two
//! nodes can livelock. Suppose that node A writes file 1 from a mapping of file 2, and node B writes file 2 from a
//! mapping of file 1. In step 2, A takes file 1 in EX, which invalidates the pages that B has just faulted in. B
//! invalidates A's pages in the same way. Neither node copies anything, and both start again.
//!
//! [`BufferedWrite`] is the state machine for this loop. Both the node and the model checker execute its steps.

use crate::direct_io::limits::{NOFAULT_WINDOW_BYTES, PAGE_BYTES};

/// What the caller has to do next. Byte counts start at the first byte that is not yet written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum BufferedStep {
    /// Do step 1 for up to `bytes`, and then call [`BufferedWrite::faulted_in`].
    FaultIn { bytes: usize },
    /// Do steps 2 to 4 for up to `bytes`, and then call [`BufferedWrite::copied`].
    CopyPresentPages { bytes: usize },
    /// The write is over, because all bytes are written or because the buffer's next page is unavailable.
    End,
}

/// The progress of one buffered write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct BufferedWrite {
    bytes_left: usize,
}

impl BufferedWrite {
    /// Starts a write of `bytes`, and returns it with its first step.
    #[must_use]
    pub fn begin(bytes: usize) -> (Self, BufferedStep) {
        let write = Self { bytes_left: bytes };
        (write, write.next_round(NOFAULT_WINDOW_BYTES))
    }

    /// Continues after `bytes` of the window were faulted in.
    #[must_use]
    pub const fn faulted_in(&self, bytes: usize) -> BufferedStep {
        if bytes == 0 {
            BufferedStep::End
        } else {
            BufferedStep::CopyPresentPages { bytes }
        }
    }

    /// Continues after a round has copied `bytes`.
    pub fn copied(&mut self, bytes: usize) -> BufferedStep {
        self.bytes_left -= bytes;
        if bytes == 0 {
            self.next_round(PAGE_BYTES)
        } else {
            self.next_round(NOFAULT_WINDOW_BYTES)
        }
    }

    fn next_round(self, window_bytes: usize) -> BufferedStep {
        match self.bytes_left.min(window_bytes) {
            0 => BufferedStep::End,
            bytes => BufferedStep::FaultIn { bytes },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::BufferedStep::{CopyPresentPages, End, FaultIn};
    use super::*;

    #[test]
    fn the_window_is_one_page_after_each_failed_round_and_rounds_have_no_limit() {
        let window = NOFAULT_WINDOW_BYTES;
        let (mut write, first) = BufferedWrite::begin(window + 2 * PAGE_BYTES);
        assert_eq!(first, FaultIn { bytes: window });
        assert_eq!(write.faulted_in(window), CopyPresentPages { bytes: window });
        for _ in 0..1000 {
            assert_eq!(write.copied(0), FaultIn { bytes: PAGE_BYTES });
        }
        assert_eq!(write.copied(PAGE_BYTES), FaultIn { bytes: window });
        assert_eq!(write.copied(window), FaultIn { bytes: PAGE_BYTES });
        assert_eq!(write.copied(PAGE_BYTES), End);
    }

    #[test]
    fn an_unavailable_page_ends_the_write() {
        let (write, _) = BufferedWrite::begin(PAGE_BYTES);
        assert_eq!(write.faulted_in(0), End);
    }
}
