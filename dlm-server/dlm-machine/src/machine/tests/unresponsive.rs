//! Tests when the leader declares an unresponsive session dead. The tests run lock servers in a simulated cluster
//! (`World`). Client 0 has a session that can pause, holds the lock "a", and becomes unresponsive. Client 1 keeps
//! running.

use std::cell::Cell;

use dlm_core::call::Call;
use dlm_core::cluster::{ClusterOptions, Timing};
use dlm_core::{Mode, Owner, RequestFlags, Status};

use super::super::Notice;
use super::super::unresponsive::GRACE_US;
use super::seeds;
use super::world::World;

const LEASE_US: u64 = Timing::DEFAULT.session_lease_us;
const LIMIT_US: u64 = 60_000_000;

fn holding(seed: u64, limit_us: u64) -> World {
    let mut world = World::configured(seed, 2, ClusterOptions::default(), |world| {
        world.silence_us_max = Some(limit_us)
    });
    world.hold(0, 1, "a", Mode::Pr);
    world
}

fn leave(world: &mut World, client: usize) {
    world.clients[client].silent = true;
    world.deaf.insert(client);
}

fn come_back(world: &mut World, client: usize) {
    world.deaf.remove(&client);
    world.clients[client].silent = false;
    world.clients[client].break_streams();
    world.clients[client].ask(Call::Map);
}

fn any_died(world: &World) -> bool {
    world
        .notices
        .iter()
        .any(|(_, notice)| matches!(notice, Notice::Died { .. }))
}

#[track_caller]
fn all_live_for(world: &mut World, us: u64) {
    world.run(us);
    assert!(!any_died(world), "{:?}", world.notices);
}

#[track_caller]
fn one_dies_within(world: &mut World, us: u64) {
    world.run(us);
    assert!(any_died(world), "{:?}", world.notices);
}

/// Cuts all links for two leases. Client 0 stays away afterwards, and client 1 waits for its lock.
fn after_an_outage(seed: u64) -> World {
    let mut world = holding(seed, LIMIT_US);
    world.clients[1].lock(1, "a", Mode::Ex);
    world.until_callbacks(1);
    (0..3).for_each(|server| world.cut(server));
    leave(&mut world, 0);
    world.run(2 * LEASE_US);
    world.heal();
    all_live_for(&mut world, 2 * LEASE_US);
    world
}

#[test]
fn an_unresponsive_session_that_nobody_needs_comes_back_even_after_a_failover() {
    seeds(|seed| {
        let mut world = holding(seed, LIMIT_US);
        leave(&mut world, 0);
        world.cut((seed % 3) as usize);
        all_live_for(&mut world, 5 * LEASE_US);
        world.heal();
        come_back(&mut world, 0);
        all_live_for(&mut world, 3 * LEASE_US);
        world.release(0, 1);
    });
}

#[test]
fn an_unresponsive_session_dies_at_the_limit_and_with_its_lease_if_that_is_0() {
    for limit_us in [0, LIMIT_US] {
        let mut world = holding(1, limit_us);
        leave(&mut world, 0);
        all_live_for(&mut world, limit_us + LEASE_US / 2);
        one_dies_within(&mut world, LEASE_US);
    }
}

#[test]
fn the_limit_counts_on_under_a_new_leader() {
    let mut world = holding(1, LIMIT_US);
    leave(&mut world, 0);
    all_live_for(&mut world, LIMIT_US / 2);
    world.kill(world.leader().expect("a leader"));
    all_live_for(&mut world, LIMIT_US / 2);
    one_dies_within(&mut world, 2 * LEASE_US);
}

#[test]
fn a_waiter_loses_no_time_even_if_its_slot_was_rebuilt_or_moved() {
    seeds(|seed| {
        let mut world = holding(seed, LIMIT_US);
        let op = world.clients[1].lock(1, "a", Mode::Ex);
        world.until_callbacks(1);
        for server in 0..(seed % 4) as usize {
            world.kill(server);
            world.run(2_000_000);
            world.start(server);
            world.run(2_000_000);
            world.settle();
        }
        leave(&mut world, 0);
        one_dies_within(&mut world, LEASE_US + 150_000);
        world.until_status(1, op, Status::Granted);
    });
}

#[test]
fn a_failed_try_is_a_need_but_housekeeping_and_shared_locks_are_not() {
    seeds(|seed| {
        let mut world = holding(seed, LIMIT_US);
        leave(&mut world, 0);
        all_live_for(&mut world, 2 * LEASE_US);
        let op = world.clients[1].try_lock(1, "a", Mode::Pr);
        world.until_status(1, op, Status::Granted);
        world.clients[1].owner = Owner::HOUSEKEEPING;
        for (lock, flags) in [(2, RequestFlags::NOQUEUE), (3, RequestFlags::empty())] {
            world.clients[1].lock_with(lock, "a", Mode::Ex, flags);
        }
        all_live_for(&mut world, LEASE_US);
        world.clients[1].owner = Owner(0);
        world.clients[1].try_lock(4, "a", Mode::Ex);
        one_dies_within(&mut world, 500_000);
    });
}

#[test]
fn a_request_in_a_slot_that_awaits_its_claims_ends_an_unresponsive_session() {
    seeds(|seed| {
        let mut world = holding(seed, LIMIT_US);
        leave(&mut world, 0);
        world.kill(world.follower());
        // In half of the runs, the requests go to the dead server first, and come back as claims.
        all_live_for(&mut world, seed % 2 * 3 * LEASE_US);
        let ops = Vec::from_iter(
            (1..40).map(|n| world.clients[1].lock(n, &format!("own {n}"), Mode::Ex)),
        );
        one_dies_within(&mut world, LEASE_US + 500_000);
        ops.into_iter()
            .for_each(|op| world.until_status(1, op, Status::Granted));
    });
}

#[test]
fn the_grace_after_a_general_outage_outlasts_its_leader_and_ends() {
    seeds(|seed| {
        let mut world = after_an_outage(seed);
        if seed.is_multiple_of(2) {
            world.kill(world.leader().expect("a leader"));
        }
        all_live_for(&mut world, GRACE_US - 3 * LEASE_US);
        one_dies_within(&mut world, 2 * LEASE_US);
    });
}

/// Keeps a server away for a lease, and kills the leader as soon as that server has caught up. Client 0 leaves with the
/// leader. Returns whether the server then leads.
fn return_before_a_failover(world: &mut World, away: usize, restarts: bool) -> bool {
    world.cut(away);
    all_live_for(world, LEASE_US);
    let leader = world.leader().expect("a leader");
    if restarts {
        world.kill(away);
        world.start(away);
    }
    world.heal();
    world.until("it has caught up", |world| {
        let applied = |server| world.machine(server).state().applied();
        world.machine(away).leader.is_some() && applied(away) == applied(leader)
    });
    world.kill(leader);
    leave(world, 0);
    world.until("another server leads", |world| world.leader().is_some());
    world.leader() == Some(away)
}

/// Runs a script for several returns, of which some must end with the returned server's election.
fn for_returns(script: impl Fn(u64, bool) -> bool) {
    let has_led = Cell::new(false);
    seeds(|seed| {
        for restarts in [false, true] {
            has_led.set(script(seed, restarts) | has_led.get());
        }
    });
    assert!(has_led.get() || glockwork_testing::seeds::given().is_some());
}

#[test]
fn a_server_that_leads_just_after_its_own_absence_gives_no_grace() {
    for_returns(|seed, restarts| {
        let mut world = holding(seed, LIMIT_US);
        world.clients[1].lock(1, "a", Mode::Ex);
        world.until_callbacks(1);
        let leads = return_before_a_failover(&mut world, (seed % 3) as usize, restarts);
        one_dies_within(&mut world, 2 * LEASE_US);
        leads
    });
}

#[test]
fn a_server_that_leads_just_after_its_own_absence_ends_no_grace() {
    for_returns(|seed, restarts| {
        let mut world = after_an_outage(seed);
        let leads = return_before_a_failover(&mut world, (seed % 3) as usize, restarts);
        all_live_for(&mut world, 2 * LEASE_US);
        leads
    });
}

#[test]
fn a_confirmation_or_a_renewal_ends_the_grace() {
    seeds(|seed| {
        let mut world = after_an_outage(seed);
        if seed.is_multiple_of(2) {
            let session = world.clients[0].session().expect("it has joined");
            world.clients[1].ask(Call::FenceConfirmed { session });
        } else {
            come_back(&mut world, 0);
            all_live_for(&mut world, LEASE_US);
            leave(&mut world, 0);
        }
        one_dies_within(&mut world, LEASE_US + 500_000);
    });
}

#[test]
fn sessions_that_became_unresponsive_together_need_not_come_back_together() {
    seeds(|seed| {
        let mut world = holding(seed, LIMIT_US);
        let op = world.clients[1].lock(1, "a", Mode::Ex);
        world.until_callbacks(1);
        (0..2).for_each(|client| leave(&mut world, client));
        all_live_for(&mut world, 3 * LEASE_US);
        come_back(&mut world, 1);
        all_live_for(&mut world, 2 * LEASE_US);
        come_back(&mut world, 0);
        world.release(0, 1);
        world.until_status(1, op, Status::Granted);
    });
}

const PATIENT_TRY: RequestFlags = RequestFlags::NOQUEUE.union(RequestFlags::PATIENT);

#[test]
fn a_patient_try_fails_for_a_holder_that_answers_and_outlasts_one_that_has_gone() {
    seeds(|seed| {
        let mut world = holding(seed, LIMIT_US);
        world.run(LEASE_US);
        let op = world.clients[1].lock_with(1, "a", Mode::Ex, PATIENT_TRY);
        world.run(100_000);
        assert_eq!(world.clients[1].status(op), Some(Status::TryFailed));
        leave(&mut world, 0);
        world.kill((seed % 3) as usize);
        all_live_for(&mut world, 100_000 + seed % 2 * 3 * LEASE_US);
        let names = ["a", "b", "c", "d", "e", "f"];
        let ops = Vec::from_iter(
            (2..)
                .zip(names)
                .map(|(lock, name)| world.clients[1].lock_with(lock, name, Mode::Ex, PATIENT_TRY)),
        );
        ops.into_iter()
            .for_each(|op| world.until_status(1, op, Status::Granted));
    });
}

#[test]
fn a_patient_try_ends_at_its_limit_or_with_its_owner() {
    for owner_ends in [false, true] {
        let mut world = World::with_failing_fence(1, 2);
        world.hold(1, 1, "a", Mode::Pr);
        leave(&mut world, 1);
        world.run(100_000);
        let op = world.clients[0].lock_with(1, "a", Mode::Ex, PATIENT_TRY);
        world.run(3 * LEASE_US);
        assert_eq!(world.clients[0].status(op), None);
        match owner_ends {
            true => _ = world.end_owner(world.clients[0].owner),
            false => world.run(120_000_000 - 3 * LEASE_US),
        }
        world.run(100_000);
        assert_eq!(world.clients[0].status(op), Some(Status::TryFailed));
    }
}
