//! Read-only copies of the lock table's resources and locks, for listings and dumps.

use alloc::vec::Vec;

use crate::deadlock::{LockView, Queue, ResourceView};
use crate::flags::{RequestFlags, StatusFlags};
use crate::ids::{LockId, LockspaceId, Owner, ResourceName, SessionId, Tick, Token};
use crate::mode::Mode;
use crate::resource::lock::{LockFlags, LockKey, ResourceKey};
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
    /// See [`LockView::serial`].
    pub serial: u64,
    /// Whether its owner has ended and it was not adopted.
    pub orphan: bool,
}

/// Keeps what the wait-for graph needs.
impl From<ResourceDetail> for ResourceView {
    fn from(resource: ResourceDetail) -> Self {
        let locks = resource.locks.iter().map(|lock| LockView {
            session: lock.session,
            lock: lock.lock,
            owner: lock.owner,
            queue: lock.queue,
            granted: lock.granted,
            requested: lock.requested,
            since: lock.since,
            serial: lock.serial,
            flags: lock.flags,
        });
        Self {
            lockspace: resource.lockspace,
            name: resource.name,
            locks: locks.collect(),
        }
    }
}

impl LockTable {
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

    /// Returns the mode and token of a session's lock, or `None` if it is not held.
    #[must_use]
    pub fn held(&self, session: SessionId, lock: LockId) -> Option<(Mode, Token)> {
        let lock = &self.locks[self.find(session, lock).ok()?];
        Some((lock.granted?, lock.token))
    }

    pub(crate) fn detail_of(&self, place: ResourceKey) -> ResourceDetail {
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
            serial: lock.serial,
            orphan: lock.marks.contains(LockFlags::ORPHAN),
        }
    }
}
