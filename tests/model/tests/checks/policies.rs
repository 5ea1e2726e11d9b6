//! Model-checks the alternatives to `Ordered`, Glockwork's locking policy for direct I/O whose buffer is mapped from
//! other files. `Block` waits for locks in any order, `Nofault` drops its lock to fault pages in, and `TryCycle`
//! retries after a failed trylock. A *world* is a scenario, and `src/catalogue.rs` describes the named ones.

use fs_core::direct_io::{Access, Policy};
use glockwork_model::properties::{CAN_FINISH, NO_DEADLOCK};
use glockwork_model::setup::Lock;
use glockwork_model::trace;
use glockwork_model::world::World;

use crate::families::{all_on_two_files, for_each_world, one_page_ios};
use crate::{assert_clean, findings, named};

/// Checks that `Block` deadlocks, and that the trace shows which tasks wait for each other. No other property may be
/// broken, and one of those says that the lock manager's deadlock search finds each deadlock.
#[test]
fn block_deadlocks() {
    for name in ["cross", "cross-write", "ring", "fan"] {
        for nodes in 1..=2 {
            let (world, findings) = findings(named(name, Policy::Block, nodes));
            let path = findings.broken(NO_DEADLOCK).expect("the world deadlocks");
            assert_eq!(findings.broken.len(), 1, "{name}: {:?}", findings.broken);
            assert_eq!(findings.livelock, None);
            let trace = trace::trace(&world, path);
            let (_, end) = trace
                .split_once("in the end:")
                .expect("the trace has a final state");
            let stuck = |line: &&str| line.contains("holds") && line.contains("waits for");
            assert!(end.lines().filter(stuck).count() >= 2, "{trace}");
        }
    }
}

/// The second node's locks are out of order. A deadlock needs it to wait all the same, and the first to wait under a lock.
#[test]
fn a_pair_of_policies_deadlocks_only_if_block_is_out_of_order() {
    for first in Policy::ALL {
        for second in Policy::ALL {
            for name in ["cross", "cross-write"] {
                let (_, found) = findings(named(name, first, 2).beside(second));
                let deadlocks = second == Policy::Block && first != Policy::Nofault;
                assert_eq!(
                    found.broken(NO_DEADLOCK).is_some(),
                    deadlocks,
                    "{name}: {first} beside {second}"
                );
                assert_eq!(
                    found.is_clean(),
                    !deadlocks,
                    "{name}: {first} beside {second}"
                );
            }
            if first != second && ![first, second].contains(&Policy::Block) {
                for_each_world((first, 2, 2), &one_page_ios(2), 2, |world| {
                    assert_clean(&World::new(world.setup.clone().beside(second)));
                });
            }
        }
    }
}

#[test]
fn try_cycle_and_nofault_terminate_with_their_bounds() {
    for nodes in [1, 2] {
        for name in [
            "cross",
            "cross-write",
            "own",
            "store",
            "weak",
            "hole",
            "meet",
        ] {
            assert_clean(&World::new(named(name, Policy::TryCycle, nodes)));
        }
        for_each_world(
            (Policy::TryCycle, nodes, 2),
            &all_on_two_files(),
            2,
            |world| {
                assert_clean(world);
            },
        );
        for_each_world((Policy::Nofault, nodes, 2), &one_page_ios(2), 2, |world| {
            assert_clean(world);
        });
    }
}

/// `assert_clean` includes the bound on retries. `Ordered` has larger checks of its own.
#[test]
fn every_other_bounded_policy_keeps_its_bound() {
    let is_other = |it: &Policy| it.is_bounded() && *it != Policy::Ordered;
    for policy in Policy::ALL.into_iter().filter(is_other) {
        for name in ["cross", "cross-write", "own", "weak", "hole", "meet"] {
            for nodes in [1, 2] {
                let findings = assert_clean(&World::new(named(name, policy, nodes)));
                assert!(!findings.cyclic, "{policy}: {name} on {nodes} nodes");
            }
        }
    }
}

/// Finds the livelock of `Nofault` without a retry limit: two nodes fault in their buffers, lose those pages while they
/// wait for their target file's lock, and restart. A single task does the same if its buffer maps its target file.
#[test]
fn nofault_without_its_bounds_need_not_end() {
    for (name, nodes) in [("own", 1), ("cross", 1), ("cross", 2), ("cross-write", 2)] {
        let mut setup = named(name, Policy::Nofault, nodes);
        setup.rounds_max = None;
        let (_, findings) = findings(setup);
        assert!(findings.livelock.is_some(), "{name} on {nodes} nodes");
        let mut broken = findings.broken.iter().map(|(name, _)| *name);
        // The single task can never complete.
        assert!(broken.all(|broken| name == "own" && broken == CAN_FINISH));
    }
}

/// Finds the livelock of `TryCycle` without a retry limit. An I/O must trylock a buffer's file if that file comes
/// before its target in the lock order. If both I/Os do that ("meet"), each can make the other's trylock fail forever.
/// Of two crosswise I/Os, one takes its locks in order and may wait, so it completes, and then so does the other.
#[test]
fn try_cycle_without_its_bound_need_not_end() {
    let unbounded = |name, nodes, cached: &[(u8, Lock, Access)]| {
        let mut setup = named(name, Policy::TryCycle, nodes);
        setup.rounds_max = None;
        setup.cached.extend(cached);
        setup
    };
    for name in ["cross", "cross-write"] {
        let (written, read) = (Access::Write, Access::Read);
        for cached in [
            vec![],
            vec![(0, 0, written), (1, 1, written)],
            vec![(0, 1, written), (1, 0, written)],
            vec![(0, 0, read), (1, 0, read), (0, 1, read), (1, 1, read)],
        ] {
            assert_clean(&World::new(unbounded(name, 2, &cached)));
        }
        assert_clean(&World::new(unbounded(name, 1, &[])));
    }
    let (_, findings) = findings(unbounded("meet", 2, &[]));
    assert!(findings.livelock.is_some());
    assert!(findings.broken.is_empty(), "{:?}", findings.broken);
}

/// Shows that without a minimum hold time, nodes take a page from each other before any has stored to it. After a slow
/// fault, the hold time must count from the page's arrival. Otherwise no store would succeed on a slow volume.
#[test]
fn stores_end_only_with_a_minimum_hold_time() {
    for nodes in [2, 3] {
        let mut setup = named("stores", Policy::Ordered, nodes);
        assert_clean(&World::new(setup.clone()));
        setup.slow = true;
        assert_clean(&World::new(setup.clone()));
        assert_clean(&World::new(setup.clone().holes_in(&[0])));
        setup.hold_time = false;
        let (_, findings) = findings(setup);
        assert!(findings.livelock.is_some(), "{nodes} nodes");
    }
}
