//! Makes a copy of a session's locks, and rebuilds a table from such a copy if the session cannot claim its locks.
//!
//! A *claim* is a session's record of one of its locks. A *copy* consists of the claims that the session would make if
//! it had received every reply so far. It includes waiting locks, so that they keep their places in the queues.

use alloc::vec::Vec;

use super::{MasterPhase, Recovering, SlotMaster};
use crate::ids::{LockId, SessionId};
use crate::recovery::claim::{Claim, ClaimedState, KnownValue, surely_held};
use crate::recovery::conflicts::Bounds;
use crate::resource::lock::{LockFlags, LockKey};

impl SlotMaster {
    /// Returns a copy of all locks of a session. Returns `None` if the session has more than `locks_max` locks, or if
    /// this master does not know all of them.
    #[must_use]
    pub fn copy_locks(&self, session: SessionId, locks_max: usize) -> Option<Vec<Claim>> {
        let is_unknown = self.unknown.iter().any(|(&other, _)| other == session);
        if is_unknown || !matches!(self.phase, MasterPhase::Serving) {
            return None;
        }
        let Some(known) = self.table.sessions.get(&session) else {
            return Some(Vec::new());
        };
        let keys = (known.locks <= locks_max).then(|| self.table.locks_of(known))?;
        Some(keys.map(|key| self.claim_for(key)).collect())
    }

    /// Returns a copy of one lock, or `None` if the session has no such lock.
    #[must_use]
    pub fn copy_lock(&self, session: SessionId, lock: LockId) -> Option<Claim> {
        Some(self.claim_for(self.table.find(session, lock).ok()?))
    }

    fn claim_for(&self, key: LockKey) -> Claim {
        let lock = &self.table.locks[key];
        let resource = &self.table.resources[lock.resource];
        let (op, serial) = (lock.op, Some(lock.serial));
        let stands = match (lock.granted, lock.requested) {
            (Some(held), Some(wanted)) => ClaimedState::Converting {
                held: surely_held(held, wanted, lock.flags),
                wanted,
                op,
                serial,
                given: self.table.unstored.get(&key).cloned(),
            },
            (None, Some(wanted)) => ClaimedState::Waiting { wanted, op, serial },
            (granted, None) => ClaimedState::Granted {
                mode: granted.expect("a lock is granted or waits"),
                unanswered: None,
            },
        };
        let values = LockFlags::VALUE_SEEN | LockFlags::VALUE_ATTACHED;
        Claim {
            lock: lock.id,
            lockspace: resource.lockspace,
            name: resource.name.to_name(),
            owner: lock.owner,
            flags: lock.flags,
            stands,
            granted: lock.granted,
            token: lock.token,
            // An operator must not purge the lock, because the absent session would claim it again.
            orphan: false,
            uses_values: lock.marks.intersects(values),
            value_sequence: lock.granted.map_or(0, |_| resource.value_sequence()),
            value: resource
                .value()
                .filter(|_| lock.granted.is_some())
                .map(|stored| KnownValue {
                    sequence: stored.sequence,
                    bytes: stored.value.clone(),
                    valid: !resource.value_invalid(),
                }),
        }
    }

    /// Makes a new recovery wait for copies of the dead sessions' locks, until [`Self::use_copy`] has been called for
    /// each session or [`Self::stop_awaiting_copies`] is called.
    pub fn await_copies(&mut self) {
        let dead = self.unknown.iter().map(|(&session, _)| session).collect();
        if let Some(recovering) = self.collecting() {
            recovering.copies_awaited = Some(dead);
        }
    }

    /// Gives up on the copies. The locks of the remaining dead sessions stay unknown.
    pub fn stop_awaiting_copies(&mut self) {
        if let Some(recovering) = self.collecting() {
            recovering.copies_awaited = None;
            self.rebuild_if_complete();
        }
    }

    /// Returns the dead sessions for whose copies the recovery waits.
    pub fn copies_awaited(&self) -> impl Iterator<Item = SessionId> {
        let awaited = match &self.phase {
            MasterPhase::Recovering(recovering) => recovering.copies_awaited.as_ref(),
            _ => None,
        };
        awaited.into_iter().flatten().copied()
    }

    /// Takes a complete copy from the previous epoch in place of a session's claims. Returns false, and does nothing,
    /// if the session has begun to claim, if the recovery does not wait for it, or if the copy is invalid.
    ///
    /// The caller must then keep the session and this master apart: the session does not know this table, and may have
    /// pending operations that the table lacks.
    pub fn use_copy(&mut self, session: SessionId, mut copy: Vec<Claim>) -> bool {
        self.record_from_initial_state(session);
        let Some(member) = self.members.get(&session) else {
            return false;
        };
        // The previous master may not have removed the locks in a lockspace that the session has left.
        copy.retain(|claim| member.lockspaces.contains(&claim.lockspace));
        let bounds = Bounds {
            slot: self.slot,
            epoch: self.epoch,
            limits: &self.config.limits,
            open: &member.lockspaces,
        };
        let is_valid = copy.iter().enumerate().all(|(before, claim)| {
            self.table.locks.touch();
            let length = self.table.value_length(claim.lockspace);
            bounds.check(claim, before, length).is_ok()
        });
        let Some(recovering) = self.collecting().filter(|_| is_valid) else {
            return false;
        };
        let mut dead = recovering.copies_awaited.iter_mut();
        let was_awaited = !recovering.claims.sessions.contains_key(&session)
            && (recovering.awaited.remove(&session).is_some()
                || dead.any(|awaited| awaited.remove(&session)));
        if was_awaited {
            for claim in copy {
                recovering.claims.add(session, claim);
            }
            self.unknown.remove(session);
            self.rebuild_if_complete();
        }
        was_awaited
    }

    /// Stops waiting for a live session of which there is no copy. Its locks count as unknown, so that only the
    /// lockspaces that it has open stay closed. Returns false, and does nothing, if the recovery does not wait for it.
    ///
    /// The caller must then keep the session and this master apart, as after [`Self::use_copy`].
    pub fn proceed_without(&mut self, session: SessionId) -> bool {
        self.record_from_initial_state(session);
        let Some(open) = self.members.get(&session).map(|it| it.lockspaces.clone()) else {
            return false;
        };
        let Some(recovering) = self.collecting() else {
            return false;
        };
        let was_awaited = recovering.awaited.remove(&session).is_some();
        if was_awaited {
            recovering.claims.remove(session);
            self.unknown.insert(session, open);
            self.rebuild_if_complete();
        }
        was_awaited
    }

    /// Returns the recovery, if it still accepts claims.
    const fn collecting(&mut self) -> Option<&mut Recovering> {
        match &mut self.phase {
            MasterPhase::Recovering(recovering) if self.opening.is_none() => Some(recovering),
            _ => None,
        }
    }
}
