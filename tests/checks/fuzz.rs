//! Runs the two fuzz targets on their stored corpus and on a few thousand generated inputs. `frames` decodes the lock
//! protocol's messages, and `operations` applies lock operations to the lock table.
//!
//! `GLOCKWORK_LONG=1` generates a hundred times as many. `GLOCKWORK_SEED=7` repeats the input of that seed.

use std::panic::catch_unwind;

use glockwork_testing::effort::is_long;
use tests::fuzz::{corpus, frames, input, operations};

fn run(target: &str, inputs: u64, body: fn(&[u8])) {
    let kept = corpus(target).expect("the corpus is readable");
    assert!(!kept.is_empty(), "the corpus is empty");
    if let Ok(seed) = std::env::var("GLOCKWORK_SEED") {
        let seed = seed.parse().expect("GLOCKWORK_SEED is a number");
        return body(&input(seed, &kept));
    }
    for (number, bytes) in kept.iter().enumerate() {
        let ended = catch_unwind(|| body(bytes));
        assert!(ended.is_ok(), "corpus input {number}, sorted by name");
    }
    for seed in 0..if is_long() { 100 * inputs } else { inputs } {
        let ended = catch_unwind(|| body(&input(seed, &kept)));
        assert!(
            ended.is_ok(),
            "seed {seed}; again: GLOCKWORK_SEED={seed} cargo test -p tests --test checks {target}"
        );
    }
}

#[test]
fn frames_round_trip_or_are_rejected() {
    run("frames", 20_000, frames::run);
}

#[test]
fn operations_keep_the_invariants_and_are_answered() {
    run("operations", 2_000, operations::run);
}
