//! The plots of docs/scale.md.

use glockwork_runs::plot::{Curves, Picture};

use super::sweep::{Measured, OWN};

/// Draws all plots: throughput, lock waits, the idle leader's load, and recovery times.
pub(super) fn all(measured: &[Measured]) -> [Picture; 4] {
    let curves =
        |name, (title, below): (&str, &str), logarithmic, value: &dyn Fn(&Measured) -> f64| {
            let curves = Curves {
                name,
                title: title.to_owned(),
                below: below.to_owned(),
                along: "nodes".to_owned(),
                logarithmic,
                lines: lines(measured, value),
            };
            curves.picture()
        };
    [
        curves(
            "scale-operations",
            (
                "Operations a second",
                "every node wants 1,000 a second, each on a file that it has not locked before",
            ),
            true,
            &|one| one.works[OWN].operations as f64,
        ),
        curves(
            "scale-waits",
            (
                "What an operation waits for its lock, in microseconds",
                "99 of a hundred wait no longer; the same work",
            ),
            true,
            &|one| f64::from(one.works[OWN].p99_us),
        ),
        curves(
            "scale-leader",
            (
                "The leader's processor when nobody wants anything, in percent",
                "keepalives of nodes, leases of servers, Raft",
            ),
            false,
            &|one| one.rest.leader * 100.0,
        ),
        curves(
            "scale-recovery",
            (
                "A rack is lost: until all locks are served again, in milliseconds",
                "a third of the servers, the leader among them; every node has 100 locks",
            ),
            false,
            &|one| one.losses[1].served_ms as f64,
        ),
    ]
}

/// Returns one curve per number of servers, with the number of nodes on the x axis.
fn lines(
    measured: &[Measured],
    value: &dyn Fn(&Measured) -> f64,
) -> Vec<(String, Vec<(f64, f64)>)> {
    let same = |one: &Measured, next: &Measured| one.size.servers == next.size.servers;
    let lines = measured.chunk_by(same).map(|line| {
        let points = line.iter().map(|one| (one.size.nodes as f64, value(one)));
        (
            format!("{} servers", line[0].size.servers),
            points.collect(),
        )
    });
    lines.collect()
}
