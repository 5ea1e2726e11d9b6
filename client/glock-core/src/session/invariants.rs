//! The invariants of a client's session state machine. Tests check them, and so does every step with debug assertions.
//!
//! The *lock book* is the session's table of its locks. If the master of a *slot* (a shard of the resources) is lost,
//! the session reports each lock to the new master in a *claim*, with the fencing *token* of its grant.
//!
//! | name | invariant | purpose |
//! |---|---|---|
//! | `silent-when-over` | an ended session has no lock, operation or stream | no task works under a lost lock |
//! | `lease-while-live` | a live session has a lease | it ends before the cluster declares it dead |
//! | `book-indexed` | the lock book's table and its index by slot agree | claims name every lock |
//! | `ops-indexed` | the operations' table, index and counts agree | all are resent when a slot moves |
//! | `pending-known` | pending operations exist and match their lock and slot | a claim reflects what was sent |
//! | `lock-has-reason` | a lock holds a mode, or something is in progress on it | only real locks are claimed |
//! | `held-has-token` | a lock that holds a mode has a token | the new master accepts the claim |
//! | `sent-or-unsent` | an operation was sent, or is queued for sending | every operation gets a reply |
//! | `numbers-in-order` | unconfirmed messages have consecutive numbers, up to the last one sent | each is applied once |

use core::fmt;

use dlm_core::Token;

use super::state::OpCounts;
use super::streams::number_of;
use super::{SessionMachine, SessionPhase, Tag};

/// An invariant that does not hold: a bug, in this crate or in its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Violation {
    /// Its name in the table above.
    pub invariant: &'static str,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let invariant = self.invariant;
        write!(
            f,
            "the session violates its invariant `{invariant}`; this is a bug, report it"
        )
    }
}

impl core::error::Error for Violation {}

type Check<T> = fn(&SessionMachine<T>) -> bool;

/// Checks all invariants, and returns the first violation.
pub fn check<T: Tag>(session: &SessionMachine<T>) -> Result<(), Violation> {
    let checks: [(&str, Check<T>); 9] = [
        ("silent-when-over", silent_when_over),
        ("lease-while-live", lease_while_live),
        ("book-indexed", |session| session.book.is_indexed()),
        ("ops-indexed", ops_indexed),
        ("pending-known", pending_known),
        ("lock-has-reason", lock_has_reason),
        ("held-has-token", held_has_token),
        ("sent-or-unsent", sent_or_unsent),
        ("numbers-in-order", numbers_in_order),
    ];
    match checks.iter().find(|(_, holds)| !holds(session)) {
        Some(&(invariant, _)) => Err(Violation { invariant }),
        None => Ok(()),
    }
}

fn silent_when_over<T: Tag>(session: &SessionMachine<T>) -> bool {
    session.phase != SessionPhase::Over
        || (session.book.len() == 0
            && session.ops.is_empty()
            && session.bulk.is_empty()
            && session.callers.is_empty()
            && session.streams.is_empty())
}

fn lease_while_live<T: Tag>(session: &SessionMachine<T>) -> bool {
    matches!(session.phase, SessionPhase::Live | SessionPhase::Leaving) == session.lease.is_some()
}

fn ops_indexed<T: Tag>(session: &SessionMachine<T>) -> bool {
    let is_in = |(slot, op)| session.ops.get(&op).is_some_and(|entry| entry.slot == slot);
    let mut ops = session.ops.iter();
    let mut counts = OpCounts::default();
    session.ops.values().for_each(|op| counts.add(&op.kind, 1));
    session.ops.len() == session.by_slot.len()
        && counts == session.op_counts
        && ops.all(|(&op, entry)| session.by_slot.of(entry.slot).any(|listed| listed == op))
        && session.unsent.iter().copied().all(is_in)
}

fn pending_known<T: Tag>(session: &SessionMachine<T>) -> bool {
    session.book.iter().all(|(id, lock)| {
        let pending = lock.pending;
        let mut ops = [pending.main, pending.cancel, pending.unlock]
            .into_iter()
            .flatten();
        ops.all(|op| {
            let entry = session.ops.get(&op);
            entry.is_some_and(|entry| entry.kind.lock() == id && entry.slot == lock.slot)
        })
    })
}

fn lock_has_reason<T: Tag>(session: &SessionMachine<T>) -> bool {
    let mut locks = session.book.iter();
    locks.all(|(_, lock)| lock.granted.is_some() || lock.pending.any())
}

fn held_has_token<T: Tag>(session: &SessionMachine<T>) -> bool {
    let mut locks = session.book.iter();
    locks.all(|(_, lock)| lock.granted.is_none() || lock.token != Token(0))
}

fn sent_or_unsent<T: Tag>(session: &SessionMachine<T>) -> bool {
    let mut ops = session.ops.iter();
    ops.all(|(&op, entry)| entry.sent || session.unsent.contains(&(entry.slot, op)))
}

fn numbers_in_order<T: Tag>(session: &SessionMachine<T>) -> bool {
    session.streams.values().all(|stream| {
        let numbers = stream.unanswered.iter().map(number_of);
        let count = stream.unanswered.len() as u64;
        stream.number >= count && numbers.eq((stream.number - count + 1..=stream.number).map(Some))
    })
}
