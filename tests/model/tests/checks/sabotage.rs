//! Deliberate bugs that the model checker must find.

use fs_core::direct_io::{Access, Direction, Policy};
use glockwork_model::properties::{ENDS, PAGES, PINS};
use glockwork_model::sabotage::Sabotage;
use glockwork_model::setup::{Setup, Work};
use glockwork_model::world::World;

use crate::{assert_clean, findings, named};

/// Asserts that the world is clean without the sabotage, and violates the properties in `broken` with it.
#[track_caller]
fn assert_found(mut setup: Setup, sabotage: Sabotage, broken: &[&str]) {
    assert_clean(&World::new(setup.clone()));
    setup.sabotage = Some(sabotage);
    let (_, findings) = findings(setup);
    for name in broken {
        assert!(
            findings.broken(name).is_some(),
            "{sabotage}: {:?}",
            findings.broken
        );
    }
}

fn two_nodes() -> Setup {
    Setup::new(Policy::Ordered, 2, 3)
}

/// A has file 3 pinned and waits for file 1, which B holds; B waits for file 3, whose revocation waits for the
/// pin.
#[test]
fn pins_that_are_kept_while_locks_are_dropped() {
    let setup =
        two_nodes()
            .direct(0, Direction::Read, 1, &[2, 0])
            .direct(1, Direction::Read, 0, &[2]);
    assert_found(setup, Sabotage::PinsKept, &[ENDS, PINS]);
}

/// Finds the same deadlock with a resident page that was pinned without a hold.
#[test]
fn resident_pages_that_are_pinned_without_a_hold() {
    let mut setup =
        two_nodes()
            .direct(0, Direction::Read, 0, &[2, 1])
            .direct(1, Direction::Read, 1, &[2]);
    setup.cached = vec![(0, 2, Access::Write)];
    assert_found(setup, Sabotage::PinsUnheld, &[ENDS, PINS]);
}

/// Finds the deadlock of lock sets that read a page and then want to write it: two wait for each other's hold, or one
/// for its own.
#[test]
fn a_conversion_inside_a_lock_set() {
    let setup = named("weak", Policy::Ordered, 2);
    assert_found(setup, Sabotage::Converts, &[ENDS]);
}

/// Finds this deadlock: each node must flush before it releases a lock, and the flush waits for a transaction that
/// waits for the other node's lock.
#[test]
fn a_lock_that_is_waited_for_in_a_transaction() {
    let setup = named("appends", Policy::Ordered, 2);
    assert_found(setup, Sabotage::TransactionWaits, &[ENDS]);
}

/// Shows that the checker examines cached pages.
#[test]
fn a_page_that_outlives_its_lock() {
    let (lock, access) = (0, Access::Write);
    let store = Work::Touch { lock, access };
    let setup = two_nodes().with(0, store.clone()).with(1, store);
    assert_found(setup, Sabotage::PagesKept, &[PAGES]);
}
