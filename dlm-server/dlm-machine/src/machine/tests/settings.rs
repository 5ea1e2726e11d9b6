//! Tests of lock servers whose lease settings differ, or have changed since a session joined, in a simulated cluster
//! (`World`). Each session and each server must be timed by its own lease.

use dlm_core::call::Call;
use dlm_core::cluster::{ClusterOptions, Name, Timing};
use dlm_core::{Mode, Status};

use super::super::Notice;
use super::seeds;
use super::world::World;

const SHORT: Timing = Timing::DEFAULT;
const LONG: Timing = Timing {
    session_lease_us: 20_000_000,
    reassert_us_max: 40_000_000,
    server_lease_us: 2_800_000,
    server_renewal_us: 560_000,
    server_margin_us: 320_000,
    ..Timing::DEFAULT
};

/// One keepalive period, plus a margin.
const SLACK_US: u64 = 1_500_000;

/// Starts a cluster in which client 0 holds the lock "a", and logs enough entries that snapshots contain its session.
fn holding(seed: u64, timing: Timing, fences: bool) -> World {
    let mut world = World::configured(seed, 1, ClusterOptions::default(), |world| {
        (world.timing, world.fences) = (timing, fences);
    });
    world.hold(0, 1, "a", Mode::Ex);
    for number in 0..40 {
        world.clients[0].open(Name::lossy(&format!("other{number}")), None);
    }
    world.until("all lockspaces are open", |world| {
        world.clients[0].spaces.len() == 41
    });
    world
}

/// Restarts the servers with other durations: in turn if the seed is odd, and otherwise all at once.
fn change(world: &mut World, seed: u64, timing: Timing) {
    world.timing = timing;
    for servers in [0, 1, 2].chunks(if seed % 2 == 1 { 1 } else { 3 }) {
        servers.iter().for_each(|&server| world.kill(server));
        servers.iter().for_each(|&server| world.start(server));
        world.settle();
    }
    world.run(SLACK_US);
    world.open_space(1, ClusterOptions::default());
}

fn evict_holder(world: &mut World) {
    let session = world.clients[0].session().expect("a session");
    world.clients[1].ask(Call::Evict { session });
}

#[test]
fn a_session_keeps_its_lease_if_the_setting_changes() {
    seeds(|seed| {
        let (before, after) = if seed % 4 < 2 {
            (LONG, SHORT)
        } else {
            (SHORT, LONG)
        };
        for ending in ["expiry", "eviction", "election"] {
            let mut world = holding(seed, before, false);
            change(&mut world, seed, after);
            let waits = world.clients[1].lock(1, "a", Mode::Ex);
            let silent = world.now;
            world.clients[0].silent = true;
            match ending {
                "eviction" => evict_holder(&mut world),
                "election" => world.kill(world.leader().expect("a leader")),
                _ => {}
            }
            world.until_status(1, waits, Status::Granted);
            let off_us = world.now.since(silent).abs_diff(before.session_lease_us);
            assert!(off_us < SLACK_US, "{ending}: off by {off_us} us");
        }
    });
}

#[test]
fn a_short_lease_ends_on_time_beside_a_long_one() {
    seeds(|seed| {
        let mut world = holding(seed, LONG, false);
        change(&mut world, seed, SHORT);
        let session = world.clients[1].session().expect("a session");
        world.clients[1].silent = true;
        world.run(SHORT.session_lease_us + SLACK_US);
        let leader = world.machine(world.leader().expect("a leader"));
        assert!(!leader.state().sessions().contains_key(&session));
    });
}

#[test]
fn the_fence_command_is_given_the_time_left_of_the_sessions_own_lease() {
    seeds(|seed| {
        let mut world = holding(seed, LONG, true);
        change(&mut world, seed, SHORT);
        evict_holder(&mut world);
        world.until("the fence runs", |world| !world.fenced.is_empty());
        assert_eq!(world.fenced_age.lease_left_us, LONG.session_lease_us);
    });
}

/// The container fencer kills every container that is older than this age, even one that has restarted since.
#[test]
fn the_fence_command_is_given_the_age_of_a_session_that_joined_under_an_earlier_leader() {
    seeds(|seed| {
        let mut world = holding(seed, SHORT, true);
        let age_us = 10 * SHORT.session_lease_us;
        world.run(age_us);
        world.open_space(1, ClusterOptions::default());
        world.clients[0].silent = true;
        world.kill(world.leader().expect("a leader"));
        world.until("another server leads", |world| world.leader().is_some());
        evict_holder(&mut world);
        world.until("the fence runs", |world| !world.fenced.is_empty());
        assert!(world.fenced_age.at_least_us >= age_us);
    });
}

#[test]
fn each_server_is_declared_lost_after_its_own_lease_and_not_before() {
    seeds(|seed| {
        for (most, one) in [(SHORT, LONG), (LONG, SHORT)] {
            let mut world = holding(seed, most, false);
            let other = world.follower();
            world.kill(other);
            world.timing = one;
            world.start(other);
            world.run(SLACK_US);
            world.settle();
            world.notices.clear();
            world.run(2 * LONG.server_lease_us);
            let is_bad = |(_, notice): &(usize, Notice)| notice.is_bad();
            assert!(!world.notices.iter().any(is_bad), "{:?}", world.notices);

            let incarnation = world.machine(other).incarnation().expect("an incarnation");
            let cut = world.now;
            world.cut(other);
            world.until("the server is declared lost", |world| {
                let mut states = world.runs().map(|server| world.machine(server).state());
                states.any(|state| state.server_of(incarnation).is_none())
            });
            assert!(!world.machine(other).holds_lease(world.now));
            assert!(world.now.since(cut) < 2 * one.server_lease_us);
        }
    });
}

/// Lets a client join that asks for a lease, and returns the lease that it gets.
fn join_wanting(world: &mut World, lease_us: u64) -> u64 {
    world.wanted_lease_us = lease_us;
    let client = world.client();
    let session = world.clients[client].session().expect("a session");
    let leader = world.machine(world.leader().expect("a leader"));
    leader.state().lease_of(session, &SHORT).us
}

#[test]
fn a_session_gets_a_longer_lease_but_no_shorter_one() {
    seeds(|seed| {
        let (usual_us, long_us) = (SHORT.session_lease_us, LONG.session_lease_us);
        let mut world = World::new(seed, &[0, 1]);
        assert_eq!(join_wanting(&mut world, long_us), long_us);
        assert_eq!(join_wanting(&mut world, 1), usual_us);
    });
}

/// To *claim* is to report one's locks to the server that takes over from a dead one.
#[test]
fn a_session_that_is_away_for_less_than_its_own_lease_may_claim_late() {
    seeds(|seed| {
        let mut world = World::with_clients(seed, 0, ClusterOptions::default());
        world.wanted_lease_us = LONG.session_lease_us;
        world.open_space(1, ClusterOptions::default());
        world.hold(0, 1, "a", Mode::Ex);
        world.clients[0].silent = true;
        world.deaf.insert(0);
        world.kill(world.leader().expect("a leader"));
        world.run(LONG.session_lease_us - 2 * SLACK_US);
        world.deaf.clear();
        world.clients[0].break_streams();
        world.clients[0].ask(Call::Map);
        world.clients[0].silent = false;
        world.settle();
        world.release(0, 1);
        assert!(!world.clients[0].dead);
    });
}
