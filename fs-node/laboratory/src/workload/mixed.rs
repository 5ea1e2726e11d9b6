//! The `mixed` workload, a stress test of cache coherence: it accesses the same pages by a random mix of buffered I/O,
//! direct I/O, loads and stores, and verifies the data. The buffers are plain memory or mappings of other files.
//!
//! A `Span` is a range of pages in the part of a file that only this task writes. Each write fills its pages with a new
//! sequence number. The task's `expected` records that number, so that later reads can be checked.

use rand::Rng;

use super::layout::Span;
use super::step::{Abort, Call};
use super::worker::Worker;

impl Worker {
    /// Runs one operation of this workload, or one check of another task's data.
    pub(super) fn mixed(&mut self) -> Result<(), Abort> {
        if self.rng.random_ratio(1, 8) {
            return self.check_others();
        }
        let (reads, choice) = (self.next_is_read(), self.rng.random_range(0..4));
        if choice == 3 {
            return if reads {
                self.read_into_mapping()
            } else {
                self.write_from_mapping()
            };
        }
        // Pick any file, so that a page that was cached by one kind of access is then used by another.
        let file = self.rng.random_range(0..self.plan.layout.files);
        let span = self.any_span();
        match (reads, choice) {
            (true, 0) => self.timed_accesses(|task| task.check_mapped(file, span)),
            (true, 1) => self.read_plain(Call::Read, file, span),
            (true, _) => self.read_plain(Call::DirectRead, file, span),
            (false, 0) => {
                let sequence = self.next_sequence();
                self.timed_accesses(|task| task.store(file, span, sequence))
            }
            (false, 1) => self.write_filled(Call::Write, file, span),
            (false, _) => self.write_filled(Call::DirectWrite, file, span),
        }
    }

    fn read_plain(&mut self, call: Call, file: usize, span: Span) -> Result<(), Abort> {
        self.plain.fill(0);
        let buf = self.plain_buf(span);
        self.timed_io(call, file, span, &[buf], 0)?;
        self.check_plain(file, span);
        Ok(())
    }

    fn write_filled(&mut self, call: Call, file: usize, span: Span) -> Result<(), Abort> {
        let sequence = self.next_sequence();
        self.fill_plain(span, sequence);
        let buf = self.plain_buf(span);
        self.expected.begin(file, span, sequence);
        self.timed_io(call, file, span, &[buf], 0)?;
        self.expected.commit(file, span);
        Ok(())
    }
}
