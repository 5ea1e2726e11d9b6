//! Read-only queries of the lock table: its locks as plain values, and counts.

use alloc::vec::Vec;
use core::iter;

use crate::deadlock::{LockView, Queue, ResourceView};
use crate::ids::{LockId, LockspaceId, ResourceName, SessionId};
use crate::resource::lock::{LockFlags, LockKey, ResourceKey};
use crate::table::LockTable;

/// How many locks a session has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SessionCounts {
    /// All locks, held or requested.
    pub locks: usize,
    /// Converting or waiting locks.
    pub waiting: usize,
}

impl LockTable {
    /// Returns all resources, or those of one lockspace, sorted by lockspace and name.
    #[must_use]
    pub fn view(&self, lockspace: Option<LockspaceId>) -> Vec<ResourceView> {
        let wanted = |id: LockspaceId| lockspace.is_none_or(|only| only == id);
        let places = self.resources.iter();
        let places = places.filter(|(_, resource)| wanted(resource.lockspace));
        let mut views: Vec<ResourceView> = places.map(|(place, _)| self.view_of(place)).collect();
        views.sort_unstable_by(|a, b| (a.lockspace, &a.name).cmp(&(b.lockspace, &b.name)));
        views
    }

    /// Returns the resources that have waiters, unsorted, for the deadlock search.
    #[must_use]
    pub fn view_waiting(&self) -> Vec<ResourceView> {
        if self.waiting() == 0 {
            return Vec::new();
        }
        let places = self.resources.iter();
        let waited = places.filter(|(_, resource)| resource.queue_length() > 0);
        waited.map(|(place, _)| self.view_of(place)).collect()
    }

    /// Returns the number of resources.
    #[must_use]
    pub const fn resources(&self) -> usize {
        self.resources.len()
    }

    /// Returns the number of locks, held or requested.
    #[must_use]
    pub const fn locks(&self) -> usize {
        self.locks.len()
    }

    /// Returns the number of converting or waiting locks.
    #[must_use]
    pub const fn waiting(&self) -> usize {
        self.counters.waiting
    }

    /// Returns whether deadlock breaking is enabled in the lockspace.
    #[must_use]
    pub fn breaks_deadlocks(&self, lockspace: LockspaceId) -> bool {
        let options = self.lockspaces.get(&lockspace);
        options.is_some_and(|options| options.breaks_deadlocks)
    }

    /// Returns whether the lock is an orphan, or `None` if the session has no such lock.
    #[must_use]
    pub fn is_orphan(&self, session: SessionId, lock: LockId) -> Option<bool> {
        let key = self.find(session, lock).ok()?;
        Some(self.locks[key].marks.contains(LockFlags::ORPHAN))
    }

    /// Counts a session's locks by scanning them. Returns `None` for an unknown session.
    #[must_use]
    pub fn session_counts(&self, session: SessionId) -> Option<SessionCounts> {
        let session = self.sessions.get(&session)?;
        let waits = |key: &LockKey| self.locks[*key].queue != Queue::Granted;
        Some(SessionCounts {
            locks: session.locks,
            waiting: self.locks_of(session).filter(waits).count(),
        })
    }

    /// Returns a lock with the lockspace and name of its resource.
    #[must_use]
    pub fn lock(
        &self,
        session: SessionId,
        lock: LockId,
    ) -> Option<(LockspaceId, ResourceName, LockView)> {
        let key = self.find(session, lock).ok()?;
        let resource = &self.resources[self.locks[key].resource];
        let name = resource.name.to_name();
        Some((resource.lockspace, name, self.locks[key].view()))
    }

    /// Returns a resource's locks in queue order: granted, then converting, then waiting.
    pub(crate) fn keys_of(&self, place: ResourceKey) -> impl Iterator<Item = LockKey> {
        let resource = &self.resources[place];
        iter::empty()
            .chain(resource.granted.iter(&self.locks))
            .chain(resource.converting().list.iter(&self.locks))
            .chain(resource.waiting().list.iter(&self.locks))
    }

    fn view_of(&self, place: ResourceKey) -> ResourceView {
        let resource = &self.resources[place];
        let locks = self.keys_of(place).map(|key| self.locks[key].view());
        ResourceView {
            lockspace: resource.lockspace,
            name: resource.name.to_name(),
            locks: locks.collect(),
        }
    }
}
