//! Model-checks `ordered`, Glockwork's locking policy for direct I/O whose buffer is mapped from other files: no task
//! deadlocks, every I/O ends within its bound on retries, and no page outlives its lock. A *world* is one scenario.
//! It is *clean* if no execution violates a property or runs for ever.
//!
//! `for_each_world((policy, nodes, files), works, n, f)` calls `f` with a world for every combination of `n` operations
//! from `works`.

use fs_core::direct_io::{Access, Direction, Policy};
use glockwork_model::catalogue::CATALOGUE;
use glockwork_model::setup::{Order, Plan, Setup, Work};
use glockwork_model::world::World;
use glockwork_testing::effort::{is_long, is_thorough, pick};

use crate::families::{
    all_on_two_files, for_each_world, for_each_world_with, long_on_two_files, one_page_ios,
    short_on_two_files, two_page_reads,
};
use crate::{assert_clean, findings, named};

const ORDERED: Policy = Policy::Ordered;

/// Asserts that the world is clean and never returns to an earlier state. Every task then ends, even under an unfair
/// scheduler.
///
/// Some renames request all their locks at once, and back off after a timeout. The guarantee depends on their number:
/// - One may time out repeatedly while the other tasks are not scheduled, so states may recur.
/// - Two can starve a third node's first request for a lock. So the check makes that node `impatient`: its wait may
///   time out, and it then joins the conversion queue (see the last test).
/// - Three can each hold a lock that the next needs, for as long as they all back off equally. That is why the backoff
///   is random. The check then allows executions that never end.
#[track_caller]
fn assert_ends(world: &World) {
    let at_once = |plan: &&Plan| match &plan.work {
        Work::Rename { order, .. } => *order != Order::Sorted,
        _ => false,
    };
    match world.setup.tasks.iter().filter(at_once).count() {
        0 => assert!(!assert_clean(world).cyclic, "{:#?}", world.setup),
        1 => drop(assert_clean(world)),
        2 => {
            let mut setup = world.setup.clone();
            // The first task's node. The renaming tasks come last.
            setup.impatient = Some(0);
            assert_clean(&world.with_setup(setup));
        }
        _ => assert_eq!(findings(world.setup.clone()).1.broken, []),
    }
}

#[test]
fn every_world_of_the_catalogue_is_clean() {
    for entry in &CATALOGUE {
        let nodes_max = pick(2, if entry.name == "fan" { 2 } else { 3 }, 3);
        for nodes in 1..=nodes_max {
            assert_ends(&World::new((entry.make)(ORDERED, nodes)));
        }
    }
}

#[test]
fn any_two_tasks_on_two_files_end() {
    for nodes in [1, 2] {
        for_each_world((ORDERED, nodes, 2), &all_on_two_files(), 2, assert_ends);
    }
}

#[test]
fn any_two_tasks_on_three_files_end() {
    for nodes in [1, 2] {
        for_each_world((ORDERED, nodes, 3), &two_page_reads(), 2, assert_ends);
    }
}

/// Without `GLOCKWORK_LONG=1`, covers only direct reads, stores and sorted renames. All buffers are short, because long
/// ones produce a hundred times as many states.
#[test]
fn any_three_tasks_on_two_files_end() {
    let mut works = short_on_two_files();
    works.retain(|work| match work {
        Work::Direct { direction, .. } => is_long() || *direction == Direction::Read,
        Work::Touch { access, .. } => is_long() || *access == Access::Write,
        Work::Rename { order, .. } => is_long() || *order == Order::Sorted,
        Work::Write { .. } => is_long(),
    });
    for_each_world((ORDERED, 2, 2), &works, 3, assert_ends);
    if is_long() {
        for_each_world((ORDERED, 1, 2), &works, 3, assert_ends);
        for_each_world((ORDERED, 3, 2), &works, 3, assert_ends);
    }
}

/// Returns whether the operation is a direct read into a page of another file.
fn reads_crosswise(work: &Work) -> bool {
    match work {
        Work::Direct {
            direction,
            target,
            buffer,
        } => *direction == Direction::Read && buffer[0].0 != *target,
        _ => false,
    }
}

/// Combines one long buffer (two pages, or one that is read and written) with any two one-page buffers. Without
/// `GLOCKWORK_LONG=1`, those two only read into pages of another file.
#[test]
fn a_long_buffer_beside_any_two_short_ones_ends() {
    let mut works = one_page_ios(2);
    works.retain(|work| is_long() || reads_crosswise(work));
    let mut long_ones = long_on_two_files();
    if !is_long() {
        long_ones.truncate(2);
    }
    for one in long_ones {
        for_each_world_with(&[one], (ORDERED, 2, 2), &works, 2, assert_ends);
    }
}

/// Without `GLOCKWORK_LONG=1`, covers only reads into pages of other files.
#[test]
fn any_three_tasks_on_three_files_end() {
    let mut works = one_page_ios(3);
    works.retain(|work| is_long() || reads_crosswise(work));
    for_each_world((ORDERED, 1, 3), &works, 3, assert_ends);
    if is_thorough() {
        for_each_world((ORDERED, 3, 3), &works, 3, assert_ends);
    }
    if is_long() {
        for_each_world((ORDERED, 2, 3), &works, 3, assert_ends);
    }
}

/// A long buffer is pinned and submitted in chunks, and the locks are held throughout.
#[test]
fn io_that_pins_one_page_at_a_time_ends() {
    for name in ["fan", "weak"] {
        let mut setup = named(name, ORDERED, 2);
        setup.pins_max = 1;
        assert_ends(&World::new(setup));
    }
}

/// Adds cached pages, holes, slow reads and signals.
#[test]
fn any_two_tasks_end_under_varied_conditions() {
    let works = if is_long() {
        all_on_two_files()
    } else {
        one_page_ios(2)
    };
    for_each_world((ORDERED, 2, 2), &works, 2, |world| {
        let clean = |change: &dyn Fn(&mut Setup)| {
            let mut setup = world.setup.clone();
            change(&mut setup);
            assert_ends(&world.with_setup(setup));
        };
        clean(&|setup| setup.cached = vec![(0, 0, Access::Write), (1, 1, Access::Read)]);
        clean(&|setup| setup.cached = vec![(0, 1, Access::Write), (1, 0, Access::Write)]);
        clean(&|setup| setup.interrupts = true);
        clean(&|setup| setup.slow = true);
        clean(&|setup| *setup = setup.clone().holes_in(&[0, 1]));
        clean(&|setup| {
            *setup = setup.clone().holes_in(&[0]).holes_in(&[1]);
            setup.interrupts = is_long();
        });
    });
}

/// A rename's wait for all its locks may also time out prematurely.
#[test]
fn a_rename_that_gives_up_too_early_does_no_harm() {
    let mut setup = named("cross", ORDERED, 2);
    let order = Order::AtOnce { early: 1 };
    setup.tasks[0].work = Work::Rename {
        locks: vec![1, 0],
        order,
    };
    assert_ends(&World::new(setup));
}

/// Two operations that repeatedly request both files' locks at once and time out can starve a third node's first lock,
/// because conversions take priority over new requests. The starvation ends when that node joins the conversion queue
/// after a timeout.
#[test]
fn a_first_request_starves_until_it_joins_the_conversion_queue() {
    let rename = Work::Rename {
        locks: vec![1, 0],
        order: Order::AtOnce { early: 0 },
    };
    let mut setup = Setup::new(ORDERED, 3, 2)
        .direct(0, Direction::Read, 0, &[1])
        .with(1, rename.clone())
        .with(2, rename);
    let found = findings(setup.clone()).1;
    assert!(found.livelock.is_some());
    setup.impatient = Some(0);
    assert_clean(&World::new(setup));
}
