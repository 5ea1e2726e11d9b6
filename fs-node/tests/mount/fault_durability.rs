//! The durability test: three nodes write to one volume during random faults, and no acknowledged change may be lost.
//!
//! The volume itself cannot show what is missing from it, so the test records each acknowledged change outside the
//! volume, in the `ExpectedState`. The `Injector` causes the faults, and each violation is reported as a *finding*.
//! `Stage` is the test cluster, and a node's *life* is one run of its daemon.
//!
//! `GLOCKWORK_LONG=1` injects 200 faults, and simulates 100 power failures. `GLOCKWORK_SEED=7` repeats the faults of a
//! run, though not their timing.

mod availability;
mod disk;
mod expected;
mod faults;
mod fsx;
mod growth;
mod guest;
mod library;
mod library_node;
mod nodes;
mod postgresql;
mod power;
mod rejoins;
mod slot;

use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::sleep;
use std::time::{Duration, Instant};
use std::{fs, io};

use glockwork_testing::effort::is_long;
use glockwork_testing::seeds;
use rand::SeedableRng;
use rand::rngs::StdRng;

use self::expected::ExpectedState;
use self::faults::{Injector, LEASE_MS, ROUND, SERVERS};
use self::nodes::{Life, Node};
use crate::growth::make_volume;
use crate::site::together;
use crate::stage::{Plan, Stage};

const NAMES: [&str; 3] = ["a", "b", "c"];

#[test]
fn no_acknowledged_byte_is_lost_under_any_fault() {
    let seed = seeds::one_or(std::process::id().into());
    let count = if is_long() { 200 } else { ROUND };
    let faults = faults::draw(&mut StdRng::seed_from_u64(seed), count);
    let plan = Plan {
        server_user: None,
        servers: SERVERS,
        size: "256m",
        session_lease_ms: LEASE_MS,
        can_skip: false,
        server_flags: &["--allow-faults"],
        watchdog_seconds: 900 + 30 * count as u64,
    };
    let Some(stage) = Stage::with(plan) else {
        return;
    };
    checker(&stage, 3, seed, |injector, goes_on| {
        let start = Instant::now();
        for (number, &fault) in (1..).zip(&faults) {
            if !goes_on() {
                return;
            }
            println!(
                "{:5.1} s: fault {number}: {fault:?}",
                start.elapsed().as_secs_f32()
            );
            injector.inject_fault(fault);
        }
        injector.await_progress();
    });
}

#[test]
fn no_acknowledged_byte_is_lost_while_the_volume_grows() {
    let seed = seeds::one_or(std::process::id().into());
    let Some(stage) = Stage::with(Plan {
        session_lease_ms: LEASE_MS,
        watchdog_seconds: 600 + 60 * growth::rounds(),
        ..Plan::default()
    }) else {
        return;
    };
    make_volume(&stage, "2", growth::STEP_MIB);
    checker(&stage, 2, seed, |injector, _| {
        growth::inject_fault(injector, &mut StdRng::seed_from_u64(seed));
    });
}

/// Lets the nodes write during the faults, and checks the volume. Only the first `mounted` nodes mount at the start.
fn checker(
    stage: &Stage,
    mounted: usize,
    seed: u64,
    faults: impl Fn(&Injector<'_>, &dyn Fn() -> bool) + Sync,
) {
    let [Some(a), Some(b), Some(c)] = NAMES.map(|name| Node::new(stage, name)) else {
        return;
    };
    let (nodes, expected) = ([a, b, c], ExpectedState::with_sync());
    for node in &nodes[mounted..] {
        node.is_wanted.store(false, SeqCst);
    }
    let injector = Injector {
        stage,
        nodes: &nodes,
        expected: &expected,
    };
    with_all_mounted(&nodes, |root| expected.prepare(root));
    run(&injector, seed, |goes_on| faults(&injector, goes_on));
    // Remount, so that the check reads the device and not a cache.
    nodes.iter().for_each(|node| _ = node.unmount());
    with_all_mounted(&nodes, |root| expected.check_all(root));

    let mounts: usize = nodes.iter().map(|node| node.mounts.load(SeqCst)).sum();
    println!("the volume was mounted {mounts} times");
    conclude(stage, &expected, seed);
}

/// Fails if the expected state, a daemon's log or `fsck.gfs2` has a finding. No node may be mounted.
fn conclude(stage: &Stage, expected: &ExpectedState, seed: u64) {
    let (changes, errors) = (
        expected.changes.load(SeqCst),
        expected.errors.lock().unwrap(),
    );
    println!("{changes} changes were acknowledged; errors: {errors:#?}");
    for path in stage.logs() {
        let log = fs::read_to_string(&path).unwrap();
        let is_alarming = |line: &&str| line.contains("panicked") || line.contains("is damaged");
        if let Some(line) = log.lines().find(is_alarming) {
            expected.report(format!("{} has: {line}", path.display()));
        }
    }
    let findings = expected.findings.lock().unwrap();
    assert!(findings.is_empty(), "GLOCKWORK_SEED={seed}: {findings:#?}");
    stage.fsck();
}

/// Mounts all nodes, which replays every journal, does `work` on one, and unmounts. Starts over if a node fails.
fn with_all_mounted(nodes: &[Node<'_>; 3], work: impl Fn(&Path) -> io::Result<()>) {
    for _ in 0..5 {
        together::<3, _>(|node, _| nodes[node].keep_mounted());
        let worked = work(&nodes[0].life().as_ref().expect("a mount").mount.dir);
        let closed = nodes
            .each_ref()
            .map(|node| node.unmount() || !node.is_wanted.load(SeqCst));
        if worked.is_ok() && closed == [true; 3] {
            return;
        }
        println!("without any fault: {worked:?}; journals closed: {closed:?}");
    }
    panic!("the volume cannot be used without a failure");
}

/// Runs the faults, and for each node two writers and a thread that keeps it mounted. `goes_on(true)` says that a
/// thread is ready to stop, and returns false once all are. So the other threads run until `faults` has returned.
fn run(injector: &Injector<'_>, seed: u64, faults: impl Fn(&dyn Fn() -> bool) + Sync) {
    let expected = injector.expected;
    together::<10, _>(|thread, goes_on| {
        let node = &injector.nodes[thread % 3];
        let mut random = StdRng::seed_from_u64(seed ^ ((thread as u64) << 32));
        match thread {
            0..3 => {
                while goes_on(true) {
                    node.keep_mounted();
                    sleep(Duration::from_millis(200));
                }
            }
            3..9 => {
                while goes_on(true) {
                    let works = |life: &Life| expected.work(&life.mount.dir, &mut random).is_ok();
                    let has_worked =
                        !node.is_idle.load(SeqCst) && node.life().as_ref().is_some_and(works);
                    sleep(Duration::from_millis(if has_worked { 2 } else { 50 }));
                }
            }
            _ => faults(&|| goes_on(false) && !expected.has_findings()),
        }
    });
}
