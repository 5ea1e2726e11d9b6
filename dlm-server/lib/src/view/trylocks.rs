//! Shows the trylocks that a server delays as waiting locks. They wait for a holder that may be dead, for up to two
//! minutes, but they are in no lock table.

use dlm_core::deadlock::Queue;
use dlm_core::detail::{LockDetail, ResourceDetail};
use dlm_core::{LockspaceId, ResourceName, StatusFlags, Token};

use crate::machine::DelayedTrylock;

/// Adds the delayed trylocks of one resource to a part of it that was read from the lock table. The table has no such
/// resource if it has only trylocks that wait for a dead session's unknown locks.
pub(super) fn with_trylocks(
    mut part: Option<ResourceDetail>,
    is_last_part: bool,
    (lockspace, name): (LockspaceId, &ResourceName),
    trylocks: &[DelayedTrylock],
) -> Option<ResourceDetail> {
    for trylock in trylocks {
        if (trylock.lockspace, &trylock.name) == (lockspace, name) {
            let part = part.get_or_insert_with(|| ResourceDetail {
                lockspace,
                name: name.clone(),
                value: None,
                value_valid: true,
                locks: Vec::new(),
            });
            add(&mut part.locks, trylock, is_last_part);
        }
    }
    part
}

/// Shows a delayed conversion on its granted lock, if this part of the resource has that lock. Adds a delayed request
/// if this is the last part.
fn add(locks: &mut Vec<LockDetail>, trylock: &DelayedTrylock, is_last_part: bool) {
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
        // No wait in a lock table has this serial, so deadlock breaking ends none by mistake.
        serial: u64::MAX,
        orphan: false,
    };
    let mut listed = locks.iter_mut();
    match listed.find(|it| (it.session, it.lock) == (trylock.session, trylock.lock)) {
        Some(lock) => {
            *lock = LockDetail {
                queue: Queue::Converting,
                granted: lock.granted,
                token: lock.token,
                ..waiting
            };
        }
        None if is_last_part && !trylock.is_conversion => locks.push(waiting),
        None => {}
    }
    locks.sort_by_key(|lock| lock.queue);
}
