//! A large session ends, or is recovered and moved, while the servers list all locks. Steps cost simulated time.

use glockwork_testing::effort::pick;

use super::{all, seeds};
use crate::cluster::{Course, CoveragePoint, Sabotage, Scenario, run};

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
fn a_session_that_ends_in_one_step_is_found() {
    is_found(Sabotage::LongStep);
}

#[test]
fn a_listing_in_one_step_is_found() {
    is_found(Sabotage::LongLook);
}
