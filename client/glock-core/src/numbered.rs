//! Hash maps for ids that are assigned in sequence.
//!
//! The replies to operations that were sent together mostly arrive together, so lookups come in sequence too. With an
//! ordinary hash function, each lookup would miss the CPU cache. This hash function keeps consecutive ids next to each
//! other.

use core::hash::{BuildHasher, Hash, Hasher};

use hashbrown::HashMap;

/// A map by id, in no particular order.
pub type IdMap<K, V> = HashMap<K, V, InRows>;

/// Tables up to this capacity never shrink.
const ROOM_MIN: usize = 1 << 10;

/// Shrinks a mostly empty table; call it after a removal. New ids are spread over the whole table, so a session that
/// once had 100,000 locks would otherwise keep missing the CPU cache.
pub fn fit<K: Eq + Hash, V>(table: &mut IdMap<K, V>) {
    let room = table.capacity();
    if room > ROOM_MIN && table.len() < room / 8 {
        table.shrink_to(room / 4);
    }
}

/// Hashes consecutive `u64` ids to neighbouring buckets. Use it only for ids that this process assigns: it is easy to
/// choose ids that collide.
#[derive(Clone, Copy, Debug, Default)]
pub struct InRows;

/// The hasher of [`InRows`].
#[derive(Clone, Copy, Debug)]
pub struct RowHasher(u64);

/// A row is a run of 2^`ROW_BITS` consecutive ids. Each row starts at an independent position in the table. A probe
/// that starts inside another row must skip past it, so rows of 2^16 made a table of a million entries three times as
/// slow.
const ROW_BITS: u32 = 10;

/// The hash table uses the highest seven bits of a hash as the entry's tag, and the lowest bits as its bucket.
const TAG_BITS: u32 = 7;

impl BuildHasher for InRows {
    type Hasher = RowHasher;

    fn build_hasher(&self) -> RowHasher {
        RowHasher(0)
    }
}

impl Hasher for RowHasher {
    fn write_u64(&mut self, number: u64) {
        let row = (number >> ROW_BITS).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let place = number ^ (row >> 32);
        self.0 = place ^ (number << (u64::BITS - TAG_BITS));
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("keys are numbers")
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;

    fn places(numbers: impl Iterator<Item = u64>) -> BTreeSet<u64> {
        let place = |number: u64| InRows.hash_one(number) % 4096;
        numbers.map(place).collect()
    }

    #[test]
    fn a_table_that_was_large_becomes_small_again() {
        let mut table = IdMap::default();
        let (held, once) = (500, 100_000_u64);
        table.extend((0..once).map(|number| (number, ())));
        for number in 0..once {
            table.remove(&number);
            fit(&mut table);
        }
        // As entries are added and removed, the table clears its tombstones whenever it runs out of space.
        for number in once..3 * once {
            table.insert(number, ());
            table.remove(&(number - held));
            fit(&mut table);
        }
        assert_eq!(table.len() as u64, held);
        assert!(table.capacity() <= 8 * ROOM_MIN, "{}", table.capacity());
    }

    #[test]
    fn consecutive_ids_stay_adjacent_and_strided_ids_spread_out() {
        for first in [0, 1 << 20, u64::MAX - 4095] {
            assert_eq!(places(first..first + 1024).len(), 1024);
            let hash = |number: u64| InRows.hash_one(number);
            assert_eq!((hash(first) ^ hash(first + 1)) % (1 << 32), 1);
        }
        for stride in 0..40 {
            let taken = places((0..1024).map(|number| number << stride)).len();
            assert!(taken >= 40, "{taken} buckets with a stride of 2^{stride}");
        }
    }
}
