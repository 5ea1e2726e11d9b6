//! Tests of the lock table's invariant checks. Each corrupts a valid table and expects the matching violation.

use super::*;
use crate::deadlock::Queue;
use crate::flags::RequestFlags;
use crate::ids::{LockId, LockspaceId, OpId, Owner, SessionId, Token};
use crate::limits::Limits;
use crate::message::Input;
use crate::mode::Mode;
use crate::resource::Resource;
use crate::resource::lock::Lock;
use crate::resource::queue::Stored;
use crate::table::LockTable;
use crate::tests::{LOCKSPACE, name, request, step, table_of};
use crate::value::ValueBlock;

const SESSION: SessionId = SessionId(1);

/// Returns a table with locks 1, 2, … on one resource, requested in these modes.
fn table(modes: &[Mode]) -> LockTable {
    let mut table = table_of(1);
    for (number, &mode) in (1..).zip(modes) {
        add_lock(&mut table, number, mode);
    }
    assert_eq!(check(&table), Ok(()));
    table
}

fn add_lock(table: &mut LockTable, number: u64, mode: Mode) {
    let input = request(1, number, "r", mode, RequestFlags::empty());
    step(table, number, input);
}

/// Works like `table`, then starts a conversion of lock 1 to `mode`.
fn table_converting(modes: &[Mode], mode: Mode) -> LockTable {
    let mut table = table(modes);
    let convert = Input::Convert {
        session: SESSION,
        op: OpId(100),
        lock: LockId(1),
        mode,
        flags: RequestFlags::empty(),
        owner: Owner(0),
        value: None,
    };
    step(&mut table, 100, convert);
    assert_eq!(check(&table), Ok(()));
    table
}

fn lock(table: &mut LockTable, number: u64) -> &mut Lock {
    let key = table.find(SESSION, LockId(number)).expect("a lock");
    &mut table.locks[key]
}

fn resource(table: &mut LockTable) -> &mut Resource {
    let place = table.resources.iter().next().expect("a resource").0;
    &mut table.resources[place]
}

fn assert_broken(table: &LockTable, property: &str) {
    let violation = check(table).expect_err(property);
    assert_eq!(violation.property, property, "{violation}");
}

#[test]
fn conflicting_grants_are_detected() {
    let mut table = table(&[Mode::Pr, Mode::Pr]);
    lock(&mut table, 2).granted = Some(Mode::Ex);
    let held = &mut resource(&mut table).held;
    held.remove(Mode::Pr);
    held.add(Mode::Ex);
    assert_broken(&table, "compatible-grants");
}

#[test]
fn a_grantable_waiter_is_detected() {
    let mut table = table(&[Mode::Ex, Mode::Pr]);
    lock(&mut table, 1).granted = Some(Mode::Pr);
    let held = &mut resource(&mut table).held;
    held.remove(Mode::Ex);
    held.add(Mode::Pr);
    assert_broken(&table, "no-lost-waiter");
}

#[test]
fn a_missing_blocking_callback_is_detected() {
    let mut table = table(&[Mode::Ex, Mode::Pr]);
    lock(&mut table, 1).told = Mode::Nl;
    assert_broken(&table, "blockers-called");
}

#[test]
fn a_conversion_deadlock_is_detected() {
    let mut table = table_converting(&[Mode::Pr, Mode::Pr], Mode::Ex);
    let key = table.find(SESSION, LockId(2)).expect("a lock");
    let LockTable {
        resources,
        locks,
        counters,
        ..
    } = &mut table;
    let place = locks[key].resource;
    resources[place].granted.remove(locks, key);
    let queues = resources[place].queues.as_mut().expect("lock 1 converts");
    queues.converting.list.push_back(locks, key);
    queues.converting.wanted.add(Mode::Ex);
    locks[key].queue = Queue::Converting;
    locks[key].requested = Some(Mode::Ex);
    counters.waiting += 1;
    counters.serial += 1;
    locks[key].serial = counters.serial;
    assert_broken(&table, "no-conversion-deadlock");
}

#[test]
fn a_malformed_queue_is_detected() {
    let mut table1 = table(&[Mode::Ex, Mode::Pr]);
    lock(&mut table1, 2).granted = Some(Mode::Nl);
    assert_broken(&table1, "queues-in-shape");

    let mut table2 = table(&[Mode::Pr, Mode::Pr]);
    lock(&mut table2, 1).next = table2.find(SESSION, LockId(2)).ok();
    assert_broken(&table2, "queues-in-shape");
}

#[test]
fn a_wrong_token_is_detected() {
    let mut table1 = table(&[Mode::Pr, Mode::Pr]);
    lock(&mut table1, 1).token = Token(9);
    assert_broken(&table1, "tokens-grow");

    let mut table2 = table(&[Mode::Pr]);
    table2.counters.token = 0;
    assert_broken(&table2, "tokens-grow");

    let mut table3 = table(&[Mode::Cw, Mode::Cw]);
    resource(&mut table3).token = Token(2);
    table3.counters.token = 2;
    lock(&mut table3, 2).token = Token(2);
    assert_broken(&table3, "tokens-grow");
}

#[test]
fn wrong_counts_are_detected() {
    let mut table1 = table(&[Mode::Pr]);
    resource(&mut table1).held.add(Mode::Nl);
    assert_broken(&table1, "counts-agree");

    let mut table2 = table(&[Mode::Ex, Mode::Ex]);
    table2.counters.waiting = 0;
    assert_broken(&table2, "counts-agree");

    let mut table3 = table(&[Mode::Ex]);
    let name = name("s");
    let place = table3.resources.insert(Resource::new(LOCKSPACE, &name));
    table3.index.insert_resource(&table3.resources, place, 0);
    assert_broken(&table3, "counts-agree");
}

#[test]
fn a_lock_without_its_session_is_detected() {
    let mut table1 = table(&[Mode::Pr]);
    table1.sessions.clear();
    assert_broken(&table1, "session-owns-its-locks");

    let mut table2 = table(&[Mode::Pr]);
    lock(&mut table2, 1).session = SessionId(2);
    assert_broken(&table2, "session-owns-its-locks");
}

#[test]
fn an_incomplete_index_is_detected() {
    let mut table1 = table(&[Mode::Pr]);
    table1.index.clear_locks();
    assert_broken(&table1, "index-complete");

    let mut table2 = table(&[Mode::Pr]);
    lock(&mut table2, 1).id = LockId(2);
    assert_broken(&table2, "index-complete");

    let mut table3 = table(&[Mode::Pr]);
    resource(&mut table3).lockspace = LockspaceId(8);
    assert_broken(&table3, "index-complete");
}

#[test]
fn a_queue_out_of_order_is_detected() {
    let mut table1 = table(&[Mode::Ex, Mode::Pr, Mode::Pr]);
    let (first, second) = (lock(&mut table1, 2).serial, lock(&mut table1, 3).serial);
    lock(&mut table1, 2).serial = second;
    lock(&mut table1, 3).serial = first;
    assert_broken(&table1, "queues-in-order");

    let mut table2 = table(&[Mode::Ex, Mode::Pr, Mode::Pr]);
    lock(&mut table2, 3).flags = RequestFlags::HEADQUE;
    assert_broken(&table2, "queues-in-order");
}

#[test]
#[should_panic(expected = "compatible-grants does not hold")]
fn a_step_panics_on_a_broken_invariant() {
    let mut table = table(&[Mode::Pr, Mode::Pr]);
    let held = &mut resource(&mut table).held;
    held.remove(Mode::Pr);
    held.add(Mode::Ex);
    add_lock(&mut table, 100, Mode::Nl);
}

#[test]
fn a_malformed_or_stray_value_is_detected() {
    let value = ValueBlock::new(b"short").expect("a value");
    let mut table1 = table(&[Mode::Pr]);
    resource(&mut table1).set_value(Stored {
        sequence: 1,
        value: value.clone(),
    });
    assert_broken(&table1, "value-in-shape");

    let mut table2 = table(&[Mode::Pr]);
    let key = table2.find(SESSION, LockId(1)).expect("a lock");
    table2.unstored.insert(key, value);
    assert_broken(&table2, "value-in-shape");
}

#[test]
fn an_exceeded_limit_is_detected() {
    let breaks: [fn(&mut Limits); 3] = [
        |limits| limits.resources_max = 0,
        |limits| limits.queue_length_max = 0,
        |limits| limits.locks_per_session_max = 1,
    ];
    for set in breaks {
        let mut table = table(&[Mode::Ex, Mode::Ex]);
        set(&mut table.limits);
        assert_broken(&table, "within-limits");
    }
}
