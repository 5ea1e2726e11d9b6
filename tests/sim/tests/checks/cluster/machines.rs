//! Tests that the simulated lock cluster loses no lock or value if disks fail or hang, or servers change address.

use dlm_server::machine::ServerMachine;
use glockwork_testing::effort::pick;

use super::{SEEDS_LONG, reaches_everything, run_seeds, seeds};
use glockwork_sim::cluster::{AnyProcess, Counters, CoveragePoint, PlanKind, Scenario, world};
use glockwork_sim::{Fault, Kind, ProcessId, World};

/// The first test's full name, for the command that a failure prints to repeat a seed.
const LOSS_TEST: &str = "cluster::machines::nothing_is_lost";

const SECOND_US: u64 = 1_000_000;
const SERVERS: [ProcessId; 3] = [ProcessId(0), ProcessId(1), ProcessId(2)];

#[test]
fn nothing_is_lost() {
    let scenario = Scenario {
        plan_kind: Some(PlanKind::Machines),
        ..Scenario::default()
    };
    let outcomes = run_seeds(seeds(pick(8, 40, SEEDS_LONG / 10)), scenario, LOSS_TEST);
    for kind in [
        Kind::DiskFails,
        Kind::DiskBreaks,
        Kind::DiskHangs,
        Kind::Move,
    ] {
        let took_part = outcomes
            .iter()
            .any(|run| run.coverage.faults.contains_key(&kind));
        assert!(took_part || !reaches_everything(), "{kind:?}");
    }
}

fn machine(world: &World<AnyProcess>, process: ProcessId) -> &ServerMachine {
    match world.process(process) {
        Some(AnyProcess::Server(server)) => server.machine(),
        _ => panic!("{process:?} is not a running server"),
    }
}

/// Starts a cluster, lets these disks hang, and has a client join, for which the log needs an entry.
fn hang_disks(seed: u64, counters: &Counters, disks: &[ProcessId]) -> World<AnyProcess> {
    let mut world = world(seed, Scenario::default(), counters);
    let client = ProcessId(3);
    world.inject(&Fault::Crash(client));
    world.run(3 * SECOND_US);
    for &disk in disks {
        world.inject(&Fault::DiskHangs(disk));
    }
    world.inject(&Fault::Start(client));
    world
}

#[test]
fn the_others_serve_within_two_seconds_if_any_one_disk_hangs() {
    for (seed, hung) in seeds(4).flat_map(|seed| SERVERS.map(|hung| (seed, hung))) {
        let counters = Counters::default();
        let mut world = hang_disks(seed, &counters, &[hung]);
        let other = ProcessId((hung.0 + 1) % 3);
        let serve = |world: &World<AnyProcess>, count| {
            let state = machine(world, other).state();
            state.running().count() == count && state.slots().all(|(_, slot)| slot.serving)
        };
        for _ in 0..3 {
            world.run(2 * SECOND_US);
            assert!(serve(&world, 2), "seed {seed}, {hung:?}");
            assert_ne!(
                machine(&world, other).leader(),
                Some(machine(&world, hung).server())
            );
        }
        world.inject(&Fault::DiskWorks(hung));
        world.run(3 * SECOND_US);
        assert!(serve(&world, 3), "seed {seed}, {hung:?} comes back");
        let seen = counters.counts(&world.history);
        let lost = [CoveragePoint::SessionLost, CoveragePoint::ServerBeganAgain]
            .map(|what| seen.count(what));
        assert_eq!(lost, [0, 1], "seed {seed}: only {hung:?} is given up");
    }
}

#[test]
fn no_server_loses_its_lease_if_all_disks_hang() {
    for seed in seeds(4) {
        let counters = Counters::default();
        let mut world = hang_disks(seed, &counters, &SERVERS);
        world.run(6 * SECOND_US);
        let seen = counters.counts(&world.history);
        assert_eq!(
            seen.count(CoveragePoint::ServerLeaseRanOut),
            0,
            "seed {seed}"
        );
    }
}
