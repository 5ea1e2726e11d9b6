//! Tests in the simulator that heavy work, which costs simulated time, makes no session or server lose its lease. One
//! session (the *hoarder*) takes very many locks and ends, and a server may fail, while all keep listing their locks.

use glockwork_testing::effort::pick;

use super::{all, seeds};
use crate::cluster::{Course, CoveragePoint, Sabotage, Scenario, run};

/// The test's full name, for the command that a failure prints to repeat a seed.
const KEPT: &str = "tests::cluster::large::no_lease_is_lost";

fn scenario(sabotage: Option<Sabotage>) -> Scenario {
    Scenario {
        course: Some(Course::Large),
        sabotage,
        ..Scenario::default()
    }
}

#[test]
fn no_lease_is_lost() {
    for outcome in all(seeds(pick(1, 3, 60)), scenario(None), KEPT) {
        assert_eq!(outcome.covered.count(CoveragePoint::Hoarded), 1);
        assert!(outcome.covered.count(CoveragePoint::Listed) > 0);
    }
}

fn is_found(sabotage: Sabotage) {
    let found = run(0, scenario(Some(sabotage))).err();
    assert_eq!(found.map(|(it, _)| it.property), Some("leases"));
}

#[test]
fn releasing_all_locks_of_a_session_in_one_step_loses_a_lease() {
    is_found(Sabotage::LongStep);
}

#[test]
fn listing_all_locks_in_one_step_loses_a_lease() {
    is_found(Sabotage::LongLook);
}
