//! Model-checks one file under the FUSE mounts of two nodes, while node 0 *pauses*: its lease runs out, and it waits
//! until its session resumes or is declared dead. It must drop its kernel's pages (a *sweep*), and lose no data if it
//! resumes. A *scene* is the programs to check, and an `InjectedBug` is a deliberate bug. Offsets count *cells* (half
//! pages).
//!
//! A node has a *loan* while it keeps the file's cluster lock for its kernel's cached pages. In a scene, `outages` is
//! the number of pauses. `Load(cell)`, `Store(cell, value)` and the increment `Add(cell)` go through a mapping, and
//! the writes take `(from, to, value)`.

use glock_core::State::Df;
use glockwork_model::mount::Op::{
    Add, Append, Close, Load, LoadAhead, Open, ReadDirect, Stat, Store, Truncate, Write,
    WriteDirect, WriteThrough,
};
use glockwork_model::mount::{Broken, CELLS, InjectedBug, Linux, Op, Scene, walk};
use glockwork_sim::Random;
use glockwork_sim::report::{SEED, seeds};
use glockwork_testing::effort::{is_long, is_thorough, pick};

use crate::mount::{assert_clean, assert_finds, on, scene, with};

/// Makes a scene on a file of `size` cells, in which node 0 can pause once.
fn paused(size: usize, node_0: &[&[Op]], node_1: &[Op]) -> Scene {
    with(scene(size, node_0, node_1), |it| it.outages = 1)
}

/// Lets node 0 run these operations before the search.
fn after(ops: &[Op], scene: Scene) -> Scene {
    with(scene, |it| it.before.push((0, ops.to_vec())))
}

/// Lets the search kill one waiting program during a pause.
fn killing(scene: Scene) -> Scene {
    with(scene, |it| it.kills = 1)
}

/// Both nodes increment the same cell.
fn counter() -> Scene {
    paused(2, &[&[Add(0)]], &[Add(0)])
}

fn truncation() -> Scene {
    let scene = paused(4, &[&[Truncate(3)], &[Load(2)]], &[]);
    after(&[Add(0), Load(2)], scene)
}

fn killed_read() -> Scene {
    killing(paused(4, &[&[Load(2)], &[Write(2, 4, 7)]], &[]))
}

fn direct_read() -> Scene {
    paused(2, &[&[Store(0, 8), Store(0, 9), ReadDirect(0)]], &[])
}

/// Checks the scenes that the test run's effort level selects, on the old kernel and the new one.
#[track_caller]
fn assert_all_clean(quick: &[Scene], thorough: &[Scene], long: &[Scene]) {
    let thorough = thorough.iter().filter(|_| is_thorough());
    let long = long.iter().filter(|_| is_long());
    for scene in quick.iter().chain(thorough).chain(long) {
        assert_clean(scene);
        assert_clean(&on(Linux::V6_1, scene.clone()));
    }
}

#[test]
fn a_pause_loses_no_store_and_leaves_no_page_cached() {
    let around_a_read = with(paused(4, &[&[Load(0)]], &[]), |it| {
        it.before = vec![(0, vec![Open, Add(2)])];
    });
    let twice = with(paused(2, &[&[Add(0), Add(0)]], &[]), |it| it.outages = 2);
    let gives_up = with(counter(), |it| it.loses = true);
    let remote = with(counter(), |it| {
        (it.has_delays, it.delays_messages) = (true, true)
    });
    let reopens = paused(2, &[&[Add(0), Close, Load(0), Open, Add(0)]], &[Load(0)]);
    let busy = paused(2, &[&[Add(0), Add(0)]], &[Add(0)]);
    assert_all_clean(
        &[counter(), around_a_read],
        &[twice],
        &[gives_up, remote, reopens, busy],
    );
}

#[test]
fn no_write_is_lost() {
    let without_a_loan = with(paused(2, &[&[Write(0, 2, 7)], &[Store(0, 8)]], &[]), |it| {
        it.before.push((1, vec![Load(0)]));
    });
    let partial = paused(2, &[&[Write(1, 2, 7), Load(1)], &[Add(0)]], &[]);
    let several = paused(4, &[&[Write(0, 3, 7)], &[LoadAhead(0)]], &[]);
    let recalled = paused(2, &[&[Write(1, 2, 7)], &[Add(0)]], &[Load(1)]);
    // The page's write-back waits through the pause, and must not land on top of the direct write.
    let over_a_store = after(&[Add(0)], paused(2, &[&[WriteDirect(1, 2, 7, Df)]], &[]));
    assert_all_clean(
        &[partial, over_a_store],
        &[without_a_loan, several],
        &[recalled],
    );
}

#[test]
fn appended_records_stay_whole() {
    let appends = paused(1, &[&[Append(2, 7)]], &[Append(1, 8)]);
    assert_all_clean(&[appends], &[], &[]);
    if is_thorough() {
        let zeroed = paused(1, &[&[Add(0), Stat, Add(0)]], &[Append(1, 7)]);
        assert_clean(&on(
            Linux::V6_17,
            with(zeroed, |it| {
                (it.is_lenient, it.faults_keep_size) = (true, true)
            }),
        ));
    }
}

#[test]
fn a_truncation_fails_only_if_it_holds_up_a_sweep() {
    let beside_a_read = paused(4, &[&[Truncate(3)], &[Load(2)]], &[]);
    assert_all_clean(&[truncation(), beside_a_read], &[], &[]);
    if is_long() {
        assert_clean(&paused(2, &[&[Truncate(1)], &[Add(0)]], &[Load(0)]));
    }
}

#[test]
fn the_size_is_corrected_through_a_pause() {
    let resized = |size, change, node_0: &[&[Op]]| {
        with(paused(size, node_0, &[]), |it| {
            it.before.push((1, vec![change]))
        })
    };
    let grown = resized(1, Append(1, 8), &[&[Add(0), Load(1)]]);
    let shrunk = resized(4, Truncate(1), &[&[Add(0), Stat]]);
    for scene in [grown.clone(), shrunk.clone()] {
        let scene = with(scene, |it| {
            it.injected_bug = Some(InjectedBug::NoCorrection)
        });
        assert_finds(&scene, Broken::StaleSize);
    }
    let written = resized(2, Truncate(1), &[&[Write(1, 2, 7), Load(1)], &[Load(0)]]);
    let appended = resized(1, Append(1, 8), &[&[Append(1, 7), Load(2)], &[Stat]]);
    assert_all_clean(
        &[grown, shrunk.clone()],
        &[killing(shrunk)],
        &[written, appended],
    );
}

#[test]
fn direct_io_sees_stores_that_were_made_around_a_pause() {
    let asynchronous = paused(2, &[&[WriteDirect(1, 2, 7, Df)], &[Add(0)]], &[]);
    let through = paused(2, &[&[WriteThrough(1, 2, 7)], &[Add(0)]], &[]);
    assert_all_clean(&[direct_read()], &[asynchronous, through], &[]);
}

#[test]
fn a_killed_program_harms_no_other() {
    let resized = paused(2, &[&[Truncate(1)], &[Add(0)]], &[]);
    let writes = paused(4, &[&[Write(2, 3, 7)], &[Write(3, 4, 8), Load(3)]], &[]);
    let node_0: [&[Op]; 3] = [&[Write(2, 3, 7)], &[Write(1, 2, 8)], &[Add(0)]];
    assert_all_clean(
        &[killed_read()],
        &[killing(resized), killing(writes)],
        &[killing(paused(4, &node_0, &[]))],
    );
}

/// Draws a program. The first and the last cell are counters, which share their pages with writes.
fn program(random: &mut Random, linux: Linux) -> Vec<Op> {
    let mut below = |end: usize| random.below(end as u64) as usize;
    let mut ops = vec![Open];
    for _ in 0..=below(5) {
        let from = 1 + below(CELLS - 2);
        let (to, value) = (from + 1 + below(CELLS - 1 - from), 1 + below(63) as u8);
        ops.push(match below(16) {
            0 => LoadAhead(below(CELLS)),
            1..3 => Load(below(CELLS)),
            3..8 => Write(from, to, value),
            8 if linux != Linux::V6_1 => Truncate(CELLS),
            9 => ReadDirect(below(CELLS)),
            10 => WriteDirect(from, to, value, Df),
            11 => WriteThrough(from, to, value),
            _ => Add(below(2) * (CELLS - 1)),
        });
    }
    ops.push(Close);
    ops
}

#[test]
fn random_programs_go_through_several_pauses() {
    for seed in seeds(pick(300, 3000, 100_000)) {
        let mut random = Random::new(seed);
        let linux = [Linux::V6_1, Linux::V6_16][random.below(2) as usize];
        let programs = [0, 0, 0, 0, 1].map(|node| (node, program(&mut random, linux)));
        let scene = Scene {
            size: CELLS,
            programs: programs.to_vec(),
            linux,
            has_delays: random.per_mille(500),
            delays_messages: random.per_mille(500),
            is_lenient: true,
            outages: 6,
            kills: random.below(3) as u8,
            ..Scene::default()
        };
        if let Err(found) = walk(&scene, |end| random.below(end)) {
            panic!(
                "{:?} with {SEED}={seed} in {scene:?}\n{}",
                found.broken, found.trace
            );
        }
    }
}

#[test]
fn every_injected_bug_is_found() {
    for (injected_bug, scene, broken) in [
        (InjectedBug::WritesInPause, counter(), Broken::WriteInPause),
        (InjectedBug::NoSweep, counter(), Broken::PageInPause),
        (
            InjectedBug::ResumesDead,
            counter(),
            Broken::ConflictingLoans,
        ),
        (InjectedBug::HiddenPause, counter(), Broken::PageInPause),
        (InjectedBug::HiddenKill, killed_read(), Broken::PageInPause),
        (
            InjectedBug::KeptTruncation,
            truncation(),
            Broken::PageInPause,
        ),
    ] {
        let scene = with(scene, |it| it.injected_bug = Some(injected_bug));
        assert_finds(&scene, broken);
        assert_finds(&on(Linux::V6_1, scene), broken);
    }
    let scene = with(direct_read(), |it| {
        it.injected_bug = Some(InjectedBug::EarlyResume)
    });
    assert_finds(&scene, Broken::StaleValue);
}
