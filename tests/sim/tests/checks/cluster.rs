//! Runs the simulated lock cluster with many seeds, with and without faults, and checks exclusion, queue order,
//! progress, and that no lock or value is lost. A `Scenario` selects the faults and the mix of operations.

mod hosts;
mod injected_bug;
mod large;
mod lasting;
mod machines;
mod pauses;

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use glockwork_testing::effort::{is_long, pick};

use super::reaches_everything;
use glockwork_sim::cluster::{CoveragePoint, Covered, Outcome, PlanKind, Scenario, Workload, run};
use glockwork_sim::faults::Coverage;
use glockwork_sim::report::{assert_passes, attempt, report, seeds};

/// The full names of the tests, for the command that a failure prints to repeat a seed.
const CALM_TEST: &str = "cluster::no_session_or_server_is_lost_without_faults";
const LOSS_TEST: &str = "cluster::nothing_is_lost";
const JOURNALS_TEST: &str =
    "cluster::no_lock_is_given_away_before_its_dead_holders_journal_is_replayed";
const SAME_SEED_TEST: &str = "cluster::the_same_seed_makes_the_same_run";
const REGRESSIONS_TEST: &str = "cluster::regression_seeds_pass";

/// The number of seeds in a thorough run, and in a long one.
const SEEDS: u64 = 250;
const SEEDS_LONG: u64 = 10_000;

/// The number of seeds between progress reports in a long run.
const PROGRESS_EVERY: u64 = 100;

/// Runs the seeds on all CPUs, reports each failure at once, and panics at the end if any seed failed.
fn run_seeds(seeds: std::ops::Range<u64>, scenario: Scenario, test: &'static str) -> Vec<Outcome> {
    let threads = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    let next = AtomicU64::new(seeds.start);
    let failed = Mutex::new(Vec::new());
    let work = || {
        let mut outcomes = Vec::new();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                return outcomes;
            }
            let one = || attempt(seed, test, || run(seed, scenario));
            match std::panic::catch_unwind(one) {
                Ok(Ok(outcome)) => outcomes.push(outcome),
                Ok(Err((violation, world))) => {
                    eprintln!("{}", report(seed, test, &violation, &world.history));
                    failed.lock().expect("no worker has panicked").push(seed);
                }
                Err(_) => failed.lock().expect("no worker has panicked").push(seed),
            }
            if is_long() && (seed + 1).is_multiple_of(PROGRESS_EVERY) {
                let failed = failed.lock().expect("no worker has panicked");
                eprintln!("{test}: {} of {}; failed {failed:?}", seed + 1, seeds.end);
            }
        }
    };
    let outcomes = std::thread::scope(|scope| {
        let parts: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        let done = parts.into_iter().map(|part| part.join());
        done.flat_map(|outcomes| outcomes.expect("no worker has panicked"))
            .collect()
    });
    let mut failed = failed.into_inner().expect("no worker has panicked");
    failed.sort_unstable();
    assert_eq!(failed, Vec::<u64>::new(), "seeds that failed");
    outcomes
}

#[test]
fn nothing_is_lost() {
    let seeds = seeds(pick(12, SEEDS, SEEDS_LONG));
    let (mut faults, mut covered, mut answered) = (Coverage::default(), Covered::default(), 0);
    let (mut broken, mut held) = (0, 0);
    for outcome in run_seeds(seeds.clone(), Scenario::default(), LOSS_TEST) {
        broken += outcome.traffic.broken;
        held += outcome.traffic.held;
        faults.add(&outcome.coverage);
        covered.add(&outcome.covered);
        answered += outcome.answered;
    }
    println!("answered {answered}; {covered}; {faults}");
    if reaches_everything() {
        assert_eq!(faults.missing(), [], "every kind of fault occurred");
        assert_eq!(covered.missing(), [], "coverage below its minimum");
        assert!(broken > SEEDS / 4 && held > SEEDS, "{broken} {held}");
        assert!(faults.died_of_disk > 0);
        assert!(answered > 200 * seeds.count() as u64, "{answered}");
    }
}

/// Regression cases: the seed, kind of plan and operation mix of runs that exposed a bug.
const REGRESSIONS: [(u64, PlanKind, Workload); 7] = [
    // A grant whose reply is lost with its master is granted again.
    (71, PlanKind::Any, Workload::Any),
    (95, PlanKind::Any, Workload::Any),
    // An unlock stores a value after the loss of its master, before the client reports its locks to the next master.
    (2, PlanKind::Split, Workload::Any),
    (47, PlanKind::Split, Workload::Any),
    // A down-conversion on a closed resource must not be refused as a deadlock.
    (149, PlanKind::Any, Workload::Glocks),
    // A conversion between SH and DF is left with CR when its master is lost. The glock must survive that.
    (85, PlanKind::Any, Workload::Glocks),
    // A client leaves with an unfinished replay, just before the clients stop. The run must last until it is purged.
    (671, PlanKind::Hosts, Workload::Journals),
];

#[test]
fn regression_seeds_pass() {
    for (seed, plan_kind, workload) in REGRESSIONS {
        let scenario = Scenario {
            plan_kind: Some(plan_kind),
            workload: Some(workload),
            ..Scenario::default()
        };
        assert_passes(seed, REGRESSIONS_TEST, || run(seed, scenario));
    }
}

#[test]
fn no_session_or_server_is_lost_without_faults() {
    let calm = Scenario {
        calm: true,
        ..Scenario::default()
    };
    for outcome in run_seeds(seeds(10), calm, CALM_TEST) {
        let none = [
            CoveragePoint::SessionLost,
            CoveragePoint::Evicted,
            CoveragePoint::DeathInRecovery,
            CoveragePoint::StaleLeader,
            CoveragePoint::ServerLeaseRanOut,
            CoveragePoint::ServerBeganAgain,
            CoveragePoint::LostRequestReply,
            CoveragePoint::LostConvertReply,
            CoveragePoint::LostUnlockReply,
            CoveragePoint::LostCancelReply,
            CoveragePoint::LostClaimsReply,
        ];
        let seen: BTreeMap<CoveragePoint, u64> = none
            .into_iter()
            .map(|what| (what, outcome.covered.count(what)))
            .filter(|(_, count)| *count > 0)
            .collect();
        assert_eq!(seen, BTreeMap::new(), "nothing went wrong");
    }
}

/// Checks that a dead client's locks stay blocked until another client has replayed its journal.
#[test]
fn no_lock_is_given_away_before_its_dead_holders_journal_is_replayed() {
    let scenario = Scenario {
        workload: Some(Workload::Journals),
        ..Scenario::default()
    };
    let seeds = seeds(pick(8, 30, SEEDS_LONG / 10));
    let outcomes = run_seeds(seeds, scenario, JOURNALS_TEST);
    let replayed: usize = outcomes.iter().map(|outcome| outcome.replayed).sum();
    assert!(replayed > outcomes.len(), "{replayed} journals");
}

#[test]
fn the_same_seed_makes_the_same_run() {
    let one = |seed| run_seeds(seed..seed + 1, Scenario::default(), SAME_SEED_TEST).remove(0);
    for seed in seeds(3) {
        assert_eq!(one(seed), one(seed), "seed {seed}");
        assert_ne!(one(seed).trace, one(seed + 1000).trace, "seeds differ");
    }
}
