//! Tests which events wait for a master's backup, how many messages the copies take, and that the copies outlast further
//! failures. The simulator in `tests/sim/` tests that the copies are safe.

use dlm_core::call::Call;
use dlm_core::cluster::{ClusterOptions, Name, Timing};
use dlm_core::{Mode, Status};

use super::super::Notice;
use super::client::SPACE;
use super::leases::name_at;
use super::seeds;
use super::world::World;

/// Many ticks, but less than the time after which a master abandons its backup.
const A_WHILE_US: u64 = 200_000;
const SECOND_US: u64 = 1_000_000;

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

const NAMES: u64 = 24;

/// Returns a cluster in which client 0 held locks in many slots, and has failed together with the host of server 2.
fn without_a_host(seed: u64, silence_us_max: u64) -> World {
    let options = ClusterOptions {
        fenced: true,
        ..ClusterOptions::default()
    };
    let mut world = World::configured(seed, 2, options, |world| {
        world.silence_us_max = Some(silence_us_max)
    });
    for lock in 1..=NAMES {
        world.hold(0, lock, &format!("held{lock}"), Mode::Pr);
    }
    world.hold(1, 1000, "wanted", Mode::Ex);
    world.clients[0].lock(1000, "wanted", Mode::Ex);
    world.until("client 0 waits", |it| !it.clients[1].blocked.is_empty());
    world.place_on_host(0, 2);
    world.run(A_WHILE_US);
    world.clients[0].silent = true;
    world.deaf.insert(0);
    world.kill(2);
    world
}

/// Checks that client 1 gets locks in the slots of client 0's locks.
fn assert_compatible_locks_are_granted(world: &mut World) {
    for lock in 1..=NAMES {
        world.hold(1, lock, &format!("held{lock}"), Mode::Pr);
        world.release(1, lock);
    }
}

#[test]
fn a_dead_sessions_locks_outlast_restarts_broken_links_and_moves() {
    seeds(|seed| {
        let mut world = without_a_host(seed, 0);
        let session = world.clients[0].session().expect("a session");
        world.run(2 * Timing::DEFAULT.session_lease_us);
        for _ in 0..6 {
            // With server 2 down, the first two of these cost the other server its lease.
            let server = world.random_below(2) as usize;
            match world.random_below(3) {
                0 => world.kill(server),
                1 => world.cut(server),
                _ => world.start(2),
            }
            world.run(SECOND_US);
            world.heal();
            if world.runs().all(|it| it != server) {
                world.start(server);
            }
            world.settle();
            world.run(SECOND_US);
            if world.runs().any(|it| it == 2) {
                world.kill(2);
            }
            world.settle();
            assert_compatible_locks_are_granted(&mut world);
            for lock in 1..=NAMES {
                let tried = world.clients[1].try_lock(lock, &format!("held{lock}"), Mode::Ex);
                world.until_status(1, tried, Status::TryFailed);
            }
        }
        // The dead session was only waiting for this lock.
        world.release(1, 1000);
        world.hold(1, 1000, "wanted", Mode::Ex);
        let waits = world.clients[1].lock(1, "held1", Mode::Ex);
        world.clients[1].ask(Call::FenceConfirmed { session });
        world.until_status(1, waits, Status::Granted);
    });
}

#[test]
fn an_unresponsive_sessions_locks_outlast_restarts_that_cost_the_majority() {
    seeds(|seed| {
        let mut world = without_a_host(seed, 300 * SECOND_US);
        for _ in 0..4 {
            let (server, seconds) = (world.random_below(2) as usize, world.random_below(8));
            world.run((2 + seconds) * SECOND_US);
            world.kill(server);
            world.run(seconds * SECOND_US / 2);
            world.start(server);
            assert_compatible_locks_are_granted(&mut world);
        }
        let is_death = |(_, notice): &(usize, Notice)| matches!(notice, Notice::Died { .. });
        assert!(!world.notices.iter().any(is_death), "{:?}", world.notices);
    });
}

#[test]
fn a_second_failure_within_the_absent_sessions_lease_blocks_no_slot() {
    seeds(|seed| {
        let mut world = without_a_host(seed, 60 * SECOND_US);
        world.run(SECOND_US);
        world.start(2);
        world.run(SECOND_US);
        world.kill(1);
        assert_compatible_locks_are_granted(&mut world);
        let is_death = |(_, notice): &(usize, Notice)| matches!(notice, Notice::Died { .. });
        assert!(!world.notices.iter().any(is_death), "{:?}", world.notices);
    });
}

#[test]
fn an_absent_session_without_a_copy_closes_only_its_own_lockspaces() {
    seeds(|seed| {
        for shares_lockspace in [false, true] {
            let mut world = World::configured(seed, 2, ClusterOptions::default(), |world| {
                world.silence_us_max = Some(60 * SECOND_US);
            });
            let name = name_at(&world, 2);
            world.clients[0].open(Name::lossy("other"), None);
            world.until("it is open", |it| it.clients[0].spaces.len() == 2);
            let session = world.clients[0].session().expect("a session");
            if shares_lockspace {
                world.hold(0, 1, &name, Mode::Ex);
                world.clients[1].open(Name::lossy("third"), None);
            } else {
                let (nonce, lockspace) = (world.clients[0].nonce, SPACE);
                world.clients[0].ask(Call::LeaveLockspace {
                    session,
                    nonce,
                    lockspace,
                });
            }
            world.run(A_WHILE_US);
            world.clients[0].silent = true;
            world.deaf.insert(0);
            world.kill(2);
            let asked = world.clients[1].lock(1, &name, Mode::Ex);
            world.until_status(1, asked, Status::Granted);
            // The request is a need only if the absent session may hold the lock.
            let is_death = |(_, notice): &(usize, Notice)| matches!(notice, Notice::Died { .. });
            assert_eq!(world.notices.iter().any(is_death), shares_lockspace);
        }
    });
}
