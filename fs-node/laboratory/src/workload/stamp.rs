//! The test data of the stress workloads. Every 8-byte word of their files is a *stamp*, which encodes its writer,
//! position and age. Each task has its own *region* of a file, which consists of *parts* the size of one I/O.
//!
//! | bits | field |
//! |---|---|
//! | 0 to 4 | the writer's node |
//! | 5 to 9 | the writer's task on it |
//! | 10 to 18 | the word's number in its page |
//! | 19 to 30 | the page's number within its part of the region (see [`super::layout`]) |
//! | 31 to 63 | sequence number, from 1 |
//!
//! A zero word was never written. A word that is misplaced, stale or from the wrong task is detected at once, and shows
//! where it came from.

use super::layout::PAGE_BYTES;
pub(crate) use super::layout::Writer;
use dlm_admin::nodes::{WORKLOAD_NODES_MAX, WORKLOAD_PAGES_MAX, WORKLOAD_TASKS_MAX};

/// Words in a page.
pub(crate) const WORDS: usize = PAGE_BYTES / 8;
/// The largest sequence number: 33 bits. At a million operations a second it lasts two hours, and a task of the demo
/// does only some thousands a second.
pub(crate) const SEQUENCE_MAX: u64 = (1 << 33) - 1;

const _: () = assert!(
    WORKLOAD_NODES_MAX <= 32 && WORKLOAD_TASKS_MAX <= 32,
    "five bits each"
);
const _: () = assert!(WORDS <= 1 << 9 && WORKLOAD_PAGES_MAX <= 1 << 12);

/// The words of one page.
pub(crate) type PageWords = [u64; WORDS];

/// A decoded word.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) writer: Writer,
    /// The page within a part of the writer's region.
    pub(crate) page: u16,
    /// The word within the page.
    pub(crate) word: u16,
    /// The writer's sequence number.
    pub(crate) sequence: u64,
}

impl Stamp {
    /// Encodes the stamp as a word.
    pub(crate) fn pack(self) -> u64 {
        assert!(
            (1..=SEQUENCE_MAX).contains(&self.sequence),
            "sequence numbers are used up"
        );
        u64::from(self.writer.node)
            | u64::from(self.writer.task) << 5
            | u64::from(self.word) << 10
            | u64::from(self.page) << 19
            | self.sequence << 31
    }

    /// Decodes `word`. Returns `None` if it was never written.
    pub(crate) const fn unpack(word: u64) -> Option<Self> {
        if word == 0 {
            return None;
        }
        let writer = Writer {
            node: (word & 31) as u8,
            task: (word >> 5 & 31) as u8,
        };
        Some(Self {
            writer,
            word: (word >> 10 & 0x1ff) as u16,
            page: (word >> 19 & 0xfff) as u16,
            sequence: word >> 31,
        })
    }

    /// Builds the words of a whole page.
    pub(crate) fn fill(writer: Writer, page: u16, sequence: u64) -> PageWords {
        std::array::from_fn(|word| {
            Self {
                writer,
                page,
                word: word as u16,
                sequence,
            }
            .pack()
        })
    }

    /// Returns the sequence number in `word` if writer and position match, or 0 if it was never written.
    pub(crate) fn sequence_at(word: u64, writer: Writer, page: u16, index: usize) -> Option<u64> {
        let Some(stamp) = Self::unpack(word) else {
            return Some(0);
        };
        let fits = (stamp.writer, stamp.page, usize::from(stamp.word)) == (writer, page, index);
        fits.then_some(stamp.sequence)
    }

    /// Describes a word for an error message.
    pub(crate) fn describe(word: u64) -> String {
        match Self::unpack(word) {
            None => "nothing (zero)".into(),
            Some(stamp) => format!(
                "{}, page {}, word {}, sequence {}",
                stamp.writer, stamp.page, stamp.word, stamp.sequence
            ),
        }
    }
}

/// Returns the words of one page of plain memory.
pub(crate) fn page_of(bytes: &[u8], page: usize) -> PageWords {
    let bytes = &bytes[page * PAGE_BYTES..][..PAGE_BYTES];
    std::array::from_fn(|index| {
        u64::from_ne_bytes(bytes[index * 8..][..8].try_into().expect("eight bytes"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_is_read_back_at_every_limit() {
        for (node, task) in [(0, 0), (15, 31), (31, 7)] {
            for (page, word) in [(0, 0), (4095, 511), (17, 3)] {
                for sequence in [1, 12_345, SEQUENCE_MAX] {
                    let stamp = Stamp {
                        writer: Writer { node, task },
                        page,
                        word,
                        sequence,
                    };
                    assert_eq!(Stamp::unpack(stamp.pack()), Some(stamp));
                }
            }
        }
        assert_eq!(Stamp::unpack(0), None);
    }

    #[test]
    fn misplaced_word_has_no_sequence_number() {
        let writer = Writer { node: 1, task: 2 };
        let words = Stamp::fill(writer, 5, 9);
        assert_eq!(Stamp::sequence_at(words[7], writer, 5, 7), Some(9));
        assert_eq!(Stamp::sequence_at(words[7], writer, 5, 8), None);
        assert_eq!(Stamp::sequence_at(words[7], writer, 4, 7), None);
        assert_eq!(
            Stamp::sequence_at(words[7], Writer { node: 1, task: 3 }, 5, 7),
            None
        );
        assert_eq!(Stamp::sequence_at(0, writer, 5, 7), Some(0));
    }

    #[test]
    fn words_of_plain_memory_are_found_by_page() {
        let mut bytes = vec![0; 3 * PAGE_BYTES];
        bytes[2 * PAGE_BYTES + 8..][..8].copy_from_slice(&77_u64.to_ne_bytes());
        assert_eq!(page_of(&bytes, 2)[1], 77);
        assert_eq!(page_of(&bytes, 1), [0; 512]);
    }
}
