//! Reads a lock table in parts of bounded size, so that listings do not stall the server. The table may change between
//! parts.
//!
//! A lock or resource keeps its slab index (its *place*) for as long as it exists. A scan of all places therefore
//! visits it exactly once, provided that it exists throughout the scan.

use alloc::vec::Vec;
use core::num::NonZeroU32;
use core::ops::Range;

use crate::deadlock::{Queue, ResourceView};
use crate::detail::ResourceDetail;
use crate::flags::RequestFlags;
use crate::ids::{LockspaceId, ResourceName, SessionId, Tick};
use crate::resource::lock::{Lock, LockFlags, LockKey, ResourceKey};
use crate::slab::{Key, Slab};
use crate::table::LockTable;

/// A summary of a resource that needs no access to its locks.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct ResourceHead<'a> {
    pub lockspace: LockspaceId,
    pub name: &'a [u8],
    /// Whether a lock converts or waits there.
    pub is_waited_for: bool,
}

/// A summary of a lock.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct LockHead {
    pub session: SessionId,
    /// Its resource's lockspace.
    pub lockspace: LockspaceId,
    /// Set if it converts or waits.
    pub waits_since: Option<Tick>,
    /// Whether its owner is gone.
    pub orphan: bool,
}

/// Some locks of one resource.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Part<T> {
    /// The resource, with only this part's locks. The list of locks may be empty.
    pub resource: T,
    /// How many locks were visited for this part.
    pub work: usize,
    /// Where the next part begins.
    pub rest: Option<QueueCursor>,
}

/// A position in the queues of a resource.
#[derive(Clone, Copy, Debug)]
pub struct QueueCursor {
    /// The next lock to visit, and its rank.
    next: (LockKey, Rank),
    /// The rank of the first unread lock. If `next` has left its queue, the reader restarts at the head and skips lower
    /// ranks.
    unread: Rank,
}

/// A sort key that increases along a resource's queues.
type Rank = (Queue, i128);

fn rank(lock: &Lock) -> Rank {
    let serial = i128::from(lock.serial);
    let went_first = lock.queue == Queue::Granted || lock.flags.contains(RequestFlags::HEADQUE);
    (lock.queue, if went_first { -serial } else { serial })
}

fn values_at<K: Key, T>(slab: &Slab<K, T>, places: Range<usize>) -> impl Iterator<Item = &T> {
    places.filter_map(|place| slab.get(K::from_place(NonZeroU32::new(place as u32 + 1)?)))
}

impl LockTable {
    /// Returns the number of slab entries that a scan has to visit, including free entries.
    #[must_use]
    pub fn places(&self) -> usize {
        self.resources.places().max(self.locks.places())
    }

    /// Iterates over the resources in a range of slab indexes.
    pub fn resources_at(&self, places: Range<usize>) -> impl Iterator<Item = ResourceHead<'_>> {
        values_at(&self.resources, places).map(|resource| ResourceHead {
            lockspace: resource.lockspace,
            name: resource.name.as_bytes(),
            is_waited_for: resource.queue_length() > 0,
        })
    }

    /// Iterates over the locks in a range of slab indexes.
    pub fn locks_at(&self, places: Range<usize>) -> impl Iterator<Item = LockHead> {
        values_at(&self.locks, places).map(|lock| LockHead {
            session: lock.session,
            lockspace: self.resources[lock.resource].lockspace,
            waits_since: (lock.queue != Queue::Granted).then_some(lock.since),
            orphan: lock.marks.contains(LockFlags::ORPHAN),
        })
    }

    /// Reads up to `max` locks of a resource for a listing; `None` if the resource is gone. A lock that changes
    /// between two parts may be in both or in neither.
    #[must_use]
    pub fn detail_part(
        &self,
        (lockspace, name): (LockspaceId, &ResourceName),
        from: Option<QueueCursor>,
        max: usize,
    ) -> Option<Part<ResourceDetail>> {
        let place = self.index.resource(&self.resources, lockspace, name)?;
        let empty = self.detail_without_locks(place);
        Some(self.part(place, from, max, empty, |detail, key| {
            detail.locks.push(self.lock_detail(key));
        }))
    }

    /// Reads as [`detail_part`](Self::detail_part) does, for the wait-for graph.
    #[must_use]
    pub fn view_part(
        &self,
        (lockspace, name): (LockspaceId, &ResourceName),
        from: Option<QueueCursor>,
        max: usize,
    ) -> Option<Part<ResourceView>> {
        let place = self.index.resource(&self.resources, lockspace, name)?;
        let empty = ResourceView {
            lockspace,
            name: name.clone(),
            locks: Vec::new(),
        };
        Some(self.part(place, from, max, empty, |view, key| {
            view.locks.push(self.locks[key].view());
        }))
    }

    fn part<T>(
        &self,
        place: ResourceKey,
        from: Option<QueueCursor>,
        max: usize,
        mut resource: T,
        add: impl Fn(&mut T, LockKey),
    ) -> Part<T> {
        let head_behind = |before: Option<Queue>| {
            let queues = [Queue::Granted, Queue::Converting, Queue::Waiting].into_iter();
            let mut later = queues.filter(|&queue| Some(queue) > before);
            later.find_map(|queue| self.resources[place].list(queue).head())
        };
        let resumed = from.and_then(
            |QueueCursor {
                 next: (key, was), ..
             }| {
                let lock = self.locks.get(key)?;
                (lock.resource == place && rank(lock) == was).then_some(key)
            },
        );
        let mut next = resumed.or_else(|| head_behind(None));
        let (mut unread, mut work) = (from.map(|from| from.unread), 0);
        while let Some(key) = next.filter(|_| work < max) {
            let lock = &self.locks[key];
            unread = unread.filter(|&unread| rank(lock) < unread);
            if unread.is_none() {
                add(&mut resource, key);
            }
            work += 1;
            next = lock.next.or_else(|| head_behind(Some(lock.queue)));
        }
        let rest = next.map(|key| {
            let next = (key, rank(&self.locks[key]));
            let unread = unread.unwrap_or(next.1);
            QueueCursor { next, unread }
        });
        Part {
            resource,
            work,
            rest,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{LOCKSPACE, name, request, step, table_of, unlock};
    use crate::{LockId, Mode};

    /// Lock 0 holds EX, locks 1 to 5 hold NL, and 6 to 11 wait, some of them at the head.
    fn crowded() -> LockTable {
        let mut table = table_of(1);
        for lock in 0..12 {
            let mut flags = RequestFlags::empty();
            flags.set(RequestFlags::HEADQUE, lock == 8 || lock == 10);
            let is_null = (1..6).contains(&lock);
            let mode = if is_null { Mode::Nl } else { Mode::Ex };
            step(&mut table, 1, request(1, lock, "r", mode, flags));
        }
        table
    }

    #[test]
    fn remaining_locks_are_read_once_and_in_order_if_one_is_removed_between_parts() {
        let resource = (LOCKSPACE, &name("r"));
        for (max, gone, when) in (0..4 * 11 * 12).map(|n| (1 + n % 4, 1 + n / 4 % 11, n / 44)) {
            let (mut table, gone) = (crowded(), LockId(gone as u64));
            let mut expected = table.view(None).remove(0).locks;
            let (mut read, mut from) = (Vec::new(), None);
            for round in 0.. {
                let part = table.view_part(resource, from, max).expect("a part");
                assert!(part.work <= max);
                read.extend(part.resource.locks);
                from = part.rest;
                if from.is_none() {
                    break;
                }
                if round == when {
                    step(&mut table, 2, unlock(gone.0, RequestFlags::FORCEUNLOCK));
                    assert_eq!(table.locks(), 11);
                }
            }
            read.retain(|lock| lock.lock != gone);
            expected.retain(|lock| lock.lock != gone);
            assert_eq!(
                read, expected,
                "parts of {max}, {gone:?} goes after part {when}"
            );
        }
    }
}
