//! Crash tests of the gfs2 journal, in which a node repeatedly loses power at random points.
//!
//! `GLOCKWORK_LONG=1` runs a hundred times as many seeds, and `GLOCKWORK_SEED=7` runs only that seed.

mod calls;
mod damage;
pub(crate) mod node;
mod sizes;
mod synthetic;
mod unflushed;

use glockwork_testing::effort::pick;
use glockwork_testing::seeds::run_each;
use node::Node;

/// Runs about `count` seeds, or the requested one. `test` must be a part of the test's name, because
/// the command to repeat a failure uses it as a filter.
fn seeds(count: u64, test: &str, run: impl Fn(u64)) {
    let count = pick(count / 4, count, count * 100);
    run_each(count, &format!("-p fs-core {test}"), run);
}

/// After every crash, including one during recovery, the volume must match the state after one of the node's
/// operations: the last durable one or a later one. No part of the next operation may be visible.
#[test]
fn every_durable_operation_survives_a_crash_and_none_is_partial() {
    seeds(60, "survives", Node::run);
}

#[test]
fn a_volume_with_files_is_sound_after_a_crash() {
    seeds(8, "sound", calls::run);
}

#[test]
fn a_damaged_journal_is_refused_or_replayed() {
    seeds(20, "damaged_journal", damage::run);
}

#[test]
fn a_replay_makes_the_header_durable_before_its_blocks() {
    seeds(100, "header_durable", unflushed::run);
}
