//! An index of a session's locks or operations by slot (a shard of the lock resources), in the order of their arrival.
//! The session reads it when a slot's master changes.
//!
//! Changes of master are rare, whereas locks are added and removed all the time. So a removal is only counted, and a
//! list is compacted when half of its entries are stale.

use alloc::vec::Vec;

use dlm_core::SlotId;
use dlm_core::slot::SLOTS;

/// Lists up to this length are not compacted until all their entries are stale.
const UNCOMPACTED_MAX: usize = 16;

/// A list for each slot.
#[derive(Clone, Debug)]
pub(super) struct BySlot<T> {
    slots: Vec<List<T>>,
}

#[derive(Clone, Debug)]
struct List<T> {
    entries: Vec<T>,
    /// The number of stale entries.
    stale: usize,
}

impl<T> Default for BySlot<T> {
    fn default() -> Self {
        let empty = |_| List {
            entries: Vec::new(),
            stale: 0,
        };
        let slots = (0..SLOTS).map(empty);
        Self {
            slots: slots.collect(),
        }
    }
}

impl<T: Copy> BySlot<T> {
    pub(super) fn add(&mut self, slot: SlotId, entry: T) {
        self.slots[slot.index()].entries.push(entry);
    }

    /// Counts a removal. `is_live` identifies the live entries if the list is compacted.
    pub(super) fn note_removal(&mut self, slot: SlotId, is_live: impl Fn(T) -> bool) {
        let list = &mut self.slots[slot.index()];
        list.stale += 1;
        if list.stale == list.entries.len() {
            list.entries.clear();
            list.stale = 0;
        } else if list.entries.len() > UNCOMPACTED_MAX && 2 * list.stale > list.entries.len() {
            list.entries.retain(|&entry| is_live(entry));
            list.stale = 0;
        }
    }

    /// Returns a slot's entries, including stale ones.
    pub(super) fn of(&self, slot: SlotId) -> impl Iterator<Item = T> {
        self.slots[slot.index()].entries.iter().copied()
    }

    /// Returns the number of live entries.
    pub(super) fn len(&self) -> usize {
        let live = |list: &List<T>| list.entries.len() - list.stale;
        self.slots.iter().map(live).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;

    #[test]
    fn compaction_drops_stale_entries_and_keeps_the_order() {
        let slot = SlotId::new(7).expect("a slot");
        let mut by_slot = BySlot::default();
        let mut live = BTreeSet::new();
        for number in 0..1000_u32 {
            by_slot.add(slot, number);
            live.insert(number);
            // Keep one entry in ten.
            if number % 10 != 0 {
                live.remove(&number);
                by_slot.note_removal(slot, |entry| live.contains(&entry));
            }
            assert_eq!(by_slot.len(), live.len());
            let list: Vec<u32> = by_slot.of(slot).collect();
            assert!(list.len() <= UNCOMPACTED_MAX.max(2 * live.len() + 1));
            let list = list.into_iter().filter(|entry| live.contains(entry));
            assert!(list.eq(live.iter().copied()));
        }
        while let Some(entry) = live.pop_first() {
            by_slot.note_removal(slot, |entry| live.contains(&entry));
            assert!(by_slot.of(slot).all(|other| other != entry) || !live.is_empty());
        }
        assert_eq!(by_slot.of(slot).count(), 0);
    }
}
