//! The slab allocator for the lock table's locks and resources. A *place* is a numbered entry.
//!
//! The most recently freed place is reused first, so that keys stay small and memory use equals the peak occupancy.
//! Keys depend only on the order of insertions and removals, so two tables that took the same inputs are equal.
//!
//! Places are allocated in chunks that never move. A doubling vector would waste up to half its memory, and would
//! occasionally stall an operation to copy a hundred megabytes.

use alloc::boxed::Box;
use alloc::vec::Vec;
use core::marker::PhantomData;
use core::num::NonZeroU32;
use core::ops::{Index, IndexMut};
use core::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// The number of a place. `Option<Key>` is as small as the key itself.
pub(crate) trait Key: Copy {
    /// Makes the key of a place, counted from 1.
    fn from_place(place: NonZeroU32) -> Self;
    /// Returns the place, counted from 1.
    fn place(self) -> NonZeroU32;
}

/// Declares a key type: keys of different slabs cannot be mixed up.
macro_rules! key {
    ($(#[$meta:meta])* $name:ident) => {
        $(#[$meta])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(crate) struct $name(core::num::NonZeroU32);

        impl $crate::slab::Key for $name {
            fn from_place(place: core::num::NonZeroU32) -> Self {
                Self(place)
            }

            fn place(self) -> core::num::NonZeroU32 {
                self.0
            }
        }
    };
}
pub(crate) use key;

/// Places per chunk: about 3 KiB of locks. A server has up to 256 tables, and each wastes half a chunk on average.
const CHUNK_PLACES: usize = 1 << 5;

type Chunk<T> = Box<[SlabEntry<T>; CHUNK_PLACES]>;

#[derive(Clone, Debug)]
pub(crate) struct Slab<K, T> {
    chunks: Vec<Chunk<T>>,
    /// How many places were ever given out.
    used: usize,
    /// The head of the free list: the most recently freed place.
    free: Option<NonZeroU32>,
    len: usize,
    /// How many values were inserted, removed or visited: the table's measure of work, by which it splits long jobs.
    /// The slab counts this itself, so that a loop over locks cannot forget to.
    pub(crate) touched: Count,
    key: PhantomData<K>,
}

/// A counter that can be updated through a shared reference. It is atomic only so that a table stays `Sync`.
#[derive(Debug)]
pub(crate) struct Count(AtomicU64);

impl Count {
    pub(crate) fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }

    pub(crate) fn set(&self, count: u64) {
        self.0.store(count, Relaxed);
    }
}

impl Clone for Count {
    fn clone(&self) -> Self {
        Self(AtomicU64::new(self.get()))
    }
}

#[derive(Clone, Debug)]
enum SlabEntry<T> {
    Taken(T),
    Free(Option<NonZeroU32>),
}

impl<K: Key, T> Slab<K, T> {
    pub(crate) const fn new() -> Self {
        Self {
            chunks: Vec::new(),
            used: 0,
            free: None,
            len: 0,
            touched: Count(AtomicU64::new(0)),
            key: PhantomData,
        }
    }

    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// Counts the places that were ever given out.
    pub(crate) const fn places(&self) -> usize {
        self.used
    }

    /// Puts `value` in a free place.
    ///
    /// Panics at 2^32 values, but no host has enough memory to reach that limit.
    pub(crate) fn insert(&mut self, value: T) -> K {
        self.len += 1;
        *self.touched.0.get_mut() += 1;
        if let Some(number) = self.free {
            let place = self.place_mut(number);
            let SlabEntry::Free(next) = core::mem::replace(place, SlabEntry::Taken(value)) else {
                unreachable!("the free list names free places only")
            };
            self.free = next;
            return K::from_place(number);
        }
        if self.used == self.chunks.len() * CHUNK_PLACES {
            self.chunks.push(free_chunk());
        }
        self.used += 1;
        let number = u32::try_from(self.used).ok().and_then(NonZeroU32::new);
        let number = number.expect("fewer than 2^32 places");
        *self.place_mut(number) = SlabEntry::Taken(value);
        K::from_place(number)
    }

    /// Removes and returns the value of `key`.
    ///
    /// Panics if there is none: a key must not outlive its value.
    pub(crate) fn remove(&mut self, key: K) -> T {
        let free = SlabEntry::Free(self.free);
        let SlabEntry::Taken(value) = core::mem::replace(self.place_mut(key.place()), free) else {
            panic!("a key does not outlive its value")
        };
        self.free = Some(key.place());
        self.len -= 1;
        *self.touched.0.get_mut() += 1;
        value
    }

    pub(crate) fn get(&self, key: K) -> Option<&T> {
        let (chunk, within) = position(key.place());
        match &self.chunks.get(chunk)?[within] {
            SlabEntry::Taken(value) => Some(value),
            SlabEntry::Free(_) => None,
        }
    }

    /// Iterates over all keys and values, in key order.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (K, &T)> {
        self.chunks
            .iter()
            .flat_map(|chunk| chunk.iter())
            .take(self.used)
            .zip(1_u32..)
            .filter_map(|(place, number)| match place {
                SlabEntry::Taken(value) => {
                    NonZeroU32::new(number).map(|n| (K::from_place(n), value))
                }
                SlabEntry::Free(_) => None,
            })
            .inspect(|_| self.touch())
    }

    /// Returns the next key in use after `key`, or the first key for `None`, so that a scan can pause and resume.
    pub(crate) fn after(&self, key: Option<K>) -> Option<K> {
        self.touch();
        let numbers = key.map_or(1, |key| key.place().get() + 1)..=self.used as u32;
        let mut keys = numbers.filter_map(NonZeroU32::new).map(K::from_place);
        keys.find(|&key| self.get(key).is_some())
    }

    /// Returns the last place that was ever given out.
    pub(crate) fn last_place(&self) -> Option<K> {
        NonZeroU32::new(self.used as u32).map(K::from_place)
    }

    /// Counts one visited value.
    pub(crate) fn touch(&self) {
        self.touched.set(self.touched.get() + 1);
    }

    fn place_mut(&mut self, number: NonZeroU32) -> &mut SlabEntry<T> {
        let (chunk, within) = position(number);
        &mut self.chunks[chunk][within]
    }
}

/// Returns a place's chunk index and its offset in the chunk.
const fn position(number: NonZeroU32) -> (usize, usize) {
    let index = number.get() as usize - 1;
    (index / CHUNK_PLACES, index % CHUNK_PLACES)
}

/// Builds an empty chunk directly on the heap, because it is too large for the stack.
fn free_chunk<T>() -> Chunk<T> {
    let places: Vec<SlabEntry<T>> = (0..CHUNK_PLACES).map(|_| SlabEntry::Free(None)).collect();
    let places = places.into_boxed_slice().try_into();
    places.unwrap_or_else(|_| unreachable!("the vector has a chunk's length"))
}

impl<K: Key, T> Index<K> for Slab<K, T> {
    type Output = T;

    fn index(&self, key: K) -> &T {
        self.get(key).expect("a key does not outlive its value")
    }
}

impl<K: Key, T> IndexMut<K> for Slab<K, T> {
    fn index_mut(&mut self, key: K) -> &mut T {
        match self.place_mut(key.place()) {
            SlabEntry::Taken(value) => value,
            SlabEntry::Free(_) => panic!("a key does not outlive its value"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    key!(Number);

    #[test]
    fn the_place_freed_last_is_given_out_first() {
        let mut slab: Slab<Number, char> = Slab::new();
        let [a, b, c] = ['a', 'b', 'c'].map(|value| slab.insert(value));
        assert_eq!((slab.remove(a), slab.remove(c)), ('a', 'c'));
        assert_eq!((slab.len(), slab[b]), (1, 'b'));
        assert_eq!(slab.insert('d'), c);
        assert_eq!(slab.insert('e'), a);
        slab[b] = 'f';
        let all: Vec<_> = slab.iter().map(|(_, &value)| value).collect();
        assert_eq!(all, ['e', 'f', 'd']);
    }

    #[test]
    fn values_do_not_move_while_the_slab_grows() {
        let mut slab: Slab<Number, usize> = Slab::new();
        let first = slab.insert(0);
        let address: *const usize = &raw const slab[first];
        let keys: Vec<Number> = (1..=5 * CHUNK_PLACES).map(|n| slab.insert(n)).collect();
        assert_eq!(&raw const slab[first], address);
        assert_eq!(slab.chunks.len(), 6);
        assert!(keys.iter().zip(1..).all(|(&key, n)| slab[key] == n));
        assert!(slab.iter().map(|(_, &n)| n).eq(0..=5 * CHUNK_PLACES));
        assert_eq!(slab.len(), 5 * CHUNK_PLACES + 1);
    }

    #[test]
    #[should_panic(expected = "outlive")]
    fn a_stale_key_panics() {
        let mut slab: Slab<Number, char> = Slab::new();
        let a = slab.insert('a');
        slab.remove(a);
        slab.remove(a);
    }

    #[test]
    fn an_optional_key_is_as_small_as_a_key() {
        assert_eq!(size_of::<Option<Number>>(), 4);
    }
}
