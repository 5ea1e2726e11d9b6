//! Simulates each cluster size in turn.

use std::io::IsTerminal as _;

use serde_json::{Value, json};
use tests::sim::scale::{Lost, Rest, Size, Work, Workload, at_rest_and_work, loss};

/// The workloads that the nodes run.
pub(super) const WORKLOADS: [Workload; 3] = [Workload::OWN, Workload::SHARED, Workload::MIX];

/// The index of `Workload::OWN` in `WORKLOADS`.
pub(super) const OWN: usize = 0;

/// The measurements for one cluster size.
#[derive(Clone, Debug)]
pub(super) struct Measured {
    pub(super) size: Size,
    pub(super) rest: Rest,
    /// In the order of [`WORKLOADS`].
    pub(super) works: Vec<Work>,
    /// The loss of one follower, and of the leader's rack.
    pub(super) losses: [Lost; 2],
}

/// Simulates clusters of all these sizes.
pub(super) fn run(nodes: &[usize], servers: &[usize], seed: u64) -> Vec<Measured> {
    let sizes = servers
        .iter()
        .flat_map(|&servers| nodes.iter().map(move |&nodes| Size { nodes, servers }));
    let all = nodes.len() * servers.len();
    let measured = sizes.enumerate().map(|(at, size)| {
        let about = |doing: &str| {
            let Size { nodes, servers } = size;
            progress(&format!(
                "{} of {all}: {nodes} nodes, {servers} servers: {doing}",
                at + 1
            ));
        };
        about("at rest and at work");
        let (rest, works) = at_rest_and_work(size, seed, &WORKLOADS);
        about("a server is lost");
        let one = loss(size, seed, false);
        about("a rack is lost");
        let rack = loss(size, seed, true);
        Measured {
            size,
            rest,
            works,
            losses: [one, rack],
        }
    });
    let measured = measured.collect();
    progress("");
    measured
}

/// Returns the minimum, median and maximum time over `seeds` seeds until all locks are served again after a loss, in
/// milliseconds. Uses the smallest cluster, which was also measured with real processes.
pub(super) fn recoveries(leader: bool, seeds: u64) -> [u64; 3] {
    let size = Size {
        nodes: 3,
        servers: 3,
    };
    let served = (1..=seeds).map(|seed| loss(size, seed, leader).served_ms);
    let mut served: Vec<u64> = served.collect();
    served.sort_unstable();
    [0, served.len() / 2, served.len() - 1].map(|at| served[at])
}

/// Shows progress. On a terminal, each line replaces the previous one.
fn progress(what: &str) {
    if std::io::stderr().is_terminal() {
        eprint!("\r\x1b[K{what}");
    } else if !what.is_empty() {
        eprintln!("{what}");
    }
}

impl Measured {
    pub(super) fn json(&self, seed: u64) -> Value {
        let rest = &self.rest;
        let messages = rest.messages.iter();
        let messages = messages.map(|(about, &count)| (format!("{about:?}"), json!(count)));
        let works = self.works.iter().map(|work| {
            json!({
                "workload": work.workload,
                "operations_per_second": work.operations,
                "messages_per_operation": work.messages,
                "p50_us": work.p50_us,
                "p99_us": work.p99_us,
                "busiest_server": work.busiest,
                "mean_server": work.mean,
                "mean_node": work.nodes,
            })
        });
        let losses = self.losses.iter().map(|lost| {
            json!({
                "servers": lost.servers,
                "leader": lost.leader,
                "slots": lost.slots,
                "placed_ms": lost.placed_ms,
                "served_ms": lost.served_ms,
                "longest_wait_ms": lost.longest_ms,
                "map_messages": lost.maps,
                "other_leases_lost": lost.leases,
                "sessions_lost": lost.sessions,
            })
        });
        json!({
            "seed": seed,
            "nodes": self.size.nodes,
            "servers": self.size.servers,
            "at_rest": {
                "joined_ms": rest.joined_ms,
                "leader": rest.leader,
                "other_servers": rest.others,
                "messages_per_second": Value::Object(messages.collect()),
                "maps_after_a_node_joined": rest.maps,
            },
            "at_work": works.collect::<Vec<_>>(),
            "losses": losses.collect::<Vec<_>>(),
        })
    }
}
