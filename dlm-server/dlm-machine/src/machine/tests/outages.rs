//! Tests that no session is declared dead because the whole network was down, however long the outage is and whatever
//! it interrupts. They run lock servers in a simulated cluster (`World`).

use dlm_core::Mode;
use dlm_core::call::Call;
use dlm_core::cluster::{ClusterOptions, Timing};
use dlm_core::recovery::PhaseName;

use super::super::Notice;
use super::seeds;
use super::world::World;

/// About the shortest session lease that the settings allow with a server lease of one second.
const TIGHT: Timing = Timing {
    session_lease_us: 3_500_000,
    server_lease_us: 1_000_000,
    server_renewal_us: 200_000,
    ..Timing::DEFAULT
};

/// Starts a cluster of three in which client 0 holds one lock.
fn holding(seed: u64, timing: Timing) -> World {
    let options = ClusterOptions::default();
    let mut world = World::configured(seed, 1, options, |world| world.timing = timing);
    world.hold(0, 1, "a", Mode::Ex);
    world
}

/// Cuts all links for `outage_us`. The client reconnects two seconds after the servers, and its session must survive.
fn survive(world: &mut World, outage_us: u64) {
    (0..3).for_each(|server| world.cut(server));
    world.clients[0].silent = true;
    world.deaf.insert(0);
    world.run(outage_us);
    world.heal();
    world.run(2_000_000);
    world.deaf.clear();
    world.clients[0].silent = false;
    world.clients[0].break_streams();
    world.clients[0].ask(Call::Map);
    world.settle();
    let died = |(_, notice): &(usize, Notice)| matches!(notice, Notice::Died { .. });
    assert!(!world.notices.iter().any(died), "{:?}", world.notices);
    world.release(0, 1);
}

#[test]
fn a_leader_without_a_majority_expires_no_session() {
    seeds(|seed| {
        for (timing, outage_us) in [
            (TIGHT, 1_000_000),
            (TIGHT, 8_000_000),
            (Timing::DEFAULT, 20_000_000),
        ] {
            let mut world = holding(seed, timing);
            world.run(seed % 7 * 150_000);
            survive(&mut world, outage_us);
        }
    });
}

/// While servers rebuild a restarted server's lock tables, each session has a deadline to report its locks.
#[test]
fn an_outage_during_a_recovery_evicts_no_session_for_reporting_its_locks_late() {
    seeds(|seed| {
        // With this lease, the recovering servers keep their shards through the election that follows the outage.
        let mut world = holding(seed, TIGHT);
        world.clients[0].silent = true;
        world.deaf.insert(0);
        let leader = world.leader().expect("a leader");
        let restarted = world.follower();
        world.kill(restarted);
        world.start(restarted);
        world.until("slots recover", |world| {
            [leader, restarted]
                .iter()
                .any(|&server| world.masters(server, PhaseName::Recovering) > 0)
        });
        world.run(100_000);
        survive(&mut world, 2 * TIGHT.reassert_us_max);
    });
}
