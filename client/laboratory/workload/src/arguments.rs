//! The command-line arguments of `dlm workload`, which runs an I/O load on a cluster's filesystem nodes, injects
//! faults, and checks the result.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use dlm_admin::nodes::{Group, HoldRule, Policy};
use glockwork_common::size::bytes;
use glockwork_common::whole::seconds;
use glockwork_runs::Settings;
use glockwork_runs::limits::{ROUNDS_MAX, RUN_SECONDS_MAX, TRACE_EVENTS_MAX};

use crate::error::WorkloadError;
use crate::experiment::Experiment;
use crate::link_delay::LinkDelay;
use crate::policies::Choice;

/// Flags of a workload.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct WorkloadArguments {
    #[command(subcommand)]
    pub(crate) action: Option<Action>,

    #[arg(
        help = format!(
            "How the nodes take locks for direct I/O in this run: {}. Give one policy for all nodes, one policy per \
             node, or NODE=POLICY for individual nodes. With --experiment, give the policies to run [default: the \
             policy that each node was started with]",
            Policy::names()
        ),
        long,
        value_name = "POLICY,...",
        value_delimiter = ',',
        conflicts_with = "compare",
        help_heading = "Policies"
    )]
    policy: Vec<Choice>,

    /// Do not break a deadlock until Ctrl-C, so that you can inspect it with dlm graph
    #[arg(long, conflicts_with_all = ["compare", "scenario"], help_heading = "Policies")]
    pub(crate) keep_deadlock: bool,

    /// Run the workload once under each policy, or under each of the named policies, and compare the results
    #[arg(long, value_name = "POLICY,...", value_delimiter = ',', num_args = 0..=Policy::ALL.len(), require_equals = true)]
    #[arg(group = "several", help_heading = "Policies")]
    compare: Option<Vec<Policy>>,

    /// Run the parts of fs-node demo on this cluster, and print their table. Each part runs the group ring under one
    /// policy, with its own hold rule and link delay, on two nodes for three seconds unless other options say otherwise
    #[arg(long, group = "several", help_heading = "Policies")]
    #[arg(conflicts_with_all = ["group", "scenario", "exec", "keep_deadlock"])]
    experiment: bool,

    /// Use this hold rule during the run: "turns" gives the nodes alternating time slices, and "gfs2" behaves like the
    /// kernel [default: the rule that each node was started with]
    #[arg(
        long,
        value_name = "RULE",
        conflicts_with = "exec",
        help_heading = "Policies"
    )]
    hold_rule: Option<HoldRule>,

    /// During the run, delay each message between a client and a lock server by this many milliseconds in each
    /// direction. The servers need --allow-faults
    #[arg(
        long = "delay-ms",
        value_name = "MS",
        conflicts_with = "exec",
        help_heading = "Policies"
    )]
    delay: Option<LinkDelay>,

    /// Repeat the comparison or the experiment this many times, and print medians. Each round of a comparison has the
    /// policies in a different order [default: 1]
    #[arg(
        long,
        value_name = "N",
        requires = "several",
        help_heading = "Policies"
    )]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=ROUNDS_MAX))]
    rounds: Option<u64>,

    /// The kind of operations to run: cross (direct I/O with buffers mapped from a file that another node uses),
    /// same-file, counters (loads and stores in shared pages), mixed (buffered I/O, direct I/O, loads and stores),
    /// append (log files), spool (mailboxes), tree (directories), unlinked (files that are unlinked while open),
    /// everything, ring (each node does direct I/O on its own file, with a buffer that maps the next nodes' files; its
    /// defaults are one task, 64k and no reads) [default: cross]
    #[arg(long, value_name = "GROUP", help_heading = "Workload")]
    group: Option<Group>,

    /// Run the group ring, with buffers that map the files of this many nodes [default: 1]
    #[arg(
        long,
        value_name = "N",
        conflicts_with = "exec",
        help_heading = "Workload"
    )]
    mappings: Option<usize>,

    /// The duration of the run, in seconds [default: 10]
    #[arg(long, value_name = "S", value_parser = seconds(1..=RUN_SECONDS_MAX), help_heading = "Workload")]
    seconds: Option<u64>,

    /// The number of tasks (threads) on each node [default: 2]
    #[arg(long, value_name = "N", help_heading = "Workload")]
    tasks: Option<usize>,

    /// The number of files that the tasks work on [default: twice the number of nodes, at least 6]
    #[arg(long, value_name = "N", help_heading = "Workload")]
    files: Option<usize>,

    /// How much of each file to use, such as 1m. Each task works on its own part of the file [default: the size of two
    /// I/Os for each task]
    #[arg(long, value_name = "BYTES", value_parser = bytes, help_heading = "Workload")]
    file_size: Option<u64>,

    /// The size of one I/O, which must be a multiple of 4k [default: 32k]
    #[arg(long, value_name = "BYTES", value_parser = bytes, help_heading = "Workload")]
    io_size: Option<u64>,

    /// The percentage of operations that are reads [default: 50]
    #[arg(long, value_name = "PERCENT", help_heading = "Workload")]
    reads: Option<u8>,

    /// The seed for all random choices [default: 1, or a new seed for a scenario with random faults]
    #[arg(long, value_name = "N", help_heading = "Workload")]
    seed: Option<u64>,

    /// The names of the nodes that take part, or their number [default: all]
    #[arg(
        long,
        value_name = "NAME,...",
        value_delimiter = ',',
        help_heading = "Nodes"
    )]
    pub(crate) nodes: Vec<String>,

    /// The lockspace of the nodes' volume [default: the volume's lockspace, if there is only one volume]
    #[arg(long, value_name = "NAME", help_heading = "Nodes")]
    pub(crate) lockspace: Option<String>,

    /// A TOML file that schedules faults to inject; see deploy/scenarios for examples. Command-line options override
    /// the workload settings in the file
    #[arg(long, value_name = "FILE", help_heading = "Fault injection")]
    pub(crate) scenario: Option<PathBuf>,

    /// The program that injects real faults, such as deploy/cluster. It is run as COMMAND ACTION MEMBER, where ACTION
    /// is partition, heal, kill, restart, pause or resume, and MEMBER is a node or a lock server. Without this option,
    /// the lock servers simulate network partitions, and processes cannot be killed, paused or restarted
    #[arg(long, value_name = "COMMAND", help_heading = "Fault injection")]
    pub(crate) control: Option<String>,

    /// Run this shell command in each node's mount instead of the built-in operations. The command is started through
    /// the action exec of the --control program, and should exit with status 0 after $GLOCKWORK_SECONDS seconds. If a
    /// node is fenced, the command is restarted when the node is back. With --policy or --compare, the command runs
    /// under fs-node exec, and finds the volume at /glockwork
    #[arg(long, value_name = "COMMAND", requires = "control", value_parser = NonEmptyStringValueParser::new())]
    #[arg(conflicts_with_all = ["group", "tasks", "files", "file_size", "io_size", "reads"])]
    #[arg(help_heading = "Workload")]
    pub(crate) exec: Option<String>,

    /// The directory in which to save the run's report, plots, settings, trace and JSON document
    #[arg(
        long,
        value_name = "DIR",
        default_value = "runs",
        help_heading = "Output"
    )]
    pub(crate) out: PathBuf,

    /// Do not save the run
    #[arg(long, conflicts_with = "out", help_heading = "Output")]
    pub(crate) no_save: bool,

    /// Do not record the nodes' glock events, and save the run without a trace
    #[arg(long, help_heading = "Output")]
    no_trace: bool,

    /// Print one JSON document instead of the report
    #[arg(long, help_heading = "Output")]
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
            mappings: self.mappings,
            hold_rule: self.hold_rule,
            delay_us: self.delay.map(|delay| delay.us),
        }
    }

    /// Returns the experiment, if `--experiment` was given.
    pub(crate) fn experiment(&self) -> Result<Option<Experiment>, WorkloadError> {
        if self.experiment && self.policy.iter().any(|choice| choice.node.is_some()) {
            let why = "--experiment gives all nodes the same policy; for NODE=POLICY, use --group ring instead";
            return Err(WorkloadError::Usage(why.into()));
        }
        Ok(self.experiment.then(|| Experiment {
            policies: self.policy.iter().map(|choice| choice.policy).collect(),
            rounds: self.rounds.unwrap_or(1),
            settings: self.settings(),
        }))
    }

    /// Returns the limit on the glock events in each run's trace, or `None` if no trace is saved.
    pub(crate) fn trace_events_max(&self) -> Option<u64> {
        (!self.no_save && !self.no_trace).then(|| TRACE_EVENTS_MAX / self.rounds.unwrap_or(1))
    }

    /// Returns the choice of policies for each run. Each round starts with another policy, so that a disturbance that
    /// comes and goes, or grows with time, affects all policies alike.
    pub(crate) fn policies(&self) -> Vec<Vec<Choice>> {
        let choices = self.choices();
        let round = |number: u64| {
            choices
                .iter()
                .cycle()
                .skip(number as usize)
                .take(choices.len())
        };
        (0..self.rounds.unwrap_or(1))
            .flat_map(round)
            .cloned()
            .collect()
    }

    /// Returns the choice of policies for each run of one round.
    fn choices(&self) -> Vec<Vec<Choice>> {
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
