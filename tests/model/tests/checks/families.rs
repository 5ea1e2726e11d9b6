//! Generates scenarios (*worlds*) for the model checker of direct-I/O locking: lists of operations, and every
//! combination of a given number of tasks from such a list. A direct I/O's buffer is memory that is mapped from files.

use fs_core::direct_io::{Access, Direction, Policy};
use glockwork_model::setup::{Lock, Order, Setup, Work};
use glockwork_model::world::World;

/// Returns every direct read and write with a one-page buffer, for each pair of target and mapped file.
pub(crate) fn one_page_ios(files: Lock) -> Vec<Work> {
    let mut works = Vec::new();
    for direction in [Direction::Read, Direction::Write] {
        for target in 0..files {
            for mapped in 0..files {
                works.push(direct(direction, target, &[(mapped, direction.access())]));
            }
        }
    }
    works
}

/// Returns the reads of each of three files into pages of two files, in both orders.
pub(crate) fn two_page_reads() -> Vec<Work> {
    let mut works = Vec::new();
    for target in 0..3 {
        for first in 0..3 {
            for second in (0..3).filter(|&second| second != first) {
                let buffer = [(first, Access::Write), (second, Access::Write)];
                works.push(direct(Direction::Read, target, &buffer));
            }
        }
    }
    works
}

/// Returns every operation on two files.
pub(crate) fn all_on_two_files() -> Vec<Work> {
    [short_on_two_files(), long_on_two_files()].concat()
}

/// Returns the direct I/Os on two files whose buffer has two pages, or one page that is both read and written.
pub(crate) fn long_on_two_files() -> Vec<Work> {
    let mut works = Vec::new();
    for direction in [Direction::Read, Direction::Write] {
        let access = direction.access();
        for target in 0..2 {
            works.push(direct(direction, target, &[(0, access), (1, access)]));
            works.push(direct(direction, target, &[(1, access), (0, access)]));
        }
    }
    for target in 0..2 {
        let twice = [(1 - target, Access::Read), (1 - target, Access::Write)];
        works.push(direct(Direction::Read, target, &twice));
    }
    works
}

/// Returns the other operations on two files: direct I/O with a one-page buffer, loads and stores, both kinds of
/// rename, and buffered writes.
pub(crate) fn short_on_two_files() -> Vec<Work> {
    let mut works = one_page_ios(2);
    for lock in 0..2 {
        works.extend([Access::Read, Access::Write].map(|access| Work::Touch { lock, access }));
        works.push(Work::Write { lock });
    }
    for order in [Order::Sorted, Order::AtOnce { early: 0 }] {
        works.push(Work::Rename {
            locks: vec![1, 0],
            order,
        });
    }
    works
}

fn direct(direction: Direction, target: Lock, buffer: &[(Lock, Access)]) -> Work {
    Work::Direct {
        direction,
        target,
        buffer: buffer.to_vec(),
    }
}

/// Calls `each` with a world for every combination of `count` operations, with the tasks spread over the nodes.
pub(crate) fn for_each_world(
    world: (Policy, u8, Lock),
    works: &[Work],
    count: usize,
    each: impl FnMut(&World),
) {
    for_each_world_with(&[], world, works, count, each);
}

/// Works like `for_each_world`, but adds tasks for `fixed` to every world.
pub(crate) fn for_each_world_with(
    fixed: &[Work],
    (policy, nodes, files): (Policy, u8, Lock),
    works: &[Work],
    count: usize,
    mut each: impl FnMut(&World),
) {
    let first = World::new(Setup::new(policy, nodes, files));
    let mut chosen = vec![0; count];
    loop {
        let mut setup = Setup::new(policy, nodes, files);
        let others = chosen.iter().map(|&work| &works[work]);
        for (task, work) in (0..).zip(fixed.iter().chain(others)) {
            setup = setup.with(task % nodes, work.clone());
        }
        each(&first.with_setup(setup));
        // Permuting the tasks only renames them, so generate only non-decreasing sequences.
        let Some(last) = chosen.iter().rposition(|&work| work + 1 < works.len()) else {
            return;
        };
        let next = chosen[last] + 1;
        chosen[last..].fill(next);
    }
}
