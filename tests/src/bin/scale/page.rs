//! Generates docs/scale.md by filling the placeholders of `page.md` with the measurements.

use std::io;
use std::path::Path;

use tests::sim::scale::{Size, cost};

use super::sweep::{Measured, OWN, recoveries};
use super::table::{self, grouped, percent};
use super::{pictures, sweep};

const TEMPLATE: &str = include_str!("page.md");

/// Enough elections to show both the typical case and split votes.
const SEEDS: u64 = 20;

/// Formats the tables to print. Works for any set of sizes.
pub(super) fn tables(measured: &[Measured], seed: u64) -> String {
    let mut text = format!("seed {seed}\n");
    let mut add = |title: &str, table: String| text += &format!("\n{title}\n\n{table}");
    for (at, workload) in sweep::WORKLOADS.iter().enumerate() {
        let name = workload.name;
        let operations = "operations a second, and the busiest server's processor";
        add(
            &format!("{name}: {operations}"),
            table::operations(measured, at),
        );
        let waits = "the wait for a lock, p50 and p99";
        add(&format!("{name}: {waits}"), table::latencies(measured, at));
    }
    if let Some(largest) = measured.last() {
        let Size { nodes, servers } = largest.size;
        add(
            &format!("{nodes} nodes, {servers} servers"),
            table::workloads(largest),
        );
    }
    add(
        "at rest: the leader's processor, and another server's",
        table::rest(measured),
    );
    add(
        "at rest: messages",
        table::messages(&measured.iter().collect::<Vec<_>>()),
    );
    let after =
        "ms until its slots have other servers, until they are served, and the longest wait";
    for (which, lost) in ["a server", "the leader's rack"].into_iter().enumerate() {
        add(
            &format!("{lost} is lost: {after}"),
            table::losses(measured, which),
        );
    }
    text
}

/// Writes the page and its plots. `measured` must contain all sizes.
///
/// # Errors
/// If a file cannot be written.
pub(super) fn write(docs: &Path, measured: &[Measured], seed: u64) -> io::Result<()> {
    for picture in pictures::all(measured) {
        std::fs::write(docs.join(format!("{}.svg", picture.name)), picture.svg())?;
    }
    let mut page = TEMPLATE.to_owned();
    let facts = tables_of_page(measured).into_iter();
    for (name, value) in facts.chain(costs()).chain(findings(measured, seed)) {
        let place = format!("{{{{{name}}}}}");
        assert!(page.contains(&place), "page.md has no place for {name}");
        page = page.replace(&place, &value);
    }
    assert!(
        !page.contains("{{"),
        "page.md has a place that nothing fills"
    );
    std::fs::write(docs.join("scale.md"), page)
}

type Facts = Vec<(&'static str, String)>;

fn tables_of_page(measured: &[Measured]) -> Facts {
    let (smallest, largest) = (&measured[0], &measured[measured.len() - 1]);
    let corners = measured.iter().filter(|one| {
        let Size { nodes, servers } = one.size;
        let nodes_end = [smallest.size.nodes, largest.size.nodes].contains(&nodes);
        nodes_end && [smallest.size.servers, 16, largest.size.servers].contains(&servers)
    });
    vec![
        ("workloads", table::workloads(largest)),
        ("own_operations", table::operations(measured, OWN)),
        ("mix_operations", table::operations(measured, 2)),
        ("own_latencies", table::latencies(measured, OWN)),
        ("rest", table::rest(measured)),
        ("messages", table::messages(&corners.collect::<Vec<_>>())),
        ("server_losses", table::losses(measured, 0)),
        ("rack_losses", table::losses(measured, 1)),
    ]
}

fn costs() -> Facts {
    let span = |ns: u64| match ns {
        0..1_000 => format!("{ns} ns"),
        _ => format!("{} µs", ns as f64 / 1e3),
    };
    vec![
        ("frame", span(cost::FRAME_NS)),
        ("message", span(cost::MESSAGE_NS)),
        ("table", span(cost::TABLE_NS)),
        ("glock", span(cost::GLOCK_NS)),
        ("claim", span(cost::CLAIM_NS)),
        ("place", span(cost::PLACE_NS)),
        ("timer", span(cost::LOOK_NS)),
        ("disk", span(cost::DISK_NS)),
        ("within", span(cost::WITHIN_RACK_NS)),
        ("between", span(cost::BETWEEN_RACKS_NS)),
    ]
}

fn findings(measured: &[Measured], seed: u64) -> Facts {
    let largest = &measured[measured.len() - 1];
    let of = |nodes: usize, servers: usize| {
        let size = Size { nodes, servers };
        let found = measured.iter().find(|one| one.size == size);
        found.unwrap_or(largest)
    };
    let (fewest, most) = (measured[0].size, largest.size);
    // The highest load per server: the most nodes on the fewest servers.
    let full = &of(most.nodes, fewest.servers).works[OWN];
    let own = &largest.works[OWN];
    let rack = &largest.losses[1];
    let alone = of(fewest.nodes, most.servers).rest.leader;
    let lost = measured.iter().flat_map(|one| &one.losses);
    let lost: usize = lost.map(|lost| lost.sessions).sum();
    let range = |leader| {
        let [least, middle, most] = recoveries(leader, SEEDS);
        format!("{least} to {most} ms, {middle} in the middle")
    };
    // Round down to a multiple of 100: more digits would overstate the precision.
    let per_server = full.operations / fewest.servers as u64 / 100 * 100;
    vec![
        ("seed", seed.to_string()),
        ("seeds", SEEDS.to_string()),
        ("server_recovery", range(false)),
        ("leader_recovery", range(true)),
        ("per_server", grouped(per_server)),
        ("most_operations", grouped(own.operations)),
        ("busiest", percent(own.busiest)),
        ("mean", percent(own.mean)),
        ("leader_servers", percent(alone)),
        ("least_nodes", fewest.nodes.to_string()),
        ("leader_nodes", percent(largest.rest.leader - alone)),
        ("rack_maps", grouped(rack.maps)),
        ("rack_after", (rack.served_ms - rack.placed_ms).to_string()),
        (
            "sessions_lost",
            match lost {
                0 => String::new(),
                lost => format!(", but {lost}"),
            },
        ),
    ]
}
