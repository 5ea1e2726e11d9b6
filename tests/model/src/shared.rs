//! Saves memory and time in the model checker: states share the parts that they have in common, such as a task.
//!
//! A step changes one or two of a state's dozen parts. The others are neither copied nor hashed again.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::sync::Arc;

/// A copy-on-write value with a cached hash.
#[derive(Clone)]
pub(crate) struct Shared<T>(Arc<Hashed<T>>);

#[derive(Clone)]
struct Hashed<T> {
    /// `None` while the value is being changed.
    hash: Option<u64>,
    value: T,
}

impl<T: Clone + Hash> Shared<T> {
    pub(crate) fn new(value: T) -> Self {
        let mut shared = Self(Arc::new(Hashed { hash: None, value }));
        shared.seal();
        shared
    }

    /// Returns the value for modification. Call [`Shared::seal`] before the hash is needed.
    pub(crate) fn edit(&mut self) -> &mut T {
        let hashed = Arc::make_mut(&mut self.0);
        hashed.hash = None;
        &mut hashed.value
    }

    /// Hashes the value again if it was changed.
    pub(crate) fn seal(&mut self) {
        if self.0.hash.is_none() {
            let hash = hash_of(&self.0.value);
            // `edit` made the `Arc` unique, so this does not copy.
            Arc::make_mut(&mut self.0).hash = Some(hash);
        }
    }
}

impl<T> Deref for Shared<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0.value
    }
}

impl<T: PartialEq> PartialEq for Shared<T> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
            || (self.0.hash == other.0.hash && self.0.value == other.0.value)
    }
}

impl<T: Eq> Eq for Shared<T> {}

impl<T> Hash for Shared<T> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        debug_assert!(
            self.0.hash.is_some(),
            "the value was changed and not sealed"
        );
        state.write_u64(self.0.hash.unwrap_or_default());
    }
}

impl<T: fmt::Debug> fmt::Debug for Shared<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.value.fmt(f)
    }
}

/// Hashes a value deterministically, so that a state has the same number in every run.
pub(crate) fn hash_of<T: Hash>(value: &T) -> u64 {
    let mut hasher = Folding(0x9e37_79b9_7f4a_7c15);
    value.hash(&mut hasher);
    hasher.finish()
}

/// A folded multiplication for each word, as in wyhash. The input is not adversarial, and there are far too few states
/// for an accidental collision.
struct Folding(u64);

impl Folding {
    const fn fold(&mut self, word: u64) {
        let (state, word) = (self.0 ^ 0xa076_1d64_78bd_642f, word ^ 0xe703_7ed1_a0b4_28db);
        let product = (state as u128) * (word as u128);
        self.0 = (product as u64) ^ ((product >> 64) as u64);
    }
}

impl Hasher for Folding {
    fn finish(&self) -> u64 {
        let mut last = Self(self.0);
        last.fold(0x8ebc_6af0_9c88_c6e3);
        last.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for part in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..part.len()].copy_from_slice(part);
            self.fold(u64::from_le_bytes(word));
        }
    }

    fn write_u8(&mut self, word: u8) {
        self.fold(u64::from(word));
    }

    fn write_u32(&mut self, word: u32) {
        self.fold(u64::from(word));
    }

    fn write_u64(&mut self, word: u64) {
        self.fold(word);
    }

    fn write_usize(&mut self, word: usize) {
        self.fold(word as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn editing_a_copy_leaves_the_original_unchanged() {
        let first = Shared::new(vec![1, 2]);
        let mut second = first.clone();
        assert!(Arc::ptr_eq(&first.0, &second.0) && first == second);
        second.edit().push(3);
        second.seal();
        assert_eq!((first.len(), second.len()), (2, 3));
        assert_ne!(hash_of(&first), hash_of(&second));
        second.edit().pop();
        second.seal();
        assert!(first == second && hash_of(&first) == hash_of(&second));
    }

    #[test]
    fn hashes_of_small_numbers_differ_in_all_bits() {
        let hashes: Vec<u64> = (0_u64..4096).map(|number| hash_of(&number)).collect();
        for bit in 0..64 {
            let ones = hashes.iter().filter(|&hash| hash >> bit & 1 == 1).count();
            assert!(
                (1700..2400).contains(&ones),
                "bit {bit} is set in {ones} of 4096"
            );
        }
    }
}
