//! The faults that the durability test injects into nodes, lock servers and devices, in an order that depends on a
//! seed.
//!
//! Meanwhile, writer threads record their changes in the `ExpectedState`. Some faults must hit a node during a long
//! write-back, so they first dirty the expected state's *batch*, a set of small files. A node's *life* is one run of
//! its daemon.

use std::hint::spin_loop;
use std::num::NonZero;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};
use std::{fs, io};

use glockwork_testing::wait::within;
use rand::Rng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rustix::process::Signal;

use super::expected::ExpectedState;
use super::nodes::{Life, Node};
use crate::stage::Stage;

pub(super) const LEASE_MS: u32 = 5000;
pub(super) const SERVERS: usize = 3;
/// With this delay, writing back the expected state's batch of small files takes several leases.
const SLOW_WRITE_MS: u64 = 1500;
/// A wait may span several recoveries on an overloaded machine.
pub(super) const PATIENCE: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug)]
enum Kind {
    /// Stops the daemon until another node has replayed its journal and overwritten the files that it was writing back.
    StopInWriteBack,
    /// Like `StopInWriteBack`, but evicts the node's lock session, on a device so slow that the write-back would
    /// outlast the lease.
    EvictionInWriteBack,
    ShortStop,
    LongStop,
    Kill,
    Eviction,
    SlowDevice,
    StalledDevice,
    FailingDevice,
    /// Cuts the network between a node and all servers.
    ShortCut,
    LongCut,
    CutBetweenServers,
    DyingServer,
    BusyCpus,
}

/// Each kind, with its minimum and maximum duration in milliseconds.
const KINDS: [(Kind, u32, u32); 14] = [
    (Kind::StopInWriteBack, 0, 0),
    (Kind::EvictionInWriteBack, 0, 0),
    (Kind::ShortStop, 100, LEASE_MS * 3 / 4),
    (Kind::LongStop, LEASE_MS, LEASE_MS + 2000),
    (Kind::Kill, 0, 0),
    (Kind::Eviction, 0, 0),
    (Kind::SlowDevice, 500, 2000),
    (Kind::StalledDevice, 200, LEASE_MS + 1000),
    (Kind::FailingDevice, 100, 1000),
    (Kind::ShortCut, 100, LEASE_MS * 3 / 4),
    (Kind::LongCut, LEASE_MS, LEASE_MS + 2000),
    (Kind::CutBetweenServers, 500, 2000),
    (Kind::DyingServer, 100, 2000),
    (Kind::BusyCpus, 500, 2000),
];

/// The number of faults that includes one of each kind.
pub(super) const ROUND: usize = KINDS.len();

#[derive(Clone, Copy, Debug)]
pub(super) struct Fault {
    kind: Kind,
    /// Which node or server the fault affects.
    victim: usize,
    length: Duration,
    /// How long the writers work before the fault. If `None`, the fault is injected while the cluster recovers from the
    /// last fault.
    calm: Option<Duration>,
}

impl Fault {
    /// Returns the fault that kills a node's daemon at once.
    pub(super) const fn kill(victim: usize) -> Self {
        Self {
            kind: Kind::Kill,
            victim,
            length: Duration::ZERO,
            calm: None,
        }
    }
}

/// Draws faults in rounds, each in another order.
pub(super) fn draw(random: &mut StdRng, count: usize) -> Vec<Fault> {
    let mut faults = Vec::new();
    while faults.len() < count {
        let mut kinds = KINDS;
        kinds.shuffle(random);
        faults.extend(kinds.map(|(kind, least, most)| {
            let calm = Duration::from_millis(random.random_range(0..1000));
            Fault {
                kind,
                victim: random.random_range(0..SERVERS),
                length: Duration::from_millis(random.random_range(least..=most).into()),
                calm: random.random_ratio(3, 4).then_some(calm),
            }
        }));
    }
    faults.truncate(count);
    faults
}

pub(super) struct Injector<'a> {
    pub(super) stage: &'a Stage,
    pub(super) nodes: &'a [Node<'a>; 3],
    pub(super) expected: &'a ExpectedState,
}

/// A stopped daemon. Dropping this resumes it, even if the test fails, or its writers would wait forever.
struct Stopped<'a>(&'a Life);

impl<'a> Stopped<'a> {
    fn new(life: &'a Life) -> Self {
        life.mount.signal(Signal::STOP);
        Self(life)
    }
}

impl Drop for Stopped<'_> {
    fn drop(&mut self) {
        self.0.mount.signal(Signal::CONT);
    }
}

impl Injector<'_> {
    /// Injects the fault, and tries again if the victim has failed by itself just then, or its write-back was missed.
    pub(super) fn inject_fault(&self, fault: Fault) {
        if let Some(calm) = fault.calm {
            self.await_progress();
            sleep(calm);
        }
        let node = &self.nodes[fault.victim];
        let is_aimed = matches!(
            fault.kind,
            Kind::StopInWriteBack | Kind::EvictionInWriteBack
        );
        let rest = |on| {
            self.nodes
                .iter()
                .for_each(|node| node.is_idle.store(on, SeqCst))
        };
        // Pause the writers during a fault that aims at a write-back. If one of them took a cluster lock from the
        // victim, the victim would start its write-back too early.
        rest(is_aimed);
        within(PATIENCE, "the fault has struck", || {
            let life = node.life();
            life.as_ref()
                .is_some_and(|life| self.inject_once(fault, life))
        });
        rest(false);
        if is_aimed {
            // A late write by the victim would be on the device, but the other nodes have the batch cached. So check
            // through the victim's next mount, which has nothing cached.
            self.on_any(&[fault.victim], |root| self.expected.check_batch(root));
        }
    }

    /// Waits until the writers have made progress, so that a cluster that only fails cannot pass.
    pub(super) fn await_progress(&self) {
        let changes = || self.expected.changes.load(SeqCst);
        let before = changes();
        within(PATIENCE, "changes are acknowledged", || {
            changes() >= before + 20
        });
    }

    /// Repeats `work` on these nodes in turn, until it succeeds on one.
    pub(super) fn on_any(&self, nodes: &[usize], work: impl Fn(&Path) -> io::Result<()>) {
        within(PATIENCE, "a node can do its work", || {
            nodes.iter().any(|&node| {
                let life = self.nodes[node].life();
                life.as_ref()
                    .is_some_and(|life| work(&life.mount.dir).is_ok())
            })
        });
    }

    fn dlm(&self, line: &str) -> bool {
        let words: Vec<&str> = line.split(' ').collect();
        let output = self.stage.dlm(&words).output().unwrap();
        if !output.status.success() {
            print!("dlm {line}: {}", String::from_utf8_lossy(&output.stderr));
        }
        output.status.success()
    }

    /// Injects a fault, and returns whether it has taken effect.
    fn inject_once(&self, fault: Fault, life: &Life) -> bool {
        let (name, ms) = (&life.name, fault.length.as_millis());
        let server = fault.victim + 1;
        let for_a_while = |lines: &[String]| {
            let has_begun = lines
                .iter()
                .all(|line| self.dlm(&format!("{line} --for {ms}ms")));
            sleep(fault.length);
            has_begun
        };
        let store = |how: &str| for_a_while(&[format!("node store {name} {how}")]);
        let cut = |one: &str, other: usize| format!("fault partition {one},{other}");
        match fault.kind {
            _ if !life.answers() => return false,
            Kind::StopInWriteBack | Kind::EvictionInWriteBack => {
                return self.inject_write_back(fault, life);
            }
            Kind::ShortStop | Kind::LongStop => {
                let _stopped = Stopped::new(life);
                sleep(fault.length);
            }
            Kind::Kill => life.mount.signal(Signal::KILL),
            Kind::Eviction => return self.dlm(&format!("evict {name}")),
            Kind::SlowDevice => return store("slow --delay 50ms"),
            Kind::StalledDevice => return store("stall"),
            Kind::FailingDevice => return store("fail"),
            Kind::ShortCut | Kind::LongCut => {
                return for_a_while(&[1, 2, 3].map(|server| cut(name, server)));
            }
            Kind::CutBetweenServers => {
                return for_a_while(&[cut(&server.to_string(), server % SERVERS + 1)]);
            }
            Kind::DyingServer => self
                .stage
                .crash_server(fault.victim, || sleep(fault.length)),
            Kind::BusyCpus => keep_cpus_busy(fault.length),
        }
        true
    }

    /// Tests that a node which loses its locks in the middle of a write-back writes nothing afterwards.
    ///
    /// The victim dirties the batch. Another node then reads one of those files, which makes the victim write all their
    /// inodes back. The fault is injected after the first few. Returns false if it has missed the write-back.
    fn inject_write_back(&self, fault: Fault, life: &Life) -> bool {
        let (node, name) = (&self.nodes[fault.victim], &life.name);
        let others = [1, 2].map(|step| (fault.victim + step) % self.nodes.len());
        let stops = matches!(fault.kind, Kind::StopInWriteBack);
        // A slow device leaves time to inject the fault. `writes` is the number of device writes to wait for. The
        // write-back begins after five: four for a journal commit, and one for a heartbeat.
        let (delay_ms, writes) = if stops { (100, 7) } else { (SLOW_WRITE_MS, 2) };
        if self.expected.rewrite_batch(&life.mount.dir).is_err()
            || !self.dlm(&format!(
                "node store {name} slow --delay {delay_ms}ms --for 60s"
            ))
        {
            return false;
        }
        let before = node.device_writes();
        thread::scope(|scope| {
            let wants_a_file = |root: &Path| fs::read(root.join("batch/slot0.0")).map(drop);
            let reader = scope.spawn(move || self.on_any(&others, wants_a_file));
            while node.device_writes() < before + writes && !reader.is_finished() {
                sleep(Duration::from_millis(2));
            }
            if reader.is_finished() {
                self.dlm(&format!("node store {name} works"));
                return false;
            }
            let stopped = stops.then(|| Stopped::new(life));
            // On so slow a device the node may have given up first.
            let has_injected = stops || self.dlm(&format!("evict {name}")) || !life.answers();
            // One survivor overwrites the batch. The other's reads force that data to its final blocks, so that no
            // journal replay can hide a late write by the victim.
            self.on_any(&others, |root| self.expected.rewrite_batch(root));
            self.on_any(&others[1..], |root| self.expected.check_batch(root));
            drop(stopped);
            // Leave the victim time for late writes before it is unmounted.
            sleep(Duration::from_millis(SLOW_WRITE_MS));
            has_injected
        })
    }
}

fn keep_cpus_busy(length: Duration) {
    let end = Instant::now() + length;
    let processors = thread::available_parallelism().map_or(2, NonZero::get);
    thread::scope(|scope| {
        for _ in 0..4 * processors {
            scope.spawn(|| {
                while Instant::now() < end {
                    spin_loop();
                }
            });
        }
    });
}
