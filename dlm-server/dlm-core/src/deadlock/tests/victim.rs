//! Tests of choosing a deadlock's victim and ending its wait.

use super::*;
use crate::deadlock::{Victim, victim};
use crate::tests::{request, step};
use crate::{Output, Status};

/// Builds a table in which each session holds the resource with its number and waits for the next session's. The
/// waiting requests have these flags, one for each session. Session 1 starts to wait first.
fn ring(flags: &[RequestFlags]) -> LockTable {
    let count = flags.len() as u64;
    let (mut table, none) = (table_of(count), RequestFlags::empty());
    for number in 1..=count {
        request_ex(&mut table, number, number, number, none);
    }
    for (number, &flags) in (1..).zip(flags) {
        let next = number % count + 1;
        request_ex(&mut table, 100 + number, number, next, flags);
    }
    table
}

/// Requests EX on the resource `on`, which is also the lock's id.
fn request_ex(table: &mut LockTable, now: u64, session: u64, on: u64, flags: RequestFlags) {
    let input = request(session, on, &on.to_string(), Mode::Ex, flags);
    step(table, now, input);
}

fn end_wait(victim: Victim) -> Input {
    Input::EndWait {
        session: victim.session,
        lock: victim.lock,
        serial: victim.serial,
    }
}

/// Returns the victim of each cycle in the table.
fn victims(table: &LockTable) -> Vec<Option<Victim>> {
    let view = table.view(None);
    let graph = build(&view, &[]);
    let cycles = graph.cycles.iter();
    cycles.map(|cycle| victim(&view, &graph, cycle)).collect()
}

#[test]
fn the_youngest_waiter_is_the_victim_and_ending_its_wait_breaks_the_cycle() {
    let mut table = ring(&[RequestFlags::empty(); 3]);
    let [Some(victim)] = victims(&table)[..] else {
        panic!("{:?}", victims(&table));
    };
    assert_eq!((victim.session, victim.lock), (SessionId(3), LockId(1)));
    let out = step(&mut table, 200, end_wait(victim));
    let [Output::Done { status, mode, .. }] = out[..] else {
        panic!("{out:?}");
    };
    assert_eq!((status, mode), (Status::Deadlock, None));
    assert_eq!(victims(&table), []);

    let out = step(&mut table, 201, end_wait(victim));
    assert_eq!(out, [], "that wait is over");
}

#[test]
fn a_stale_victim_does_not_end_a_later_wait() {
    let mut table = ring(&[RequestFlags::empty(); 2]);
    let [Some(old)] = victims(&table)[..] else {
        panic!("{:?}", victims(&table));
    };
    let (session, op, lock) = (old.session, OpId(500), old.lock);
    step(&mut table, 200, Input::Cancel { session, op, lock });
    request_ex(&mut table, 201, 2, 1, RequestFlags::empty());
    assert_eq!(step(&mut table, 202, end_wait(old)), []);
    assert_eq!(victims(&table).len(), 1, "the deadlock remains");
}

#[test]
fn a_nodlckwt_waiter_is_never_the_victim() {
    let none = RequestFlags::empty();
    let table = ring(&[none, none, RequestFlags::NODLCKWT]);
    let victim = victims(&table)[0].expect("a victim");
    assert_eq!((victim.session, victim.lock), (SessionId(2), LockId(3)));
    let table = ring(&[RequestFlags::NODLCKWT; 2]);
    assert_eq!(victims(&table), [None]);
}

#[test]
fn a_deadlock_within_one_node_has_no_victim() {
    let glocks = vec![
        glock("a", vec![holder(1, 1, Mode::Ex), waiter(2, 2, Mode::Ex)]),
        glock("b", vec![holder(3, 2, Mode::Ex), waiter(4, 1, Mode::Ex)]),
    ];
    let resources = ["a", "b"].map(|text| resource(text, vec![held(1, 0, Mode::Ex)]));
    let graph = build(&resources, &[node(1, glocks)]);
    assert_eq!(graph.cycles.len(), 1);
    assert_eq!(victim(&resources, &graph, &graph.cycles[0]), None);
}
