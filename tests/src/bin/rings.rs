//! Measures a ring of two nodes under each policy. Each node writes its own file directly from a mapping of the
//! other's, so every write needs both files' glocks, and the two nodes want them in opposite orders.
//!
//! The policies take turns, so that other load on the machine affects them equally. Each turn also measures one node
//! alone. `block` is left out because it deadlocks.

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{scope, sleep};
use std::time::{Duration, Instant};

use clap::Parser;
use fs_node::{Node, Policy, Share};
use serde_json::json;
use tests::cluster::{Cluster, file, map, stop};

/// The sizes of a file and of a write, as in the measurements of the kernel's gfs2.
const FILE_BYTES: usize = 1 << 20;
const WRITE_BYTES: usize = 64 << 10;

const POLICIES: [Policy; 3] = [Policy::Nofault, Policy::TryCycle, Policy::Ordered];

/// What the write ring of two nodes costs under each policy.
#[derive(Debug, Parser)]
#[command(name = "rings", max_term_width = 100)]
struct Cli {
    /// How long each node alone and each ring runs, in seconds.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3600))]
    seconds: u64,

    /// How often each policy has its turn.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=1000))]
    rounds: u64,

    /// As JSON, one document a turn.
    #[arg(long)]
    json: bool,
}

/// The statistics of one node.
#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    writes: u64,
    longest: Duration,
    lock_cycles: u64,
    fallbacks: u64,
}

/// One turn of a policy.
#[derive(Clone, Copy, Debug)]
struct Turn {
    alone: Tally,
    ring: [Tally; 2],
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    let lasts = Duration::from_secs(cli.seconds);
    let mut turns = POLICIES.map(|policy| (policy, Vec::new()));
    for round in 1..=cli.rounds {
        for (policy, turns) in &mut turns {
            eprintln!("{policy}, turn {round} of {}", cli.rounds);
            let turn = Turn::run(*policy, lasts);
            if cli.json {
                println!("{}", turn.json(*policy, cli.seconds));
            }
            turns.push(turn);
        }
    }
    if !cli.json {
        println!(
            "| policy | one node alone | the ring | of that | smaller share of larger | longest write | lock cycles for each write | through the page cache |"
        );
        println!("|---|---|---|---|---|---|---|---|");
        for (policy, turns) in &mut turns {
            println!("{}", row(*policy, turns, cli.seconds));
        }
    }
    ExitCode::SUCCESS
}

impl Turn {
    fn run(policy: Policy, lasts: Duration) -> Self {
        let cluster = Cluster::new(2, FILE_BYTES as u64);
        let nodes = cluster.nodes(2, policy);
        let alone = together(&nodes[..1], lasts);
        let ring = together(&nodes, lasts);
        stop(nodes);
        Self {
            alone: alone[0],
            ring: [ring[0], ring[1]],
        }
    }

    fn writes(&self) -> u64 {
        self.ring.iter().map(|node| node.writes).sum()
    }

    /// Returns the ratio of the slower node's writes to the faster node's.
    fn share(&self) -> f64 {
        let [one, other] = self.ring.map(|node| node.writes as f64);
        one.min(other) / one.max(other).max(1.0)
    }

    fn longest(&self) -> Duration {
        self.ring[0].longest.max(self.ring[1].longest)
    }

    fn json(&self, policy: Policy, seconds: u64) -> serde_json::Value {
        let tally = |tally: &Tally| {
            json!({
                "writes": tally.writes,
                "longest_us": tally.longest.as_micros() as u64,
                "lock_cycles": tally.lock_cycles,
                "fallbacks": tally.fallbacks,
            })
        };
        json!({
            "policy": policy.name(),
            "seconds": seconds,
            "alone": tally(&self.alone),
            "ring": self.ring.iter().map(tally).collect::<Vec<_>>(),
        })
    }
}

/// Formats a row from the median turn. The share and the longest write are the worst of all turns.
fn row(policy: Policy, turns: &mut [Turn], seconds: u64) -> String {
    turns.sort_by_key(Turn::writes);
    let median = turns[turns.len() / 2];
    let sum = |of: fn(&Tally) -> u64| median.ring.iter().map(of).sum::<u64>() as f64;
    let share = turns.iter().map(Turn::share).fold(1.0, f64::min);
    let longest = turns.iter().map(Turn::longest).max().unwrap_or_default();
    format!(
        "| `{policy}` | {}/s | {}/s | {:.2} | {share:.2} | {} ms | {:.2} | {:.1} % |",
        median.alone.writes / seconds,
        median.writes() / seconds,
        median.writes() as f64 / median.alone.writes.max(1) as f64,
        longest.as_millis(),
        sum(|node| node.lock_cycles) / sum(|node| node.writes).max(1.0),
        100.0 * sum(|node| node.fallbacks) / sum(|node| node.writes).max(1.0),
    )
}

/// Lets the nodes write concurrently for `lasts`.
fn together(nodes: &[Node], lasts: Duration) -> Vec<Tally> {
    let stop = AtomicBool::new(false);
    scope(|threads| {
        let writers: Vec<_> = nodes
            .iter()
            .enumerate()
            .map(|(at, node)| {
                let stop = &stop;
                threads.spawn(move || write(node, at as u64, stop))
            })
            .collect();
        sleep(lasts);
        stop.store(true, Ordering::Relaxed);
        let tallies = writers.into_iter();
        tallies.map(|one| one.join().expect("a writer")).collect()
    })
}

fn write(node: &Node, at: u64, stop: &AtomicBool) -> Tally {
    let (own, other) = (file(at + 1), file(2 - at));
    let task = node.task("writer");
    let buffer = map(node, other, FILE_BYTES, Share::Shared);
    let mut tally = Tally::default();
    for offset in (0..FILE_BYTES).step_by(WRITE_BYTES).cycle() {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let began = Instant::now();
        let from = [buffer.buf(offset, WRITE_BYTES)];
        let done = task.direct_write(own, offset as u64, &from);
        let done = done.expect("a write");
        assert_eq!(done.bytes, WRITE_BYTES);
        tally.longest = tally.longest.max(began.elapsed());
        tally.writes += 1;
        tally.lock_cycles += u64::from(done.lock_cycles);
        tally.fallbacks += u64::from(done.fallback);
    }
    tally
}
