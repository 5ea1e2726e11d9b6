//! Tests in the simulator that heavy work, which costs simulated time, makes no session or server lose its lease. One
//! session (the *hoarder*) takes very many locks and ends, and a server may fail, while all keep listing their locks.

use glockwork_testing::effort::pick;

use super::{run_seeds, seeds};
use glockwork_sim::cluster::{CoveragePoint, InjectedBug, PlanKind, Scenario, run};

/// The test's full name, for the command that a failure prints to repeat a seed.
const LEASE_TEST: &str = "cluster::large::no_lease_is_lost";

fn scenario(injected_bug: Option<InjectedBug>) -> Scenario {
    Scenario {
        plan_kind: Some(PlanKind::Large),
        injected_bug,
        ..Scenario::default()
    }
}

#[test]
fn no_lease_is_lost() {
    for outcome in run_seeds(seeds(pick(1, 3, 60)), scenario(None), LEASE_TEST) {
        assert_eq!(outcome.covered.count(CoveragePoint::Hoarded), 1);
        assert!(outcome.covered.count(CoveragePoint::Listed) > 0);
    }
}

fn assert_loses_a_lease(injected_bug: InjectedBug) {
    let found = run(0, scenario(Some(injected_bug))).err();
    assert_eq!(found.map(|(it, _)| it.property), Some("leases"));
}

#[test]
fn releasing_all_locks_of_a_session_in_one_step_loses_a_lease() {
    assert_loses_a_lease(InjectedBug::LongStep);
}

#[test]
fn listing_all_locks_in_one_step_loses_a_lease() {
    assert_loses_a_lease(InjectedBug::LongLook);
}
