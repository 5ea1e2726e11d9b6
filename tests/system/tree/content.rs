//! What is in the files: each byte follows from the file and its place, and no block is in two places.

use tests::sim::Random;

/// The bytes repeat after so many: a prime, so that what repeats never begins with a block.
const PERIOD: usize = 1_048_573;

/// Written or read at once.
pub(crate) const STEP: usize = 512 << 10;

/// Random bytes, of which each file's content is made.
pub(crate) struct Content {
    bytes: Vec<u8>,
}

impl Content {
    pub(crate) fn new(seed: u64) -> Self {
        let mut random = Random::new(seed);
        let words = (0..(PERIOD + STEP).div_ceil(8)).map(|_| random.draw());
        let mut bytes: Vec<u8> = words.flat_map(u64::to_le_bytes).collect();
        bytes.copy_within(..STEP, PERIOD);
        Self { bytes }
    }

    /// `len` bytes of file `number` from `offset` on, [`STEP`] at most.
    pub(crate) fn of(&self, number: usize, offset: u64, len: usize) -> &[u8] {
        let start = (number * 7919 + offset as usize) % PERIOD;
        &self.bytes[start..start + len]
    }
}
