//! A cluster of one size: started, at rest, and at work.

use std::collections::BTreeMap;

use super::frame::About;
use super::workload::{CACHED_FILES, Pace, Workload};
use super::world::World;

/// The offered load: a thousand operations per second and node, if locks took no time.
pub const PACE: Pace = Pace {
    tasks: 10,
    every_us: 10_000,
};

pub(super) const MS: u64 = 1_000_000;

/// How long the idle cluster is measured: twice the longest period of any recurring work.
const REST_MS: u64 = 2_000;

/// A measurement aims for this many operations, with its duration clamped to `WORK_MS`.
const OPERATIONS: u64 = 60_000;
const WORK_MS: (u64, u64) = (60, 400);

/// The timeout for `until`.
const PATIENCE_MS: u64 = 60_000;

/// How large a cluster is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size {
    /// Filesystem nodes, each a session.
    pub nodes: usize,
    /// Lock servers.
    pub servers: usize,
}

/// Measurements of an idle cluster, in which every node has its locks cached.
#[derive(Clone, Debug, PartialEq)]
pub struct Rest {
    /// The time until the last node has joined. All nodes start within one second.
    pub joined_ms: u64,
    /// The leader's processor utilization, from 0 to 1.
    pub leader: f64,
    /// The mean of the other servers.
    pub others: f64,
    /// Messages a second in the whole cluster.
    pub messages: BTreeMap<About, u64>,
    /// How many slot maps were sent because one more node joined.
    pub maps: u64,
}

/// Measurements of a cluster under a workload.
#[derive(Clone, Debug, PartialEq)]
pub struct Work {
    pub workload: &'static str,
    /// Operations a second, of all nodes.
    pub operations: u64,
    /// Lock messages per operation.
    pub messages: f64,
    /// The median wait for a lock.
    pub p50_us: u32,
    /// The 99th percentile of that wait.
    pub p99_us: u32,
    /// The busiest server's processor utilization, from 0 to 1.
    pub busiest: f64,
    /// The mean of all servers.
    pub mean: f64,
    /// The mean of all nodes.
    pub nodes: f64,
}

/// Starts a cluster and runs it until all nodes have their locks. Also returns how many milliseconds the nodes took to
/// join.
pub(super) fn started(size: Size, seed: u64) -> (World, u64) {
    let mut world = World::new(size.servers, seed);
    until(&mut world, "slots are spread", |world| {
        world.leader().is_some_and(|(_, server)| {
            let state = server.node().state();
            let all = state.running().count() == size.servers;
            all && state.moves_due().is_empty() && state.slots().all(|(_, slot)| slot.serving)
        })
    });
    world.switch_on(size.nodes, seed);
    let joined_ms = until(&mut world, "nodes have joined", |world| {
        world.clients().all(|client| client.is_ready())
    });
    work(&mut world, Some((Workload::CACHED, PACE)));
    until(&mut world, "nodes have their locks", |world| {
        world.clients().all(|client| client.has_all())
    });
    work(&mut world, None);
    let locks: usize = world.clients().map(|client| client.locks()).sum();
    assert_eq!(locks, size.nodes * CACHED_FILES as usize);
    (world, joined_ms)
}

/// Runs until `is_so` holds, and returns the elapsed milliseconds.
pub(super) fn until(world: &mut World, what: &str, mut is_so: impl FnMut(&World) -> bool) -> u64 {
    for ms in 0..PATIENCE_MS {
        if is_so(world) {
            return ms;
        }
        world.run(MS);
    }
    panic!("after {PATIENCE_MS} ms it is not so that {what}");
}

/// Lets pending operations finish, then switches all nodes to `work`.
pub(super) fn work(world: &mut World, work: Option<(Workload, Pace)>) {
    world.tell_clients(|now, client| client.work(now, None));
    until(world, "all operations have ended", |world| {
        world.clients().all(|client| client.operations() == 0)
    });
    world.tell_clients(|now, client| {
        client.work(now, work);
        client.waited_us.clear();
    });
}

/// Measures a cluster while idle, and then under each workload.
#[must_use]
pub fn at_rest_and_work(size: Size, seed: u64, workloads: &[Workload]) -> (Rest, Vec<Work>) {
    let (mut world, joined_ms) = started(size, seed);
    // Let the cluster settle after the burst of joins.
    world.run(REST_MS * MS);
    let mut rest = rest(&mut world, joined_ms);
    let works = workloads.iter().map(|&workload| {
        work(&mut world, Some((workload, PACE)));
        at_work(&mut world, size, workload)
    });
    let works = works.collect();
    work(&mut world, None);
    world.run(REST_MS * MS);
    world.sent.clear();
    // With the same seed, this node would draw the first node's nonce and share its session.
    world.switch_on(1, !seed);
    world.run(REST_MS * MS);
    rest.maps = maps(&world);
    (rest, works)
}

fn rest(world: &mut World, joined_ms: u64) -> Rest {
    world.take_busy_ns();
    world.sent.clear();
    world.run(REST_MS * MS);
    let servers = world.servers;
    let busy = parts(world, REST_MS);
    let leader = busy[world.leader().expect("somebody leads").0];
    let all: f64 = busy[..servers].iter().sum();
    let messages = world.sent.iter();
    let a_second = messages.map(|(&about, &sent)| (about, sent * 1000 / REST_MS));
    Rest {
        joined_ms,
        leader,
        others: (all - leader) / (servers as f64 - 1.0).max(1.0),
        messages: a_second.collect(),
        maps: 0,
    }
}

fn at_work(world: &mut World, size: Size, workload: Workload) -> Work {
    let nodes = size.nodes as u64;
    // Warm up long enough for overload, in which each task queues behind all others.
    let queued_ms = nodes * u64::from(PACE.tasks) / (20 * size.servers as u64);
    world.run((50 + queued_ms) * MS);
    world.tell_clients(|_, client| client.waited_us.clear());
    world.take_busy_ns();
    world.sent.clear();
    let ms = OPERATIONS * 1000 / (nodes * PACE.wanted());
    let ms = ms.clamp(WORK_MS.0, WORK_MS.1);
    world.run(ms * MS);
    let busy = parts(world, ms);
    let (servers, clients) = busy.split_at(size.servers);
    let mean = |parts: &[f64]| parts.iter().sum::<f64>() / parts.len().max(1) as f64;
    let mut waited_us = Vec::new();
    world.tell_clients(|_, client| waited_us.append(&mut client.waited_us));
    waited_us.sort_unstable();
    let at = |of_hundred: usize| {
        let last = waited_us.len().saturating_sub(1);
        waited_us
            .get(last * of_hundred / 100)
            .copied()
            .unwrap_or_default()
    };
    let operations = waited_us.len() as u64;
    let locks = world.sent.get(&About::Locks).copied().unwrap_or_default();
    Work {
        workload: workload.name,
        operations: operations * 1000 / ms,
        messages: locks as f64 / operations.max(1) as f64,
        p50_us: at(50),
        p99_us: at(99),
        busiest: servers.iter().copied().fold(0.0, f64::max),
        mean: mean(servers),
        nodes: mean(clients),
    }
}

/// Returns the number of slot map messages sent.
pub(super) fn maps(world: &World) -> u64 {
    world.sent.get(&About::Map).copied().unwrap_or_default()
}

/// Returns each host's processor utilization over the last `ms` milliseconds.
fn parts(world: &mut World, ms: u64) -> Vec<f64> {
    let busy = world.take_busy_ns().into_iter();
    // A turn that starts just before the end is charged in full, hence the cap.
    let part = |ns: u64| ns as f64 / (ms * MS) as f64;
    busy.map(|ns| part(ns).min(1.0)).collect()
}
