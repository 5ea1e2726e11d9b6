//! Tests that the simulator's checkers find each deliberate bug, under a suitable fault plan (`PlanKind`) and mix of
//! operations (`Workload`). To *claim* is to report one's locks to a new master. A *paused* client has outlived its
//! lease.

use glockwork_sim::cluster::PlanKind::{
    Breaks, ClientAway, LateMessages, Masters, Restarts, Split,
};
use glockwork_sim::cluster::Workload::{Any, Converts, Glocks};
use glockwork_sim::cluster::{PlanKind, Sabotage, Scenario, Workload, run};
use glockwork_sim::report::seeds;

/// Each bug must be found within this many seeds.
const SEEDS_MAX: u64 = 1000;

/// The properties that a doubly granted or forgotten lock may violate.
const EXCLUSION: [&str; 2] = ["exclusion", "tokens"];

/// Returns the seed to try first, which saves a minute for each rare bug. A stale seed only slows the search.
const fn likely_seed(sabotage: Sabotage) -> u64 {
    match sabotage {
        Sabotage::NoFloor => 82,
        Sabotage::OldFrame => 97,
        Sabotage::OldMode => 93,
        Sabotage::ResumesDead => 1,
        Sabotage::WritesInPause => 3,
        Sabotage::ReadsInPause => 4,
        _ => 0,
    }
}

/// Searches for a seed on which the sabotage violates one of `properties`. The same seed must pass without the
/// sabotage, or the violation proves nothing.
fn assert_found(sabotage: Sabotage, plan_kind: PlanKind, workload: Workload, properties: &[&str]) {
    let honest = Scenario {
        plan_kind: Some(plan_kind),
        workload: Some(workload),
        pauses: plan_kind == ClientAway,
        ..Scenario::default()
    };
    let broken = Scenario {
        sabotage: Some(sabotage),
        ..honest
    };
    let mut candidates: Vec<u64> = seeds(SEEDS_MAX).collect();
    candidates.sort_by_key(|&seed| seed != likely_seed(sabotage));
    for seed in candidates {
        let Err((violation, _)) = run(seed, broken) else {
            continue;
        };
        let is_expected = properties.contains(&violation.property);
        println!("{sabotage:?}, seed {seed}: {violation}");
        if is_expected && run(seed, honest).is_ok() {
            return;
        }
    }
    panic!("{sabotage:?} is not found by {SEEDS_MAX} seeds")
}

#[test]
fn a_lease_that_is_too_long_is_found() {
    assert_found(Sabotage::LongLease, Split, Any, &EXCLUSION);
}

#[test]
fn lease_renewals_without_a_quorum_are_found() {
    assert_found(Sabotage::NoRound, Split, Any, &EXCLUSION);
}

#[test]
fn a_server_that_keeps_its_incarnation_after_a_restart_is_found() {
    assert_found(Sabotage::SameProcess, Restarts, Any, &["faultless"]);
}

#[test]
fn accepting_messages_of_an_older_epoch_is_found() {
    assert_found(Sabotage::NoFloor, LateMessages, Any, &EXCLUSION);
}

#[test]
fn a_session_that_does_not_claim_what_it_holds_is_found() {
    assert_found(Sabotage::ClaimsNothing, Masters, Any, &EXCLUSION);
}

#[test]
fn a_request_repeated_from_an_older_stream_is_found() {
    assert_found(Sabotage::OldFrame, Breaks, Any, &["forgotten", "progress"]);
}

#[test]
fn a_claim_in_the_mode_before_a_demotion_is_found() {
    assert_found(Sabotage::OldMode, Masters, Converts, &["faultless"]);
}

#[test]
fn a_lost_queue_position_is_found() {
    assert_found(Sabotage::NoPlace, Masters, Any, &["order"]);
}

#[test]
fn a_paused_client_that_writes_is_found() {
    assert_found(Sabotage::WritesInPause, ClientAway, Glocks, &["holders"]);
}

#[test]
fn a_paused_client_that_reads_from_its_cache_is_found() {
    assert_found(Sabotage::ReadsInPause, ClientAway, Glocks, &["holders"]);
}

#[test]
fn a_dead_session_that_resumes_is_found() {
    assert_found(Sabotage::ResumesDead, ClientAway, Any, &EXCLUSION);
}

#[test]
fn fencing_tokens_that_restart_are_found() {
    assert_found(Sabotage::TokensAgain, PlanKind::Any, Any, &["tokens"]);
}
