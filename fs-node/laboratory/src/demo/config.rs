//! The command line of the demo, and the settings that follow from it.

use std::path::PathBuf;

use clap::Args;
use dlm_admin::nodes::{Group, HoldRule, WORKLOAD_NODES_MAX};
use fs_node_filesystem::Policy;
use glockwork_common::size::bytes;
use glockwork_common::whole::{milliseconds, seconds};
use glockwork_workload::LinkDelay;
use glockwork_workload::experiment::Experiment;
use glockwork_workload::runs::limits::ROUNDS_MAX;
use glockwork_workload::runs::{Config, Settings};

use crate::workload::layout::Layout;

pub(super) const SVG_DEFAULT: &str = "glockwork-deadlock.svg";

/// The stress test's default number of nodes, and its default duration for each policy and workload.
const STRESS_NODES: usize = 3;
const STRESS_SECONDS: u64 = 1;

/// 8 GiB, so that the demo runs on a laptop.
const VOLUME_BYTES_MAX: u64 = 8 << 30;

/// The flags that shape a ring, which the demo and the benchmark share with `dlm workload`.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct RingArgs {
    /// Run the ring on this many nodes [default: one more than --mappings]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(2..=WORKLOAD_NODES_MAX as i64))]
    nodes: Option<u8>,
    /// Let each node's buffer map the files of this many other nodes
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..WORKLOAD_NODES_MAX as i64))]
    mappings: u8,
    /// Make this percentage of the ring's operations reads
    #[arg(long, value_name = "PERCENT", default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=100))]
    reads: u8,
}

impl RingArgs {
    pub(crate) fn nodes(self) -> usize {
        self.nodes.unwrap_or(self.mappings + 1).into()
    }

    pub(crate) fn settings(self) -> Settings {
        Settings {
            mappings: Some(self.mappings.into()),
            reads_percent: Some(self.reads),
            ..Settings::default()
        }
    }

    /// Checks the flags against each other.
    pub(crate) fn config(self) -> Result<Config, String> {
        config(&self.settings(), self.nodes())
    }
}

fn config(settings: &Settings, nodes: usize) -> Result<Config, String> {
    let config = Config::new(settings, vec![String::new(); nodes], 1, "", 0);
    config.map_err(|error| error.to_string())
}

/// Returns the size of a workload's files.
pub(crate) fn files_bytes(config: &Config) -> u64 {
    let layout = Layout::of(&config.workload(0, 0, 0));
    layout.files as u64 * layout.inode_bytes()
}

/// Flags of `demo`.
#[derive(Debug, Args)]
pub struct DemoArgs {
    #[command(flatten)]
    ring: RingArgs,
    /// Duration of each part of the demo and of each stress test, in seconds [default: 3 for a part, 1 for a stress
    /// test]
    #[arg(long, value_name = "S", value_parser = seconds(1..=86_400_u64))]
    seconds: Option<u64>,
    #[arg(long, value_name = "POLICY", value_delimiter = ',')]
    #[arg(help = format!("Run these policies: {} [default: the first four, and all in the stress test]", Policy::names()))]
    policy: Vec<Policy>,
    /// Repeat the parts this many times, and print medians
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=ROUNDS_MAX))]
    rounds: u64,
    /// Seed for the random number generator
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
    /// Also stress-test each policy with random buffers, on three nodes unless --nodes is given. The next three options
    /// imply this one
    #[arg(long)]
    stress: bool,
    /// Number of files in the stress test [default: twice the number of nodes, but at least 6]
    #[arg(long, value_name = "N")]
    files: Option<usize>,
    /// Size of each I/O in the stress test; must be a multiple of the page size [default: 32k]
    #[arg(long, value_name = "BYTES", value_parser = bytes)]
    io_size: Option<u64>,
    /// Number of tasks (threads) per node in the stress test [default: 2]
    #[arg(long, value_name = "N")]
    tasks: Option<usize>,
    /// Write the deadlock's lock graph to this file, and the timeline of one I/O to glockwork-story.svg in the same
    /// directory
    #[arg(long, default_value = SVG_DEFAULT, value_name = "FILE")]
    pub(super) svg: PathBuf,
    /// Print one JSON document instead of the table
    #[arg(long)]
    pub(super) json: bool,
    /// Use a fixed minimum hold time for glocks, and fixed time slices of the same length [default: adaptive, starting
    /// at 2 ms and 20 ms]
    #[arg(long, value_name = "MS", value_parser = milliseconds(0..=10_000))]
    hold_ms: Option<u64>,
    /// Use this hold rule for the whole demo. The rule decides how long a node keeps a glock that another node wants:
    /// "turns" gives the nodes alternating time slices, and "gfs2" behaves like the kernel [default: gfs2 in the first
    /// four parts, then turns]
    #[arg(long, env = "GLOCKWORK_HOLD_RULE", value_name = "RULE")]
    pub(super) hold_rule: Option<HoldRule>,
    /// Delay each message between a node and the lock server by this many milliseconds in each direction, in the
    /// whole demo [default: 5, but none in the first part and in the stress test]
    #[arg(long = "delay-ms", value_name = "MS")]
    pub(super) delay: Option<LinkDelay>,
    /// Also print wide tables with all counters
    #[arg(long)]
    pub(super) counters: bool,
    /// Discard dirty pages at each glock demotion, to test that the stress test detects the loss
    #[arg(long, hide = true)]
    skip_write_backs: bool,
}

#[derive(Debug)]
pub struct DemoConfig {
    pub(super) args: DemoArgs,
    /// `None` selects a temporary volume.
    pub(super) volume: Option<PathBuf>,
    pub(super) experiment: Experiment,
    pub(super) ring: Config,
    /// The stress test's workload `cross`, for each policy.
    pub(super) stress: Vec<Config>,
}

impl DemoConfig {
    /// Checks the flags against each other, and fills in defaults.
    pub fn new(args: DemoArgs, volume: Option<PathBuf>) -> Result<Self, String> {
        let common = Settings {
            seconds: args.seconds,
            seed: Some(args.seed),
            hold_rule: args.hold_rule,
            delay_us: args.delay.map(|delay| delay.us),
            ..Settings::default()
        };
        let experiment = Experiment {
            policies: args.policy.clone(),
            rounds: args.rounds,
            settings: common.or(&args.ring.settings()),
        };
        let config = Self {
            ring: config(&experiment.settings, args.ring.nodes())?,
            stress: stress(&args, &common)?,
            experiment,
            args,
            volume,
        };
        let mib = config.files_bytes() >> 20;
        if config.volume.is_none() && mib > VOLUME_BYTES_MAX >> 20 {
            return Err(format!(
                "the volume would take {mib} MiB, but the demo's limit is {} MiB; give a smaller --io-size, --tasks or \
                 --files",
                VOLUME_BYTES_MAX >> 20
            ));
        }
        Ok(config)
    }

    fn workloads(&self) -> impl Iterator<Item = &Config> {
        self.stress.first().into_iter().chain([&self.ring])
    }

    pub(super) fn nodes(&self) -> usize {
        self.workloads()
            .map(|it| it.nodes.len())
            .fold(0, usize::max)
    }

    pub(super) fn files_bytes(&self) -> u64 {
        self.workloads().map(files_bytes).sum()
    }

    /// Returns the flags that each node gets.
    pub(super) fn node_flags(&self) -> Vec<String> {
        let hold = self.args.hold_ms.map(|ms| format!("--hold-ms={ms}"));
        let skips = self
            .args
            .skip_write_backs
            .then(|| "--skip-write-backs".into());
        hold.into_iter().chain(skips).collect()
    }
}

/// Returns the stress test's workload for each policy, or nothing if the user wants no stress test.
fn stress(args: &DemoArgs, common: &Settings) -> Result<Vec<Config>, String> {
    let is_shaped = args.files.or(args.tasks).is_some() || args.io_size.is_some();
    let is_wanted = |policy: &Policy| {
        (args.stress || is_shaped || args.skip_write_backs)
            && (args.policy.is_empty() || args.policy.contains(policy))
    };
    let nodes = args.ring.nodes.map_or(STRESS_NODES, usize::from);
    if let Some(files) = args.files.filter(|&files| files < nodes) {
        return Err(format!(
            "{files} files are too few for {nodes} nodes; give --files {nodes} or more, or fewer --nodes"
        ));
    }
    let of = |policy| {
        let own = Settings {
            policy: Some(policy),
            group: Some(Group::Cross),
            seconds: Some(STRESS_SECONDS),
            files: args.files,
            tasks: args.tasks,
            io_bytes: args.io_size,
            hold_rule: Some(HoldRule::default()),
            ..Settings::default()
        };
        config(&common.or(&own), nodes)
    };
    Policy::ALL.into_iter().filter(is_wanted).map(of).collect()
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn demo(flags: &str) -> Result<DemoConfig, String> {
        #[derive(Parser)]
        struct Cli {
            #[command(flatten)]
            args: DemoArgs,
        }
        let words = std::iter::once("demo").chain(flags.split_whitespace());
        let cli = Cli::try_parse_from(words).map_err(|error| error.to_string())?;
        DemoConfig::new(cli.args, None)
    }

    #[test]
    fn the_ring_has_a_node_for_each_mapping_and_the_stress_test_is_optional() {
        for (flags, ring_nodes, nodes, stress_files) in [
            ("", 2, 2, None),
            ("--mappings 3", 4, 4, None),
            ("--stress", 2, 3, Some(6)),
            ("--tasks 1 --nodes 5", 5, 5, Some(10)),
        ] {
            let config = demo(flags).unwrap();
            let files = config.stress.first().map(|it| it.files);
            let found = (config.ring.nodes.len(), config.nodes(), files);
            assert_eq!(found, (ring_nodes, nodes, stress_files), "{flags}");
        }
        assert_eq!(demo("--stress").unwrap().stress.len(), Policy::ALL.len());
    }

    #[test]
    fn errors_for_bad_flags_name_the_valid_values() {
        for (flags, says) in [
            ("--nodes 1", "2..=16"),
            ("--nodes 17", "2..=16"),
            ("--nodes 3 --mappings 3", "1..=2"),
            ("--policy hope", "block, nofault, try-cycle, ordered"),
            ("--io-size 5000", "multiple of 4096"),
            ("--io-size 8m", "4096..=4194304"),
            ("--io-size 32q", "such as 32k"),
            ("--files 2", "--files 3 or more"),
            ("--tasks 0", "1..=32"),
            ("--seconds 0", "from 1 to 86400"),
            ("--delay-ms 101", "from 0 to 100"),
            ("--io-size 4m --tasks 32 --files 64", "smaller --io-size"),
        ] {
            let error = demo(flags).unwrap_err();
            assert!(error.contains(says), "{flags}: {error}");
        }
    }
}
