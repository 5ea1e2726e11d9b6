//! Records the expected contents of the files, so that a stress workload can detect lost or corrupted writes.
//!
//! Each task (*writer*) owns a *region* of every file, and fills it with *stamps*: words that encode the writer, the
//! position and a sequence number. [`ExpectedContents`] records which sequence numbers the writer expects in each page.
//!
//! An I/O that was interrupted, or failed, may have transferred only some of its pages. Each page therefore has a range
//! of valid sequence numbers. For example, if write 3 completed and write 5 failed, any number from 3 to 5 is valid.

use dlm_admin::nodes::{self, Errors, Legal};

use super::layout::{Layout, Span};
use super::names::indexes::ExpectedIndexes;
use super::stamp::{PageWords, Stamp, Writer};

/// One writer's expected contents, for its regions in all files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ExpectedContents {
    writer: Writer,
    files: Vec<Vec<Legal>>,
    /// The writer's counters for the workloads on directories and names. [`ExpectedIndexes`] gives their indexes.
    numbers: Vec<Legal>,
}

impl ExpectedContents {
    /// Starts with no page written.
    pub(crate) fn new(layout: &Layout, writer: Writer) -> Self {
        let region = vec![Legal::default(); layout.region_pages()];
        Self {
            writer,
            files: vec![region; layout.files],
            numbers: vec![Legal::default(); ExpectedIndexes::new(layout).len()],
        }
    }

    /// Converts from the form that is sent over the network. Returns `None` if `parts` does not fit the layout.
    pub(crate) fn of_parts(layout: &Layout, mut parts: nodes::WorkloadLedger) -> Option<Self> {
        let (node, task) = (parts.node, parts.task);
        let numbers = parts.files.pop()?;
        let is_region = |pages: &Vec<Legal>| pages.len() == layout.region_pages();
        let fits = usize::from(node) < layout.nodes
            && usize::from(task) < layout.tasks
            && numbers.len() == ExpectedIndexes::new(layout).len()
            && parts.files.len() == layout.files
            && parts.files.iter().all(is_region);
        fits.then_some(Self {
            writer: Writer { node, task },
            files: parts.files,
            numbers,
        })
    }

    /// Converts to the form that is sent over the network, in which the counters follow the files.
    pub(crate) fn into_parts(mut self) -> nodes::WorkloadLedger {
        self.files.push(self.numbers);
        nodes::WorkloadLedger {
            node: self.writer.node,
            task: self.writer.task,
            files: self.files,
        }
    }

    /// Returns the values that a counter may have.
    pub(super) fn number(&self, at: usize) -> Legal {
        self.numbers[at]
    }

    /// Records an attempt to advance a counter.
    pub(super) fn begin_number(&mut self, at: usize, number: u64) {
        self.numbers[at].attempted = number;
    }

    /// Records that the attempt succeeded.
    pub(super) fn commit_number(&mut self, at: usize) {
        self.numbers[at].certain = self.numbers[at].attempted;
    }

    /// Records a counter's exact value.
    pub(super) fn set_number(&mut self, at: usize, number: u64) {
        self.begin_number(at, number);
        self.commit_number(at);
    }

    pub(crate) const fn writer(&self) -> Writer {
        self.writer
    }

    /// Records an attempt to write `sequence` to the pages of `span`.
    pub(crate) fn begin(&mut self, file: usize, span: Span, sequence: u64) {
        for page in &mut self.files[file][span.range()] {
            page.attempted = sequence;
        }
    }

    /// Works like [`Self::begin`], for a `sequence` that may be lower than the pages' current one.
    pub(super) fn allow(&mut self, file: usize, span: Span, sequence: u64) {
        for page in &mut self.files[file][span.range()] {
            page.certain = page.certain.min(sequence);
            page.attempted = page.attempted.max(sequence);
        }
    }

    /// Returns the sequence number of the last successful write to a page.
    pub(super) fn sequence_of(&self, file: usize, page: usize) -> u64 {
        self.files[file][page].certain
    }

    /// Records that the write succeeded.
    pub(crate) fn commit(&mut self, file: usize, span: Span) {
        for page in &mut self.files[file][span.range()] {
            page.certain = page.attempted;
        }
    }

    /// Checks one page of `file`, and reports the first invalid word.
    pub(crate) fn check(
        &self,
        layout: &Layout,
        file: usize,
        page: usize,
        words: &PageWords,
        errors: &mut Errors,
    ) {
        let number = layout.stamp_page(page);
        for word in words.iter().copied().enumerate() {
            if !self.check_word(file, page, number.into(), word, errors) {
                return;
            }
        }
    }

    /// Returns whether one word is valid. `number` is the page number that its stamp must carry.
    pub(crate) fn check_word(
        &self,
        file: usize,
        page: usize,
        number: usize,
        (index, word): (usize, u64),
        errors: &mut Errors,
    ) -> bool {
        let Legal { certain, attempted } = self.files[file][page];
        let legal = Stamp::sequence_at(word, self.writer, number as u16, index)
            .is_some_and(|sequence| (certain..=attempted).contains(&sequence));
        if !legal {
            errors.note(|| {
                format!(
                    "file {file}, {}'s page {page}, word {index}: expected page {number}, word \
                     {index}, sequence {certain} to {attempted}, got {}",
                    self.writer,
                    Stamp::describe(word)
                )
            });
        }
        legal
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LAYOUT: Layout = Layout::of_two_parts(2, 2, 2, 2);
    const ME: Writer = Writer { node: 1, task: 0 };

    fn errors(expected: &ExpectedContents, page: usize, words: &PageWords) -> u64 {
        let mut log = Errors::default();
        expected.check(&LAYOUT, 1, page, words, &mut log);
        log.count
    }

    #[test]
    fn a_committed_page_has_one_legal_content() {
        let mut expected = ExpectedContents::new(&LAYOUT, ME);
        assert_eq!(errors(&expected, 3, &[0; 512]), 0);
        expected.begin(1, Span { page: 3, pages: 1 }, 7);
        expected.commit(1, Span { page: 3, pages: 1 });
        let right = Stamp::fill(ME, 1, 7);
        assert_eq!(errors(&expected, 3, &right), 0);
        for wrong in [
            Stamp::fill(ME, 1, 6),
            Stamp::fill(ME, 1, 8),
            Stamp::fill(ME, 0, 7),
            Stamp::fill(Writer { node: 0, task: 0 }, 1, 7),
            [0; 512],
        ] {
            assert_eq!(errors(&expected, 3, &wrong), 1);
        }
        let mut torn = right;
        torn[511] = 0;
        assert_eq!(errors(&expected, 3, &torn), 1);
    }

    #[test]
    fn interrupted_page_may_mix_old_and_attempted_stamps() {
        let mut expected = ExpectedContents::new(&LAYOUT, ME);
        let span = Span { page: 0, pages: 2 };
        expected.begin(1, span, 3);
        expected.commit(1, span);
        expected.begin(1, span, 5);
        let mut torn = Stamp::fill(ME, 0, 3);
        torn[256..].copy_from_slice(&Stamp::fill(ME, 0, 5)[256..]);
        assert_eq!(errors(&expected, 0, &torn), 0);
        assert_eq!(errors(&expected, 0, &Stamp::fill(ME, 0, 2)), 1);
        assert_eq!(errors(&expected, 0, &Stamp::fill(ME, 0, 6)), 1);
    }
}
