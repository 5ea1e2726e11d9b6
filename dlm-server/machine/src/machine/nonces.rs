//! Nonces for the later incarnations of a process.

/// A sequence with a random start, so each number is as random as the first.
#[derive(Debug)]
pub(super) struct Nonces {
    nonce: u128,
    seed: u64,
}

impl Nonces {
    pub(super) const fn new(nonce: u128, seed: u64) -> Self {
        Self { nonce, seed }
    }

    /// Returns the next nonce. They never repeat, because each adds an odd number to the previous one.
    pub(super) const fn next(&mut self) -> u128 {
        let step = ((self.seed as u128) << 64) | 1;
        self.nonce = self.nonce.wrapping_add(step);
        self.nonce
    }
}
