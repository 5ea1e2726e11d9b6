//! Generates and checks the file contents of the spool workload, which tests whether data survives a node's crash.
//!
//! A *cell* is one page of a file, and a `Slot` identifies the file. Each 8-byte word encodes its own location and its
//! *generation*, a number that grows with every write, so a reader can detect misplaced, stale and torn data.

use super::Slot;

/// The number of contiguous cells at the start of a file.
const NEAR: usize = 8;
/// The offset of the other cells: so large that their block addresses do not fit in the inode.
const FAR: u64 = 3 << 20;
/// The size of a cell: one page.
pub const CELL_BYTES: usize = 4096;
/// The number of words in a cell.
pub const CELL_WORDS: usize = CELL_BYTES / 8;

/// The number of bits in a word that identify its file, cell and position.
const TAG_BITS: u32 = 24;

/// The content found in a cell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// The generation of the oldest word, or 0 if the cell is empty.
    pub oldest: u64,
    /// The number of words at the start of the cell. The rest are zeros.
    pub words: usize,
}

/// Returns whether the words of this generation are stored one by one, so that a reader may see only some of them.
#[must_use]
pub(crate) const fn is_stored(generation: u64) -> bool {
    generation % 2 == 1
}

/// Returns the word at index `at` of a cell in this generation.
#[must_use]
pub const fn word(slot: Slot, cell: usize, at: usize, generation: u64) -> u64 {
    let place = ((slot.number() * super::CELLS + cell) * CELL_WORDS + at) as u64;
    let mut mixed = (generation << 24 ^ place).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    mixed = (mixed ^ (mixed >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    generation << TAG_BITS | mixed >> (64 - TAG_BITS)
}

/// Fills `bytes` with the first words of a cell.
pub fn fill(slot: Slot, cell: usize, generation: u64, bytes: &mut [u8]) {
    for (at, bytes) in bytes.chunks_exact_mut(8).enumerate() {
        bytes.copy_from_slice(&word(slot, cell, at, generation).to_le_bytes());
    }
}

/// Checks the content of a cell, or of a prefix of it.
///
/// # Errors
/// If a word does not belong at its position or follows zeros, or if an atomic write is only partly visible.
pub fn verify(slot: Slot, cell: usize, bytes: &[u8]) -> Result<Found, String> {
    verify_read(slot, cell, bytes, true)
}

/// Works like [`verify`]. Loads from a mapping are not `at_once`: a whole write may come between two of them.
///
/// # Errors
/// As [`verify`].
pub fn verify_read(slot: Slot, cell: usize, bytes: &[u8], at_once: bool) -> Result<Found, String> {
    let words = bytes.chunks_exact(8);
    let words = words.map(|bytes| u64::from_le_bytes(bytes.try_into().expect("eight bytes")));
    let (mut oldest, mut newest, mut count, mut ended) = (u64::MAX, 0, 0, false);
    for (at, found) in words.enumerate() {
        if found == 0 {
            ended = true;
            continue;
        }
        let generation = found >> TAG_BITS;
        if ended || found != word(slot, cell, at, generation) {
            return Err(format!(
                "cell {cell} of {} has {found:#018x} as word {at}, which does not belong there{}",
                slot.name(),
                if ended { ", after zeros" } else { "" }
            ));
        }
        (oldest, newest) = (oldest.min(generation), newest.max(generation));
        count += 1;
    }
    if count == 0 {
        return Ok(Found::default());
    }
    if at_once && oldest != newest && !is_stored(newest) {
        return Err(format!(
            "cell {cell} of {} has words of generation {oldest} beside those of {newest}, which was written atomically",
            slot.name()
        ));
    }
    Ok(Found {
        oldest,
        words: count,
    })
}

/// Returns a cell's byte offset in its file.
#[must_use]
pub const fn offset(cell: usize) -> u64 {
    let at = (cell * CELL_BYTES) as u64;
    if cell < NEAR { at } else { FAR + at }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cell_is_accepted_only_in_its_own_file_and_position() {
        let (one, other) = (Slot::nth(3), Slot::nth(4));
        let mut bytes = vec![0; CELL_BYTES];
        assert_eq!(verify(one, 2, &bytes), Ok(Found::default()));
        fill(one, 2, 8, &mut bytes[..80]);
        let found = Found {
            oldest: 8,
            words: 10,
        };
        assert_eq!(verify(one, 2, &bytes), Ok(found));
        assert!(verify(other, 2, &bytes).is_err() && verify(one, 3, &bytes).is_err());
        fill(one, 2, 10, &mut bytes[..40]);
        assert!(verify(one, 2, &bytes).is_err(), "half of a write");
        fill(one, 2, 11, &mut bytes[..40]);
        assert_eq!(verify(one, 2, &bytes), Ok(found), "stored one by one");
        bytes[0] ^= 1;
        assert!(verify(one, 2, &bytes).is_err());
    }
}
