//! Tests durability through power failures. While threads write, the test repeatedly cuts the power of all nodes and of
//! their simulated disk at once. After each power failure, the volume must match the `ExpectedState`, which records the
//! acknowledged changes. Each mismatch is reported as a *finding*.
//!
//! `Disk::drop_cache(n)` undoes n eighths of the unflushed writes. The expected state's *ends* are files that are
//! appended to just before a power failure. The `Injector` injects the faults, and a node's *life* is one run of its
//! daemon.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::process::Stdio;
use std::sync::Mutex;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::sleep;
use std::time::{Duration, Instant};

use glockwork_testing::effort::is_long;
use glockwork_testing::seeds;
use glockwork_testing::wait::within;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use rustix::process::Signal;

use super::disk::Disk;
use super::expected::ExpectedState;
use super::faults::{Injector, LEASE_MS, PATIENCE};
use super::nodes::Node;
use super::{NAMES, conclude, with_all_mounted};
use crate::stage::{LOCKSPACE, Plan, Stage, run, succeeds};

/// How the volume is recovered after a power cut.
#[derive(Clone, Copy, Debug)]
enum Recovery {
    /// A mount replays the journals.
    Mount,
    /// `fs-node replay` replays them, and then only one node mounts.
    Replay,
}

#[test]
fn no_acknowledged_byte_is_lost_in_power_cuts() {
    let cuts = if is_long() { 100 } else { 4 };
    with_setup(cuts, |setup, random| {
        let start = Instant::now();
        for (number, recovery) in (1..=cuts).zip([Recovery::Replay, Recovery::Mount].iter().cycle())
        {
            let seconds = start.elapsed().as_secs_f32();
            println!("{seconds:5.1} s: power cut {number}, then {recovery:?}");
            setup.cut_under_writers(random);
            setup.disk.drop_cache(random.random_range(2..=7), random);
            if number % 3 == 0 {
                setup.cut_during_recovery(random);
                setup.disk.drop_cache(random.random_range(2..=7), random);
            }
            setup.recover(*recovery);
            conclude(setup.injector.stage, setup.injector.expected, setup.seed);
        }
    });
}

#[test]
fn the_test_finds_a_disk_that_ignores_flushes() {
    with_setup(1, |setup, random| {
        setup.disk.ignore_flushes();
        setup.cut_under_writers(random);
        setup.disk.drop_cache(8, random);
        setup.recover(Recovery::Replay);
        let findings = setup.injector.expected.findings.lock().unwrap();
        let is_loss = |finding: &String| finding.contains("acknowledged");
        assert!(findings.iter().any(is_loss), "{findings:#?}");
    });
}

/// The test's nodes and expected state (in `injector`), and their disk.
struct Setup<'a> {
    injector: Injector<'a>,
    disk: Disk,
    seed: u64,
}

fn with_setup(cuts: u64, test: impl FnOnce(&Setup<'_>, &mut StdRng)) {
    let seed = seeds::one_or(std::process::id().into());
    let Some(stage) = Stage::with(Plan {
        session_lease_ms: LEASE_MS,
        watchdog_seconds: 600 + 90 * cuts,
        ..Plan::default()
    }) else {
        return;
    };
    let block_bytes = ["4096", "1024"][seed as usize % 2];
    println!("GLOCKWORK_SEED={seed}: blocks of {block_bytes} bytes");
    fs::remove_file(&stage.volume).unwrap();
    let mut mkfs = stage.fs_node(&["mkfs", "-q", "-j3", "-J8", "-r32", "-b", block_bytes, "-t"]);
    run(mkfs
        .arg(format!("test:{LOCKSPACE}"))
        .arg(&stage.volume)
        .arg("256m"));
    let [Some(a), Some(b), Some(c)] = NAMES.map(|name| Node::new(&stage, name)) else {
        return;
    };
    let (mut nodes, expected, disk) = ([a, b, c], ExpectedState::with_sync(), Disk::new(&stage));
    for node in &mut nodes {
        node.records = Some(disk.records.clone());
    }
    with_all_mounted(&nodes, |root| expected.prepare(root));
    let injector = Injector {
        stage: &stage,
        nodes: &nodes,
        expected: &expected,
    };
    test(
        &Setup {
            injector,
            disk,
            seed,
        },
        &mut StdRng::seed_from_u64(seed),
    );
}

impl Setup<'_> {
    /// Makes only the first `count` nodes mount from now on.
    fn want(&self, count: usize) {
        for (nth, node) in self.injector.nodes.iter().enumerate() {
            node.is_wanted.store(nth < count, SeqCst);
        }
    }

    fn signal_all(&self, signal: Signal) {
        for node in self.injector.nodes {
            node.life()
                .iter()
                .for_each(|life| life.mount.signal(signal));
        }
    }

    /// Stops the nodes at a moment when the disk's cache has `count` writes. At most moments it has none.
    fn stop_with_unflushed(&self, count: usize) {
        for _ in 0..200 {
            self.signal_all(Signal::STOP);
            if self.disk.unflushed().len() >= count {
                return;
            }
            self.signal_all(Signal::CONT);
            sleep(Duration::from_millis(1));
        }
    }

    /// Kills all nodes while they write. One of them, the *victim*, has a removed file open, and uncommitted appends.
    fn cut_under_writers(&self, random: &mut StdRng) {
        let Injector {
            nodes, expected, ..
        } = self.injector;
        let (victim, seed) = (random.random_range(0..nodes.len()), random.random());
        let removed = Mutex::new(None);
        self.want(nodes.len());
        super::run(&self.injector, seed, |_| {
            let random = || StdRng::seed_from_u64(seed);
            (0..3).for_each(|_| self.injector.await_progress());
            // The victim is to die with appends that its journal lacks. Pause its writers, whose syncs would commit
            // them.
            nodes[victim].is_idle.store(true, SeqCst);
            self.injector.on_any(&[victim], |root| {
                *removed.lock().unwrap() = Some(open_and_remove(root)?);
                expected.extend_ends(root, &mut random())
            });
            // Mount no node again. Stop all daemons, let only the victim go on for its appends, and then kill them all.
            self.want(0);
            self.stop_with_unflushed(random().random_range(1..=6));
            if let Some(life) = nodes[victim].life().as_ref() {
                life.mount.signal(Signal::CONT);
                // Ignore an error: the node may have lost its lease while it was stopped.
                _ = expected.append_to_ends(&life.mount.dir);
            }
            self.signal_all(Signal::KILL);
        });
        nodes[victim].is_idle.store(false, SeqCst);
        // A node that was still mounting has missed the first signal.
        self.signal_all(Signal::KILL);
        nodes.iter().for_each(|node| _ = node.unmount());
    }

    /// Kills a mounting node while it replays the journals, or while it cleans up after the replay.
    fn cut_during_recovery(&self, random: &mut StdRng) {
        let node = &self.injector.nodes[0];
        let mut command = node.mount_command(&node.next_name());
        let mut daemon = command.stderr(Stdio::null()).spawn().unwrap();
        // A replay takes only milliseconds, so this looks often.
        let since = Instant::now();
        while !self.disk.is_written() && daemon.try_wait().unwrap().is_none() {
            assert!(since.elapsed() < PATIENCE, "the replay does not begin");
            sleep(Duration::from_micros(200));
        }
        let most_us = [1, 10_000, 500_000][random.random_range(0..3)];
        sleep(Duration::from_micros(random.random_range(0..most_us)));
        daemon.kill().unwrap();
        daemon.wait().unwrap();
        node.detach();
    }

    /// Recovers, and compares the volume with the expected state.
    fn recover(&self, recovery: Recovery) {
        let Injector {
            stage,
            nodes,
            expected,
        } = self.injector;
        match recovery {
            Recovery::Mount => self.want(nodes.len()),
            Recovery::Replay => {
                within(
                    PATIENCE,
                    "the nodes are fenced, and their journals replayed",
                    || {
                        sleep(Duration::from_millis(500));
                        succeeds(stage.fs_node(&["replay"]).arg(&stage.volume))
                    },
                );
                self.want(1);
            }
        }
        with_all_mounted(nodes, |root| expected.check_all(root));
    }
}

fn open_and_remove(root: &Path) -> io::Result<File> {
    let path = root.join("removed");
    let mut file = File::create(&path)?;
    file.write_all(&vec![1; 1 << 16])?;
    fs::remove_file(path)?;
    File::open(root)?.sync_all().map(|()| file)
}
