//! The `counters` workload, a stress test of shared mappings: all tasks of all nodes map the same pages, and each task
//! changes its own word in them.
//!
//! The counters are in the first `io_pages` pages of every file. Each task has one word in each page, so a page that
//! moves between nodes must arrive intact every time. Each word is a *stamp*, which encodes its writer, position and
//! sequence number, so a lost or misplaced store is detected at once. A task's `expected` records what it wrote, and
//! its `witness` what it last saw of other tasks' words.

use rand::Rng;

use super::layout::{PAGE_BYTES, Span};
use super::stamp::{Stamp, WORDS, Writer};
use super::step::Abort;
use super::worker::{Worker, load_page};

impl Worker {
    /// Initializes this task's word in all counter pages, and leaves the other words unchanged.
    pub(super) fn prepare_counters(&mut self) -> Result<(), Abort> {
        let layout = self.plan.layout;
        let index = layout.counter(self.me);
        for (file, page) in layout.counter_pages() {
            let found = self.mapping(file).try_load_u64(word_at(page, index))?;
            let number = page as u16;
            let before = Stamp::sequence_at(found, self.me, number, index);
            self.sequence = self.sequence.max(before.unwrap_or(0));
        }
        let sequence = self.next_sequence();
        layout
            .counter_pages()
            .try_for_each(|(file, page)| self.store_counter(file, page, sequence))
    }

    /// Runs one operation on a random page: checks and advances this task's word, or checks all tasks' words.
    pub(super) fn counters(&mut self) -> Result<(), Abort> {
        let layout = self.plan.layout;
        let file = self.rng.random_range(0..layout.files);
        let page = self.rng.random_range(0..layout.io_pages);
        if self.next_is_read() {
            return self.timed_accesses(|task| task.check_all_words(file, page));
        }
        self.timed_accesses(|task| {
            task.check_own_word(file, page)?;
            let sequence = task.next_sequence();
            task.store_counter(file, page, sequence)
        })
    }

    fn check_own_word(&mut self, file: usize, page: usize) -> Result<(), Abort> {
        let index = self.plan.layout.counter(self.me);
        let word = self.mapping(file).try_load_u64(word_at(page, index))?;
        let errors = &mut self.tally.data_errors;
        self.expected
            .check_word(file, page, page, (index, word), errors);
        Ok(())
    }

    fn store_counter(&mut self, file: usize, page: usize, sequence: u64) -> Result<(), Abort> {
        let index = self.plan.layout.counter(self.me);
        let stamp = Stamp {
            writer: self.me,
            page: page as u16,
            word: index as u16,
            sequence,
        };
        let span = Span { page, pages: 1 };
        self.expected.begin(file, span, sequence);
        let at = word_at(page, index);
        self.mapping(file).try_store_u64(at, stamp.pack())?;
        self.expected.commit(file, span);
        Ok(())
    }

    /// Checks that no task's word in a page has gone backwards.
    fn check_all_words(&mut self, file: usize, page: usize) -> Result<(), Abort> {
        let words = load_page(self.mapping(file), page * PAGE_BYTES)?;
        for writer in self.plan.layout.writers() {
            let index = self.plan.layout.counter(writer);
            let errors = &mut self.tally.data_errors;
            self.witness
                .check_word((file, writer, page), page, (index, words[index]), errors);
        }
        Ok(())
    }
}

/// Returns a word's byte offset in a file's mapping.
pub(super) const fn word_at(page: usize, index: usize) -> usize {
    assert!(index < WORDS, "there is a word for every task");
    page * PAGE_BYTES + index * 8
}

impl super::layout::Layout {
    /// Returns the index of `writer`'s word in a counter page.
    pub(crate) const fn counter(&self, writer: Writer) -> usize {
        writer.node as usize * self.tasks + writer.task as usize
    }

    /// Returns all counter pages, as pairs of file and page.
    pub(crate) fn counter_pages(&self) -> impl Iterator<Item = (usize, usize)> + use<> {
        let pages = self.io_pages;
        (0..self.files).flat_map(move |file| (0..pages).map(move |page| (file, page)))
    }
}
