//! Model-checks the direct-I/O policies on nodes that behave like Linux's gfs2 (`--hold-rule gfs2`): today's `nofault`
//! livelocks, and the bounded policies keep their bounds. A *world* is a scenario of tasks and nodes.

use fs_core::direct_io::{Access, Policy};
use glock_core::glock::HoldRule;
use glockwork_model::properties::NO_DEADLOCK;
use glockwork_model::setup::{Setup, Work};
use glockwork_model::trace;
use glockwork_model::world::World;

use crate::families::{all_on_two_files, for_each_world, one_page_ios};
use crate::{assert_clean, findings, named};

fn like_gfs2(setup: Setup) -> Setup {
    Setup {
        rule: HoldRule::Gfs2,
        ..setup
    }
}

/// The writes have left the direct path, and the cycle consists of failed rounds of the buffered fallback on both
/// nodes.
#[test]
fn crosswise_writes_livelock_in_the_kernels_buffered_fallback() {
    let setup = named("cross-write", Policy::Nofault, 2);
    assert_clean(&World::new(setup.clone()));

    let (world, found) = findings(like_gfs2(setup));
    assert_eq!(
        found.broken,
        [],
        "there is no deadlock, and all tasks can finish"
    );
    let text = trace::livelock(&world, &found.livelock.expect("the writes livelock"));
    let (_, cycle) = text
        .split_once("repeat forever")
        .expect("the trace has a cycle");
    for task in ["task 1", "task 2"] {
        let failed_round = format!("{task} finds that the page of its buffer is gone");
        assert!(cycle.contains(&failed_round), "{text}");
    }
}

#[test]
fn crosswise_reads_livelock_but_a_read_into_its_own_file_ends() {
    let (_, found) = findings(like_gfs2(named("cross", Policy::Nofault, 2)));
    assert!(found.livelock.is_some() && found.broken.is_empty());
    assert_clean(&World::new(like_gfs2(named("own", Policy::Nofault, 1))));
}

#[test]
fn block_deadlocks_and_try_cycle_does_not() {
    for name in ["cross", "cross-write"] {
        let (_, found) = findings(like_gfs2(named(name, Policy::Block, 2)));
        assert!(found.broken(NO_DEADLOCK).is_some(), "{name}");
        assert_eq!(
            found.broken.len(),
            1,
            "the deadlock search finds it: {:?}",
            found.broken
        );
        assert_clean(&World::new(like_gfs2(named(name, Policy::TryCycle, 2))));
    }
}

/// `assert_clean` includes the bound on retries. No state recurs, so the I/Os end even under an unfair scheduler.
fn assert_ends(world: &World) {
    assert!(!assert_clean(world).cyclic, "{:#?}", world.setup);
}

fn assert_all_pairs_end(policy: Policy, works: &[Work]) {
    for nodes in [1, 2] {
        for_each_world((policy, nodes, 2), works, 2, |world| {
            assert_ends(&world.with_setup(like_gfs2(world.setup.clone())));
        });
    }
}

/// A policy that faults pages in has up to 300 times as many states as `ordered`, so the buffers have one page.
#[test]
fn the_bounded_policies_keep_their_bounds_under_gfs2s_rule() {
    for policy in Policy::ALL.into_iter().filter(|it| it.is_bounded()) {
        assert_all_pairs_end(policy, &one_page_ios(2));
    }
}

#[test]
fn ordered_keeps_its_bound_under_gfs2s_rule() {
    let mut works = all_on_two_files();
    works.retain(|work| matches!(work, Work::Direct { .. }));
    assert_all_pairs_end(Policy::Ordered, &works);
    // A demotion between SH and DF stays queued only if a third node shares the glock.
    for lock in 0..2 {
        let mut setup = named("cross-write", Policy::Ordered, 2);
        setup.nodes = 3;
        setup.cached = vec![(2, lock, Access::Read)];
        assert_ends(&World::new(like_gfs2(setup)));
    }
}
