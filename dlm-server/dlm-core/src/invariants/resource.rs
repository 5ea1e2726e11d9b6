//! Checks the lock table's invariants for one resource: its queues, counts, value block and fencing tokens. Each check
//! is named after its invariant, and `invariants.rs` states them all. The mark `OUT_OF_TURN` means that a lock's flags
//! exempt it from FIFO order. The field `told` is the mode of a lock's last blocking callback, or NL if it had none.

use alloc::format;
use alloc::vec::Vec;
use core::fmt;

use crate::deadlock::Queue;
use crate::flags::{RequestFlags, StatusFlags};
use crate::mode::Mode;
use crate::resource::Resource;
use crate::resource::lock::{Lock, LockFlags, LockKey, ResourceKey};
use crate::resource::queue::{ModeCounts, Queues};
use crate::table::LockTable;
use crate::violation::{Checked, violated};

/// Runs the constant-time checks, which follow every step even in release builds.
pub(crate) fn check_always(table: &LockTable, place: ResourceKey) -> Checked {
    let resource = &table.resources[place];
    compatible_counts(resource)?;
    no_lost_waiter(table, resource)?;
    token_within_tables(table, resource)
}

/// Checks one resource fully. It may be empty in the middle of a step (the handling of one input).
pub(crate) fn check_resource(table: &LockTable, place: ResourceKey) -> Checked {
    let resource = &table.resources[place];
    queues_in_shape(table, place)?;
    queues_in_order(table, resource)?;
    resource_counts_agree(table, place)?;
    compatible_grants(table, place)?;
    no_lost_waiter(table, resource)?;
    blockers_called(table, resource)?;
    no_conversion_deadlock(table, resource)?;
    value_in_shape(table, resource)?;
    tokens_grow(table, place)
}

pub(super) fn broken(
    property: &'static str,
    resource: &Resource,
    detail: impl fmt::Display,
) -> Checked {
    let (lockspace, name) = (resource.lockspace, resource.name.to_name());
    let detail = format!("lockspace {}, {name}: {detail}", lockspace.0);
    violated(property, detail)
}

/// Checks the same invariant as [`compatible_grants`], using only the counts.
fn compatible_counts(resource: &Resource) -> Checked {
    let excluded = |&mode: &Mode| resource.held.of(mode) > 0 && !resource.admits(mode, Some(mode));
    match Mode::ALL.into_iter().find(excluded) {
        None => Ok(()),
        Some(mode) => {
            let detail = format!("{mode} in {:?}", resource.held);
            broken("compatible-grants", resource, detail)
        }
    }
}

fn compatible_grants(table: &LockTable, place: ResourceKey) -> Checked {
    let resource = &table.resources[place];
    for lock in locks_of(table, place) {
        let Some(mode) = lock.granted else { continue };
        if !resource.admits(mode, Some(mode)) {
            let Lock { session, id, .. } = lock;
            let detail = format!("{mode} of {session:?} {id:?} beside {:?}", resource.held);
            return broken("compatible-grants", resource, detail);
        }
    }
    Ok(())
}

/// Checks that the first queued lock cannot be granted. A closed resource defers grants, so it is exempt.
fn no_lost_waiter(table: &LockTable, resource: &Resource) -> Checked {
    if resource.closed() {
        return Ok(());
    }
    let first = resource.converting().list.head();
    let Some(key) = first.or_else(|| resource.waiting().list.head()) else {
        return Ok(());
    };
    let lock = &table.locks[key];
    // In three cases, a lock may be grantable and still wait for the next change on the resource:
    //
    // 1. It reached the head of the queue through `HEADQUE`.
    // 2. It was adopted while queued, and so has new flags.
    // 3. It could get its alternative mode, and it was demoted or is deadlocked with a later conversion that chose to
    //    wait.
    let came_first = lock.flags.contains(RequestFlags::HEADQUE);
    let came_first = came_first || lock.marks.contains(LockFlags::ADOPTED);
    let demoted = lock.status.contains(StatusFlags::DEMOTED);
    let withheld = demoted || resource.converting().out_of_turn > 0;
    let offer = resource.offer_queued(lock, true);
    if came_first || offer.is_none_or(|offer| withheld && offer.alternative) {
        return Ok(());
    }
    let Lock { session, id, .. } = lock;
    let detail = format!("nothing is in the way of {session:?} {id:?}");
    broken("no-lost-waiter", resource, detail)
}

fn blockers_called(table: &LockTable, resource: &Resource) -> Checked {
    let (converting, waiting) = (resource.converting(), resource.waiting());
    let may_deadlock = |key| {
        let Lock { flags, marks, .. } = &table.locks[key];
        let out_of_turn = marks.intersects(LockFlags::OUT_OF_TURN | LockFlags::ADOPTED);
        flags.contains(RequestFlags::CONVDEADLK) || out_of_turn
    };
    if converting.list.iter(&table.locks).any(may_deadlock) {
        return Ok(());
    }
    for key in resource.granted.iter(&table.locks) {
        let lock = &table.locks[key];
        let Some(mode) = lock.granted else { continue };
        let in_the_way = !converting.wanted.admit(mode) || !waiting.wanted.admit(mode);
        let passed = lock.marks.contains(LockFlags::PASSED);
        if in_the_way && !passed && lock.told == Mode::Nl {
            let detail = format!("{:?} {:?} got no callback", lock.session, lock.id);
            return broken("blockers-called", resource, detail);
        }
    }
    Ok(())
}

fn no_conversion_deadlock(table: &LockTable, resource: &Resource) -> Checked {
    if resource.converting().out_of_turn > 0 {
        return Ok(());
    }
    let mut before = ModeCounts::default();
    for key in resource.converting().list.iter(&table.locks) {
        let lock = &table.locks[key];
        let (Some(held), Some(wanted)) = (lock.granted, lock.requested) else {
            continue;
        };
        if !before.admit(held) {
            let Lock { session, id, .. } = lock;
            let detail = format!("{session:?} {id:?} converts behind one that it blocks");
            return broken("no-conversion-deadlock", resource, detail);
        }
        before.add(wanted);
    }
    Ok(())
}

fn value_in_shape(table: &LockTable, resource: &Resource) -> Checked {
    let options = table.lockspaces.get(&resource.lockspace);
    let length = options.copied().unwrap_or_default().value_length.bytes();
    match resource.value() {
        Some(stored) if stored.value.as_bytes().len() != length => {
            let detail = format!("{:?} has not {length} bytes", stored.value);
            broken("value-in-shape", resource, detail)
        }
        _ => Ok(()),
    }
}

fn queues_in_shape(table: &LockTable, place: ResourceKey) -> Checked {
    let resource = &table.resources[place];
    for queue in [Queue::Granted, Queue::Converting, Queue::Waiting] {
        let list = resource.list(queue);
        // One extra element is enough to detect a cycle in the list.
        let keys: Vec<LockKey> = list.iter(&table.locks).take(list.len() + 1).collect();
        if keys.len() != list.len() {
            let detail = format!("{queue:?} has a wrong length");
            return broken("queues-in-shape", resource, detail);
        }
        for key in keys {
            let lock = &table.locks[key];
            let modes = (lock.granted.is_some(), lock.requested.is_some());
            let expected = match queue {
                Queue::Granted => (true, false),
                Queue::Converting => (true, true),
                Queue::Waiting => (false, true),
            };
            if lock.queue != queue || lock.resource != place || modes != expected {
                let detail = format!("in {queue:?}: {lock:?}");
                return broken("queues-in-shape", resource, detail);
            }
        }
    }
    Ok(())
}

/// Checks that the ordinary locks of each queue are in arrival order, and behind those with `HEADQUE`.
fn queues_in_order(table: &LockTable, resource: &Resource) -> Checked {
    let property = "queues-in-order";
    for queue in [Queue::Converting, Queue::Waiting] {
        let mut before = 0;
        for key in resource.list(queue).iter(&table.locks) {
            let lock = &table.locks[key];
            let headed = lock.flags.contains(RequestFlags::HEADQUE);
            if headed && queue == Queue::Waiting && before > 0 {
                let detail = format!("behind a lock without HEADQUE: {lock:?}");
                return broken(property, resource, detail);
            }
            if headed || lock.marks.contains(LockFlags::OUT_OF_TURN) {
                continue;
            }
            if lock.serial <= before {
                let detail = format!("behind a later lock: {lock:?}");
                return broken(property, resource, detail);
            }
            before = lock.serial;
        }
    }
    Ok(())
}

fn token_within_tables(table: &LockTable, resource: &Resource) -> Checked {
    if resource.token.0 > table.counters.token {
        return broken("tokens-grow", resource, "its token is above the table's");
    }
    Ok(())
}

fn tokens_grow(table: &LockTable, place: ResourceKey) -> Checked {
    let resource = &table.resources[place];
    token_within_tables(table, resource)?;
    // All PR holders share one token, as do all CW holders. The two modes are never held together.
    let mut shared = None;
    for lock in locks_of(table, place) {
        if lock.granted.is_some() != (lock.token.0 > 0) || lock.token > resource.token {
            let detail = format!("{:?} for {lock:?}", resource.token);
            return broken("tokens-grow", resource, detail);
        }
        let shares = matches!(lock.granted, Some(Mode::Pr | Mode::Cw));
        if shares && *shared.get_or_insert(lock.token) != lock.token {
            let detail = format!("the token is not shared: {lock:?}");
            return broken("tokens-grow", resource, detail);
        }
    }
    Ok(())
}

fn resource_counts_agree(table: &LockTable, place: ResourceKey) -> Checked {
    let resource = &table.resources[place];
    let mut counted = [ModeCounts::default(); 3];
    let mut out_of_turn = [0, 0];
    let [held, converting_to, waiting_for] = &mut counted;
    for lock in locks_of(table, place) {
        if let Some(mode) = lock.granted {
            held.add(mode);
        }
        match (lock.queue, lock.requested) {
            (Queue::Converting, Some(mode)) => {
                converting_to.add(mode);
                out_of_turn[0] += u32::from(lock.marks.contains(LockFlags::OUT_OF_TURN));
            }
            (Queue::Waiting, Some(mode)) => {
                waiting_for.add(mode);
                out_of_turn[1] += u32::from(lock.marks.contains(LockFlags::OUT_OF_TURN));
            }
            _ => {}
        }
    }
    let (converting, waiting) = (resource.converting(), resource.waiting());
    let kept = [resource.held_counts(), converting.wanted, waiting.wanted];
    let kept_out_of_turn = [converting.out_of_turn, waiting.out_of_turn];
    let boxed_in_vain = resource.queues.as_deref().is_some_and(Queues::is_empty);
    if kept == counted && out_of_turn == kept_out_of_turn && !boxed_in_vain {
        return Ok(());
    }
    let counted = (counted, out_of_turn);
    let detail = format!("counted {counted:?}, kept {kept:?} {kept_out_of_turn:?}");
    broken("counts-agree", resource, detail)
}

fn locks_of(table: &LockTable, place: ResourceKey) -> impl Iterator<Item = &Lock> {
    table.keys_of(place).map(|key| &table.locks[key])
}
