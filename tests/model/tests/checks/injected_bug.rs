//! Tests that the model checker can find bugs in the locking of direct I/O. Each test injects a bug into a scenario (a
//! *world*). The checker must then report a deadlock, or a page that is pinned or cached without its lock.

use fs_core::direct_io::{Access, Direction, Policy};
use glockwork_model::properties::{NO_DEADLOCK, NO_STALE_PAGE, PINS_UNDER_LOCKS};
use glockwork_model::setup::{InjectedBug, Setup, Work};
use glockwork_model::world::World;

use crate::{assert_clean, findings, named};

/// Asserts that the world is clean without the injected bug, and violates the properties in `broken` with it.
#[track_caller]
fn assert_found(mut setup: Setup, injected_bug: InjectedBug, broken: &[&str]) {
    assert_clean(&World::new(setup.clone()));
    setup.injected_bug = Some(injected_bug);
    let (_, findings) = findings(setup);
    for name in broken {
        assert!(
            findings.broken(name).is_some(),
            "{injected_bug:?}: {:?}",
            findings.broken
        );
    }
}

fn two_nodes() -> Setup {
    Setup::new(Policy::Ordered, 2, 3)
}

/// Node 0 has a page of file 2 pinned and waits for file 0, which node 1 holds. Node 1 waits for file 2, whose
/// revocation waits for the pin.
#[test]
fn keeping_pins_while_locks_are_dropped_deadlocks() {
    let setup =
        two_nodes()
            .direct(0, Direction::Read, 1, &[2, 0])
            .direct(1, Direction::Read, 0, &[2]);
    assert_found(
        setup,
        InjectedBug::PinsKept,
        &[NO_DEADLOCK, PINS_UNDER_LOCKS],
    );
}

/// Finds the same deadlock with a cached page that was pinned without holding its lock.
#[test]
fn pinning_a_cached_page_without_its_lock_deadlocks() {
    let mut setup =
        two_nodes()
            .direct(0, Direction::Read, 0, &[2, 1])
            .direct(1, Direction::Read, 1, &[2]);
    setup.cached = vec![(0, 2, Access::Write)];
    assert_found(
        setup,
        InjectedBug::PinsUnheld,
        &[NO_DEADLOCK, PINS_UNDER_LOCKS],
    );
}

/// Finds the deadlock of I/Os that read a page and then convert its lock to write it: two wait for each other's shared
/// lock, or one for its own.
#[test]
fn converting_a_held_lock_deadlocks() {
    let setup = named("weak", Policy::Ordered, 2);
    assert_found(setup, InjectedBug::Converts, &[NO_DEADLOCK]);
}

/// Finds this deadlock: each node must flush before it releases a lock, and the flush waits for a transaction that
/// waits for the other node's lock.
#[test]
fn waiting_for_a_lock_in_a_transaction_deadlocks() {
    let setup = named("appends", Policy::Ordered, 2);
    assert_found(setup, InjectedBug::TransactionWaits, &[NO_DEADLOCK]);
}

/// Shows that the checker examines cached pages.
#[test]
fn a_page_that_outlives_its_lock_is_found() {
    let (lock, access) = (0, Access::Write);
    let store = Work::Touch { lock, access };
    let setup = two_nodes().with(0, store.clone()).with(1, store);
    assert_found(setup, InjectedBug::PagesKept, &[NO_STALE_PAGE]);
}
