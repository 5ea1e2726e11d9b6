//! The table of all locks that this host's programs hold or wait for.
//!
//! The agent has to find a lock by its ID, by its owner, and by the number that programs use for it within a lockspace,
//! so the table has an index for each. The table also tracks which locks have changed, so that the agent journals only
//! those locks.

use std::collections::{BTreeMap, BTreeSet};

use dlm_core::{LockId, Owner};

use crate::records::{Lock, SpaceKey};

#[derive(Debug, Default)]
pub(super) struct Table {
    locks: BTreeMap<LockId, Box<Lock>>,
    numbers: BTreeMap<SpaceKey, Numbers>,
    /// Owner and id, without orphans.
    owned: BTreeSet<(Owner, LockId)>,
    changed: BTreeSet<LockId>,
    /// How many locks protect shared storage. While there are any, the agent keeps its watchdog running.
    guarded: usize,
}

/// Maps the lock numbers that programs use in one lockspace to lock ids.
#[derive(Debug, Default)]
struct Numbers {
    /// The id of lock number `index + 1`, or 0.
    ids: Vec<LockId>,
    free: BTreeSet<u32>,
}

impl Table {
    pub(super) fn len(&self) -> usize {
        self.locks.len()
    }

    pub(super) const fn has_guarded(&self) -> bool {
        self.guarded > 0
    }

    pub(super) fn get(&self, id: LockId) -> Option<&Lock> {
        self.locks.get(&id).map(|lock| &**lock)
    }

    /// Iterates in the order of the requests.
    pub(super) fn iter(&self) -> impl Iterator<Item = &Lock> {
        self.locks.values().map(|lock| &**lock)
    }

    pub(super) fn in_space(&self, space: SpaceKey) -> impl Iterator<Item = &Lock> {
        let ids = self.numbers.get(&space).into_iter().flat_map(|it| &it.ids);
        ids.filter_map(|&id| self.get(id))
    }

    pub(super) fn owned_by(&self, owner: Owner) -> impl Iterator<Item = LockId> {
        let owned = self
            .owned
            .range((owner, LockId(0))..=(owner, LockId(u64::MAX)));
        owned.map(|&(_, id)| id)
    }

    pub(super) fn numbered(&self, space: SpaceKey, number: u32) -> Option<&Lock> {
        let index = number.checked_sub(1)? as usize;
        self.get(*self.numbers.get(&space)?.ids.get(index)?)
    }

    pub(super) fn lowest_free(&self, space: SpaceKey) -> u32 {
        self.numbers.get(&space).map_or(1, |numbers| {
            let next = numbers.ids.len() as u32 + 1;
            numbers.free.first().copied().unwrap_or(next)
        })
    }

    /// Removes a lock. The caller [puts](Self::put) it back if it stays.
    pub(super) fn take(&mut self, id: LockId) -> Option<Box<Lock>> {
        let lock = self.locks.remove(&id)?;
        let numbers = self.numbers.entry(lock.space()).or_default();
        numbers.ids[lock.number as usize - 1] = LockId(0);
        numbers.free.insert(lock.number);
        if numbers.free.len() == numbers.ids.len() {
            self.numbers.remove(&lock.space());
        }
        self.owned.remove(&(lock.owner(), id));
        self.guarded -= usize::from(lock.is_guarded);
        self.changed.insert(id);
        Some(lock)
    }

    pub(super) fn put(&mut self, lock: Box<Lock>) {
        let numbers = self.numbers.entry(lock.space()).or_default();
        let count = numbers.ids.len();
        numbers.free.extend(count as u32 + 1..lock.number);
        numbers.free.remove(&lock.number);
        numbers
            .ids
            .resize(count.max(lock.number as usize), LockId(0));
        numbers.ids[lock.number as usize - 1] = lock.id();
        if !lock.is_orphan {
            self.owned.insert((lock.owner(), lock.id()));
        }
        self.guarded += usize::from(lock.is_guarded);
        self.changed.insert(lock.id());
        self.locks.insert(lock.id(), lock);
    }

    pub(super) fn take_changed(&mut self) -> BTreeSet<LockId> {
        std::mem::take(&mut self.changed)
    }
}
