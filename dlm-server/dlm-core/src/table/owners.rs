//! The lock table's list of each client session's locks, and the adoption of orphans. An *orphan* is a lock that has
//! outlived the task that owned it; another task of the same session can take it over.

use alloc::vec::Vec;

use super::LockTable;
use super::state::Session;
use crate::ids::{LockspaceId, ResourceName, Tick};
use crate::outputs::Outputs;
use crate::resource::lock::{LockFlags, LockKey};
use crate::resource::wait::Request;
use crate::status::Refusal;

impl LockTable {
    /// Returns the session's locks in order.
    pub(crate) fn locks_of(&self, session: &Session) -> impl Iterator<Item = LockKey> {
        core::iter::successors(session.oldest, |&key| self.locks[key].newer)
            .inspect(|_| self.locks.touch())
    }

    /// Adds a new lock to the index and to its session's list.
    pub(super) fn register_lock(&mut self, key: LockKey) {
        self.index.insert_lock(&self.locks, key);
        self.link(key);
    }

    /// Frees a lock that has left its queue, and its resource if that is then empty.
    pub(super) fn free_lock(&mut self, now: Tick, key: LockKey) {
        self.unlink(key);
        self.index.remove_lock(&self.locks, key);
        let lock = self.locks.remove(key);
        self.free_if_empty(now, lock.resource);
    }

    pub(super) fn link(&mut self, key: LockKey) {
        let lock = &mut self.locks[key];
        let Some(session) = self.sessions.get_mut(&lock.session) else {
            return;
        };
        session.locks += 1;
        lock.older = session.newest.replace(key);
        match lock.older {
            Some(older) => self.locks[older].newer = Some(key),
            None => session.oldest = Some(key),
        }
    }

    pub(super) fn unlink(&mut self, key: LockKey) {
        let lock = &mut self.locks[key];
        let Some(session) = self.sessions.get_mut(&lock.session) else {
            return;
        };
        session.locks -= 1;
        let (older, newer) = (lock.older.take(), lock.newer.take());
        match older {
            Some(older) => self.locks[older].newer = newer,
            None => session.oldest = newer,
        }
        match newer {
            Some(newer) => self.locks[newer].older = older,
            None => session.newest = older,
        }
    }

    /// Gives the requester the session's oldest orphan of that name and mode.
    pub(super) fn adopt(
        &mut self,
        now: Tick,
        lockspace: LockspaceId,
        name: &ResourceName,
        request: &Request,
        out: &mut Outputs,
    ) -> Result<(), Refusal> {
        let place = self.index.resource(&self.resources, lockspace, name);
        let place = place.ok_or(Refusal::NoSuchOrphan)?;
        let is_orphan = |key: &LockKey| {
            let lock = &self.locks[*key];
            lock.session == request.session && lock.marks.contains(LockFlags::ORPHAN)
        };
        let mut fitting: Vec<LockKey> = self.keys_of(place).filter(is_orphan).collect();
        if fitting.is_empty() {
            return Err(Refusal::NoSuchOrphan);
        }
        fitting.retain(|&key| self.locks[key].granted == Some(request.mode));
        fitting.sort_unstable();
        let key = match fitting[..] {
            [] | [_] => fitting.first().copied(),
            // Only the session's list keeps the order in which they were orphaned.
            _ => self
                .locks_of(self.session(request.session)?)
                .find(|key| fitting.binary_search(key).is_ok()),
        };
        let key = key.ok_or(Refusal::OrphanMode)?;
        self.unlink(key);
        self.link(key);
        self.on_resource(now, place, out, |resource, step| {
            resource.adopt(step, key, request);
        });
        Ok(())
    }
}
