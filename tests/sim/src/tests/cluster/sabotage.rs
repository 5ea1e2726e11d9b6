//! Tests that the simulator's checkers find each deliberate bug, under a suitable fault plan (`Course`) and mix of
//! operations (`Taste`). To *claim* is to report one's locks to a new master. A *paused* client has outlived its lease.

use crate::cluster::{Course, Sabotage, Scenario, Taste, run};
use crate::report::seeds;

/// Each bug must be found within this many seeds.
const SEEDS_MAX: u64 = 1000;

/// The properties that a doubly granted or forgotten lock may violate.
const HELD: [&str; 2] = ["exclusion", "tokens"];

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
fn found(sabotage: Sabotage, course: Course, taste: Taste, properties: &[&str]) {
    let honest = Scenario {
        course: Some(course),
        taste: Some(taste),
        pauses: course == Course::Alone,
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
        let is_apt = properties.contains(&violation.property);
        println!("{sabotage:?}, seed {seed}: {violation}");
        if is_apt && run(seed, honest).is_ok() {
            return;
        }
    }
    panic!("{sabotage:?} is not found by {SEEDS_MAX} seeds")
}

#[test]
fn a_lease_that_is_too_long_is_found() {
    found(Sabotage::LongLease, Course::Split, Taste::Any, &HELD);
}

#[test]
fn lease_renewals_without_a_quorum_are_found() {
    found(Sabotage::NoRound, Course::Split, Taste::Any, &HELD);
}

#[test]
fn a_server_that_keeps_its_incarnation_after_a_restart_is_found() {
    let course = Course::Restarts;
    found(Sabotage::SameProcess, course, Taste::Any, &["faultless"]);
}

#[test]
fn accepting_messages_of_an_older_epoch_is_found() {
    found(Sabotage::NoFloor, Course::Late, Taste::Any, &HELD);
}

#[test]
fn a_session_that_does_not_claim_what_it_holds_is_found() {
    let course = Course::Masters;
    found(Sabotage::ClaimsNothing, course, Taste::Any, &HELD);
}

#[test]
fn a_request_repeated_from_an_older_stream_is_found() {
    let left = ["forgotten", "progress"];
    found(Sabotage::OldFrame, Course::Breaks, Taste::Any, &left);
}

#[test]
fn a_claim_in_the_mode_before_a_demotion_is_found() {
    let (course, taste) = (Course::Masters, Taste::Converts);
    found(Sabotage::OldMode, course, taste, &["faultless"]);
}

#[test]
fn a_lost_queue_position_is_found() {
    found(Sabotage::NoPlace, Course::Masters, Taste::Any, &["order"]);
}

#[test]
fn a_paused_client_that_writes_is_found() {
    let (course, taste) = (Course::Alone, Taste::Glocks);
    found(Sabotage::WritesInPause, course, taste, &["holders"]);
}

#[test]
fn a_paused_client_that_reads_from_its_cache_is_found() {
    let (course, taste) = (Course::Alone, Taste::Glocks);
    found(Sabotage::ReadsInPause, course, taste, &["holders"]);
}

#[test]
fn a_dead_session_that_resumes_is_found() {
    found(Sabotage::ResumesDead, Course::Alone, Taste::Any, &HELD);
}

#[test]
fn fencing_tokens_that_restart_are_found() {
    found(Sabotage::TokensAgain, Course::Any, Taste::Any, &["tokens"]);
}
