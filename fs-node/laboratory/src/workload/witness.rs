//! Checks that a reading task of a test workload never sees another task's *region* of a file go back in time. Only the
//! owner writes a region, and each word is a *stamp* that encodes its writer, position and sequence number.
//!
//! A reader does not know how far another task has got. But every word must come from that task, be in the right
//! position, and be no older than the one this reader last saw there. With a coherent cache, a page may be torn during
//! a write, but a word may not.

use std::collections::btree_map::{BTreeMap, Entry};

use dlm_admin::nodes::Errors;

use super::layout::Layout;
use super::stamp::{PageWords, Stamp, WORDS, Writer};

/// Pages that one reader remembers (4 KiB of sequence numbers each, so 8 MiB per task). Further pages are checked only
/// for owner and position.
const REMEMBERED_PAGES_MAX: usize = 2048;

/// The sequence numbers that one reader has seen.
#[derive(Debug, Default)]
pub(crate) struct Witness {
    seen: BTreeMap<(usize, Writer, usize), Box<PageWords>>,
}

impl Witness {
    /// Checks one page of `writer`'s region in `file` against earlier reads, and remembers it. Reports only the first
    /// invalid word.
    pub(crate) fn check(
        &mut self,
        layout: &Layout,
        (file, writer, page): (usize, Writer, usize),
        words: &PageWords,
        errors: &mut Errors,
    ) {
        let number = layout.stamp_page(page);
        for word in words.iter().copied().enumerate() {
            if !self.check_word((file, writer, page), number.into(), word, errors) {
                return;
            }
        }
    }

    /// Checks and remembers one word, and returns whether it is valid. `number` is the page number in its stamp.
    pub(crate) fn check_word(
        &mut self,
        (file, writer, page): (usize, Writer, usize),
        number: usize,
        (index, word): (usize, u64),
        errors: &mut Errors,
    ) -> bool {
        let has_room = self.seen.len() < REMEMBERED_PAGES_MAX;
        let before = match self.seen.entry((file, writer, page)) {
            Entry::Occupied(seen) => &mut seen.into_mut()[index],
            Entry::Vacant(new) if has_room => &mut new.insert(Box::new([0; WORDS]))[index],
            Entry::Vacant(_) => &mut 0,
        };
        let sequence = Stamp::sequence_at(word, writer, number as u16, index);
        let Some(sequence) = sequence.filter(|sequence| *sequence >= *before) else {
            errors.note(|| {
                format!(
                    "file {file}, {writer}'s page {page}, word {index}: expected page \
                     {number}, word {index}, sequence {before} or later, got {}",
                    Stamp::describe(word)
                )
            });
            return false;
        };
        *before = sequence;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn word_that_gets_older_or_changes_writer_is_detected() {
        let layout = Layout::of_two_parts(2, 1, 2, 2);
        let writer = Writer { node: 1, task: 0 };
        let mut witness = Witness::default();
        let mut errors = |words: &PageWords| {
            let mut log = Errors::default();
            witness.check(&layout, (0, writer, 3), words, &mut log);
            log.count
        };
        assert_eq!(errors(&[0; WORDS]), 0);
        let mut torn = Stamp::fill(writer, 1, 4);
        torn[..9].copy_from_slice(&Stamp::fill(writer, 1, 5)[..9]);
        assert_eq!(errors(&torn), 0);
        assert_eq!(errors(&Stamp::fill(writer, 1, 4)), 1, "word 0 was at 5");
        assert_eq!(errors(&Stamp::fill(writer, 1, 5)), 0);
        assert_eq!(errors(&Stamp::fill(writer, 0, 6)), 1);
        assert_eq!(errors(&Stamp::fill(Writer { node: 0, task: 0 }, 1, 6)), 1);
        assert_eq!(errors(&[0; WORDS]), 1);
    }
}
