//! The cluster simulator's random numbers, derived from a run's seed, and a digest that shows if two runs are equal.

use std::fmt::{self, Write};

/// A use of random numbers. Each has its own stream, so that an extra draw for a message's delay does not change the
/// faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Purpose {
    /// The kinds and times of faults.
    Faults = 1,
    /// Delays, loss and duplication.
    Network,
    /// The offsets and rates of clocks.
    Clocks,
    /// Write times, and which writes survive a crash.
    Disks,
    /// The seeds that processes are started with.
    Processes,
}

/// A deterministic random number generator (splitmix64).
#[derive(Clone, Debug)]
pub struct Random(u64);

impl Random {
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// Creates a seed's stream for one purpose.
    #[must_use]
    pub fn of(seed: u64, purpose: Purpose) -> Self {
        let mut random = Self(seed ^ (purpose as u64).wrapping_mul(0xd6e8_feb8_6659_fd93));
        Self(random.draw())
    }

    pub const fn draw(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Draws a number below `end`, or 0 if `end` is 0.
    pub const fn below(&mut self, end: u64) -> u64 {
        let drawn = self.draw();
        if end == 0 { 0 } else { drawn % end }
    }

    /// Draws a number from `least` to `most`, inclusive.
    pub const fn between(&mut self, least: u64, most: u64) -> u64 {
        least + self.below((most - least).saturating_add(1))
    }

    /// Returns true with a probability of `part` in 1000.
    pub const fn per_mille(&mut self, part: u64) -> bool {
        self.below(1000) < part
    }

    /// Picks a random element, or `None` if the slice is empty.
    pub fn pick<T: Copy>(&mut self, from: &[T]) -> Option<T> {
        from.get(self.below(from.len() as u64) as usize).copied()
    }
}

/// A running hash of text, used to compare two runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest(pub u64);

impl Default for Digest {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl Digest {
    #[must_use]
    pub fn of_bytes(bytes: &[u8]) -> u64 {
        let mut digest = Self::default();
        digest.take(bytes);
        digest.0
    }

    /// Adds text to the digest.
    pub fn add(&mut self, text: fmt::Arguments<'_>) {
        self.write_fmt(text)
            .expect("writing to a digest cannot fail");
    }

    /// Applies FNV-1a to eight bytes at a time, with a mixing step for each.
    fn take(&mut self, bytes: &[u8]) {
        for part in bytes.chunks(8) {
            let mut eight = [0; 8];
            eight[..part.len()].copy_from_slice(part);
            let part = u64::from_le_bytes(eight) ^ part.len() as u64;
            self.0 = (self.0 ^ part).wrapping_mul(0x0100_0000_01b3);
            self.0 ^= self.0 >> 29;
        }
    }
}

impl Write for Digest {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.take(text.as_bytes());
        Ok(())
    }
}
