//! Tests of a server's history of recent lock events: the ring buffer of all events, the last events of each resource,
//! and the start times of waits. A slot is a shard of the resources, and a watcher is a reader that follows the events.

use std::collections::BTreeMap;

use dlm_core::{OpId, Owner, Status, Token};

use super::*;
use crate::limits::{EVENTS_PER_RESOURCE_MAX, RESOURCES_REMEMBERED_MAX};

const LOCKSPACE: LockspaceId = LockspaceId(1);

fn name(number: usize) -> ResourceName {
    ResourceName::new(number.to_string().as_bytes()).expect("a name")
}

fn entry(at: u64, resource: usize) -> Entry {
    Entry::new(Tick(at), EventKind::Granted, (LOCKSPACE, name(resource)))
}

fn numbers(entries: &[Entry]) -> Vec<u64> {
    entries.iter().map(|entry| entry.sequence).collect()
}

#[test]
fn a_reader_gets_each_event_once_and_a_count_of_missed_ones() {
    let mut history = LockHistory::default();
    assert_eq!((history.next(), history.read(1, 10).next), (1, 1));
    for at in 0..10 {
        history.write(entry(at, 0));
    }
    let first = history.read(1, 4);
    assert_eq!(
        (numbers(&first.entries), first.next, first.missed),
        (vec![1, 2, 3, 4], 5, 0)
    );
    let second = history.read(first.next, 100);
    assert_eq!(
        (second.entries.len(), second.next, second.missed),
        (6, 11, 0)
    );
    assert_eq!(
        history.read(11, 100),
        Read {
            next: 11,
            ..Read::default()
        }
    );

    for at in 0..EVENTS_MAX as u64 + 5 {
        history.write(entry(at, 0));
    }
    let late = history.read(11, 3);
    assert_eq!((late.missed, late.next), (5, 19));
    assert_eq!(numbers(&late.entries), [16, 17, 18]);
}

#[test]
fn skipped_events_count_as_missed() {
    let mut history = LockHistory::default();
    history.write(entry(0, 0));
    history.skip(7);
    let read = history.read(1, 10);
    assert_eq!((read.entries.len(), read.missed, read.next), (1, 7, 9));
    history.write(entry(0, 0));
    let read = history.read(1, 10);
    assert_eq!((numbers(&read.entries), read.missed), (vec![1, 9], 7));
}

/// Compares with a slow model that forgets nothing.
#[test]
fn the_most_recently_used_resources_are_remembered() {
    let mut history = LockHistory::default();
    let mut model: BTreeMap<usize, Vec<u64>> = BTreeMap::new();
    let mut used: Vec<usize> = Vec::new();
    let mut forgotten = 0;
    let mut random = 88_172_645_463_325_252_u64;
    for at in 0..20_000 {
        random ^= random << 13;
        random ^= random >> 7;
        random ^= random << 17;
        // A third of the events go to seven busy resources, and the rest to many others.
        let of = if random.is_multiple_of(3) {
            7
        } else {
            RESOURCES_REMEMBERED_MAX * 2
        };
        let resource = (random >> 8) as usize % of;
        history.write(entry(at, resource));
        used.retain(|one| *one != resource);
        if !model.contains_key(&resource) && model.len() == RESOURCES_REMEMBERED_MAX {
            model.remove(&used.remove(0));
            forgotten += 1;
        }
        used.push(resource);
        model.entry(resource).or_default().push(at + 1);
    }
    assert_eq!(
        history.remembered(),
        Remembered {
            resources: RESOURCES_REMEMBERED_MAX,
            forgotten
        }
    );
    for resource in 0..RESOURCES_REMEMBERED_MAX * 2 {
        let found = history.of_resource(LOCKSPACE, &name(resource));
        let all = model.get(&resource).cloned().unwrap_or_default();
        let dropped = all.len().saturating_sub(EVENTS_PER_RESOURCE_MAX);
        assert_eq!(numbers(&found.entries), all[dropped..], "{resource}");
        assert_eq!(found.dropped, dropped as u64);
    }
}

#[test]
fn a_reopened_lockspace_keeps_its_resources_history() {
    let again = LockspaceId::new(LOCKSPACE.base(), 9).expect("a lockspace");
    let mut history = LockHistory::default();
    history.write(entry(0, 3));
    let later = Entry::new(Tick(5), EventKind::Waits, (again, name(3)));
    history.write(later);
    for lockspace in [LOCKSPACE, again] {
        let found = history.of_resource(lockspace, &name(3));
        assert_eq!(numbers(&found.entries), [1, 2]);
    }
}

#[test]
fn a_resources_history_includes_the_last_recovery_of_its_slot() {
    let slot = SlotId::of(LOCKSPACE, &name(3));
    let served = |epoch| service(Tick(2), (slot, Epoch(epoch)), EventKind::Recovered);
    let mut history = LockHistory::default();
    history.write(served(1));
    history.write(entry(1, 3));
    history.write(served(2));
    history.write(entry(3, 3));
    let found = history.of_resource(LOCKSPACE, &name(3));
    assert_eq!(numbers(&found.entries), [2, 3, 4]);
    assert_eq!(found.entries[1].epoch, Epoch(2));
    let never = history.of_resource(LockspaceId(77), &name(9));
    assert!(never.entries.is_empty(), "{never:?}");
}

#[test]
fn a_wait_is_forgotten_when_its_slot_leaves() {
    let slots: Vec<SlotId> = SlotId::all().take(2).collect();
    let wait = |slot| Wait {
        slot,
        since: Tick(4),
        had: None,
    };
    let of = |session| (SessionId(session), LockId(1));
    let mut history = LockHistory::default();
    history.waits(of(1), wait(slots[0]));
    history.waits(of(3), wait(slots[1]));
    history.left(slots[0]);
    assert_eq!(history.waited(of(1)), None);
    assert_eq!(history.waited(of(3)), Some(wait(slots[1])));
    assert_eq!(history.waited(of(3)), None);
}

#[test]
fn a_resources_history_keeps_every_field_of_an_event() {
    let name = name(7);
    let written = Entry {
        sequence: 1,
        session: SessionId(2),
        lock: LockId(3),
        op: Some(OpId(4)),
        owner: Owner(5),
        had: Some(Mode::Pr),
        mode: Some(Mode::Ex),
        token: Token(6),
        waited_us: Some(7),
        held_us: Some(8),
        status: Some(Status::Granted),
        by: Some(SessionId(9)),
        ended: true,
        slot: SlotId::of(LOCKSPACE, &name),
        epoch: Epoch(10),
        ..entry(11, 7)
    };
    let mut history = LockHistory::default();
    history.write(written.clone());
    assert_eq!(history.of_resource(LOCKSPACE, &name).entries, [written]);
}

#[test]
fn the_ring_is_cut_back_to_the_latest_events_unless_it_has_a_watcher() {
    let mut history = LockHistory::default();
    let step = |history: &mut LockHistory| {
        history.write(entry(0, 0));
        history.drop_unwatched();
        numbers(&history.read(1, EVENTS_MAX).entries)
    };
    for written in 1..=1_000 {
        let kept = step(&mut history);
        let shown: Vec<u64> = (1..=written).rev().take(EVENTS_SHOWN_MAX).collect();
        assert!(kept.iter().rev().take(EVENTS_SHOWN_MAX).eq(&shown));
        assert!(kept.len() <= UNWATCHED_MAX);
    }
    let watching = history.watch();
    for _ in 0..1_000 {
        step(&mut history);
    }
    assert_eq!(history.read(1_001, EVENTS_MAX).missed, 0);
    drop(watching);
    assert_eq!(step(&mut history).len(), EVENTS_SHOWN_MAX);
}
