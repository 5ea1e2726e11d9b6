//! Sessions that pause at the end of their leases.

use glockwork_testing::effort::pick;

use super::{SEEDS_LONG, all, seeds};
use crate::cluster::{Course, CoveragePoint, Covered, Scenario, Taste};
use crate::report::SEED;

const OUTAGE: &str = "tests::cluster::pauses::every_session_outlasts_a_general_outage";
const ALONE: &str = "tests::cluster::pauses::a_client_that_is_away_resumes_or_hears_of_its_death";
const LOST: &str = "tests::cluster::pauses::nothing_is_lost";

/// Runs `count` seeds with each mix of operations, and checks that they reach these points.
fn reach(course: Option<Course>, count: u64, test: &'static str, points: &[CoveragePoint]) {
    let mut covered = Covered::default();
    for (round, taste) in (0..).zip([None, Some(Taste::Glocks), Some(Taste::Journals)]) {
        let scenario = Scenario {
            course,
            taste,
            pauses: true,
            ..Scenario::default()
        };
        let mut seeds = seeds(count);
        if std::env::var_os(SEED).is_none() {
            seeds = round * count..(round + 1) * count;
        }
        for outcome in all(seeds, scenario, test) {
            covered.add(&outcome.covered);
        }
    }
    println!("{covered}");
    for &point in points.iter().filter(|_| std::env::var_os(SEED).is_none()) {
        assert!(covered.count(point) > 0, "no {point:?}");
    }
}

#[test]
fn every_session_outlasts_a_general_outage() {
    let points = [CoveragePoint::Resumed, CoveragePoint::PauseRanOut];
    let count = pick(2, 12, SEEDS_LONG / 30);
    reach(Some(Course::Outage), count, OUTAGE, &points);
}

#[test]
fn a_client_that_is_away_resumes_or_hears_of_its_death() {
    let count = pick(1, 6, SEEDS_LONG / 30);
    reach(
        Some(Course::Alone),
        count,
        ALONE,
        &[CoveragePoint::DeadInPause],
    );
}

#[test]
fn nothing_is_lost() {
    let count = pick(2, 12, SEEDS_LONG / 30);
    reach(None, count, LOST, &[CoveragePoint::Paused]);
}
