//! Shows the trylocks that a server delays as waiting locks. They wait for a holder that may be dead, for up to two
//! minutes, but they are in no lock table.

use dlm_core::deadlock::{LockView, Queue, ResourceView};
use dlm_core::detail::{LockDetail, ResourceDetail};
use dlm_core::{LockspaceId, ResourceName, StatusFlags, Token};

use crate::machine::DelayedTrylock;

/// A resource in a listing.
pub(super) trait Listed {
    fn without_locks(lockspace: LockspaceId, name: ResourceName) -> Self;

    /// Shows a delayed conversion on its granted lock, if this part of the resource has that lock. Adds a delayed
    /// request if this is the last part.
    fn add(&mut self, trylock: &DelayedTrylock, is_last_part: bool);
}

/// Adds the delayed trylocks of one resource to a part of it that was read from the lock table. The table has no such
/// resource if it has only trylocks that wait for a dead session's unknown locks.
pub(super) fn with_trylocks<T: Listed>(
    mut part: Option<T>,
    is_last_part: bool,
    (lockspace, name): (LockspaceId, &ResourceName),
    trylocks: &[DelayedTrylock],
) -> Option<T> {
    for trylock in trylocks {
        if (trylock.lockspace, &trylock.name) == (lockspace, name) {
            let part = part.get_or_insert_with(|| T::without_locks(lockspace, name.clone()));
            part.add(trylock, is_last_part);
        }
    }
    part
}

impl Listed for ResourceDetail {
    fn without_locks(lockspace: LockspaceId, name: ResourceName) -> Self {
        Self {
            lockspace,
            name,
            value: None,
            value_valid: true,
            locks: Vec::new(),
        }
    }

    fn add(&mut self, trylock: &DelayedTrylock, is_last_part: bool) {
        let waiting = LockDetail {
            session: trylock.session,
            lock: trylock.lock,
            owner: trylock.owner,
            queue: Queue::Waiting,
            granted: None,
            requested: Some(trylock.mode),
            flags: trylock.flags,
            status: StatusFlags::empty(),
            token: Token::default(),
            told: None,
            since: trylock.since,
            orphan: false,
        };
        let mut locks = self.locks.iter_mut();
        match locks.find(|it| (it.session, it.lock) == (trylock.session, trylock.lock)) {
            Some(lock) => {
                *lock = LockDetail {
                    queue: Queue::Converting,
                    granted: lock.granted,
                    token: lock.token,
                    ..waiting
                };
            }
            None if is_last_part && !trylock.is_conversion => self.locks.push(waiting),
            None => {}
        }
        self.locks.sort_by_key(|lock| lock.queue);
    }
}

impl Listed for ResourceView {
    fn without_locks(lockspace: LockspaceId, name: ResourceName) -> Self {
        Self {
            lockspace,
            name,
            locks: Vec::new(),
        }
    }

    fn add(&mut self, trylock: &DelayedTrylock, is_last_part: bool) {
        let waiting = LockView {
            session: trylock.session,
            lock: trylock.lock,
            owner: trylock.owner,
            queue: Queue::Waiting,
            granted: None,
            requested: Some(trylock.mode),
            since: trylock.since,
            // No wait in a lock table has this serial, so deadlock breaking ends none by mistake.
            serial: u64::MAX,
            flags: trylock.flags,
        };
        let mut locks = self.locks.iter_mut();
        match locks.find(|it| (it.session, it.lock) == (trylock.session, trylock.lock)) {
            Some(lock) => {
                *lock = LockView {
                    queue: Queue::Converting,
                    granted: lock.granted,
                    ..waiting
                };
            }
            None if is_last_part && !trylock.is_conversion => self.locks.push(waiting),
            None => {}
        }
        self.locks.sort_by_key(|lock| lock.queue);
    }
}
