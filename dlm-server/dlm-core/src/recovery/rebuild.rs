//! Rebuilds a lost lock table from claims, which are the clients' records of their locks. A table can be large, so the
//! work is split into pieces of bounded size, and the server stays responsive in between.
//!
//! Each resource is rebuilt in this order:
//!
//! 1. The granted locks are restored.
//! 2. The waiting locks whose clients had received a queue position are queued in the order of those positions. A lock
//!    with `HEADQUE` keeps its place at the front.
//! 3. The remaining waiting locks are submitted again as new requests, ordered by session and operation.
//!
//! The lost master may have granted a conversion whose reply never reached the client. That client still claims its old
//! queue position, which may be behind a conversion that cannot be granted. Compatible conversions are therefore
//! granted regardless of their order, as Linux's fs/dlm does after a recovery. A deadlocked conversion fails with
//! `Deadlock`.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::ops::Bound::{self, Excluded, Unbounded};

use super::claim::{Claim, ClaimedState};
use super::claims::{ClaimRef, Claims, Name};
use super::conflicts::{ClaimError, EvictReason, excluded};
use super::values::value_of;
use crate::deadlock::Queue;
use crate::flags::{RequestFlags, StatusFlags};
use crate::ids::{LockId, OpId, SessionId, Tick, Token};
use crate::link::{Done, Event};
use crate::mode::Mode;
use crate::outputs::Outputs;
use crate::resource::convert::Conversion;
use crate::resource::lock::{Lock, LockFlags, LockKey, ResourceKey};
use crate::resource::wait::Request;
use crate::resource::{Resource, out_of_turn};
use crate::status::Status;
use crate::table::LockTable;
use crate::table::background::PIECE;

/// The search for conflicting claims, resource by resource.
#[derive(Clone, Debug)]
pub(super) struct Check {
    from: Bound<Name>,
    resources: usize,
}

impl Check {
    pub(super) const START: Self = Self {
        from: Unbounded,
        resources: 0,
    };

    /// Checks one piece. Returns whether there is more to do, or the session to evict.
    pub(super) fn resume(
        &mut self,
        table: &LockTable,
        claims: &Claims,
    ) -> Result<bool, (SessionId, EvictReason)> {
        let mut checked = 0;
        for (name, all) in claims.resources.range((self.from.clone(), Unbounded)) {
            all.iter().for_each(|_| table.locks.touch());
            let in_force = claims.in_force(all);
            if let Some(&(session, claim)) = in_force.first() {
                self.resources += 1;
                if self.resources > table.limits.resources_max {
                    let (lock, fault) = (claim.lock, ClaimError::TooMany);
                    return Err((session, EvictReason::Fault { lock, fault }));
                }
            }
            if in_force.len() > 1 {
                excluded(&in_force).map_or(Ok(()), Err)?;
            }
            checked += all.len();
            if checked >= PIECE {
                self.from = Excluded(name.clone());
                return Ok(true);
            }
        }
        Ok(false)
    }
}

/// Moves one piece of the claims into a table that knows their sessions, and returns whether there is more to do. The
/// claims must have passed `Check`. Resources come first, then twins (see `restore_twin`), then each session's order
/// of locks.
pub(super) fn rebuild(
    table: &mut LockTable,
    now: Tick,
    claims: &mut Claims,
    out: &mut Outputs,
) -> bool {
    let until = table.touched() + 4 * PIECE as u64;
    while table.touched() < until && !table.is_busy() {
        table.locks.touch();
        if let Some((_, all)) = claims.resources.pop_first() {
            let in_force = claims.in_force(&all);
            if !in_force.is_empty() {
                Rebuild { table, now, out }.restore_resource(&in_force);
            }
        } else if let Some((original, twin)) = claims.twins.pop_front() {
            Rebuild { table, now, out }.restore_twin(original, (twin.session, &twin.claim));
        } else if let Some(mut claimed) = claims.sessions.first_entry() {
            match claimed.get_mut().pop() {
                Some(lock) => table.order_last(*claimed.key(), lock),
                None => drop(claimed.remove()),
            }
        } else {
            return false;
        }
    }
    true
}

struct Rebuild<'a> {
    table: &'a mut LockTable,
    now: Tick,
    out: &'a mut Outputs,
}

impl Rebuild<'_> {
    /// Restores one resource from the claims that were not withdrawn: its value, locks and tokens.
    fn restore_resource(&mut self, claims: &[ClaimRef<'_>]) {
        let name = (claims[0].1.lockspace, &claims[0].1.name);
        let length = self.table.value_length(name.0);
        let (value, invalid) = value_of(claims.iter().map(|&(_, claim)| claim), length);
        let place = self.table.restore_resource(name, value, invalid);
        let waiting = positioned_waiters(claims, self.table.limits.queue_length_max);
        let to_resubmit = self.restore_holders(place, claims, &waiting);
        for &entry in &waiting {
            self.restore(place, entry, true);
        }
        self.restore_tokens(place, claims);
        self.answer_unlocks(place, claims);
        self.table.restored(self.now, place, self.out);
        for (op, key, entry) in to_resubmit {
            self.resubmit(place, op, key, entry);
        }
        self.table.free_if_empty(self.now, place);
    }

    /// Restores a twin: a granted lock that equals the session's lock `original` in mode, token and value, and was set
    /// aside to keep its resource's piece small. Does nothing if the session's claims were dropped.
    fn restore_twin(&mut self, original: LockId, entry: ClaimRef<'_>) {
        let Ok(original) = self.table.find(entry.0, original) else {
            return;
        };
        let Lock {
            resource, token, ..
        } = self.table.locks[original];
        let key = self.restore(resource, entry, false);
        self.table.locks[key].token = token;
        if self.table.resources[resource].queue_length() > 0 {
            self.table
                .on_resource(self.now, resource, self.out, Resource::settle);
        }
    }

    /// Restores the holders that are not in `waiting`. Returns the waiters that must be submitted again, in order: each
    /// one's operation, its restored lock if it is a conversion, and its claim.
    fn restore_holders<'a>(
        &mut self,
        place: ResourceKey,
        claims: &[ClaimRef<'a>],
        waiting: &[ClaimRef<'a>],
    ) -> Vec<(OpId, Option<LockKey>, ClaimRef<'a>)> {
        let positioned: BTreeSet<(SessionId, LockId)> = waiting
            .iter()
            .map(|&(session, claim)| (session, claim.lock))
            .collect();
        let mut to_resubmit = Vec::new();
        let mut held: Vec<ClaimRef<'a>> = claims.to_vec();
        held.sort_by_key(|&(session, claim)| (claim.token, session, claim.lock));
        for entry in held {
            let (session, claim) = entry;
            if positioned.contains(&(session, claim.lock)) {
                continue;
            }
            let key = claim.held().map(|_| self.restore(place, entry, false));
            if let ClaimedState::Converting { op, .. } | ClaimedState::Waiting { op, .. } =
                claim.stands
            {
                to_resubmit.push((op, key, entry));
            }
        }
        to_resubmit.sort_by_key(|&(op, _, (session, _))| (session, op));
        to_resubmit
    }

    /// Puts a claimed lock into the table: at its claimed queue position if `queues` is set, and otherwise as a holder.
    fn restore(
        &mut self,
        place: ResourceKey,
        (session, claim): ClaimRef<'_>,
        queues: bool,
    ) -> LockKey {
        let mut lock = Lock {
            owner: claim.owner,
            token: claim.token,
            flags: claim.flags,
            granted: claim.held(),
            since: self.now,
            ..Lock::blank(session, claim.lock, place)
        };
        lock.marks.set(LockFlags::ORPHAN, claim.orphan);
        let values = LockFlags::VALUE_SEEN | LockFlags::VALUE_ATTACHED;
        lock.marks.set(values, claim.uses_values);
        let mut unstored = None;
        match &claim.stands {
            ClaimedState::Converting {
                held,
                wanted,
                op,
                serial: Some(serial),
                given,
            } if queues => {
                (lock.queue, lock.op, lock.serial) = (Queue::Converting, *op, *serial);
                lock.requested = Some(*wanted);
                lock.status = status_of(claim, *held);
                let jumps_queue = claim.flags.intersects(out_of_turn(lock.queue));
                lock.marks.set(LockFlags::OUT_OF_TURN, jumps_queue);
                unstored = given.clone().filter(|_| *held >= Mode::Pw);
            }
            ClaimedState::Waiting {
                wanted,
                op,
                serial: Some(serial),
            } if queues => {
                (lock.queue, lock.op, lock.serial) = (Queue::Waiting, *op, *serial);
                lock.requested = Some(*wanted);
                lock.token = Token(0);
                let jumps_queue = claim.flags.intersects(out_of_turn(lock.queue));
                lock.marks.set(LockFlags::OUT_OF_TURN, jumps_queue);
            }
            _ => {
                self.table.counters.serial += 1;
                lock.serial = self.table.counters.serial;
            }
        }
        let first = lock.queue == Queue::Granted;
        self.table.restore_lock(place, lock, unstored, first)
    }

    /// Restores the fencing tokens of a resource and its holders. If a conversion is pending, the lock may claim a
    /// weaker mode than its token was issued for. Such a lock gets another token. If the conversion was a
    /// down-conversion, its reply is sent here, with that token.
    ///
    /// All PR or CW holders must share one token (`shared`), and weaker locks may reuse it. PR and CW locks are
    /// therefore handled first.
    fn restore_tokens(&mut self, place: ResourceKey, claims: &[ClaimRef<'_>]) {
        let mut later = Vec::new();
        let (mut top, mut shared) = (Token(0), None);
        for &(session, claim) in claims {
            let Some(held) = claim.held() else { continue };
            top = top.max(claim.token);
            let shares = matches!(held, Mode::Pr | Mode::Cw);
            let op = match claim.stands {
                ClaimedState::Granted { unanswered, .. } => unanswered,
                _ => None,
            };
            if shares && claim.is_sure() {
                shared = Some(claim.token);
            }
            if op.is_some() || !claim.is_sure() {
                let answer = op.map(|op| (op, claim.value_sequence));
                later.push((!shares, session, claim.lock, answer));
            }
        }
        later.sort_unstable();
        for (alone, session, lock, answer) in later {
            let Ok(key) = self.table.find(session, lock) else {
                continue;
            };
            let token = self.table.regrant(key, answer, shared, self.out);
            top = top.max(token);
            if !alone {
                shared = Some(token);
            }
        }
        self.table.restore_token(place, shared, top);
    }

    /// Replies to each pending unlock, and to the waiting operation that the unlock ended, if any.
    fn answer_unlocks(&mut self, place: ResourceKey, claims: &[ClaimRef<'_>]) {
        let value_sequence = self.table.resources[place].value_sequence();
        for &(session, claim) in claims {
            let ClaimedState::Unlocked { op, ends } = claim.stands else {
                continue;
            };
            for op in ends.into_iter().chain([op]) {
                let done = Done {
                    value_sequence,
                    ..Done::plain(op, claim.lock, Status::Unlocked, None)
                };
                self.out.events.push((session, Event::Done(done)));
            }
        }
    }

    /// Submits a claimed conversion or request as if it had just arrived.
    fn resubmit(
        &mut self,
        place: ResourceKey,
        op: OpId,
        key: Option<LockKey>,
        entry: ClaimRef<'_>,
    ) {
        let (session, claim) = entry;
        match (&claim.stands, key) {
            (
                ClaimedState::Converting {
                    held,
                    wanted,
                    given,
                    ..
                },
                Some(key),
            ) => {
                let conversion = Conversion {
                    op,
                    owner: claim.owner,
                    mode: *wanted,
                    flags: claim.flags,
                    value: given.clone(),
                    status: status_of(claim, *held),
                    from: None,
                };
                self.table
                    .convert_again(self.now, key, conversion, self.out);
            }
            (ClaimedState::Waiting { wanted, .. }, _) => {
                let request = Request {
                    session,
                    op,
                    lock: claim.lock,
                    owner: claim.owner,
                    mode: *wanted,
                    flags: claim.flags,
                };
                self.table
                    .request_again(self.now, place, &request, claim.uses_values, self.out);
            }
            _ => {}
        }
    }
}

/// Returns the flags for a conversion's reply. The lost master may have demoted a `CONVDEADLK` conversion to NL, so the
/// client claims only NL, and the reply must say `DEMOTED`.
fn status_of(claim: &Claim, held: Mode) -> StatusFlags {
    if claim.flags.contains(RequestFlags::CONVDEADLK) && held == Mode::Nl {
        StatusFlags::DEMOTED
    } else {
        StatusFlags::empty()
    }
}

/// Returns the waiters that keep their claimed queue position, in order. Omits waiters beyond the queue limit. Also
/// omits a conversion whose held mode blocks an earlier conversion, because the two would wait for each other unless
/// flags let conversions overtake. The caller resubmits the omitted waiters, so that the usual checks apply to them.
fn positioned_waiters<'a>(claims: &[ClaimRef<'a>], queue_length_max: usize) -> Vec<ClaimRef<'a>> {
    let mut waiting: Vec<ClaimRef<'a>> = claims
        .iter()
        .copied()
        .filter(|(_, claim)| claim.serial().is_some())
        .collect();
    waiting.sort_by_key(|&(session, claim)| {
        let serial = claim.serial().unwrap_or_default();
        let first = claim.flags.contains(RequestFlags::HEADQUE);
        let from_front = first.then_some(Reverse(serial));
        (!first, from_front, serial, session, claim.lock)
    });
    let is_out_of_turn = |(_, claim): &ClaimRef<'_>| {
        claim.held().is_some() && claim.flags.intersects(out_of_turn(Queue::Converting))
    };
    let in_turn = !waiting.iter().any(is_out_of_turn);
    let mut wanted_before: Vec<Mode> = Vec::new();
    waiting.retain(|(_, claim)| {
        let ClaimedState::Converting { held, wanted, .. } = claim.stands else {
            return true;
        };
        let deadlocks = !wanted_before.iter().all(|&before| before.compatible(held));
        if in_turn && deadlocks {
            return false;
        }
        if !wanted_before.contains(&wanted) {
            wanted_before.push(wanted);
        }
        true
    });
    waiting.truncate(queue_length_max);
    waiting
}
