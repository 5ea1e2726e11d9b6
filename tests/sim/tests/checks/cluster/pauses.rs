//! Tests sessions that *pause* in the simulated lock cluster: when their lease ends, they stop using their locks and
//! wait for a new lease, instead of giving up.

use glockwork_testing::effort::pick;

use super::{SEEDS_LONG, run_seeds, seeds};
use glockwork_sim::checkers::{Entry, Fact};
use glockwork_sim::cluster::{
    Counters, CoveragePoint, Covered, PlanKind, Scenario, TIMING, Workload, world,
};
use glockwork_sim::report::SEED;
use glockwork_sim::{Fault, Gate, Kind, ProcessId};

/// The full names of the tests, for the command that a failure prints to repeat a seed.
const OUTAGE_TEST: &str = "cluster::pauses::every_session_outlasts_a_general_outage";
const CUT_OFF_TEST: &str =
    "cluster::pauses::a_cut_off_client_resumes_or_learns_that_it_was_declared_dead";
const LOSS_TEST: &str = "cluster::pauses::nothing_is_lost";

/// Runs `count` seeds with each mix of operations, and checks that each situation in `points` occurs.
fn assert_covers(
    plan_kind: Option<PlanKind>,
    count: u64,
    test: &'static str,
    points: &[CoveragePoint],
) {
    let mut covered = Covered::default();
    for (round, workload) in (0..).zip([None, Some(Workload::Glocks), Some(Workload::Journals)]) {
        let scenario = Scenario {
            plan_kind,
            workload,
            pauses: true,
            ..Scenario::default()
        };
        let mut seeds = seeds(count);
        if std::env::var_os(SEED).is_none() {
            seeds = round * count..(round + 1) * count;
        }
        for outcome in run_seeds(seeds, scenario, test) {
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
    assert_covers(Some(PlanKind::Outage), count, OUTAGE_TEST, &points);
}

#[test]
fn a_cut_off_client_resumes_or_learns_that_it_was_declared_dead() {
    let count = pick(1, 6, SEEDS_LONG / 30);
    assert_covers(
        Some(PlanKind::ClientAway),
        count,
        CUT_OFF_TEST,
        &[CoveragePoint::DeadInPause],
    );
}

/// Checks with faults of all kinds that no lock, waiter or value is lost.
#[test]
fn nothing_is_lost() {
    let count = pick(2, 12, SEEDS_LONG / 30);
    assert_covers(None, count, LOSS_TEST, &[CoveragePoint::Paused]);
}

/// The outage begins just as a new master starts to wait for the clients to report (*claim*) their locks, and outlasts
/// the deadline for that. The servers find each other before the clients find them.
#[test]
fn an_outage_does_not_count_against_the_deadline_for_claims() {
    let scenario = Scenario {
        pauses: true,
        ..Scenario::default()
    };
    for seed in seeds(4) {
        let mut world = world(seed, scenario, &Counters::default());
        world.run(2_000_000);
        let before = world.history.entries().len();
        world.inject(&Fault::PowerOff(ProcessId((seed % 3) as u32)));
        let recovers = |entry: &Entry| matches!(entry.fact, Fact::Recovered { .. });
        while !world.history.entries()[before..].iter().any(recovers) {
            world.run(100);
        }
        let all = Vec::from_iter(world.ids());
        let links = all
            .iter()
            .flat_map(|&from| all.iter().map(move |&to| (from, to)));
        let (kind, links, gate) = (Kind::Isolate, Vec::from_iter(links), Gate::Cut);
        let mut of_servers = links.clone();
        of_servers.retain(|(from, to)| from.0.max(to.0) < 3);
        world.inject(&Fault::Shut { kind, links, gate });
        let stopped = &all[..if seed % 2 == 0 { 0 } else { 3 }];
        stopped.iter().for_each(|&id| world.stop(id));
        world.run(2 * TIMING.reassert_us_max);
        stopped.iter().for_each(|&id| world.resume(id));
        world.inject(&Fault::Open(of_servers));
        world.run(TIMING.session_lease_us / 2);
        world.heal();
        world.run(2 * TIMING.session_lease_us);
        let facts = || world.history.entries().iter().map(|entry| &entry.fact);
        let dead = facts().find(|fact| matches!(fact, Fact::HeardDead { .. }));
        assert_eq!(dead, None, "seed {seed}");
        assert!(facts().any(|fact| matches!(fact, Fact::Resumed { .. })));
    }
}
