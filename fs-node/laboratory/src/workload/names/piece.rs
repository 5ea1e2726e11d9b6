//! The self-checking data that the stress workloads for directories write. A *piece* is one log record, one mailbox
//! message or the content of one unlinked file. Its header gives the writing task, destination, sequence number and
//! predecessor. All other words derive from the header, so a reader can check that a piece is intact.

use std::time::{SystemTime, UNIX_EPOCH};

use dlm_admin::nodes::Errors;

use crate::workload::stamp::Writer;

/// The first word, whose low 16 bits hold the piece's length in words.
const MAGIC: u64 = 0x676c_6f63_6b77 << 16;
/// Words before the content.
const HEAD: usize = 4;
/// The maximum length in words, far below the 256 KiB that are written atomically.
pub(super) const WORDS_MAX: usize = 2048;

/// A piece's header, which determines its content.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Piece {
    pub(super) writer: Writer,
    /// The number of the destination log or mailbox.
    pub(super) destination: u32,
    /// The writer's sequence number for this destination.
    pub(super) number: u64,
    /// The predecessor's number, or 0 if the writer does not know it and starts a new chain.
    pub(super) previous: u64,
    /// Its length in words, from 4 to [`WORDS_MAX`].
    pub(super) words: usize,
}

impl Piece {
    pub(super) fn to_bytes(self) -> Vec<u8> {
        let words = (0..self.words).map(|index| self.word(index));
        words.flat_map(u64::to_ne_bytes).collect()
    }

    fn word(&self, index: usize) -> u64 {
        let origin = u64::from(self.writer.node) << 8 | u64::from(self.writer.task);
        let origin = origin | u64::from(self.destination) << 16;
        match index {
            0 => MAGIC | self.words as u64,
            1 => origin,
            2 => self.number,
            3 => self.previous,
            // The factor is odd, so different inputs give different words.
            _ => (self.number.rotate_left(20) ^ self.previous.rotate_left(40) ^ origin)
                .wrapping_add((index | self.words << 16) as u64)
                .wrapping_mul(0x9e37_79b9_7f4a_7c15),
        }
    }

    /// Parses the piece at the start of `data`. Returns `None` if it is incomplete or damaged.
    pub(super) fn read(data: &[u8]) -> Option<Self> {
        let word = |index: usize| {
            let bytes = data.get(index * 8..index * 8 + 8)?;
            Some(u64::from_ne_bytes(bytes.try_into().ok()?))
        };
        let origin = word(1)?;
        let piece = Self {
            writer: Writer {
                node: (origin >> 8) as u8,
                task: origin as u8,
            },
            destination: (origin >> 16) as u32,
            number: word(2)?,
            previous: word(3)?,
            words: (word(0)? & 0xffff) as usize,
        };
        let sane = (HEAD..=WORDS_MAX).contains(&piece.words);
        let whole = sane && (0..piece.words).all(|index| word(index) == Some(piece.word(index)));
        whole.then_some(piece)
    }

    /// Returns whether this piece may follow its writer's piece `last`. Any piece may follow `None`.
    pub(super) fn follows(&self, last: Option<u64>) -> bool {
        let anew = |last| self.previous == 0 && self.number > last;
        last.is_none_or(|last| self.previous == last || anew(last))
    }

    /// Records an error unless this piece may follow `last`.
    pub(super) fn check_follows(&self, what: &str, last: Option<u64>, errors: &mut Errors) {
        if !self.follows(last) {
            errors.note(|| {
                format!(
                    "{what} {}: after {}'s {} came {}, whose predecessor is {}",
                    self.destination,
                    self.writer,
                    last.unwrap_or_default(),
                    self.number,
                    self.previous
                )
            });
        }
    }
}

/// Numbers a task's pieces for one destination.
#[derive(Clone, Copy, Debug)]
pub(super) struct Chain {
    next: u64,
    previous: u64,
}

impl Default for Chain {
    /// Starts a chain at the microseconds since 1970, so that its numbers exceed those of all earlier chains.
    fn default() -> Self {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        Self {
            next: now.map_or(1, |since| since.as_micros() as u64),
            previous: 0,
        }
    }
}

impl Chain {
    /// Returns the next number and its predecessor. Without a call of [`Self::confirm`], the write's outcome is
    /// unknown, and the following piece has no predecessor.
    pub(super) const fn next(&mut self) -> (u64, u64) {
        let link = (self.next, self.previous);
        self.next += 1;
        self.previous = 0;
        link
    }

    /// Returns the next number without using it.
    pub(super) const fn peek(&self) -> u64 {
        self.next
    }

    /// Confirms that the last piece was written.
    pub(super) const fn confirm(&mut self) {
        self.previous = self.next - 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PIECE: Piece = Piece {
        writer: Writer { node: 2, task: 31 },
        destination: 5,
        number: 1_000,
        previous: 999,
        words: 9,
    };

    #[test]
    fn only_an_intact_piece_is_parsed() {
        let bytes = PIECE.to_bytes();
        assert_eq!(Piece::read(&bytes), Some(PIECE));
        let longer = [&bytes[..], &[1, 2, 3]].concat();
        assert_eq!(Piece::read(&longer), Some(PIECE));
        assert_eq!(Piece::read(&bytes[..71]), None);
        for at in 0..bytes.len() {
            let mut wrong = bytes.clone();
            wrong[at] ^= 1;
            assert_eq!(Piece::read(&wrong), None, "{at}");
        }
    }

    #[test]
    fn missing_or_duplicate_piece_breaks_the_chain() {
        let mut chain = Chain::default();
        let mut piece = || {
            let (number, previous) = chain.next();
            chain.confirm();
            Piece {
                number,
                previous,
                ..PIECE
            }
        };
        let (first, second, third) = (piece(), piece(), piece());
        assert!(first.follows(None) && first.follows(Some(7)));
        assert!(second.follows(Some(first.number)) && second.follows(None));
        assert!(!third.follows(Some(first.number)), "a piece is missing");
        assert!(!first.follows(Some(first.number)), "a duplicate");
        assert!(!second.follows(Some(second.number)));
    }
}
