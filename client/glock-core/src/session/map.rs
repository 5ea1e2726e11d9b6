//! The client's copy of the slot map, which names the master of each *slot* (a shard of the lock resources).
//!
//! Each change of master begins a new *epoch* of the slot. If the old master's lock table was lost, the client must
//! send the new master its *claims*: a report of its locks in that slot.

use alloc::vec::Vec;

use dlm_core::slot::SLOTS;
use dlm_core::{Epoch, LogIndex, SlotId};

use super::link::{MasterPlace, PlaceOrigin, SlotMap, SlotPlace};

/// A slot as the client knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Slot {
    pub(super) epoch: Epoch,
    /// The Raft log entry that began the epoch.
    pub(super) since: LogIndex,
    pub(super) master: Option<MasterPlace>,
    pub(super) serving: bool,
    /// The log entry as of which these fields are true.
    index: LogIndex,
    /// Whether the master waits for claims that the session has not sent yet.
    pub(super) owes_claims: bool,
    /// The last epoch for which claims were sent. The claims supersede the events of earlier epochs, which are ignored.
    pub(super) floor: Epoch,
}

#[derive(Clone, Debug)]
pub(super) struct Map {
    slots: Vec<Slot>,
    /// The log index of the newest map received.
    pub(super) index: LogIndex,
    /// The log entry with which the session joined the cluster. Older maps are ignored.
    pub(super) joined: LogIndex,
    pub(super) any_unserved: bool,
}

/// A slot that has a new epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Moved {
    pub(super) slot: SlotId,
    /// Whether the lock table was lost instead of handed over.
    pub(super) lost: bool,
}

impl Map {
    pub(super) fn new(joined: LogIndex) -> Self {
        Self {
            slots: alloc::vec![Slot::default(); SLOTS.into()],
            index: LogIndex(0),
            joined,
            any_unserved: false,
        }
    }

    #[inline]
    pub(super) fn slot(&self, slot: SlotId) -> &Slot {
        &self.slots[slot.index()]
    }

    pub(super) fn slot_mut(&mut self, slot: SlotId) -> &mut Slot {
        &mut self.slots[slot.index()]
    }

    pub(super) fn slots(&self) -> impl Iterator<Item = (SlotId, &Slot)> {
        SlotId::all().zip(&self.slots)
    }

    /// Merges the newer parts of a map, and returns the slots that have a new epoch.
    pub(super) fn merge(&mut self, map: SlotMap) -> Vec<Moved> {
        let mut moved = Vec::new();
        if map.index < self.joined {
            return moved;
        }
        self.index = self.index.max(map.index);
        for place in map.slots {
            moved.extend(self.merge_slot(map.index, place));
        }
        self.any_unserved = self.slots.iter().any(|slot| !slot.serving);
        moved
    }

    fn merge_slot(&mut self, index: LogIndex, place: SlotPlace) -> Option<Moved> {
        let slot = &mut self.slots[place.slot.index()];
        // Index and epoch grow together. Ignore a message that lowers either.
        if index < slot.index || place.epoch < slot.epoch {
            return None;
        }
        let is_first = slot.index == LogIndex(0);
        let has_moved = place.epoch > slot.epoch || is_first;
        slot.index = index;
        slot.serving = place.serving;
        slot.master = place.master;
        if !has_moved {
            return None;
        }
        slot.epoch = place.epoch;
        slot.since = place.since;
        let lost = place.origin == PlaceOrigin::Lost;
        // The master of a lost table waits for this session's claims, with two exceptions. A session that joined after
        // the epoch began had no locks in that table. And if the first map already shows the slot as served, an earlier
        // process of this session has sent the claims.
        //
        // A planned move leaves `owes_claims` as it is: it hands the table over, and happens only while the slot is
        // served.
        let is_awaited = place.since > self.joined && !(is_first && place.serving);
        if lost {
            slot.owes_claims = is_awaited;
        }
        Some(Moved {
            slot: place.slot,
            lost,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    fn place(epoch: u32, since: u64, origin: PlaceOrigin) -> SlotPlace {
        SlotPlace {
            slot: SlotId::new(3).expect("a slot"),
            epoch: Epoch(epoch),
            since: LogIndex(since),
            origin,
            serving: false,
            master: None,
        }
    }

    fn merge(map: &mut Map, index: u64, place: SlotPlace) -> usize {
        let (index, slots) = (LogIndex(index), vec![place]);
        map.merge(SlotMap { index, slots }).len()
    }

    #[test]
    fn newest_map_wins_and_maps_from_before_the_join_are_ignored() {
        let mut map = Map::new(LogIndex(10));
        let slot = SlotId::new(3).expect("a slot");
        assert_eq!(merge(&mut map, 9, place(4, 9, PlaceOrigin::Lost)), 0);
        assert_eq!(map.slot(slot).epoch, Epoch(0));
        assert_eq!(merge(&mut map, 12, place(4, 9, PlaceOrigin::Lost)), 1);
        assert!(!map.slot(slot).owes_claims, "joined after the epoch began");
        assert_eq!(merge(&mut map, 20, place(5, 20, PlaceOrigin::Lost)), 1);
        assert!(map.slot(slot).owes_claims);
        assert_eq!(merge(&mut map, 15, place(4, 9, PlaceOrigin::Lost)), 0);
        assert_eq!(map.slot(slot).epoch, Epoch(5));
        assert_eq!(merge(&mut map, 21, place(5, 20, PlaceOrigin::Lost)), 0);
    }
}
