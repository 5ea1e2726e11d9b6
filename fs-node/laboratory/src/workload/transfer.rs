//! Runs the I/O calls of a *worker*, which is one thread of a stress workload. Times them, and counts the results in
//! the worker's *tally*. The data consists of *stamps*, words that carry a sequence number, and the worker's
//! `ExpectedContents` records which numbers each page may hold.

use fs_node_filesystem::{IoError, Outcome, Route, UserBuf};

use super::layout::Span;
use super::step::{Abort, Call};
use super::worker::Worker;

impl Worker {
    /// Runs an I/O that is timed and counted as an operation. `mappings` is the number of distinct mappings in the
    /// buffer.
    pub(super) fn timed_io(
        &mut self,
        call: Call,
        file: usize,
        span: Span,
        bufs: &[UserBuf],
        mappings: usize,
    ) -> Result<(), Abort> {
        let result = self.call(call, file, span, bufs);
        let outcome = self.check_outcome(call, file, span, result)?;
        self.record_success();
        let tally = &mut self.tally;
        tally.retries += u64::from(outcome.retries);
        tally.trylock_failed += u64::from(outcome.trylock_failed);
        tally.lock_cycles += u64::from(outcome.lock_cycles);
        tally.lock_cycles_max = tally.lock_cycles_max.max(outcome.lock_cycles);
        match outcome.route() {
Route::Bounced => tally.bounced += 1,
Route::Fallback => tally.fallbacks += 1,
// The workload has preallocated its files, so no I/O should fall back to buffered I/O.
Route::Buffered => tally.io_errors.note(|| format!("{call:?} of file {file} was buffered, so the policy did not apply; the workload needs preallocated files \
     without jdata")),
_ => {} }

        if self.plan.bounded && outcome.lock_cycles as usize > mappings {
            let writer = self.me;
            tally.io_errors.note(|| {
                format!(
                    "{writer}: {call:?} of file {file} cycled its locks {} times over buffers from \
                     {mappings} mappings",
                    outcome.lock_cycles
                )
            });
        }
        Ok(())
    }

    /// Writes stamps with `sequence` from a buffer that lies in one mapping.
    pub(super) fn write_from(
        &mut self,
        call: Call,
        (file, span): (usize, Span),
        buf: UserBuf,
        sequence: u64,
    ) -> Result<(), Abort> {
        self.expected.begin(file, span, sequence);
        self.timed_io(call, file, span, &[buf], 1)?;
        self.expected.commit(file, span);
        Ok(())
    }

    /// Writes new stamps to `span` of `file`, reads them into the pages `to` of `sink`'s mapping, and checks those.
    pub(super) fn read_into(
        &mut self,
        call: Call,
        (file, span): (usize, Span),
        (sink, to): (usize, Span),
    ) -> Result<(), Abort> {
        let sequence = self.next_sequence();
        self.write_plain(file, span, sequence)?;
        self.expected.begin(sink, to, sequence);
        self.timed_io(call, file, span, &[self.mapped_buf(sink, to)], 1)?;
        self.expected.commit(sink, to);
        self.check_mapped(sink, to)
    }

    /// Runs an operation that consists only of loads and stores. It is timed and counted like an I/O.
    pub(super) fn timed_accesses<T>(
        &mut self,
        what: impl FnOnce(&mut Self) -> Result<T, Abort>,
    ) -> Result<T, Abort> {
        let value = what(self)?;
        self.record_success();
        Ok(value)
    }

    /// Records a successful operation.
    fn record_success(&mut self) {
        self.tally.ops += 1;
        self.stopwatch.lap(&mut self.tally.latency_us);
        self.progress.count_operation();
    }

    /// Runs an I/O that only prepares or checks data, and does not count as an operation.
    pub(super) fn untimed_io(
        &mut self,
        call: Call,
        file: usize,
        span: Span,
        bufs: &[UserBuf],
    ) -> Result<(), Abort> {
        let result = self.call(call, file, span, bufs);
        self.check_outcome(call, file, span, result).map(drop)
    }

    fn call(
        &self,
        call: Call,
        file: usize,
        span: Span,
        bufs: &[UserBuf],
    ) -> Result<Outcome, IoError> {
        let offset = self.plan.layout.offset(self.me, span.page) as u64;
        let inode = self.files.inode(file);
        match call {
            Call::DirectRead => self.io.direct_read(inode, offset, bufs),
            Call::DirectWrite => self.io.direct_write(inode, offset, bufs),
            Call::Read => self.io.read(inode, offset, bufs),
            Call::Write => self.io.write(inode, offset, bufs),
        }
    }

    /// Returns the outcome of a complete I/O. Records an error or a short count as a failure.
    pub(super) fn check_outcome(
        &mut self,
        call: Call,
        file: usize,
        span: Span,
        result: Result<Outcome, IoError>,
    ) -> Result<Outcome, Abort> {
        match result {
            Ok(outcome) if outcome.bytes == span.bytes() => Ok(outcome),
            Ok(Outcome { bytes, .. }) => {
                let wanted = span.bytes();
                Err(self.record_failure(format!(
                    "{call:?} of file {file}: {bytes} of {wanted} bytes"
                )))
            }
            Err(error) => Err(self.record_error(&format!("{call:?} of file {file}"), &error)),
        }
    }

    /// Records the error that ends an operation.
    pub(super) fn record_error(&mut self, what: &str, error: &IoError) -> Abort {
        if matches!(error, IoError::Interrupted) {
            self.tally.interrupted += 1;
            return Abort::Interrupted;
        }
        self.record_failure(format!("{what}: {error}"))
    }

    /// Records a failure.
    pub(super) fn record_failure(&mut self, why: String) -> Abort {
        let writer = self.me;
        self.tally.io_errors.note(|| format!("{writer}: {why}"));
        Abort::Failed
    }
}
