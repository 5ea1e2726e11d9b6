//! Servers are lost under a light load.

use dlm_core::ServerId;
use dlm_core::cluster::Slot;

use super::cost::RACKS;
use super::run::{MS, Size, maps, started, until, work};
use super::workload::{Pace, Workload};
use super::world::World;

/// The load on each node: enough to show which tasks wait.
const PACE: Pace = Pace {
    tasks: 10,
    every_us: 100_000,
};

/// How long the load runs before the loss.
const BEFORE_MS: u64 = 200;

/// The measured effects of switching servers off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lost {
    /// How many servers were switched off.
    pub servers: usize,
    /// Whether one of them led.
    pub leader: bool,
    /// How many slots they mastered, of 256.
    pub slots: usize,
    /// The time until every slot has a running master.
    pub placed_ms: u64,
    /// The time until every slot is served again.
    pub served_ms: u64,
    /// The longest that a task waited for a lock.
    pub longest_ms: u64,
    /// The number of slot map messages.
    pub maps: u64,
    /// How many leases of other servers expired meanwhile. All do if there is no leader for long.
    pub leases: u64,
    /// Sessions that were lost: none should be.
    pub sessions: usize,
}

/// Switches off one follower or, if `rack` is set, the leader's whole rack, and measures the recovery.
#[must_use]
pub fn loss(size: Size, seed: u64, rack: bool) -> Lost {
    let (mut world, _) = started(size, seed);
    work(&mut world, Some((Workload::MIX, PACE)));
    world.run(BEFORE_MS * MS);
    let leader = world.leader().expect("somebody leads").0;
    let all = 0..size.servers;
    let gone: Vec<usize> = match rack {
        true => all.filter(|at| at % RACKS == leader % RACKS).collect(),
        false => all.filter(|&at| at != leader).take(1).collect(),
    };
    let slots = mastered(&world, &gone);
    let before = leases_lost(&world, &gone);
    for &server in &gone {
        world.switch_off(server);
    }
    world.tell_clients(|_, client| client.waited_us.clear());
    world.sent.clear();
    let placed_ms = until(&mut world, "each slot has a server", |world| {
        slots_are(world, &gone, |_| true)
    });
    let served_ms = until(&mut world, "all slots are served", |world| {
        slots_are(world, &gone, |slot| slot.serving)
    });
    let served = world.now();
    until(&mut world, "all have what they waited for", |world| {
        let waits = |began| began <= served;
        !world
            .clients()
            .any(|client| client.oldest().is_some_and(waits))
    });
    let waited_us = world.clients().flat_map(|client| &client.waited_us);
    Lost {
        servers: gone.len(),
        leader: rack,
        slots,
        placed_ms,
        served_ms: placed_ms + served_ms,
        longest_ms: u64::from(waited_us.max().copied().unwrap_or_default()) / 1000,
        maps: maps(&world),
        leases: leases_lost(&world, &gone) - before,
        sessions: world.clients().filter(|client| client.lost).count(),
    }
}

/// Counts the slots that these servers master.
fn mastered(world: &World, servers: &[usize]) -> usize {
    let (_, leader) = world.leader().expect("somebody leads");
    let slots = leader.node().state().slots();
    let theirs = slots.filter(|(_, slot)| place(slot).is_some_and(|at| servers.contains(&at)));
    theirs.count()
}

/// Counts the lease expiries of the surviving servers.
fn leases_lost(world: &World, gone: &[usize]) -> u64 {
    let others = world.all_servers().filter(|(at, _)| !gone.contains(at));
    others.map(|(_, server)| server.leases_lost).sum()
}

/// Returns whether, in the leader's state, every slot has a surviving master and satisfies `are`.
fn slots_are(world: &World, gone: &[usize], are: fn(&Slot) -> bool) -> bool {
    let runs = |slot: &Slot| place(slot).is_some_and(|at| !gone.contains(&at));
    world.leader().is_some_and(|(_, leader)| {
        let mut slots = leader.node().state().slots();
        slots.all(|(_, slot)| runs(slot) && are(slot))
    })
}

/// Returns the host index of a slot's master.
fn place(slot: &Slot) -> Option<usize> {
    let ServerId(number) = slot.master?.server;
    Some(number as usize - 1)
}
