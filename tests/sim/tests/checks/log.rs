//! Tests the replicated Raft log in the simulator, with clients that join and leave, under faults of all kinds.

use glockwork_testing::effort::pick;

use glockwork_sim::faults::Coverage;
use glockwork_sim::log::{Outcome, run};
use glockwork_sim::report::{assert_passes, seeds};

/// The number of seeds in a thorough run. A seed takes about 50 ms in a debug build.
const SEEDS: u64 = 200;

/// The test's full name, for the command that a failure prints to repeat a seed.
const TEST: &str = "log::replicas_agree_and_clients_are_answered";

fn passing(seed: u64) -> Outcome {
    assert_passes(seed, TEST, || run(seed))
}

#[test]
fn replicas_agree_and_clients_are_answered() {
    let (mut coverage, mut answered, mut broken, mut held) = (Coverage::default(), 0, 0, 0);
    let seeds = seeds(pick(20, SEEDS, SEEDS));
    for seed in seeds {
        let outcome = passing(seed);
        coverage.add(&outcome.coverage);
        answered += outcome.answered;
        broken += outcome.traffic.broken;
        held += outcome.traffic.held;
    }
    println!("answered {answered}, streams broken {broken}, messages held {held}; {coverage}");
    if super::reaches_everything() {
        assert_eq!(coverage.missing(), [], "every kind of fault occurred");
        assert!(answered > 20 * SEEDS && broken > SEEDS / 4 && held > SEEDS);
        assert!(coverage.died_of_disk > 0);
    }
}

#[test]
fn the_same_seed_makes_the_same_run() {
    for seed in seeds(5) {
        assert_eq!(passing(seed), passing(seed), "seed {seed}");
        assert_ne!(
            passing(seed).trace,
            passing(seed + 1000).trace,
            "seeds differ"
        );
    }
}
