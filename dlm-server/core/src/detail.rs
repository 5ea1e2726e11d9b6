//! Read-only copies of the lock table's resources and locks, for listings and dumps.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::deadlock::Queue;
use crate::flags::{RequestFlags, StatusFlags};
use crate::ids::{LockId, LockspaceId, Owner, ResourceName, SessionId, Tick, Token};
use crate::mode::Mode;
use crate::resource::{LockFlags, LockKey, ResourceKey};
use crate::table::LockTable;
use crate::value::ValueBlock;

/// A resource with its locks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ResourceDetail {
    pub lockspace: LockspaceId,
    pub name: ResourceName,
    /// `None` if no value was stored.
    pub value: Option<ValueBlock>,
    /// False if the value's last writer was lost or invalidated it.
    pub value_valid: bool,
    /// Its locks: granted (the newest first), converting, waiting, each queue in its order.
    pub locks: Vec<LockDetail>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockDetail {
    pub session: SessionId,
    /// Its number in that session.
    pub lock: LockId,
    /// The task that made the last request or conversion.
    pub owner: Owner,
    pub queue: Queue,
    /// The mode it has; `None` while it waits for its first grant.
    pub granted: Option<Mode>,
    /// The mode it waits for, if it waits.
    pub requested: Option<Mode>,
    /// The flags of the last request or conversion, and of every unlock and cancel since.
    pub flags: RequestFlags,
    /// The flags of its last reply.
    pub status: StatusFlags,
    /// The fencing token of its last grant, zero before the first.
    pub token: Token,
    /// The strongest mode in a blocking callback since its last grant.
    pub told: Option<Mode>,
    /// When it entered its queue.
    pub since: Tick,
    /// Whether its owner has ended and it was not adopted.
    pub orphan: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LockspaceCounts {
    /// Resources with a lock on them.
    pub resources: usize,
    /// Locks, held or waited for.
    pub locks: usize,
    /// Converting or waiting locks.
    pub waiting: usize,
    /// Locks whose owner has ended.
    pub orphans: usize,
}

/// The position where a listing resumes: within this resource, or at the next one if this one is gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DetailCursor {
    /// The resource's lockspace.
    pub lockspace: LockspaceId,
    pub name: ResourceName,
    /// How many of its locks were listed.
    pub listed: usize,
}

impl LockTable {
    /// Returns one page of [`detail`](Self::detail) with at most `locks_max` locks, and the cursor for the next page. A
    /// lock that changes between two pages may be in both or in neither.
    #[must_use]
    pub fn detail_page(
        &self,
        lockspace: Option<LockspaceId>,
        from: Option<&DetailCursor>,
        locks_max: usize,
    ) -> (Vec<ResourceDetail>, Option<DetailCursor>) {
        let wanted = |id: LockspaceId| lockspace.is_none_or(|only| only == id);
        let begins = from.map(|from| (from.lockspace, from.name.as_bytes()));
        let mut places: Vec<_> = self
            .resources
            .iter()
            .map(|(place, resource)| ((resource.lockspace, resource.name.as_bytes()), place))
            .filter(|((id, _), _)| wanted(*id))
            .filter(|(name, _)| begins.is_none_or(|begins| begins <= *name))
            .collect();
        places.sort_unstable();
        let (mut page, mut room) = (Vec::new(), locks_max);
        for (name, place) in places {
            let listed = from.filter(|_| Some(name) == begins);
            let listed = listed.map_or(0, |from| from.listed);
            let locks: Vec<LockKey> = self.keys_of(place).skip(listed).take(room).collect();
            if locks.is_empty() && listed > 0 {
                continue;
            }
            let whole = self.keys_of(place).nth(listed + locks.len()).is_none();
            room -= locks.len();
            let mut detail = self.detail_without_locks(place);
            detail.locks = locks.into_iter().map(|key| self.lock_detail(key)).collect();
            let next = DetailCursor {
                lockspace: detail.lockspace,
                name: detail.name.clone(),
                listed: listed + detail.locks.len(),
            };
            // After a full page the cursor stays on this resource. The next page skips it if it has no more locks.
            let full = room == 0 || !whole;
            if !detail.locks.is_empty() {
                page.push(detail);
            }
            if full {
                return (page, Some(next));
            }
        }
        (page, None)
    }

    /// Returns all resources, or those of one lockspace, ordered by lockspace and name.
    #[must_use]
    pub fn detail(&self, lockspace: Option<LockspaceId>) -> Vec<ResourceDetail> {
        let wanted = |id: LockspaceId| lockspace.is_none_or(|only| only == id);
        let places = self.resources.iter();
        let places = places.filter(|(_, resource)| wanted(resource.lockspace));
        let mut all: Vec<_> = places.map(|(place, _)| self.detail_of(place)).collect();
        all.sort_unstable_by(|a, b| (a.lockspace, &a.name).cmp(&(b.lockspace, &b.name)));
        all
    }

    /// Counts each lockspace's contents by scanning all locks. Omits lockspaces without locks.
    #[must_use]
    pub fn lockspace_counts(&self) -> BTreeMap<LockspaceId, LockspaceCounts> {
        let mut all = BTreeMap::new();
        for (place, resource) in self.resources.iter() {
            let counts: &mut LockspaceCounts = all.entry(resource.lockspace).or_default();
            counts.resources += 1;
            counts.waiting += resource.queue_length();
            for key in self.keys_of(place) {
                counts.locks += 1;
                counts.orphans += usize::from(self.locks[key].marks.contains(LockFlags::ORPHAN));
            }
        }
        all
    }

    /// Returns the mode and token of a session's lock, or `None` if it is not held.
    #[must_use]
    pub fn held(&self, session: SessionId, lock: LockId) -> Option<(Mode, Token)> {
        let lock = &self.locks[self.find(session, lock).ok()?];
        Some((lock.granted?, lock.token))
    }

    /// Returns the start of the oldest wait in the selected lockspaces.
    #[must_use]
    pub fn oldest_wait(&self, wanted: impl Fn(LockspaceId) -> bool) -> Option<Tick> {
        if self.waiting() == 0 {
            return None;
        }
        let waits = self.locks.iter().map(|(_, lock)| lock).filter(|lock| {
            lock.queue != Queue::Granted && wanted(self.resources[lock.resource].lockspace)
        });
        waits.map(|lock| lock.since).min()
    }

    fn detail_of(&self, place: ResourceKey) -> ResourceDetail {
        let locks = self.keys_of(place).map(|key| self.lock_detail(key));
        ResourceDetail {
            locks: locks.collect(),
            ..self.detail_without_locks(place)
        }
    }

    pub(crate) fn detail_without_locks(&self, place: ResourceKey) -> ResourceDetail {
        let resource = &self.resources[place];
        ResourceDetail {
            lockspace: resource.lockspace,
            name: resource.name.to_name(),
            value: resource.value().map(|stored| stored.value.clone()),
            value_valid: !resource.value_invalid(),
            locks: Vec::new(),
        }
    }

    pub(crate) fn lock_detail(&self, key: LockKey) -> LockDetail {
        let lock = &self.locks[key];
        LockDetail {
            session: lock.session,
            lock: lock.id,
            owner: lock.owner,
            queue: lock.queue,
            granted: lock.granted,
            requested: lock.requested,
            flags: lock.flags,
            status: lock.status,
            token: lock.token,
            told: (lock.told != Mode::Nl).then_some(lock.told),
            since: lock.since,
            orphan: lock.marks.contains(LockFlags::ORPHAN),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{name, step, table_of};
    use crate::{Input, OpId};
    use std::vec;

    /// Builds three resources in two lockspaces, with one, five and one locks.
    fn table() -> LockTable {
        let (mut table, session) = (table_of(1), SessionId(1));
        table.open_lockspace(session, LockspaceId(2));
        let locks = [(1, "b", 1), (1, "c", 5), (2, "a", 1)];
        let mut lock = 0;
        for (lockspace, text, count) in locks {
            for _ in 0..count {
                lock += 1;
                let request = Input::Request {
                    session,
                    op: OpId(lock),
                    lockspace: LockspaceId(lockspace),
                    lock: LockId(lock),
                    name: name(text),
                    mode: Mode::Cr,
                    flags: RequestFlags::empty(),
                    owner: Owner(0),
                };
                step(&mut table, 1, request);
            }
        }
        table
    }

    #[test]
    fn pages_list_all_locks_in_order_and_respect_their_size() {
        let table = table();
        let all = |details: &[ResourceDetail]| -> Vec<_> {
            let locks = details.iter().flat_map(|resource| {
                let of = (resource.lockspace, resource.name.clone());
                resource
                    .locks
                    .iter()
                    .map(move |lock| (of.clone(), lock.lock))
            });
            locks.collect()
        };
        for lockspace in [None, Some(LockspaceId(1)), Some(LockspaceId(3))] {
            let expected = all(&table.detail(lockspace));
            for size in 1..=8 {
                let (mut listed, mut from) = (vec![], None);
                loop {
                    let (page, next) = table.detail_page(lockspace, from.as_ref(), size);
                    let page = all(&page);
                    assert!(page.len() <= size);
                    listed.extend(page);
                    from = next;
                    if from.is_none() {
                        break;
                    }
                }
                assert_eq!(listed, expected, "pages of {size}");
            }
        }
    }

    #[test]
    fn a_listing_resumes_at_the_next_resource_if_the_cursors_resource_is_gone() {
        let from = DetailCursor {
            lockspace: LockspaceId(1),
            name: name("bb"),
            listed: 3,
        };
        let (page, next) = table().detail_page(None, Some(&from), 100);
        let names: Vec<_> = page
            .iter()
            .map(|one| one.name.as_bytes().to_vec())
            .collect();
        assert_eq!((names, next), (vec![b"c".to_vec(), b"a".to_vec()], None));
        assert_eq!(page[0].locks.len(), 5);
    }
}
