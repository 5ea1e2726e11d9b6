//! The invariants of a lock table, which hold before and after each input is handled (each *step*).
//!
//! A lock is *out of order* if its flags exempt it from FIFO order. A resource is *closed*, and defers grants, while a
//! dead session may have unknown locks on it. Tokens are fencing tokens.
//!
//! | name | statement | who relies on it |
//! |---|---|---|
//! | compatible-grants | the modes held by any two locks of a resource are compatible | all clients |
//! | no-lost-waiter | the next lock in line is not grantable, unless (a) it has `HEADQUE`, (b) it has an alternative mode and was demoted or may be deadlocked, (c) it is an orphan adopted while converting, or (d) the resource is closed | clients, which ask once and wait |
//! | blockers-called | a granted lock that blocks a queued one got a callback since its grant, unless it was granted with `NOORDER` or the queue has a conversion that may deadlock | glocks, which release only on request |
//! | no-conversion-deadlock | no conversion is blocked by a later one, unless one is out of order or chose to wait | clients, which would wait forever |
//! | value-in-shape | a value has its lockspace's length; a value is kept for a lock only while it converts | code that copies it into a buffer |
//! | queues-in-order | locks queue in arrival order, with `HEADQUE` first; out-of-order locks are exempt | fairness |
//! | queues-in-shape | a lock is in `lock.queue` exactly once, with modes that fit it | all code of `resource/` |
//! | tokens-grow | no lock has a token above its resource's, no resource above the table's; locks held in PR, or in CW, share one | storage that checks tokens |
//! | counts-agree | every stored count is correct; no resource is empty | the grant rule, which reads only counts |
//! | index-complete | the index has exactly the existing locks and resources | every operation's lookup |
//! | session-owns-its-locks | each lock is in its session's list, and each entry is such a lock | the end of a session, which must leave nothing |
//! | within-limits | no count is above its limit | the server's memory |
//!
//! The first invariant comes from the mode matrix ([`Mode::compatible`](crate::Mode::compatible)). The invariants on
//! tokens, counts, sessions and limits are Glockwork's own. The rest come from fs/dlm's recorded behaviour.
//!
//! Two further properties concern sequences of operations, and the model test (`tests/against_model`) checks them.
//! First, a grant's token is larger than the tokens of all earlier conflicting grants. Second, after a writer is lost
//! or invalidates a value, the value is invalid until the next store.
//!
//! Every step runs the constant-time checks on the resource that it touched: compatible-grants, no-lost-waiter, and
//! that the resource's token is not above the table's. Debug builds check that resource fully, and tests check the
//! whole table.

mod resource;
#[cfg(test)]
mod tests;

use alloc::format;

pub use crate::violation::Violation;
pub(crate) use resource::{check_always, check_resource};

use crate::deadlock::Queue;
use crate::table::LockTable;
use crate::violation::{Checked, violated};
use resource::broken;

/// Checks all invariants and returns the first violation. Scans all locks, and compares each with the six modes.
pub fn check(table: &LockTable) -> Checked {
    for (place, _) in table.resources.iter() {
        check_resource(table, place)?;
    }
    table_counts_agree(table)?;
    session_owns_its_locks(table)?;
    values_are_kept_for_conversions(table)?;
    within_limits(table)
}

fn table_counts_agree(table: &LockTable) -> Checked {
    let (mut locks, mut waiting) = (0, 0);
    for (place, resource) in table.resources.iter() {
        if resource.is_empty() {
            let detail = "it has no lock and should be gone";
            return broken("counts-agree", resource, detail);
        }
        let name = resource.name.to_name();
        let found = table
            .index
            .resource(&table.resources, resource.lockspace, &name);
        if found != Some(place) {
            return broken("index-complete", resource, "it is not found under its name");
        }
        locks += table.keys_of(place).count();
        waiting += resource.queue_length();
    }
    let (counted, kept) = (
        (locks, waiting),
        (table.locks.len(), table.counters.waiting),
    );
    if counted != kept {
        let detail = format!("locks, waiting: counted {counted:?}, kept {kept:?}");
        return violated("counts-agree", detail);
    }
    let (there, found) = ((locks, table.resources.len()), table.index.len());
    if there != found {
        let detail = format!("locks, resources: {there:?}, and {found:?} in the index");
        return violated("index-complete", detail);
    }
    Ok(())
}

fn session_owns_its_locks(table: &LockTable) -> Checked {
    let property = "session-owns-its-locks";
    let mut owned = 0;
    for (&session, entry) in &table.sessions {
        // One extra element is enough to detect a cycle in the list.
        let keys = table.locks_of(entry).take(entry.locks + 1);
        let mut counted = 0;
        for key in keys {
            let lock = &table.locks[key];
            let found = table.index.lock(&table.locks, (session, lock.id));
            if lock.session != session {
                let detail = format!("{session:?} has {lock:?}");
                return violated(property, detail);
            }
            if found != Some(key) {
                let detail = format!("{session:?} has {lock:?}, and finds {found:?}");
                return violated("index-complete", detail);
            }
            counted += 1;
        }
        if counted != entry.locks {
            let detail = format!("{session:?} has {} locks, and not {counted}", entry.locks);
            return violated(property, detail);
        }
        owned += counted;
    }
    if owned == table.locks.len() {
        return Ok(());
    }
    let detail = format!("{} locks, of which sessions own {owned}", table.locks.len());
    violated(property, detail)
}

fn values_are_kept_for_conversions(table: &LockTable) -> Checked {
    let converts = |key| {
        table
            .locks
            .get(key)
            .is_some_and(|lock| lock.queue == Queue::Converting)
    };
    match table.unstored.keys().find(|&&key| !converts(key)) {
        None => Ok(()),
        Some(key) => {
            let detail = format!("a value is kept for {key:?}, which does not convert");
            violated("value-in-shape", detail)
        }
    }
}

fn within_limits(table: &LockTable) -> Checked {
    let limits = &table.limits;
    let longest = table
        .resources
        .iter()
        .map(|(_, resource)| resource.queue_length())
        .max();
    let largest = table.sessions.values().map(|session| session.locks).max();
    let counts = [
        ("resources", table.resources.len(), limits.resources_max),
        (
            "locks of a queue",
            longest.unwrap_or(0),
            limits.queue_length_max,
        ),
        (
            "locks of a session",
            largest.unwrap_or(0),
            limits.locks_per_session_max,
        ),
    ];
    match counts.iter().find(|(_, count, max)| count > max) {
        None => Ok(()),
        Some((what, count, max)) => {
            let detail = format!("{count} {what}, of at most {max}");
            violated("within-limits", detail)
        }
    }
}
