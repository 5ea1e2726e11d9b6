//! An index of a session's locks or operations by slot (a shard of the lock resources), in the order of their arrival.
//! The session reads it when a slot's master changes.
//!
//! That is rare, while locks come and go all the time. So a removal is only counted, and a list is compacted when half
//! of its entries are stale.

use alloc::vec::Vec;

use dlm_core::SlotId;
use dlm_core::slot::SLOTS;

/// Lists up to this length are not compacted until all their entries are stale.
const LEFT_ALONE_MAX: usize = 16;

/// A list for each slot.
#[derive(Clone, Debug)]
pub(super) struct BySlot<T> {
    slots: Vec<Listed<T>>,
}

#[derive(Clone, Debug)]
struct Listed<T> {
    all: Vec<T>,
    /// The number of stale entries.
    gone: usize,
}

impl<T> Default for BySlot<T> {
    fn default() -> Self {
        let (all, gone) = (Vec::new, 0);
        let slots = (0..SLOTS).map(|_| Listed { all: all(), gone });
        Self {
            slots: slots.collect(),
        }
    }
}

impl<T: Copy> BySlot<T> {
    pub(super) fn add(&mut self, slot: SlotId, one: T) {
        self.slots[slot.index()].all.push(one);
    }

    /// Counts a removal. `is_there` identifies the live entries if the list is compacted.
    pub(super) fn went(&mut self, slot: SlotId, is_there: impl Fn(T) -> bool) {
        let listed = &mut self.slots[slot.index()];
        listed.gone += 1;
        if listed.gone == listed.all.len() {
            listed.all.clear();
            listed.gone = 0;
        } else if listed.all.len() > LEFT_ALONE_MAX && 2 * listed.gone > listed.all.len() {
            listed.all.retain(|&one| is_there(one));
            listed.gone = 0;
        }
    }

    /// Returns a slot's entries, including stale ones.
    pub(super) fn of(&self, slot: SlotId) -> impl Iterator<Item = T> {
        self.slots[slot.index()].all.iter().copied()
    }

    /// Returns the number of live entries.
    pub(super) fn len(&self) -> usize {
        let there = |listed: &Listed<T>| listed.all.len() - listed.gone;
        self.slots.iter().map(there).sum()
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
        let mut there = BTreeSet::new();
        for number in 0..1000_u32 {
            by_slot.add(slot, number);
            there.insert(number);
            // One in ten stays.
            if number % 10 != 0 {
                there.remove(&number);
                by_slot.went(slot, |one| there.contains(&one));
            }
            assert_eq!(by_slot.len(), there.len());
            let listed: Vec<u32> = by_slot.of(slot).collect();
            assert!(listed.len() <= LEFT_ALONE_MAX.max(2 * there.len() + 1));
            let listed = listed.into_iter().filter(|one| there.contains(one));
            assert!(listed.eq(there.iter().copied()));
        }
        while let Some(one) = there.pop_first() {
            by_slot.went(slot, |one| there.contains(&one));
            assert!(by_slot.of(slot).all(|other| other != one) || !there.is_empty());
        }
        assert_eq!(by_slot.of(slot).count(), 0);
    }
}
