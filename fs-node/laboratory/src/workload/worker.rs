//! One task of a test workload: its state, and how it writes and checks its *region*, the part of each file that only
//! it writes. Each word there is a *stamp* that encodes its writer, position and sequence number. The task records the
//! region's expected contents, and counts operations and errors in its *tally*.

use std::sync::Arc;

use dlm_admin::nodes::Tally;
use fs_node_filesystem::{AlignedBuf, BusError, Mapping, Node, Task, UserBuf};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::expected::ExpectedContents;
use super::files::Files;
use super::layout::{PAGE_BYTES, Span};
use super::picker::Picker;
use super::progress::Progress;
use super::stamp::{PageWords, Stamp, WORDS, Writer, page_of};
use super::step::{Abort, Call, Stopwatch};
use super::witness::Witness;
use super::{Group, Plan};

/// A task with its state. Lives on one thread.
pub(super) struct Worker {
    pub(super) plan: Plan,
    /// This task's node and index.
    pub(super) me: Writer,
    pub(super) node: Node,
    /// The handle for filesystem calls.
    pub(super) io: Task,
    pub(super) files: Arc<Files>,
    pub(super) progress: Arc<Progress>,
    /// Chooses the files for each I/O, so that the nodes wait for each other's locks in a circle.
    pub(super) picker: Picker,
    pub(super) rng: SmallRng,
    pub(super) expected: ExpectedContents,
    /// The sequence numbers that this task has read in other tasks' regions, which must never decrease.
    pub(super) witness: Witness,
    pub(super) tally: Tally,
    /// Ordinary memory (not a file mapping) for I/O, the size of a region.
    pub(super) plain: AlignedBuf,
    /// Plain memory for checks, of the same size.
    pub(super) check_buffer: AlignedBuf,
    /// The last sequence number that this task has used or found in its regions.
    pub(super) sequence: u64,
    pub(super) stopwatch: Stopwatch,
}

impl Worker {
    pub(super) fn new(
        plan: Plan,
        me: Writer,
        node: Node,
        files: Arc<Files>,
        progress: Arc<Progress>,
    ) -> Self {
        let layout = plan.layout;
        let bytes = layout.region_pages() * PAGE_BYTES;
        Self {
            plan,
            me,
            io: node.task(&format!("task{}", me.task)),
            node,
            files,
            progress,
            picker: Picker::new(&layout, me.node.into()),
            rng: SmallRng::seed_from_u64(seed_of(plan.seed, me, plan.group)),
            expected: ExpectedContents::new(&layout, me),
            witness: Witness::default(),
            tally: Tally::default(),
            plain: AlignedBuf::new(bytes),
            check_buffer: AlignedBuf::new(bytes),
            sequence: 0,
            stopwatch: Stopwatch::start(),
        }
    }

    /// Records a load or store that failed. All other failures are recorded where they happen.
    pub(super) fn record_abort(&mut self, abort: Abort) {
        if abort == Abort::NoPage {
            let (writer, errors) = (self.me, &mut self.tally.io_errors);
            errors.note(|| format!("{writer}: {BusError}"));
        }
    }

    /// Returns the results, and drops the task's handles on the node and its mappings.
    pub(super) fn finish(self) -> (Tally, ExpectedContents) {
        (self.tally, self.expected)
    }

    /// Returns a new sequence number.
    pub(super) const fn next_sequence(&mut self) -> u64 {
        self.sequence += 1;
        self.sequence
    }

    /// Decides at random whether the next operation reads.
    pub(super) fn next_is_read(&mut self) -> bool {
        self.rng.random_range(0..100) < self.plan.reads_percent
    }

    /// Picks any task of any node.
    pub(super) fn any_writer(&mut self) -> Writer {
        let writers: Vec<Writer> = self.plan.layout.writers().collect();
        writers[self.rng.random_range(0..writers.len())]
    }

    /// Returns the node's shared mapping of a file.
    pub(super) fn mapping(&self, file: usize) -> &Mapping {
        self.files.mapping(file)
    }

    /// Returns the pages of `span` in the mapping of `file`, as a buffer.
    pub(super) fn mapped_buf(&self, file: usize, span: Span) -> UserBuf {
        let offset = self.plan.layout.offset(self.me, span.page);
        self.mapping(file).buf(offset, span.bytes())
    }

    /// Returns the pages of `span` in plain memory, as a buffer.
    pub(super) fn plain_buf(&mut self, span: Span) -> UserBuf {
        UserBuf::of(&mut self.plain[span.page * PAGE_BYTES..][..span.bytes()])
    }

    /// Writes stamps by stores into a file's mapping.
    pub(super) fn store(&mut self, file: usize, span: Span, sequence: u64) -> Result<(), Abort> {
        self.expected.begin(file, span, sequence);
        let start = self.plan.layout.offset(self.me, 0);
        self.store_pages(self.mapping(file), start, span, sequence)?;
        self.expected.commit(file, span);
        Ok(())
    }

    /// Stores stamps into the pages of `span`, in a mapping in which the task's region starts at `start`.
    pub(super) fn store_pages(
        &self,
        mapping: &Mapping,
        start: usize,
        span: Span,
        sequence: u64,
    ) -> Result<(), BusError> {
        for page in span.range() {
            let words = Stamp::fill(self.me, self.plan.layout.stamp_page(page), sequence);
            for (index, word) in words.into_iter().enumerate() {
                mapping.try_store_u64(start + page * PAGE_BYTES + index * 8, word)?;
            }
        }
        Ok(())
    }

    /// Writes stamps into plain memory.
    pub(super) fn fill_plain(&mut self, span: Span, sequence: u64) {
        for page in span.range() {
            let words = Stamp::fill(self.me, self.plan.layout.stamp_page(page), sequence);
            let bytes = &mut self.plain[page * PAGE_BYTES..][..PAGE_BYTES];
            for (to, word) in bytes.chunks_exact_mut(8).zip(words) {
                to.copy_from_slice(&word.to_ne_bytes());
            }
        }
    }

    /// Writes stamps from plain memory by direct I/O.
    pub(super) fn write_plain(
        &mut self,
        file: usize,
        span: Span,
        sequence: u64,
    ) -> Result<(), Abort> {
        self.fill_plain(span, sequence);
        let buf = self.plain_buf(span);
        self.expected.begin(file, span, sequence);
        self.untimed_io(Call::DirectWrite, file, span, &[buf])?;
        self.expected.commit(file, span);
        Ok(())
    }

    /// Checks pages by plain loads from a file's mapping.
    pub(super) fn check_mapped(&mut self, file: usize, span: Span) -> Result<(), Abort> {
        let start = self.plan.layout.offset(self.me, 0);
        for page in span.range() {
            let words = load_page(self.files.mapping(file), start + page * PAGE_BYTES)?;
            self.check(file, page, &words);
        }
        Ok(())
    }

    /// Checks pages in plain memory, which were read from (or are about to be in) `file`.
    pub(super) fn check_plain(&mut self, file: usize, span: Span) {
        for page in span.range() {
            let words = page_of(&self.plain, page);
            self.check(file, page, &words);
        }
    }

    /// Checks pages by reading them with direct I/O.
    pub(super) fn check_on_disk(&mut self, file: usize, span: Span) -> Result<(), Abort> {
        let buf = UserBuf::of(&mut self.check_buffer[span.page * PAGE_BYTES..][..span.bytes()]);
        self.untimed_io(Call::DirectRead, file, span, &[buf])?;
        for page in span.range() {
            let words = page_of(&self.check_buffer, page);
            self.check(file, page, &words);
        }
        Ok(())
    }

    /// Checks one page against the expected contents.
    pub(super) fn check(&mut self, file: usize, page: usize, words: &PageWords) {
        let layout = self.plan.layout;
        self.expected
            .check(&layout, file, page, words, &mut self.tally.data_errors);
    }
}

/// Returns the pages of `span` in a mapping of a single region.
pub(super) fn region_buf(mapping: &Mapping, span: Span) -> UserBuf {
    mapping.buf(span.page * PAGE_BYTES, span.bytes())
}

/// Loads the page that starts at `offset` of a mapping, word by word.
pub(super) fn load_page(mapping: &Mapping, offset: usize) -> Result<PageWords, BusError> {
    let mut words = [0; WORDS];
    for (index, word) in words.iter_mut().enumerate() {
        *word = mapping.try_load_u64(offset + index * 8)?;
    }
    Ok(words)
}

/// Derives a distinct seed for each task and group. The seed is the same for all direct-I/O policies, so that they are
/// compared on the same choices.
pub(super) fn seed_of(seed: u64, writer: Writer, group: Group) -> u64 {
    let own = u64::from(writer.node) << 16 | u64::from(writer.task) << 8 | group as u64;
    // Any odd constant will do: the generator hashes its seed. This one is 2^64 over the golden ratio.
    seed ^ (own + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_task_and_group_has_its_own_seed() {
        let mut seeds = BTreeSet::new();
        for node in 0..16 {
            for task in 0..32 {
                for group in Group::ALL {
                    seeds.insert(seed_of(7, Writer { node, task }, group));
                }
            }
        }
        assert_eq!(seeds.len(), 16 * 32 * Group::ALL.len());
    }
}
