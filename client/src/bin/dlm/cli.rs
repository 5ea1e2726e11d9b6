//! The command line of `dlm`, the tool that runs commands under cluster locks, and inspects and manages the cluster.

use std::path::PathBuf;

use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, Subcommand};
use dlm_admin::internal::help::Group;
use dlm_locks::{ConnectError, DEFAULT_ENDPOINT, Servers, Tls};
use glockwork_bench::BenchArguments;
use glockwork_manual::{CompletionsArguments, ManualArguments};
use glockwork_workload::WorkloadArguments;

use crate::agent::{self, AgentArguments};
use crate::caches;
use crate::cluster::{self, ClusterArguments};
use crate::dump::{self, DumpArguments};
use crate::evict::EvictArguments;
use crate::fault_injection::{self, FaultArguments};
use crate::fence::FenceArguments;
use crate::graph::{self, GraphArguments};
use crate::health::HealthArguments;
use crate::history::{self, HistoryArguments};
use crate::leader::{self, LeaderArguments};
use crate::lock::{self, CampaignArguments, LockArguments};
use crate::locks::{self, LocksArguments};
use crate::manual;
use crate::node::NodeArguments;
use crate::output::JsonFlag;
use crate::purge::PurgeArguments;
use crate::server::ServerArguments;
use crate::status::StatusArguments;
use crate::top::{self, TopArguments};
use crate::value::{self, ValueArguments};
use crate::watch::{self, WatchArguments};

/// The help heading of the options that all commands share.
const CONNECTION: &str = "Connection and TLS";

/// Run commands under Glockwork locks, and inspect and manage the cluster.
#[derive(Debug, Parser)]
#[command(name = "dlm", version = glockwork_manual::VERSION, max_term_width = 100, after_long_help = manual::after_help())]
pub(crate) struct Cli {
    /// The addresses of the lock servers, separated by commas. The list does not have to name every server, and may
    /// include servers that are down. Write ID@ before the list to use only the cluster whose id dlm server id prints.
    #[arg(
        long,
        global = true,
        value_name = "HOST:PORT,...",
        env = "GLOCKWORK_ENDPOINTS",
        default_value = DEFAULT_ENDPOINT,
        help_heading = CONNECTION
    )]
    pub(crate) endpoints: Servers,

    /// Use TLS, and verify the servers with this CA certificate (PEM).
    #[arg(long, global = true, value_name = "FILE", env = "GLOCKWORK_TLS_CA", help_heading = CONNECTION)]
    tls_ca: Option<PathBuf>,

    /// The client certificate (PEM). Requires --tls-ca and --tls-key.
    #[arg(long, global = true, value_name = "FILE", env = "GLOCKWORK_TLS_CERT", help_heading = CONNECTION)]
    tls_cert: Option<PathBuf>,

    /// The private key of the client certificate (PEM).
    #[arg(long, global = true, value_name = "FILE", env = "GLOCKWORK_TLS_KEY", help_heading = CONNECTION)]
    tls_key: Option<PathBuf>,

    #[command(subcommand)]
    pub(crate) command: Command,
}

pub(crate) const GROUPS: [Group; 4] = [
    (
        "Everyday commands",
        &[
            "status", "lock", "campaign", "leader", "graph", "top", "cluster",
        ],
    ),
    (
        "Inspection commands",
        &[
            "locks",
            "value",
            "watch",
            "history",
            "sessions",
            "lockspaces",
            "caches",
            "dump",
            "health",
        ],
    ),
    (
        "Administration commands",
        &["node", "fence", "evict", "purge", "server", "agent"],
    ),
    ("Test commands", &["workload", "fault", "bench"]),
];

/// What to do.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a command while holding a lock.
    ///
    /// Like flock(1), but across hosts: dlm waits for the lock, runs the command, and exits with the command's status.
    /// If the lock is about to be lost, dlm sends SIGTERM to the command's process group, and SIGKILL at most two
    /// seconds later. Both signals are sent before the cluster can grant the lock to another client.
    #[command(after_long_help = lock::HELP)]
    Lock(LockArguments),
    /// Wait to become the leader of an election, and run a command as the leader.
    ///
    /// While the command runs, dlm leader shows VALUE, and the other candidates wait. dlm resigns when the command
    /// exits. If the leadership is about to be lost, dlm terminates the command before another candidate can lead.
    #[command(after_long_help = lock::CAMPAIGN_HELP)]
    Campaign(CampaignArguments),
    /// Print the value of an election's leader, such as its address.
    #[command(after_long_help = leader::HELP)]
    Leader(LeaderArguments),
    /// Run the agent, which keeps one session for all programs on this host.
    ///
    /// A session is a client's membership in the cluster. Programs take locks in the agent's session through libdlm, as
    /// lvmlockd does, or through the streaming gRPC call Hold. Their locks survive a restart of the agent if the agent
    /// is back before the session's lease expires.
    #[command(after_long_help = agent::HELP)]
    Agent(AgentArguments),
    /// Show the wait-for graph: which tasks hold locks, which wait, and which are deadlocked.
    ///
    /// The graph is not an atomic snapshot, so dlm reports a deadlock only if a second query finds the same cycle.
    #[command(after_long_help = graph::HELP)]
    Graph(GraphArguments),
    /// Show the busiest resources, longest waits and node caches in a full-screen view.
    #[command(after_long_help = top::HELP)]
    Top(TopArguments),
    /// Print lock events as they happen, until interrupted.
    #[command(after_long_help = watch::HELP)]
    Watch(WatchArguments),
    /// Show the recent events of a resource.
    #[command(after_long_help = history::HELP)]
    History(HistoryArguments),
    /// Show the state of the cluster: servers, sessions, slots, locks and waits.
    ///
    /// On a host that was set up with dlm cluster, the output begins with the health status (HEALTHY, DEGRADED or
    /// DOWN), followed by any problems, the hosts and the volumes.
    #[command(after_long_help = "Example:\n  dlm status --endpoints dlm1:7170,dlm2:7170")]
    Status(StatusArguments),
    /// List the sessions with their remaining lease time and lock counts.
    #[command(after_long_help = "Example:\n  dlm sessions --json")]
    Sessions(JsonFlag),
    /// List all granted and waiting locks.
    #[command(after_long_help = locks::HELP)]
    Locks(LocksArguments),
    /// Print the text in a lock's value block.
    #[command(after_long_help = value::HELP)]
    Value(ValueArguments),
    /// List the lockspaces with their settings, sessions and lock counts.
    #[command(after_long_help = "Example:\n  dlm lockspaces --json")]
    Lockspaces(JsonFlag),
    /// Show the size and hit rate of each node's cache of glocks (cached cluster locks).
    #[command(after_long_help = caches::HELP)]
    Caches(JsonFlag),
    /// Dump the lock state in the debugfs formats of fs/dlm and gfs2, or as JSON.
    #[command(after_long_help = dump::HELP)]
    Dump(DumpArguments),
    /// Release a session's orphan locks, which are still held although their tasks have exited.
    #[command(after_long_help = "Example:\n  dlm purge --lockspace jobs --session node1")]
    Purge(PurgeArguments),
    /// Declare a session dead. The servers ignore the session, and release its locks once it is fenced.
    #[command(after_long_help = "Example:\n  dlm evict node7")]
    Evict(EvictArguments),
    /// Fence dead nodes, or confirm that they are down.
    #[command(
        after_long_help = "Example:\n  dlm fence confirm node7    # only after you have powered node7 off"
    )]
    Fence(FenceArguments),
    /// Check the health of a lock server, a node or a container fencer.
    #[command(after_long_help = "Example:\n  dlm health dlm1:7170 --timeout 500ms")]
    Health(HealthArguments),
    /// Set up a cluster with TLS, and add and remove its hosts.
    #[command(after_long_help = cluster::HELP)]
    Cluster(ClusterArguments),
    /// Add, remove and list the servers of the cluster.
    #[command(after_long_help = "Example:\n  dlm server list")]
    Server(ServerArguments),
    /// Inject network faults between members of a cluster, for tests.
    #[command(after_long_help = fault_injection::HELP)]
    Fault(FaultArguments),
    /// List and manage the filesystem nodes.
    #[command(after_long_help = "Example:\n  dlm node list")]
    Node(NodeArguments),
    /// Run a workload on all filesystem nodes at once, then print, plot and save the results.
    #[command(after_long_help = WORKLOAD_HELP)]
    Workload(Box<WorkloadArguments>),
    /// Measure lock performance, and compare it with plain gRPC and TCP round trips.
    #[command(after_long_help = glockwork_bench::HELP)]
    Bench(BenchArguments),
    /// Print the completion script for a shell.
    #[command(after_long_help = "Example:\n  source <(dlm completions bash)")]
    Completions(CompletionsArguments),
    /// Print a manual page in roff format.
    #[command(after_long_help = "Example:\n  dlm manual lock | man -l -")]
    Manual(ManualArguments),
}

const WORKLOAD_HELP: &str = "\
Examples:
  dlm workload --policy ordered --seconds 30
  dlm workload --compare --seconds 10                    # all policies, side by side
  dlm workload --scenario deploy/scenarios/node-cut.toml --control deploy/cluster
  dlm workload report runs/*                             # compare saved runs

Exit status:
  0     the run was clean: no data errors, no conflicting locks, no unexplained session loss
  1     the run was not clean, or it produced no result
  2     usage error
  130   interrupted; dlm undoes the injected faults and tells the nodes to end the run";

impl Cli {
    /// Returns the endpoints with their TLS settings. Exits with a usage error if the TLS options conflict: clap cannot
    /// check options before the subcommand against those after it.
    ///
    /// # Errors
    /// [`ConnectError::Tls`].
    pub(crate) fn servers(&self) -> Result<Servers, ConnectError> {
        let servers = self.endpoints.clone();
        let identity = match (&self.tls_cert, &self.tls_key) {
            (Some(certificate), Some(key)) => Some((certificate.as_path(), key.as_path())),
            (None, None) => None,
            _ => usage("--tls-cert and --tls-key must be given together"),
        };
        match &self.tls_ca {
            Some(ca) => Ok(servers.with_tls(Tls::read(ca, identity)?)),
            None if identity.is_none() => Ok(servers),
            None => usage("--tls-cert needs --tls-ca to verify the servers"),
        }
    }
}

pub(crate) fn usage(why: &str) -> ! {
    Cli::command()
        .error(ErrorKind::ArgumentConflict, why)
        .exit()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn mistakes_are_usage_errors() {
        for bad in [
            &[][..],
            &["graphs"],
            &["graph", "--format", "png"],
            &["graph", "--format", "svg", "--json"],
            &["graph", "--lockspace", ""],
            &["graph", "--waits-longer-than", "5"],
            &["graph", "--watch", "0"],
            &["top", "--size", "80x25"],
            &["top", "--once", "--size", "80"],
            &["watch", "--kind", "stolen"],
            &["watch", "--kind", ""],
            &["history", "volume"],
            &["history", "", "name"],
            &["status", "--format", "text"],
            &["locks", "--lockspace", ""],
            &["lockspaces", "name"],
            &["dump", "--format", "xml"],
            &["dump", "--format", "gfs2", "--json"],
            &["dump", "--tree", "x", "--file", "all"],
            &["dump", "--tree", "x", "--output", "y"],
            &["purge", "--lockspace", "x"],
            &["purge", "--session", "x"],
            &[
                "purge",
                "--lockspace",
                "x",
                "--session",
                "x",
                "--owner",
                "y",
            ],
            &["evict"],
            &["fence", "node1"],
            &["fence", "confirm"],
            &["fence", "call", "a:1", "0", "node1"],
            &["fence", "call", "a:1", "7", ""],
            &["fence", "agent", "--action", "explode"],
            &["health", "nowhere"],
            &["server", "add", "4"],
            &["server", "add", "0", "a:1"],
            &["server", "add", "4", "a"],
            &["server", "remove", "all"],
            &["fault"],
            &["fault", "partition"],
            &["fault", "partition", "1"],
            &["fault", "partition", "1,1"],
            &["fault", "partition", "1,2", "50ms"],
            &["fault", "delay", "1,2"],
            &["fault", "delay", "1,2", "2m"],
            &["fault", "stall", "1,2", "--for", "5"],
            &["fault", "list", "1,2"],
            &["fault", "heal", "a,b"],
            &["completions", "tcsh"],
            &["completions"],
            &["status", "--endpoints", "nowhere"],
            &["status", "--endpoints", "a:1,,b:1"],
            &["campaign", "name", "--", "true"],
            &["campaign", "name", "value"],
            &["leader"],
            &["lock", "name"],
            &["lock", "--", "true"],
            &["lock", "name", "true"],
            &["lock", "name", "--mode", "XX", "--", "true"],
            &["lock", "name", "--timeout", "5", "--", "true"],
            &["lock", "name", "--try", "--timeout", "5s", "--", "true"],
        ] {
            let error = Cli::try_parse_from([&["dlm"], bad].concat()).unwrap_err();
            assert_eq!(error.exit_code(), 2, "{bad:?}");
        }
    }

    #[test]
    fn invalid_agent_options_are_usage_errors() {
        for [flag, value] in [
            ["--allow", "root"],
            ["--allow", "no such user=jobs"],
            ["--cluster-name", "a b"],
            ["--name", ""],
        ] {
            let error = Cli::try_parse_from(["dlm", "agent", flag, value]).unwrap_err();
            assert_eq!(error.exit_code(), 2, "{flag} {value}");
        }
    }

    #[test]
    fn endpoints_may_come_before_or_after_the_command() {
        for line in [
            ["--endpoints", "a:1,b:2", "status"],
            ["status", "--endpoints", "a:1,b:2"],
        ] {
            let cli = Cli::try_parse_from([&["dlm"][..], &line].concat()).unwrap();
            assert_eq!(cli.servers().unwrap().to_string(), "a:1,b:2");
        }
    }

    #[test]
    fn missing_tls_files_are_named_in_the_error() {
        let line = ["dlm", "status", "--tls-ca", "/nowhere/ca.pem"];
        let cli = Cli::try_parse_from(line).unwrap();
        let error = cli.servers().unwrap_err().to_string();
        assert!(error.contains("/nowhere/ca.pem"), "{error}");
    }
}
