//! A map from slot and epoch to a value, in which a lock server keeps its lock tables. A *slot* is a shard of the
//! resources, and its *epoch* rises whenever the slot is reassigned.
//!
//! Every lock operation does several lookups. Indexing by slot takes a few instructions, whereas a search tree
//! costs a tenth of the whole operation.

use dlm_core::slot::SLOTS;
use dlm_core::{Epoch, SlotId};

/// Identifies one slot's lock table in one epoch.
pub(super) type Key = (SlotId, Epoch);

#[derive(Debug)]
pub(super) struct PerSlot<T> {
    /// Indexed by slot, then sorted by epoch. Most slots have at most one entry.
    slots: Vec<Vec<(Key, Box<T>)>>,
}

impl<T> Default for PerSlot<T> {
    fn default() -> Self {
        let slots = (0..SLOTS).map(|_| Vec::new());
        Self {
            slots: slots.collect(),
        }
    }
}

impl<T> PerSlot<T> {
    pub(super) fn get(&self, key: &Key) -> Option<&T> {
        let mut entries = self.slots[key.0.index()].iter();
        Some(&*entries.find(|entry| entry.0 == *key)?.1)
    }

    pub(super) fn get_mut(&mut self, key: &Key) -> Option<&mut T> {
        let mut entries = self.slots[key.0.index()].iter_mut();
        Some(&mut *entries.find(|entry| entry.0 == *key)?.1)
    }

    pub(super) fn contains_key(&self, key: &Key) -> bool {
        self.get(key).is_some()
    }

    /// Inserts or replaces a value.
    pub(super) fn insert(&mut self, key: Key, value: T) {
        let entries = &mut self.slots[key.0.index()];
        let value = (key, Box::new(value));
        match entries.binary_search_by_key(&key, |entry| entry.0) {
            Ok(at) => entries[at] = value,
            Err(at) => entries.insert(at, value),
        }
    }

    pub(super) fn remove(&mut self, key: &Key) -> Option<T> {
        let entries = &mut self.slots[key.0.index()];
        let at = entries.iter().position(|entry| entry.0 == *key)?;
        Some(*entries.remove(at).1)
    }

    /// Iterates in the order of slot and epoch.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&Key, &T)> + Clone {
        let all = self.slots.iter().flatten();
        all.map(|(key, value)| (key, &**value))
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &Key> {
        self.iter().map(|(key, _)| key)
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &T> {
        self.iter().map(|(_, value)| value)
    }

    pub(super) fn into_values(self) -> impl Iterator<Item = T> {
        self.slots.into_iter().flatten().map(|(_, value)| *value)
    }

    /// Returns the slot's earlier epochs that have a value.
    pub(super) fn before(&self, (slot, epoch): Key) -> impl Iterator<Item = Epoch> {
        let entries = self.slots[slot.index()].iter();
        let epochs = entries.map(|(key, _)| key.1);
        epochs.take_while(move |&earlier| earlier < epoch)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn per_slot_behaves_like_an_ordered_map() {
        let (mut ours, mut tree) = (PerSlot::default(), BTreeMap::new());
        for round in 0..4000_u32 {
            // Few slots and epochs, in a pseudo-random order.
            let at = round.wrapping_mul(0x9e37_79b9) >> 16;
            let slot = SlotId::new(at % 7 * 42).expect("a slot");
            let key = (slot, Epoch(at / 7 % 5));
            if at % 3 == 0 {
                assert_eq!(ours.remove(&key), tree.remove(&key));
            } else {
                ours.insert(key, round);
                tree.insert(key, round);
            }
            assert!(ours.iter().eq(&tree));
            assert!(ours.keys().eq(tree.keys()) && ours.values().eq(tree.values()));
            let other = (slot, Epoch(round % 6));
            assert_eq!(ours.get(&other), tree.get(&other));
            assert_eq!(ours.get_mut(&other), tree.get_mut(&other));
            assert_eq!(ours.contains_key(&other), tree.contains_key(&other));
            let before = tree.range((slot, Epoch(0))..other);
            assert!(ours.before(other).eq(before.map(|((_, epoch), _)| *epoch)));
        }
    }
}
