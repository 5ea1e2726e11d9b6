//! The durability test of the Rust library: three processes with a node each change files, and are killed at random.
//!
//! The test's threads send each change to a random node (`library_node.rs`), and record in a [`Slot`] whether that node
//! has acknowledged it. `GLOCKWORK_LONG=1` kills a hundred nodes.

use std::io;
use std::iter::repeat_n;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::sleep;
use std::time::Duration;

use glockwork_testing::effort::is_long;
use glockwork_testing::needs::has;
use glockwork_testing::seeds;
use glockwork_testing::wait::until;
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::library_node::{self, Caller, Change, NODES, Process, Request, Way};
use super::slot::{Slot, State};
use crate::site::together;
use crate::stage::{Stage, run};

const WRITERS: usize = 4;

struct Record {
    files: Vec<Mutex<Slot>>,
    /// The first name of each is a file whose extended attribute has the stamps.
    attributes: Vec<Mutex<Slot>>,
    stamps: AtomicU64,
    /// How many changes were acknowledged.
    changes: AtomicU64,
    findings: Mutex<Vec<String>>,
    /// An injected bug: a change counts as durable without a sync.
    skips_syncs: bool,
}

impl Record {
    /// Compares a slot with what a node reads, and makes that durable.
    fn check(&self, caller: &mut Caller, node: usize, slot: &mut Slot) -> io::Result<()> {
        let found = caller.read(node, &slot.names, Way::Buffered)?;
        self.findings
            .lock()
            .unwrap()
            .extend(slot.accept(found).err());
        Ok(())
    }

    /// Draws a change of a file, and returns it with the state that it aims at.
    fn draw(&self, slot: &Slot, name: usize, random: &mut StdRng) -> (Change, State) {
        let most = [4, 4, 16, 200][random.random_range(0..4)];
        let count = random.random_range(1..=most);
        let first = self.stamps.fetch_add(count as u64, SeqCst);
        let stamps = first..first + count as u64;
        let write = |way, at| {
            (
                Change::Write(way, at, stamps.clone()),
                slot.written(name, at, stamps.clone()),
            )
        };
        let [file, other] = [name, 1 - name].map(|name| &slot.acknowledged[name]);
        let Some(end) = slot.sectors(name) else {
            return write(Way::Buffered, 0);
        };
        let at = random.random_range(0..=end);
        // Equal files may be links to one inode, which the model does not know.
        match if file == other {
            0
        } else {
            random.random_range(0..12)
        } {
            0 => (Change::Remove, slot.removed(name)),
            1 => (Change::Rename, slot.renamed(name)),
            2 if other.is_none() => (Change::Link, [file.clone(), file.clone()]),
            3 => (Change::Resize(at), slot.resized(name, at)),
            4 => (Change::Allocate(at..end + count), slot.acknowledged.clone()),
            5 if at < end => {
                let count = count.min(end - at);
                (
                    Change::Punch(at..at + count),
                    slot.written(name, at, repeat_n(0, count)),
                )
            }
            6 => write(Way::Appended, end),
            7 | 8 => write(Way::Direct, at),
            9 | 10 if at + count <= end => write(Way::Mapped, at),
            _ => write(Way::Buffered, at),
        }
    }

    /// Checks a random slot and changes it. Fails if a node dies meanwhile.
    fn work(&self, caller: &mut Caller, random: &mut StdRng) -> io::Result<()> {
        let node = random.random_range(0..NODES);
        caller.ask(node, &Request::Churn(random.random()))?;
        let is_attribute = random.random_ratio(1, 10);
        let slots = if is_attribute {
            &self.attributes
        } else {
            &self.files
        };
        let Ok(mut slot) = slots[random.random_range(0..slots.len())].try_lock() else {
            return Ok(());
        };
        self.check(caller, node, &mut slot)?;
        let name = if is_attribute {
            0
        } else {
            random.random_range(0..2)
        };
        let (change, state) = match is_attribute {
            // The value fits into the inode's first attribute block, or needs blocks of its own.
            true => {
                let first = self.stamps.fetch_add(16, SeqCst);
                let stamps = first..first + random.random_range(1..=16);
                (
                    Change::Attribute(stamps.clone()),
                    [Some(stamps.collect()), None],
                )
            }
            false => self.draw(&slot, name, random),
        };
        let (names, syncs) = (slot.names.clone(), random.random_ratio(2, 3));
        let paths = [name, 1 - name].map(|name| names[name].clone());
        slot.has_stored = matches!(change, Change::Write(Way::Mapped, ..));
        slot.change(state.clone(), || {
            caller.ask(
                node,
                &Request::Change {
                    paths,
                    change,
                    syncs: syncs && !self.skips_syncs,
                },
            )?;
            if !syncs {
                // Another node must see the change at once, and it is durable from then on.
                let way = [Way::Buffered, Way::Direct, Way::Mapped][random.random_range(0..3)];
                let seen = caller.read((node + 1) % NODES, &names, way)?;
                // The change may have been lost with its node.
                caller.ask(node, &Request::Churn(random.random()))?;
                assert_eq!(seen, state, "{names:?} are stale with {way:?}");
            }
            Ok(())
        })?;
        self.changes.fetch_add(1, SeqCst);
        Ok(())
    }
}

/// Kills nodes one at a time and then all at once, and returns the findings. Stops early after a finding.
fn kill_nodes(stage: &Stage, deaths: usize, skips_syncs: bool) -> Vec<String> {
    let seed = seeds::one_or(std::process::id().into());
    println!("GLOCKWORK_SEED={seed}");
    let attribute = |slot| Slot::new([0, 1].map(|name| format!("attribute{slot}.{name}")));
    let record = Record {
        files: Slot::shared(),
        attributes: (0..10).map(attribute).collect(),
        stamps: AtomicU64::new(1),
        changes: AtomicU64::new(0),
        findings: Mutex::default(),
        skips_syncs,
    };
    let mut nodes = [0, 1, 2].map(|node| Process::start(stage, node, 0));
    nodes.iter_mut().for_each(Process::await_start);
    let nodes = Mutex::new(nodes);
    together::<{ WRITERS + 1 }, _>(|thread, goes_on| {
        let mut random = StdRng::seed_from_u64(seed ^ ((thread as u64) << 32));
        let mut caller = Caller::new(stage);
        while thread < WRITERS && goes_on(true) {
            if record.work(&mut caller, &mut random).is_err() {
                sleep(Duration::from_millis(10));
            }
        }
        for life in (1..=deaths + 1).filter(|_| thread == WRITERS) {
            let wanted = record.changes.load(SeqCst) + random.random_range(50..150);
            until("the nodes work", || {
                nodes
                    .lock()
                    .unwrap()
                    .iter_mut()
                    .for_each(Process::assert_runs);
                record.changes.load(SeqCst) >= wanted || !goes_on(false)
            });
            let is_last = life > deaths || !record.findings.lock().unwrap().is_empty();
            let (nodes, one) = (&mut nodes.lock().unwrap(), random.random_range(0..NODES));
            let victims = &mut nodes[if is_last { 0..NODES } else { one..one + 1 }];
            victims.iter_mut().for_each(Process::kill);
            victims.iter().for_each(|it| stage.expire(&it.name));
            victims
                .iter_mut()
                .for_each(|it| *it = Process::start(stage, it.node, life));
            victims.iter_mut().for_each(Process::await_start);
            if is_last {
                break;
            }
        }
    });
    let mut caller = Caller::new(stage);
    for slot in record.files.iter().chain(&record.attributes) {
        record
            .check(&mut caller, 0, &mut slot.lock().unwrap())
            .unwrap();
    }
    drop(caller);
    nodes
        .into_inner()
        .unwrap()
        .into_iter()
        .for_each(Process::stop);
    stage.fsck();
    let counted = run(stage
        .fs_node(&["quotacheck", "--dry-run"])
        .arg(&stage.volume));
    assert!(counted.starts_with("0 of "), "{counted}");
    record.findings.into_inner().unwrap()
}

fn stage(deaths: usize) -> Option<Stage> {
    has("uffd", fs_node::userfaultfd_available()).then_some(())?;
    Stage::with(crate::stage::Plan {
        watchdog_seconds: 240 + 10 * deaths as u64,
        ..Default::default()
    })
}

#[test]
fn killing_nodes_loses_no_durable_data() {
    library_node::serve_if_asked();
    let deaths = if is_long() { 100 } else { 5 };
    let Some(stage) = stage(deaths) else { return };
    assert_eq!(kill_nodes(&stage, deaths, false), [""; 0]);
}

#[test]
fn the_test_finds_a_node_that_does_not_sync() {
    let Some(stage) = stage(20) else { return };
    assert_ne!(kill_nodes(&stage, 20, true), [""; 0]);
}
