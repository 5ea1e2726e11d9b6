//! A general outage costs no session, however long it is and whatever it interrupts.

use dlm_core::Mode;
use dlm_core::call::Call;
use dlm_core::cluster::{ClusterOptions, Timing};
use dlm_core::recovery::PhaseName;

use super::super::Notice;
use super::seeds;
use super::world::World;

/// About the shortest session lease that the settings allow beside this server lease.
const TIGHT: Timing = Timing {
    session_lease_us: 3_500_000,
    server_lease_us: 1_000_000,
    server_renewal_us: 200_000,
    ..Timing::DEFAULT
};

fn holding(seed: u64, timing: Timing) -> World {
    let mut world = World::new(seed, &[]);
    world.timing = timing;
    (0..3).for_each(|server| world.start(server));
    world.settle();
    world.open_space(1, ClusterOptions::default());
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

#[test]
fn an_outage_during_a_recovery_makes_no_claim_late() {
    seeds(|seed| {
        // With this lease, the masters outlast the election after the outage.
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
