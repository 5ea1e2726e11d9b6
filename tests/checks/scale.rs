//! Checks on a small simulated cluster some of the results that docs/scale.md shows for all sizes.

use tests::sim::scale::{About, Lost, Size, Workload, at_rest_and_work, cost, loss};

const SEED: u64 = 7;

const SMALL: Size = Size {
    nodes: 12,
    servers: 6,
};

const WORKLOADS: [Workload; 3] = [Workload::CACHED, Workload::OWN, Workload::SHARED];

/// Returns the number in a column of the last row of docs/performance.md that starts with `row`.
fn measured(row: &str, column: usize) -> f64 {
    let mut lines = include_str!("../../docs/performance.md").lines();
    let line = lines.rfind(|line| line.starts_with(row)).expect(row);
    let cell = line.split('|').nth(column).expect(row);
    let number = cell.split_whitespace().next().expect(row);
    number.replace(',', "").parse().expect(row)
}

#[test]
fn the_costs_are_within_a_tenth_of_the_measurements() {
    // The page gives the CPU seconds of both ends for 10,000 pairs.
    let pair_ns = |row| measured(row, 6) * 1e5;
    let waited = pair_ns("| `waited` | the same") / 2.0;
    let pipelined = pair_ns("| `pipelined` | one client") / 2.0;
    let table = 2.0 * cost::TABLE_NS as f64;
    let claim = measured("| a follower |", 4) * 1e6 / measured("| a follower |", 2);
    for (name, cost_ns, measured_ns) in [
        ("FRAME_NS", cost::FRAME_NS, (waited - pipelined) / 4.0),
        ("MESSAGE_NS", cost::MESSAGE_NS, (pipelined - table) / 4.0),
        ("CLAIM_NS", cost::CLAIM_NS, claim),
        ("GLOCK_NS", cost::GLOCK_NS, pair_ns("| `cached` |")),
    ] {
        assert!(
            (0.9..1.1).contains(&(cost_ns as f64 / measured_ns)),
            "set {name} to about {measured_ns:.0}, and regenerate docs/scale.md"
        );
    }
}

#[test]
fn the_same_seed_makes_the_same_numbers() {
    let size = Size {
        nodes: 4,
        servers: 3,
    };
    let run = |seed| at_rest_and_work(size, seed, &[Workload::SHARED]);
    assert_eq!(run(SEED), run(SEED), "seed {SEED}");
    assert_ne!(run(SEED), run(SEED + 1), "seed {SEED}");
}

#[test]
fn a_cached_lock_costs_no_message_and_a_new_one_four() {
    let (rest, works) = at_rest_and_work(SMALL, SEED, &WORKLOADS);
    let [cached, own, shared] = &works[..] else {
        panic!("{works:?}");
    };
    assert_eq!(cached.messages, 0.0, "seed {SEED}: {cached:?}");
    // A request, an unlock, and their answers. Operations in flight at either end of the measurement make the ratio
    // inexact.
    assert!((3.9..4.1).contains(&own.messages), "seed {SEED}: {own:?}");
    assert!(
        shared.messages > 0.0 && shared.messages < 2.0,
        "seed {SEED}: {shared:?}"
    );
    let keepalives = rest.messages[&About::KeepAlives];
    assert_eq!(
        keepalives,
        2 * SMALL.nodes as u64,
        "seed {SEED}: each asks once a second"
    );
}

#[test]
fn the_load_is_spread_over_all_masters() {
    let (_, works) = at_rest_and_work(SMALL, SEED, &[Workload::OWN]);
    let own = &works[0];
    let uneven = own.busiest / own.mean;
    assert!(uneven < 1.5, "seed {SEED}: {own:?}");
}

#[test]
fn all_locks_are_served_after_a_server_and_after_a_rack_is_lost() {
    for rack in [false, true] {
        let lost @ Lost {
            servers,
            slots,
            sessions,
            ..
        } = loss(SMALL, SEED, rack);
        assert_eq!(servers, if rack { 2 } else { 1 }, "seed {SEED}: {lost:?}");
        assert!(slots > 0, "seed {SEED}: {lost:?}");
        assert_eq!(sessions, 0, "seed {SEED}: {lost:?}");
        // The loss of one follower must not cost another server its lease.
        assert!(rack || lost.leases == 0, "seed {SEED}: {lost:?}");
    }
}
