//! Tests which events wait for a master's backup, and how many messages the copies take. The simulator in `tests/sim/`
//! tests that the copies are safe.

use dlm_core::cluster::ClusterOptions;
use dlm_core::{Mode, Status};

use super::leases::name_at;
use super::seeds;
use super::world::World;

/// Many ticks, but less than the time after which a master abandons its backup.
const A_WHILE_US: u64 = 200_000;

/// Returns a cluster with two clients, of which `local` runs on the host of server 0, and a name that server 0 masters.
fn cluster(seed: u64, local: usize) -> (World, String) {
    let mut world = World::with_clients(seed, 2, ClusterOptions::default());
    let text = name_at(&world, 0);
    world.hold(local, 1, &text, Mode::Nl);
    world.place_on_host(local, 0);
    world.run(A_WHILE_US);
    assert!(world.machine(0).backup().is_some());
    (world, text)
}

#[test]
fn a_callback_does_not_wait_for_the_copy_of_its_waiter_but_the_grant_does() {
    seeds(|seed| {
        let (mut world, text) = cluster(seed, 1);
        world.hold(0, 1, &text, Mode::Ex);
        world.loses_copies = true;
        let waits = world.clients[1].lock(2, &text, Mode::Ex);
        world.run(A_WHILE_US);
        assert_eq!(world.clients[0].blocked.len(), 1);
        world.clients[0].unlock(1);
        world.run(A_WHILE_US);
        assert_eq!(world.clients[1].status(waits), None);
        world.loses_copies = false;
        world.until_status(1, waits, Status::Granted);
    });
}

#[test]
fn a_callback_does_not_overtake_the_grant_of_its_lock() {
    seeds(|seed| {
        let (mut world, text) = cluster(seed, 0);
        world.loses_copies = true;
        let first = world.clients[0].lock(2, &text, Mode::Ex);
        world.run(A_WHILE_US);
        world.clients[1].lock(1, &text, Mode::Ex);
        world.run(A_WHILE_US);
        assert_eq!(world.clients[0].status(first), None);
        assert!(world.clients[0].blocked.is_empty());
        world.loses_copies = false;
        world.until_status(0, first, Status::Granted);
        world.until_callbacks(1);
    });
}

#[test]
fn quiet_unlocks_share_messages_and_reach_the_backup_without_further_traffic() {
    const LOCKS: u64 = 20;
    seeds(|seed| {
        let (mut world, text) = cluster(seed, 0);
        for lock in 2..2 + LOCKS {
            world.hold(0, lock, &text, Mode::Pr);
        }
        let before = world.record_messages;
        let unlocks = (2..2 + LOCKS).map(|lock| world.clients[0].unlock_as(lock, true));
        for op in Vec::from_iter(unlocks) {
            world.until_status(0, op, Status::Unlocked);
        }
        let messages = world.record_messages - before;
        assert!((1..LOCKS / 2).contains(&messages), "{messages}");
    });
}
