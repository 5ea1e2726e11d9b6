//! The seeded hash function of the lock table's indexes.
//!
//! Clients choose resource names and lock ids, so they could flood an index with colliding keys. A secret seed prevents
//! this. The function is a folded multiplication, as in wyhash. It is not cryptographic, but its collisions cannot be
//! predicted without the seed. No code iterates over an index, so no behaviour depends on the seed.

/// Two arbitrary odd numbers with about as many ones as zeros.
const FACTORS: [u64; 2] = [0x9e37_79b9_7f4a_7c15, 0xa076_1d64_78bd_642f];

/// The hash function for one seed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hasher {
    keys: [u64; 2],
}

impl Hasher {
    pub(crate) const fn new(seed: u64) -> Self {
        let first = fold(seed ^ FACTORS[1], FACTORS[0]);
        Self {
            keys: [first, fold(first ^ seed, FACTORS[1])],
        }
    }

    /// Hashes two numbers.
    #[inline]
    pub(crate) const fn pair(self, first: u64, second: u64) -> u64 {
        let mixed = fold(first ^ self.keys[0], second ^ self.keys[1]);
        fold(mixed ^ FACTORS[0], self.keys[0] | 1)
    }

    /// Hashes a number and some bytes.
    #[inline]
    pub(crate) fn bytes(self, number: u64, bytes: &[u8]) -> u64 {
        let mut hash = self.pair(number, bytes.len() as u64);
        let (words, rest) = bytes.as_chunks::<8>();
        for word in words {
            hash = fold(hash ^ self.keys[1], u64::from_le_bytes(*word) ^ FACTORS[1]);
        }
        let mut last = [0; 8];
        last[..rest.len()].copy_from_slice(rest);
        self.pair(hash, u64::from_le_bytes(last))
    }
}

/// Returns the XOR of both halves of the 128-bit product.
const fn fold(a: u64, b: u64) -> u64 {
    let product = (a as u128) * (b as u128);
    (product as u64) ^ ((product >> 64) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;

    #[test]
    fn the_hash_depends_on_the_seed_and_on_every_byte() {
        let mut hashes = BTreeSet::new();
        let (mut bytes, mut expected) = ([0; 40], 0);
        for seed in 0..4 {
            let hasher = Hasher::new(seed);
            for len in 0..40 {
                for number in 0..3 {
                    hashes.insert(hasher.bytes(number, &bytes[..len]));
                    expected += 1;
                }
                for changed in 0..len {
                    bytes[changed] = 1;
                    hashes.insert(hasher.bytes(0, &bytes[..len]));
                    bytes[changed] = 0;
                    expected += 1;
                }
            }
        }
        assert_eq!(hashes.len(), expected);
    }

    #[test]
    fn consecutive_numbers_spread_over_the_buckets() {
        let hasher = Hasher::new(7);
        let places: BTreeSet<u64> = (0..1024).map(|n| hasher.pair(1, n) >> 54).collect();
        assert!(
            places.len() > 600,
            "{} of 1024, 647 are expected",
            places.len()
        );
    }
}
