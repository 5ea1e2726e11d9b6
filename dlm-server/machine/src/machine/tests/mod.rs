//! Tests of complete server machines and scripted clients, with random network and disk delays.
//!
//! Every test runs for a few seeds and prints the one that fails. `GLOCKWORK_SEED=7` runs only that seed.

mod client;
mod crowd;
mod failover;
mod leases;
mod membership;
mod operator;
mod sessions;
mod world;

/// Runs a script for some seeds.
fn seeds(script: impl Fn(u64)) {
    let one = std::env::var("GLOCKWORK_SEED").ok();
    let one = one.map(|seed| seed.parse().expect("GLOCKWORK_SEED is a number"));
    let seeds = one.map_or(1..=6, |seed: u64| seed..=seed);
    for seed in seeds {
        println!("seed {seed}; replay it alone with GLOCKWORK_SEED={seed}");
        script(seed);
    }
}
