//! The benchmark's `pipelined` scenario: one session keeps many requests in flight through the client's asynchronous
//! interface, which reports completions as events (ASTs).

use std::time::Instant;

use dlm_locks::asts::{Ast, Asts};
use dlm_locks::{LockError, LockId, Lockspace, Mode, Owner, RequestFlags, Status};

use crate::scenario::IN_FLIGHT;
use crate::tally::Tally;

const LOCKS: usize = IN_FLIGHT as usize;

/// One request in flight.
struct Slot {
    name: String,
    /// The current lock ID, which alternates with `next`. Two suffice, because an unlock completes no later than the
    /// next grant.
    lock: LockId,
    next: LockId,
    requested_at: Instant,
}

/// Releases each lock on its grant and requests it again at once.
pub(crate) async fn run(space: Lockspace, until: Instant) -> Result<Tally, LockError> {
    let (asts, mut events) = space.client().asts();
    // The IDs are consecutive, because no other task allocates any meanwhile.
    let numbers: Vec<LockId> = (0..2 * LOCKS).map(|_| asts.new_lock()).collect();
    let requested_at = Instant::now();
    let slot = |at: usize| Slot {
        name: format!("lock {at}"),
        lock: numbers[at],
        next: numbers[at + LOCKS],
        requested_at,
    };
    let mut slots: Vec<Slot> = (0..LOCKS).map(slot).collect();
    for slot in &slots {
        request(&asts, &space, slot)?;
    }
    let mut tally = Tally::default();
    let mut left = LOCKS;
    while left > 0 {
        let event = events.next().await;
        let Some(Ast::Completion { lock, status, .. }) = event else {
            return Err(space.client().ended().await.into());
        };
        let slot = &mut slots[(lock.0 - numbers[0].0) as usize % LOCKS];
        match status {
            Status::Granted => {
                asts.unlock(lock, RequestFlags::empty(), None)?;
                let now = Instant::now();
                tally.record_until(slot.requested_at, now);
                if now < until {
                    std::mem::swap(&mut slot.lock, &mut slot.next);
                    slot.requested_at = now;
                    request(&asts, &space, slot)?;
                }
            }
            Status::Unlocked if slot.lock == lock => left -= 1,
            Status::Refused(why) => return Err(why.into()),
            _ => {}
        }
    }
    Ok(tally)
}

fn request(asts: &Asts, space: &Lockspace, slot: &Slot) -> Result<(), LockError> {
    let flags = RequestFlags::empty();
    asts.request(space, slot.lock, &slot.name, Mode::Ex, flags, Owner(0))?;
    Ok(())
}
