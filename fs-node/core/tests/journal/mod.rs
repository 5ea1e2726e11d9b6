//! A node that journals and loses its power at any moment, again and again.
//!
//! `GLOCKWORK_LONG=1` makes a hundred times as many; `GLOCKWORK_SEED=7` makes the one of that seed again.

mod calls;
mod damage;
pub(crate) mod node;
mod operation;
mod sizes;
mod tokens;
mod unflushed;

use glockwork_testing::effort::pick;
use glockwork_testing::seeds::run_while;
use node::Node;

/// Runs so many seeds, until one says that there is no use; or the one that is asked for.
fn seeds(count: u64, test: &str, run: impl Fn(u64) -> bool) {
    let count = pick(count / 4, count, count * 100);
    run_while(count, &format!("-p fs-core {test}"), run);
}

/// After every crash, crashes while it is repaired included, the volume is as after one of the node's operations:
/// one that was durable or a later one, and nothing of the next.
#[test]
fn what_is_durable_survives_and_nothing_else_is_there_in_part() {
    seeds(60, "survives", |seed| {
        Node::run(seed);
        true
    });
}

#[test]
fn a_volume_with_files_is_sound_after_a_crash() {
    seeds(8, "sound", calls::run);
}

#[test]
fn a_journal_that_lies_is_refused_or_replayed() {
    seeds(20, "lies", damage::run);
}

#[test]
fn a_replay_makes_the_header_durable_before_its_blocks() {
    seeds(100, "header_durable", unflushed::run);
}
