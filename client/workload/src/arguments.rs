//! The command-line arguments of `dlm workload`, which runs an I/O load on a cluster's filesystem nodes, injects
//! faults, and checks the result.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use dlm_admin::internal::whole::seconds;
use dlm_admin::nodes::{Group, Policy};
use glockwork_net::size::bytes;
use glockwork_runs::Settings;
use glockwork_runs::limits::RUN_SECONDS_MAX;

use crate::policies::Choice;

/// Flags of a workload.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct WorkloadArguments {
    #[command(subcommand)]
    pub(crate) action: Option<Action>,

    /// The direct I/O policy for this run: block, nofault, try-cycle, ordered. Give one for all nodes, one for each, or
    /// NODE=POLICY for some [default: each node's own]
    #[arg(
        long,
        value_name = "POLICY,...",
        value_delimiter = ',',
        conflicts_with = "compare"
    )]
    policy: Vec<Choice>,

    /// Leave a deadlock standing until Ctrl-C, so that you can look at it
    #[arg(long, conflicts_with_all = ["compare", "scenario"])]
    pub(crate) keep_deadlock: bool,

    /// Run all policies, or the named ones, one after another, and compare the results
    #[arg(long, value_name = "POLICY,...", value_delimiter = ',', num_args = 0..=4, require_equals = true)]
    compare: Option<Vec<Policy>>,

    /// The operations: cross (direct I/O with buffers mapped from the neighbour's file), same-file, counters (loads and
    /// stores in shared pages), mixed (buffered, direct, loads and stores), append (logs), spool (mailboxes), tree
    /// (directories), unlinked (open files without a name), everything [default: cross]
    #[arg(long, value_name = "GROUP")]
    group: Option<Group>,

    /// Duration of the run [default: 10]
    #[arg(long, value_name = "S", value_parser = seconds(1..=RUN_SECONDS_MAX))]
    seconds: Option<u64>,

    /// Tasks on each node [default: 2]
    #[arg(long, value_name = "N")]
    tasks: Option<usize>,

    /// Files that the tasks work on [default: twice the number of nodes, at least 6]
    #[arg(long, value_name = "N")]
    files: Option<usize>,

    /// Bytes to use in each file, such as 1m; each task has its own part [default: two I/Os for each task]
    #[arg(long, value_name = "BYTES", value_parser = bytes)]
    file_size: Option<u64>,

    /// Bytes in one I/O: whole pages, such as 32k [default: 32k]
    #[arg(long, value_name = "BYTES", value_parser = bytes)]
    io_size: Option<u64>,

    /// Percentage of operations that read [default: 50]
    #[arg(long, value_name = "PERCENT")]
    reads: Option<u8>,

    /// Seed of all random choices [default: 1]
    #[arg(long, value_name = "N")]
    seed: Option<u64>,

    /// The names of the nodes that take part [default: all]
    #[arg(long, value_name = "NAME,...", value_delimiter = ',')]
    pub(crate) nodes: Vec<String>,

    /// The lockspace of the nodes' volume [default: that of the only volume]
    #[arg(long, value_name = "NAME")]
    pub(crate) lockspace: Option<String>,

    /// A TOML file of faults to inject, such as those in deploy/scenarios. Flags override its workload settings
    #[arg(long, value_name = "FILE")]
    pub(crate) scenario: Option<PathBuf>,

    /// The program that injects real faults, such as deploy/cluster. The workload runs it as COMMAND ACTION MEMBER,
    /// with the action partition, heal, kill, restart, pause or resume. Without it, the servers cut links themselves
    /// and no process is touched
    #[arg(long, value_name = "COMMAND")]
    pub(crate) control: Option<String>,

    /// Run this shell command in each node's mount instead of the built-in operations, through the action exec of
    /// --control. It should exit with 0 after $GLOCKWORK_SECONDS. The workload restarts it on a node that was fenced.
    /// With --policy or --compare, it runs under fs-node exec, and has the volume at /glockwork
    #[arg(long, value_name = "COMMAND", requires = "control", value_parser = NonEmptyStringValueParser::new())]
    #[arg(conflicts_with_all = ["group", "tasks", "files", "file_size", "io_size", "reads", "seed"])]
    pub(crate) exec: Option<String>,

    /// Where to save the run's document, report, plots and settings
    #[arg(long, value_name = "DIR", default_value = "runs")]
    pub(crate) out: PathBuf,

    /// Do not save the run
    #[arg(long, conflicts_with = "out")]
    pub(crate) no_save: bool,

    /// Print one JSON document instead of the report
    #[arg(long)]
    pub(crate) json: bool,
}

/// Subcommands that do not run a workload.
#[derive(Debug, Subcommand)]
pub(crate) enum Action {
    /// Print the report of a saved run, or compare several
    #[command(after_long_help = "Example:\n  dlm workload report runs/*")]
    Report {
        /// The runs' directories
        #[arg(required = true, value_name = "DIR")]
        runs: Vec<PathBuf>,
        /// Print the JSON documents instead of the report
        #[arg(long)]
        json: bool,
    },
}

impl WorkloadArguments {
    /// Returns the workload settings from the flags, except for the policy.
    pub(crate) fn settings(&self) -> Settings {
        Settings {
            policy: None,
            group: self.group,
            seconds: self.seconds,
            tasks: self.tasks,
            files: self.files,
            file_bytes: self.file_size,
            io_bytes: self.io_size,
            reads_percent: self.reads,
            seed: self.seed,
        }
    }

    /// Returns the choice of policies for each run.
    pub(crate) fn policies(&self) -> Vec<Vec<Choice>> {
        match &self.compare {
            Some(named) => {
                let wanted = |policy: &Policy| named.is_empty() || named.contains(policy);
                Policy::ALL
                    .into_iter()
                    .filter(wanted)
                    .map(|policy| vec![Choice { node: None, policy }])
                    .collect()
            }
            None => vec![self.policy.clone()],
        }
    }

    /// Returns whether `--compare` was given.
    pub(crate) const fn compares(&self) -> bool {
        self.compare.is_some()
    }
}
