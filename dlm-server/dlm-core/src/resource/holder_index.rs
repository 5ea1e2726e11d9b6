//! Finds the holders that need a blocking callback on a resource with many granted locks.
//!
//! A few holders are simply scanned. With ten thousand, every operation would scan them all while a lock waits, even
//! if all have had their callback. So a resource with many holders indexes them by held mode and by the mode of their
//! last callback (`told`), and an operation touches only the holders that need a callback.

use alloc::boxed::Box;

use super::Resource;
use super::lock::{LockKey, Locks};
use super::queue::{FEW_MAX, HolderIndex, ModeCounts, Queues};
use crate::mode::Mode;

/// The number of holders from which the index is cheaper than a scan. It is two with debug assertions, so that
/// all tests cover the index.
const INDEXED_MIN: usize = if cfg!(debug_assertions) { 2 } else { 64 };

impl Resource {
    pub(crate) fn holder_index(&self) -> Option<&HolderIndex> {
        self.queues.as_ref()?.holder_index.as_deref()
    }

    #[inline]
    pub(super) fn holder_index_mut(&mut self) -> Option<&mut HolderIndex> {
        self.queues.as_mut()?.holder_index.as_deref_mut()
    }

    /// Returns how many locks hold each mode.
    pub(crate) fn held_counts(&self) -> ModeCounts {
        let mut counts = self.held.counts();
        if let Some(holder_index) = self.holder_index() {
            counts.add_all(&holder_index.overflow);
        }
        counts
    }

    /// Counts one more holder of `mode`.
    #[inline]
    pub(super) fn count_holder(&mut self, locks: &Locks, mode: Mode) {
        if self.held.of(mode) < FEW_MAX {
            return self.held.add(mode);
        }
        if self.holder_index().is_none() {
            self.build_index(locks);
        }
        if let Some(holder_index) = self.holder_index_mut() {
            holder_index.overflow.add(mode);
        }
    }

    /// Decrements the count of holders in `mode`.
    #[inline]
    pub(super) fn uncount_holder(&mut self, mode: Mode) {
        match self.holder_index_mut() {
            Some(holder_index) if holder_index.overflow.has(mode) => {
                holder_index.overflow.remove(mode)
            }
            _ => self.held.remove(mode),
        }
    }

    /// Indexes a lock that has entered the granted queue.
    #[inline]
    pub(super) fn index_holder(&mut self, locks: &Locks, key: LockKey) {
        if let Some(holder_index) = self.holder_index_mut() {
            holder_index.insert(locks, key);
        } else if self.granted.len() > INDEXED_MIN {
            self.build_index(locks);
        }
    }

    /// Unindexes a lock that is about to leave the granted queue.
    #[inline]
    pub(super) fn unindex_holder(&mut self, locks: &Locks, key: LockKey) {
        if let Some(holder_index) = self.holder_index_mut() {
            holder_index.remove(locks, key);
        }
    }

    fn build_index(&mut self, locks: &Locks) {
        let mut holder_index = Box::<HolderIndex>::default();
        for key in self.granted.iter(locks) {
            holder_index.insert(locks, key);
        }
        self.queues.get_or_insert_default().holder_index = Some(holder_index);
    }

    /// Frees unused queues. The index stays until only half of `INDEXED_MIN` holders are left, so that one lock that
    /// comes and goes does not rebuild it each time.
    #[inline]
    pub(super) fn shrink(&mut self) {
        let Some(queues) = &mut self.queues else {
            return;
        };
        let few = self.granted.len() <= INDEXED_MIN / 2;
        if few
            && queues
                .holder_index
                .as_ref()
                .is_some_and(|holder_index| holder_index.overflow.is_empty())
        {
            queues.holder_index = None;
        }
        if queues.is_empty() {
            self.queues = None;
        }
    }
}

impl Queues {
    pub(crate) const fn is_empty(&self) -> bool {
        self.converting.list.is_empty()
            && self.waiting.list.is_empty()
            && self.holder_index.is_none()
            && self.value.is_none()
    }
}

/// Returns whether the index matches the granted queue and its order.
#[cfg(debug_assertions)]
pub(crate) fn is_consistent(resource: &Resource, locks: &Locks) -> bool {
    let Some(holder_index) = resource.holder_index() else {
        return resource.granted.len() <= INDEXED_MIN;
    };
    let fits = |(held, told): (usize, usize)| {
        let mut group = holder_index.told[held][told].values();
        group.all(|&key| {
            let lock = &locks[key];
            let modes = (lock.granted.map(|mode| mode as usize), lock.told as usize);
            lock.queue == crate::deadlock::Queue::Granted && modes == (Some(held), told)
        })
    };
    let modes = 0..Mode::ALL.len();
    let mut pairs = modes
        .clone()
        .flat_map(|held| modes.clone().map(move |told| (held, told)));
    let in_order = holder_index.select(|_, _| true).into_iter();
    pairs.all(fits) && in_order.eq(resource.granted.iter(locks))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RequestFlags;
    use crate::tests::{request, step, table_of, unlock};
    use std::cell::Cell;

    const HOLDERS: u64 = 600;

    #[test]
    fn each_holder_gets_one_callback_and_is_not_scanned_again() {
        let (mut table, none) = (table_of(1), RequestFlags::empty());
        for lock in 0..HOLDERS {
            step(&mut table, 0, request(1, lock, "r", Mode::Cr, none));
        }
        let called = step(&mut table, 0, request(1, HOLDERS, "r", Mode::Ex, none));
        // One of the outputs is not a callback, but the request's own `Queued` event.
        assert_eq!(called.len() as u64, HOLDERS + 1);
        let (_, resource) = table.resources.iter().next().expect("the resource");
        assert_eq!(resource.held.of(Mode::Cr), FEW_MAX);
        let checks = Cell::new(0);
        let holder_index = resource.holder_index().expect("the holders are indexed");
        let told = holder_index.select(|held, told| {
            checks.set(checks.get() + 1);
            told < Mode::Ex && !held.compatible(Mode::Ex)
        });
        assert_eq!(
            (told.len(), checks.get()),
            (0, 1),
            "the holders form one group"
        );
        for lock in 0..HOLDERS {
            let out = step(&mut table, 1, unlock(lock, none));
            let expected = if lock + 1 < HOLDERS { 1 } else { 2 };
            assert_eq!(out.len(), expected, "the last unlock grants EX");
        }
        let (_, resource) = table.resources.iter().next().expect("the resource");
        assert!(resource.queues.is_none(), "the holder index is freed");
    }
}
