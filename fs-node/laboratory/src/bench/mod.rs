//! `fs-node bench`: compares the cost of a filesystem node's operations with a baseline that uses no node. The code and
//! the JSON output call the baseline the *floor*.
//!
//! A host's speed varies with its load and temperature, so measurements that are taken far apart cannot be compared.
//! The benchmark therefore runs in rounds. Each round measures every case, and its baseline, in one short trial
//! (`--turn-ms`). Only results from the same run are compared.

mod cached;
mod contention;
mod cost;
mod cross;
mod direct;
mod error;
mod fixture;
mod page_fault;
mod report;
mod scaling;
mod tally;

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};
use dlm_locks::internal::HoldRule;
use fs_node_filesystem::Policy;
use glockwork_common::signals::{INTERRUPTS, Signals};
use glockwork_common::whole::milliseconds;
use glockwork_workload::LinkDelay;
use glockwork_workload::runs::Config;
use tokio::sync::oneshot;

use self::error::BenchError;
use self::fixture::{Fixture, block_on};
use self::report::Report;
use crate::demo::cluster::Cluster;
use crate::demo::config::{RingArgs, files_bytes};
use crate::demo::progress::Display;
use crate::demo::volume::Volume;
use crate::nodes::RuleArgs;
use crate::program::EXIT_INTERRUPTED;

pub const HELP: &str = "\
Examples:
  fs-node bench                          # everything
  fs-node bench fault --rounds 20        # only page faults, for longer
  fs-node bench cost                     # what each policy costs
  fs-node bench cross scaling --json
  fs-node bench cross --hold-rule gfs2 --delay-ms 5   # the kernel's livelock on a slow link

The benchmark starts its own lock server and nodes on a volume in a temporary directory, and removes them afterwards. \
The column TIMES BASELINE is a scenario's time divided by the time for the same operations without a node. Both \
times are measured in the same rounds.";

/// The space on the volume for the files of all scenarios.
const FILES_BYTES: u64 = 64 << 20;

/// The default durations of a trial (`--turn-ms`). On a slow link, a node keeps its glocks for several hundred
/// milliseconds, and a trial must span several handovers of the glocks.
const TURN_MS: u64 = 250;
const TURN_MS_WITH_DELAY: u64 = 4000;

/// Flags of `bench`.
#[derive(Debug, Args)]
pub struct BenchArgs {
    /// What to measure [default: everything]
    #[arg(value_enum, value_name = "SCENARIO")]
    scenarios: Vec<Scenario>,
    /// Run this many rounds. Each round measures every scenario once
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=1000))]
    rounds: u64,
    /// Duration of each measurement, in milliseconds [default: 250, or 4000 with --delay-ms]
    #[arg(long, value_name = "MS", value_parser = milliseconds(1..=3_600_000))]
    turn_ms: Option<u64>,
    /// Delay each message between a node and the lock server by this many milliseconds, in each direction
    #[arg(long = "delay-ms", value_name = "MS", default_value = "0")]
    delay: LinkDelay,
    #[command(flatten)]
    rule: RuleArgs,
    #[command(flatten)]
    ring: RingArgs,
    #[arg(long, value_name = "POLICY", value_delimiter = ',')]
    #[arg(help = format!("Run the scenario cross under these policies: {} [default: all that cannot deadlock]", Policy::names()))]
    policy: Vec<Policy>,
    /// Print one JSON document
    #[arg(long)]
    json: bool,
}

impl BenchArgs {
    /// Checks the flags of the ring against each other.
    pub fn ring(&self) -> Result<Config, String> {
        self.ring.config()
    }
}

/// What is measured.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Scenario {
    /// Page faults from loads and stores on cached pages, compared with faults that are resolved immediately. Runs on
    /// one CPU, and requires userfaultfd
    Fault,
    /// Reads through the node's page cache, compared with the kernel's page cache
    Read,
    /// Writes into the node's page cache, compared with the kernel's page cache
    Write,
    /// Direct I/O, compared with direct I/O on a file next to the volume
    Direct,
    /// A ring of nodes that do direct I/O with mappings of each other's files, compared with one node alone
    Cross,
    /// Throughput of one to eight nodes that do not contend for locks
    Scaling,
    /// Time and number of lock messages for a direct write under each policy. The buffer is plain memory, a mapping, or
    /// a mapping of a file that another node is writing
    Cost,
}

impl Scenario {
    fn name(self) -> String {
        let value = self.to_possible_value().expect("clap skips no scenario");
        value.get_name().to_owned()
    }

    /// Returns the number of nodes needed.
    fn nodes(self, ring: &Config) -> usize {
        match self {
            Self::Cross => ring.nodes.len(),
            Self::Cost => 2,
            Self::Scaling => scaling::NODES.into_iter().max().unwrap_or(1),
            _ => 1,
        }
    }
}

/// Runs the benchmark until all rounds are done or a signal arrives. Even on an error, it stops the lock server and
/// removes the temporary files.
pub async fn run(args: BenchArgs, ring: Config) -> anyhow::Result<ExitCode> {
    let mut interrupts = Signals::listen_even_if_ignored(&INTERRUPTS)
        .map_err(BenchError::system("listening for signals"))?;
    // Run each scenario once, even if it was named several times.
    let is_wanted = |one: &Scenario| match args.scenarios.is_empty() {
        true => *one != Scenario::Fault || fs_node_filesystem::userfaultfd_available().is_ok(),
        false => args.scenarios.contains(one),
    };
    let scenarios = Scenario::value_variants().iter().copied();
    let scenarios: Vec<Scenario> = scenarios.filter(is_wanted).collect();
    let nodes = scenarios
        .iter()
        .map(|one| one.nodes(&ring))
        .max()
        .unwrap_or(1);
    let volume = Volume::prepare(None, nodes, FILES_BYTES + files_bytes(&ring))?;
    let has_delay = args.delay.us > 0;
    let default_turn_ms = if has_delay {
        TURN_MS_WITH_DELAY
    } else {
        TURN_MS
    };
    let cluster = Cluster::start(has_delay).await?;
    let job = Job {
        scenarios,
        ring,
        policies: args.policy,
        nodes,
        rounds: args.rounds,
        rule: args.rule.hold_rule,
        delay: args.delay,
        duration: Duration::from_millis(args.turn_ms.unwrap_or(default_turn_ms)),
        volume: volume.path().into(),
        endpoint: cluster.endpoint().into(),
    };
    let (done, measured) = oneshot::channel();
    // Use a separate thread, which is abandoned on a signal: the nodes run in this process and end with it.
    let thread = std::thread::Builder::new().name("bench".into());
    let started = thread.spawn(move || {
        // The receiver is gone after a signal.
        let _ = done.send(job.run());
    });
    let outcome = match started {
        Ok(_) => tokio::select! {
            biased;
            _ = interrupts.next() => None,
            report = measured => Some(report.unwrap_or(Err(BenchError::Panicked))),
        },
        Err(error) => Some(Err(BenchError::system("starting a thread")(error))),
    };
    cluster.end().await;
    drop(volume);
    // Clear the progress line before further output.
    Display::new(true).clear();
    let Some(report) = outcome else {
        return Ok(EXIT_INTERRUPTED.into());
    };
    let report = report?;
    dlm_admin::internal::warn_of_debug_build();
    let said = match args.json {
        true => serde_json::to_string(&report).expect("a report is plain data") + "\n",
        false => report.to_string(),
    };
    let written = io::stdout().write_all(said.as_bytes());
    written.map_err(BenchError::Output)?;
    Ok(ExitCode::SUCCESS)
}

/// The input of the measuring thread.
struct Job {
    scenarios: Vec<Scenario>,
    ring: Config,
    policies: Vec<Policy>,
    nodes: usize,
    rounds: u64,
    rule: HoldRule,
    delay: LinkDelay,
    duration: Duration,
    volume: PathBuf,
    endpoint: String,
}

impl Job {
    fn run(self) -> Result<Report, BenchError> {
        let display = Display::new(true);
        display.show_progress("starting the nodes");
        let fixture = Fixture::start(self.volume.clone(), &self.endpoint, self.nodes, self.rule)?;
        let mut cases = Vec::new();
        for &scenario in &self.scenarios {
            let own_cases = match scenario {
                Scenario::Fault => page_fault::cases(&fixture),
                Scenario::Read => cached::cases(&fixture, false),
                Scenario::Write => cached::cases(&fixture, true),
                Scenario::Direct => direct::cases(&fixture),
                Scenario::Cross => Ok(cross::cases(&fixture, &self.ring, &self.policies)),
                Scenario::Scaling => scaling::cases(&fixture),
                Scenario::Cost => cost::cases(&fixture),
            };
            cases.extend(own_cases?.into_iter().map(|case| (scenario, case)));
        }
        let rows = cases
            .iter()
            .map(|(one, case)| (one.name(), case.what.clone()));
        let mut report = Report::new(rows, self.rule, self.delay);
        // The nodes start and stop without the delay, which saves time.
        let server = [(1, fixture.first().client().servers().clone())].into();
        block_on(self.delay.inject(&server, None))??;
        for round in 1..=self.rounds {
            for (at, (scenario, case)) in cases.iter_mut().enumerate() {
                let (name, what) = (scenario.name(), &case.what);
                display.show_progress(&format!("{name} {what}, round {round} of {}", self.rounds));
                report.add(at, (case.trial)(self.duration)?);
            }
        }
        block_on(self.delay.heal(&server))?;
        // Tasks and mappings must be dropped before their node.
        drop(cases);
        fixture.stop()?;
        Ok(report)
    }
}
