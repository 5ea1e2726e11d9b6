//! Tests that the healthy hosts of the simulated lock cluster are served under faults that never end.

use std::collections::BTreeSet;

use glockwork_testing::effort::pick;

use glockwork_sim::ProcessId;
use glockwork_sim::checkers::Fact;
use glockwork_sim::cluster::{AnyProcess, LastingFaults, LinkFault, pairs};
use glockwork_sim::report::{SEED, attempt, report, seeds};

/// Runs the faults of each seed, and reports all failures.
fn check(
    test: &'static str,
    seeds: impl Iterator<Item = u64>,
    faults: impl Fn(u64) -> LastingFaults,
) {
    let failed = seeds.filter(|&seed| {
        let faults = faults(seed);
        let result = attempt(seed, test, || faults.run(seed));
        result.is_err_and(|(violation, world)| {
            eprintln!(
                "{faults:?}\n{}",
                report(seed, test, &violation, &world.history)
            );
            true
        })
    });
    assert_eq!(Vec::from_iter(failed), [0; 0], "seeds that failed");
}

fn of_three(
    leader: u64,
    fault: LinkFault,
    faults_injected: impl Fn(u32, u32) -> bool,
) -> LastingFaults {
    let links = pairs(3).filter(|&(from, to)| faults_injected(from, to));
    let links = links.map(|(from, to)| (from, to, fault)).collect();
    LastingFaults {
        hosts: 3,
        leader: (leader % 3) as u32,
        links,
    }
}

#[test]
fn two_hosts_that_lose_each_other_are_both_served() {
    let test = "cluster::lasting::two_hosts_that_lose_each_other_are_both_served";
    check(test, seeds(3), |seed| {
        of_three(seed, LinkFault::Cut, |from, to| from != 0 && to != 0)
    });
}

#[test]
fn a_late_follower_or_leader_holds_nobody_up() {
    let test = "cluster::lasting::a_late_follower_or_leader_holds_nobody_up";
    check(test, seeds(pick(4, 24, 240)), |seed| {
        let us = [200_000, 100_000, 60_000, 130_000, 160_000, 1_000_000][(seed / 2 % 6) as usize];
        of_three(seed % 2, LinkFault::Delay { us }, |from, to| {
            from == 0 || to == 0
        })
    });
}

#[test]
fn a_host_whose_link_passes_only_small_packets_holds_nobody_up() {
    let test = "cluster::lasting::a_host_whose_link_passes_only_small_packets_holds_nobody_up";
    check(test, seeds(pick(6, 24, 240)), |seed| {
        of_three(seed % 2, LinkFault::Narrow, |from, to| {
            [from == 0 || to == 0, from == 0, to == 0][(seed / 2 % 3) as usize]
        })
    });
}

#[test]
fn a_flapping_server_takes_its_slots_back_ever_more_rarely() {
    let (down_us, up_us) = (1_000_000, 3_500_000);
    let faults = of_three(1, LinkFault::Flap { down_us, up_us }, |from, to| {
        from == 0 || to == 0
    });
    let (mut world, mut incarnations) = (faults.start(0), BTreeSet::new());
    for _ in 0..8 {
        faults.inject_fault(&mut world, 0, down_us + up_us);
        if let Some(AnyProcess::Server(server)) = world.process(ProcessId(0)) {
            incarnations.extend(server.machine().incarnation());
        }
    }
    assert!((2..=4).contains(&incarnations.len()), "{incarnations:?}");
}

/// The lowest six bits of a seed say which links are cut, and the rest who leads.
#[test]
fn every_state_of_the_links_between_three_hosts_serves_the_healthy_ones() {
    let test =
        "cluster::lasting::every_state_of_the_links_between_three_hosts_serves_the_healthy_ones";
    let step = std::env::var_os(SEED).map_or_else(|| pick(11, 1, 1), |_| 1);
    check(test, seeds(3 * 64).step_by(step), |seed| {
        let cut = pairs(3).enumerate().filter(|(bit, _)| seed >> bit & 1 == 1);
        let cut = Vec::from_iter(cut.map(|(_, link)| link));
        of_three(seed / 64, LinkFault::Cut, |from, to| {
            cut.contains(&(from, to))
        })
    });
}

#[test]
fn random_faults_outside_a_majority_hold_nobody_up() {
    let test = "cluster::lasting::random_faults_outside_a_majority_hold_nobody_up";
    check(test, seeds(pick(8, 200, 3000)), LastingFaults::draw);
}

#[test]
fn neither_slots_nor_the_lead_keep_moving() {
    let late = |us| LinkFault::Delay { us };
    for faults in [
        of_three(0, LinkFault::Cut, |from, to| from != 2 && to != 2),
        of_three(0, late(200_000), |from, to| from != 2 && to != 2),
        of_three(0, late(200_000), |from, to| from == 0 || to == 0),
        of_three(0, late(100_000), |_, _| true),
        // With a round trip above the election timeout, Raft itself keeps no new leader.
        of_three(0, late(115_000), |_, _| true),
    ] {
        let mut world = faults.start(1);
        faults.inject_fault(&mut world, 1, 10_000_000);
        let settled = world.history.entries().len();
        faults.inject_fault(&mut world, 1, 10_000_000);
        let mut facts = world.history.entries()[settled..]
            .iter()
            .map(|entry| &entry.fact);
        let moved = facts.find(|it| {
            matches!(
                it,
                Fact::Leads { .. } | Fact::Recovered { .. } | Fact::Served { .. }
            )
        });
        assert_eq!(moved, None, "{faults:?}");
    }
}
