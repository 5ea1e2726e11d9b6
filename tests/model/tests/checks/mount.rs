//! Model-checks that the page caches of one file stay coherent under the FUSE mounts of two nodes. A *scene* is the
//! programs and settings to check, and an `InjectedBug` is a deliberate bug in the FUSE daemon.
//!
//! The daemon keeps the file's lock while its kernel caches pages (the *loan*), until another node *recalls* it. If a
//! cached page may lack a write's bytes, the daemon invalidates it (a *repair*).
//!
//! Sizes and offsets count *cells* (half pages). `Load(cell)`, `Store(cell, value)` and `Add(cell)`, an increment, go
//! through a mapping. The writes take `(from, to, value)`, and `Append` takes `(length, value)`. `WriteThrough` is
//! synchronous direct I/O, and `WriteDirect` is asynchronous, with the lock state that it needs.

use glock_core::State::{Df, Ex};
use glockwork_model::mount::Op::{
    Add, Append, Close, Evict, Load, LoadAhead, Open, ReadDirect, Stat, Store, Truncate, Write,
    WriteDirect, WriteThrough,
};
use glockwork_model::mount::{Broken, InjectedBug, Linux, Op, Scene, check};
use glockwork_testing::effort::is_long;

/// Makes a scene in which node 0 has page 0 cached and runs several programs, and node 1 runs one. The file has `size`
/// cells, and both nodes have it open for writing.
pub(crate) fn scene(size: usize, node_0: &[&[Op]], node_1: &[Op]) -> Scene {
    let node_0 = node_0.iter().map(|ops| (0, ops.to_vec()));
    Scene {
        size,
        before: vec![(1, vec![Open]), (0, vec![Open, Load(0)])],
        programs: node_0.chain([(1, node_1.to_vec())]).collect(),
        ..Scene::default()
    }
}

pub(crate) fn with(mut scene: Scene, change: impl FnOnce(&mut Scene)) -> Scene {
    change(&mut scene);
    scene
}

pub(crate) fn on(linux: Linux, scene: Scene) -> Scene {
    Scene { linux, ..scene }
}

fn counters() -> Scene {
    scene(4, &[&[Add(0), Add(0)], &[Add(2)]], &[Add(0), Load(2)])
}

fn opens() -> Scene {
    let program = &[Load(0), Open, Add(0), Close, Load(0)];
    with(scene(2, &[program, &[Stat, Load(0)]], program), |it| {
        it.before.clear()
    })
}

fn partial_write() -> Scene {
    scene(
        2,
        &[&[Write(1, 2, 7), Load(1)], &[Add(0), Add(0)]],
        &[Add(0), Load(1)],
    )
}

fn split_appends() -> Scene {
    scene(
        1,
        &[&[Append(2, 7), Load(1)]],
        &[Append(2, 8), Stat, Load(3)],
    )
}

fn read_beside_append() -> Scene {
    scene(
        2,
        &[&[Append(3, 7), Load(2)], &[Stat, Load(2)]],
        &[Append(1, 8)],
    )
}

fn truncation() -> Scene {
    scene(4, &[&[Truncate(1)], &[Add(0), Store(2, 7)]], &[Add(0)])
}

/// Makes a scene in which node 0 writes back a page that node 1 has appended to. Linux 6.17 zeroes that page beyond the
/// size that it knows, and so hides the append.
fn zeroed_tail() -> Scene {
    let scene = scene(1, &[&[Add(0), Stat, Add(0), Load(1)]], &[Append(1, 7)]);
    with(on(Linux::V6_17, scene), |it| it.faults_keep_size = true)
}

fn write_through() -> Scene {
    let node_0: [&[Op]; 2] = [&[WriteThrough(1, 3, 7), Load(2)], &[Add(3), Add(0)]];
    scene(4, &node_0, &[Load(1)])
}

fn direct_write() -> Scene {
    let node_0: [&[Op]; 2] = [&[WriteDirect(1, 2, 7, Df), Load(1)], &[Add(0), Add(0)]];
    scene(2, &node_0, &[ReadDirect(1)])
}

fn direct_read() -> Scene {
    let program = &[Write(2, 4, 7), Store(2, 8), ReadDirect(2)];
    scene(4, &[program], &[ReadDirect(2)])
}

#[track_caller]
pub(crate) fn assert_clean(scene: &Scene) {
    match check(scene) {
        Ok(states) => println!("{states} states: {scene:?}"),
        Err(found) => panic!("{:?} in {scene:?}\n{}", found.broken, found.trace),
    }
}

/// Checks a scene. A long run adds the old kernel, delays in a recall (`has_delays`), and lock messages that take time.
#[track_caller]
fn assert_always_clean(scene: &Scene) {
    assert_clean(scene);
    for linux in [Linux::V6_16, Linux::V6_1]
        .into_iter()
        .filter(|_| is_long())
    {
        let scene = on(linux, scene.clone());
        assert_clean(&with(scene, |it| {
            (it.has_delays, it.delays_messages) = (true, true)
        }));
    }
}

#[track_caller]
pub(crate) fn assert_finds(scene: &Scene, broken: Broken) {
    let Err(found) = check(scene) else {
        panic!("no {broken:?} in {scene:?}");
    };
    println!("{:?} in {scene:?}\n{}", found.broken, found.trace);
    assert_eq!(found.broken, broken);
}

#[test]
fn no_atomic_addition_is_lost() {
    assert_always_clean(&counters());
    let small = scene(2, &[&[Add(0), Add(0)]], &[Add(0), Add(0)]);
    assert_clean(&with(small, |it| {
        (it.has_delays, it.delays_messages) = (true, true)
    }));
}

#[test]
fn readers_become_writers_and_readers_again() {
    assert_always_clean(&opens());
    assert_always_clean(&scene(
        4,
        &[&[Add(0), Close, Evict, LoadAhead(0), Load(2)]],
        &[Add(2), Close, Load(0)],
    ));
}

#[test]
fn a_write_survives_stores_to_its_page() {
    assert_always_clean(&partial_write());
    assert_clean(&on(Linux::V6_1, partial_write()));
    assert_always_clean(&scene(
        2,
        &[&[Write(1, 2, 7), Write(1, 2, 0), Store(1, 7)], &[Add(0)]],
        &[Load(1)],
    ));
}

#[test]
fn a_write_survives_a_slow_repair() {
    let twice = scene(
        2,
        &[&[Write(1, 2, 7), Write(1, 2, 0)], &[Add(0)]],
        &[Load(1)],
    );
    let appends = scene(2, &[&[Write(1, 2, 7), Append(1, 8)], &[Add(0)]], &[Load(1)]);
    for scene in [partial_write(), twice, appends] {
        assert_always_clean(&with(scene, |it| {
            (it.is_slow, it.is_lenient) = (true, true)
        }));
    }
}

#[test]
fn writes_of_whole_pages_leave_all_caches_equal() {
    assert_always_clean(&scene(
        2,
        &[&[Write(0, 2, 7), Load(0)], &[Store(0, 8), Load(1)]],
        &[Write(0, 2, 9), Load(0)],
    ));
}

#[test]
fn a_write_of_several_pages_survives() {
    assert_always_clean(&scene(
        4,
        &[&[Write(0, 3, 7), Load(0)], &[LoadAhead(0), Add(3)]],
        &[Load(2)],
    ));
    if is_long() {
        assert_always_clean(&scene(
            4,
            &[&[Write(1, 4, 7), Load(2)], &[Add(0), Load(3)]],
            &[Add(0)],
        ));
    }
}

#[test]
fn appended_records_stay_whole() {
    assert_always_clean(&split_appends());
    // If the daemon stops waiting for the second part, it refuses that part rather than tear the record.
    let appends = scene(1, &[&[Append(2, 7)]], &[Append(2, 8)]);
    assert_clean(&with(appends, |it| it.is_slow = true));
    assert_always_clean(&scene(
        1,
        &[&[Append(1, 7), Load(1)], &[Add(0), Add(0)]],
        &[Append(1, 8)],
    ));
    assert_always_clean(&scene(
        2,
        &[&[Append(3, 7), Load(2)], &[Stat]],
        &[Append(1, 8)],
    ));
    assert_always_clean(&with(read_beside_append(), |it| it.is_lenient = true));
}

#[test]
fn an_append_survives_a_kernel_that_zeroes_it() {
    assert_clean(&with(zeroed_tail(), |it| it.faults_keep_size = false));
    // `is_lenient` leaves loads unchecked until the repair has ended. The stored data is still checked.
    assert_clean(&with(zeroed_tail(), |it| it.is_lenient = true));
}

#[test]
fn a_truncation_blocks_no_recall() {
    assert_clean(&truncation());
    assert_clean(&scene(
        2,
        &[&[Close, Truncate(1), Truncate(2)], &[Load(0)]],
        &[Add(1), Stat, Load(1)],
    ));
}

#[test]
fn a_direct_write_survives_stores_to_its_pages() {
    assert_always_clean(&write_through());
}

#[test]
fn direct_io_agrees_with_the_pages_of_both_nodes() {
    let (write, other) = (WriteDirect(0, 2, 7, Df), WriteDirect(1, 3, 8, Ex));
    let uncached = WriteDirect(2, 4, 7, Df);
    for scene in [
        direct_write(),
        direct_read(),
        // No recall comes before this write, so only the kernel drops the page.
        scene(
            4,
            &[&[uncached], &[Write(2, 4, 8), Load(2)], &[Load(3)]],
            &[],
        ),
        scene(2, &[&[write, Load(0)], &[Write(0, 2, 8)], &[Load(1)]], &[]),
        scene(2, &[&[write], &[Write(1, 2, 8), Load(1)]], &[Add(0)]),
        scene(4, &[&[write], &[other, Load(1)]], &[Add(3), ReadDirect(1)]),
        scene(4, &[&[write, Load(1)], &[Stat]], &[other, Load(1)]),
    ] {
        assert_always_clean(&scene);
        assert_clean(&on(Linux::V6_1, scene));
    }
    let resized = scene(2, &[&[write, Load(0)], &[Truncate(4)]], &[Add(1)]);
    assert_clean(&with(resized, |it| {
        (it.has_delays, it.delays_messages) = (true, true)
    }));
}

#[test]
fn a_lost_node_drops_its_pages_and_answers_everything() {
    let whole = scene(2, &[&[Write(0, 2, 7)], &[Store(0, 8)]], &[Load(0)]);
    let partial = scene(2, &[&[Write(1, 2, 7)], &[Add(0)]], &[Load(1)]);
    let direct = scene(2, &[&[WriteDirect(1, 2, 7, Df)], &[Add(0)]], &[Load(1)]);
    let scenes = [partial, direct, whole, partial_write()];
    for scene in scenes.into_iter().take(if is_long() { 4 } else { 2 }) {
        assert_clean(&with(scene, |it| it.loses = true));
    }
}

#[test]
fn every_injected_bug_is_found() {
    let lenient = |scene| with(scene, |it| it.is_lenient = true);
    for (injected_bug, scene, broken) in [
        (InjectedBug::NoTimer, counters(), Broken::Deadlock),
        (InjectedBug::NoLoan, opens(), Broken::LoanWithoutLock),
        (InjectedBug::NoPass, counters(), Broken::PageWithoutLoan),
        (
            InjectedBug::NoBarrier,
            on(Linux::V6_1, counters()),
            Broken::DirtyWithoutEx,
        ),
        (InjectedBug::NoRepair, partial_write(), Broken::StaleValue),
        (InjectedBug::NoRepair, write_through(), Broken::StaleValue),
        (InjectedBug::NoPatch, partial_write(), Broken::StaleValue),
        (
            InjectedBug::NoPatch,
            lenient(zeroed_tail()),
            Broken::StaleValue,
        ),
        (InjectedBug::EarlyClose, opens(), Broken::DirtyWithoutEx),
        (
            InjectedBug::HiddenAppend,
            split_appends(),
            Broken::TornAppend,
        ),
        (InjectedBug::HiddenResize, truncation(), Broken::Deadlock),
        (
            InjectedBug::HiddenBypass,
            direct_write(),
            Broken::StaleValue,
        ),
        (InjectedBug::ShortBypass, direct_write(), Broken::StaleValue),
        (
            InjectedBug::HiddenBypass,
            on(Linux::V6_1, direct_read()),
            Broken::StaleValue,
        ),
    ] {
        assert_finds(
            &with(scene, |it| it.injected_bug = Some(injected_bug)),
            broken,
        );
    }
}

/// Shows the anomalies that the mount permits. `--nocapture` prints a trace for each.
#[test]
fn the_known_anomalies_exist() {
    let slow = |scene| with(scene, |it| it.is_slow = true);
    // The write returns before its repair ends. A load misses the write, and a store of the old value is lost.
    assert_finds(&slow(partial_write()), Broken::StaleValue);
    let restores = scene(2, &[&[Write(1, 2, 7), Store(1, 0)], &[Load(0)]], &[Load(0)]);
    assert_finds(&slow(restores), Broken::StaleValue);
    // After the other node's append, a load sees this node's record at the old end.
    assert_finds(&read_beside_append(), Broken::StaleValue);
    // A load sees the kernel's zeros until the repair.
    assert_finds(&zeroed_tail(), Broken::StaleValue);
    // On Linux 6.1, no invalidation waits for a write-back that a truncation holds back.
    assert_finds(&on(Linux::V6_1, truncation()), Broken::DirtyWithoutEx);
}
