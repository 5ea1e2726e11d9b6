//! The seeds of random tests. `GLOCKWORK_SEED` names one seed (`7`) or a range (`100..200`).

use std::env;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

/// Returns the seeds that `GLOCKWORK_SEED` names.
///
/// # Panics
/// If it is set and names none.
#[must_use]
pub fn given() -> Option<Range<u64>> {
    let text = env::var("GLOCKWORK_SEED").ok()?;
    let seeds = parse(&text).filter(|seeds| !seeds.is_empty());
    assert!(
        seeds.is_some(),
        "GLOCKWORK_SEED is `7` or `100..200`, and not `{text}`"
    );
    seeds
}

fn parse(text: &str) -> Option<Range<u64>> {
    if let Some((first, end)) = text.split_once("..") {
        return Some(first.parse().ok()?..end.parse().ok()?);
    }
    let seed: u64 = text.parse().ok()?;
    Some(seed..seed.checked_add(1)?)
}

/// Prints and returns the first given seed, or `default`.
#[must_use]
pub fn one_or(default: u64) -> u64 {
    let seed = given().map_or(default, |seeds| seeds.start);
    println!("GLOCKWORK_SEED={seed}");
    seed
}

/// Runs the given seeds, or the first `count`. If a seed panics, prints how to repeat it; `test` has the arguments for
/// `cargo test`.
pub fn run_each(count: u64, test: &str, mut run: impl FnMut(u64)) {
    for seed in given().unwrap_or(0..count) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(|| run(seed))) {
            eprintln!("seed {seed}; again: GLOCKWORK_SEED={seed} cargo test {test}");
            resume_unwind(panic);
        }
    }
}
