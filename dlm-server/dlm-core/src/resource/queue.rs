//! The data structures of one resource in the lock table: lists and queues of locks, and counts and sets of modes.
//!
//! The lists are intrusive, so removing any lock takes constant time. The grant rule reads counts instead of locks, so
//! an operation costs the same with a thousand waiters as with one.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::lock::{LockKey, Locks};
use crate::mode::Mode;
use crate::value::ValueBlock;

/// An intrusive doubly linked list of locks.
#[derive(Clone, Debug, Default)]
pub(crate) struct List {
    head: Option<LockKey>,
    tail: Option<LockKey>,
    len: u32,
}

impl List {
    pub(crate) const fn new() -> Self {
        Self {
            head: None,
            tail: None,
            len: 0,
        }
    }

    pub(crate) const fn head(&self) -> Option<LockKey> {
        self.head
    }

    pub(crate) const fn len(&self) -> usize {
        self.len as usize
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.head.is_none()
    }

    pub(crate) fn starts_with(&self, key: LockKey) -> bool {
        self.head == Some(key)
    }

    /// Prepends a lock, which must not be in any queue.
    #[inline]
    pub(crate) fn push_front(&mut self, locks: &mut Locks, key: LockKey) {
        locks[key].prev = None;
        locks[key].next = self.head;
        match self.head {
            Some(head) => locks[head].prev = Some(key),
            None => self.tail = Some(key),
        }
        self.head = Some(key);
        self.len += 1;
    }

    /// Appends a lock, which must not be in any queue.
    pub(crate) fn push_back(&mut self, locks: &mut Locks, key: LockKey) {
        locks[key].prev = self.tail;
        locks[key].next = None;
        match self.tail {
            Some(tail) => locks[tail].next = Some(key),
            None => self.head = Some(key),
        }
        self.tail = Some(key);
        self.len += 1;
    }

    /// Removes a lock, which must be in this list.
    #[inline]
    pub(crate) fn remove(&mut self, locks: &mut Locks, key: LockKey) {
        let (prev, next) = (locks[key].prev.take(), locks[key].next.take());
        match prev {
            Some(prev) => locks[prev].next = next,
            None => self.head = next,
        }
        match next {
            Some(next) => locks[next].prev = prev,
            None => self.tail = prev,
        }
        self.len -= 1;
    }

    pub(crate) fn iter<'a>(&self, locks: &'a Locks) -> impl Iterator<Item = LockKey> + use<'a> {
        core::iter::successors(self.head, |&key| locks[key].next).inspect(|_| locks.touch())
    }
}

/// How many locks there are of each mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ModeCounts([u32; Mode::ALL.len()]);

impl ModeCounts {
    pub(crate) const fn add(&mut self, mode: Mode) {
        self.0[mode as usize] += 1;
    }

    pub(crate) const fn remove(&mut self, mode: Mode) {
        self.0[mode as usize] -= 1;
    }

    pub(crate) const fn has(&self, mode: Mode) -> bool {
        self.0[mode as usize] > 0
    }

    pub(crate) fn strongest(&self) -> Option<Mode> {
        self.modes().next_back()
    }

    /// Returns the modes with a nonzero count, weakest first.
    pub(crate) fn modes(&self) -> impl DoubleEndedIterator<Item = Mode> {
        Mode::ALL.into_iter().filter(|&mode| self.has(mode))
    }

    /// Returns whether `mode` is compatible with all counted modes.
    pub(crate) fn admit(&self, mode: Mode) -> bool {
        self.modes().all(|held| held.compatible(mode))
    }

    pub(super) fn add_all(&mut self, other: &Self) {
        for (count, more) in self.0.iter_mut().zip(other.0) {
            *count += more;
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0 == [0; Mode::ALL.len()]
    }
}

/// The maximum count of one mode in [`FewCounts`].
pub(crate) const FEW_MAX: u8 = u8::MAX;

/// Lock counts by mode, up to [`FEW_MAX`] each. It takes only six bytes, because there can be millions of resources.
/// The holder index counts any overflow and is decremented first, so these counts alone show whether a mode has zero,
/// one or more holders.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FewCounts([u8; Mode::ALL.len()]);

impl FewCounts {
    /// Increments the count of `mode`, which must be below [`FEW_MAX`].
    pub(crate) const fn add(&mut self, mode: Mode) {
        self.0[mode as usize] += 1;
    }

    pub(crate) const fn remove(&mut self, mode: Mode) {
        self.0[mode as usize] -= 1;
    }

    /// Returns the count of `mode`.
    pub(crate) const fn of(self, mode: Mode) -> u8 {
        self.0[mode as usize]
    }

    /// Returns the modes with a nonzero count.
    #[inline]
    pub(crate) fn modes(self) -> ModeSet {
        // Fast path: usually the resource has no lock, or only the one that is leaving.
        if self.0 == [0; Mode::ALL.len()] {
            return ModeSet(0);
        }
        let bits = self.0.iter().zip(0..);
        ModeSet(bits.fold(0, |set, (&count, bit)| set | u8::from(count > 0) << bit))
    }

    /// Widens the counts.
    pub(crate) fn counts(self) -> ModeCounts {
        ModeCounts(self.0.map(u32::from))
    }
}

/// A converting or waiting queue, in grant order.
#[derive(Clone, Debug, Default)]
pub(crate) struct Queued {
    pub(crate) list: List,
    /// The requested modes.
    pub(crate) wanted: ModeCounts,
    /// How many locks break FIFO order. If any does, checking the head is not enough.
    pub(crate) out_of_turn: u32,
}

/// A lock's requested mode and its fallback mode.
pub(crate) type WantedModes = (Mode, Option<Mode>);

/// A resource's queues, and other state that few resources need.
#[derive(Clone, Debug, Default)]
pub(crate) struct Queues {
    /// Locks that are held in one mode and want another.
    pub(crate) converting: Queued,
    /// Locks that wait for their first grant.
    pub(crate) waiting: Queued,
    /// The waiting locks with `NOORDER`, by acceptable modes and then by queue position.
    pub(crate) noorder: BTreeMap<WantedModes, BTreeMap<i64, LockKey>>,
    /// An index of the granted locks, if there are many.
    pub(crate) holder_index: Option<Box<HolderIndex>>,
    /// The lock value block, once one has been stored.
    pub(crate) value: Option<Box<Stored>>,
}

impl Queued {
    pub(crate) const fn new() -> Self {
        Self {
            list: List::new(),
            wanted: ModeCounts([0; Mode::ALL.len()]),
            out_of_turn: 0,
        }
    }
}

impl Queues {
    /// The placeholder for a resource that has no queues allocated.
    pub(crate) const NONE: &'static Self = &Self {
        converting: Queued::new(),
        waiting: Queued::new(),
        noorder: BTreeMap::new(),
        holder_index: None,
        value: None,
    };
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ModeSet(u8);

impl ModeSet {
    pub(crate) const fn insert(&mut self, mode: Mode) {
        self.0 |= 1 << mode as u8;
    }

    /// Returns the set as bits, with the weakest mode in the lowest.
    pub(crate) const fn bits(self) -> u8 {
        self.0
    }

    pub(crate) const fn from_bits(bits: u8) -> Self {
        Self(bits)
    }

    /// Returns whether `mode` is compatible with all modes in the set.
    pub(crate) const fn admit(self, mode: Mode) -> bool {
        self.0 & EXCLUDED[mode as usize] == 0
    }
}

/// The modes that each mode excludes, from the table of [`Mode::compatible`].
const EXCLUDED: [u8; Mode::ALL.len()] = {
    let mut excluded = [0; Mode::ALL.len()];
    let mut pair = 0;
    while pair < Mode::ALL.len() * Mode::ALL.len() {
        let (mode, other) = (pair / Mode::ALL.len(), pair % Mode::ALL.len());
        if !Mode::ALL[mode].compatible(Mode::ALL[other]) {
            excluded[mode] |= 1 << other;
        }
        pair += 1;
    }
    excluded
};

#[derive(Clone, Debug, Default)]
pub(crate) struct HolderIndex {
    /// The overflow of the resource's own count of holders for each mode, which stops at [`FEW_MAX`].
    pub(super) overflow: ModeCounts,
    /// The granted locks by held mode, then by the mode of their last callback, then by `serial`. The serial increases
    /// with each grant, and the lock with the highest serial is first in the granted queue.
    pub(super) told: [[BTreeMap<u64, LockKey>; Mode::ALL.len()]; Mode::ALL.len()],
}

impl HolderIndex {
    /// Returns the map in which a lock belongs, or `None` if the lock is not granted.
    pub(super) fn group(
        &mut self,
        locks: &Locks,
        key: LockKey,
    ) -> Option<&mut BTreeMap<u64, LockKey>> {
        let lock = &locks[key];
        let held = lock.granted?;
        Some(&mut self.told[held as usize][lock.told as usize])
    }

    /// Adds a lock after its grant, or after its mode or last callback has changed.
    pub(super) fn insert(&mut self, locks: &Locks, key: LockKey) {
        let serial = locks[key].serial;
        if let Some(group) = self.group(locks, key) {
            group.insert(serial, key);
        }
    }

    /// Removes a lock before its release, or before its mode or last callback changes.
    pub(super) fn remove(&mut self, locks: &Locks, key: LockKey) {
        let serial = locks[key].serial;
        if let Some(group) = self.group(locks, key) {
            group.remove(&serial);
        }
    }

    /// Returns, in queue order, the holders whose mode and last callback satisfy `needs_callback`.
    #[cfg(any(test, debug_assertions))]
    pub(super) fn select(&self, needs_callback: impl Fn(Mode, Mode) -> bool) -> Vec<LockKey> {
        self.select_batch(needs_callback, u64::MAX, usize::MAX)
    }

    /// Returns, in queue order, up to `max` holders with a serial of at most `newest`. `needs_callback` selects them by
    /// their held mode and the mode of their last callback.
    pub(super) fn select_batch(
        &self,
        needs_callback: impl Fn(Mode, Mode) -> bool,
        newest: u64,
        max: usize,
    ) -> Vec<LockKey> {
        let mut selected: Vec<(u64, LockKey)> = Vec::new();
        for (held, by_told) in Mode::ALL.into_iter().zip(&self.told) {
            for (told, group) in Mode::ALL.into_iter().zip(by_told) {
                if !group.is_empty() && needs_callback(held, told) {
                    let some = group.range(..=newest).rev().take(max);
                    selected.extend(some.map(|(&serial, &key)| (serial, key)));
                }
            }
        }
        selected.sort_unstable_by(|(a, _), (b, _)| b.cmp(a));
        selected.into_iter().take(max).map(|(_, key)| key).collect()
    }
}

/// A value and its sequence number, which grows with every store or invalidation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stored {
    pub(crate) sequence: u64,
    pub(crate) value: ValueBlock,
}
