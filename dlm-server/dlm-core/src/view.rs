//! Read-only queries of the lock table: its locks as plain values, and counts.

use alloc::vec::Vec;
use core::iter;

use crate::deadlock::{LockView, ResourceView};
use crate::ids::{LockId, LockspaceId, ResourceName, SessionId};
use crate::resource::lock::{LockKey, ResourceKey};
use crate::table::LockTable;

impl LockTable {
    /// Returns all resources, or those of one lockspace, sorted by lockspace and name.
    #[must_use]
    pub fn view(&self, lockspace: Option<LockspaceId>) -> Vec<ResourceView> {
        self.detail(lockspace).into_iter().map(Into::into).collect()
    }

    /// Returns the resources that have waiters, unsorted.
    #[must_use]
    pub fn view_waiting(&self) -> Vec<ResourceView> {
        if self.waiting() == 0 {
            return Vec::new();
        }
        let places = self.resources.iter();
        let waited = places.filter(|(_, resource)| resource.queue_length() > 0);
        waited
            .map(|(place, _)| self.detail_of(place).into())
            .collect()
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

    /// Returns whether the table keeps a record of the session.
    #[must_use]
    pub fn has_session(&self, session: SessionId) -> bool {
        self.sessions.contains_key(&session)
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
}
