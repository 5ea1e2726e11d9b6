//! Tests of the simulator itself and of the whole cluster.
//!
//! `GLOCKWORK_SEED=N cargo test -p glockwork-sim` runs that seed only, and `GLOCKWORK_LOUD=1` prints its events.

mod cluster;
mod links;

/// Returns whether a run has enough seeds to meet every kind of fault.
fn reaches_everything() -> bool {
    glockwork_testing::effort::is_thorough()
        && std::env::var_os(glockwork_sim::report::SEED).is_none()
}
