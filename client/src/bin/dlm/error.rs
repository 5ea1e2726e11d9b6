//! The errors of all `dlm` subcommands, each with a one-line message, and their exit statuses.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use dlm_admin::fencing::{AgentServiceError, AskError};
use dlm_admin::health::HealthError;
use dlm_admin::inspect::InspectError;
use dlm_admin::nodes::NodeCallError;
use dlm_locks::{ConnectError, ElectionError, LockError, Tried};
use glockwork_bench::BenchError;
use glockwork_workload::WorkloadError;
use thiserror::Error;

/// The lock was not granted with `--try` or within `--timeout`. This is `EX_TEMPFAIL` of sysexits.h: the same command
/// may succeed later.
const NOT_AVAILABLE: u8 = 75;

#[derive(Debug, Error)]
pub(crate) enum CommandError {
    #[error(
        "cannot reach a lock server at {tried}{}",
        tried.advice("; start one with dlm-server (with its --data, if it had any), or name another with --endpoints")
    )]
    Unreachable { tried: Tried },
    #[error(transparent)]
    Inspect(InspectError),
    /// The listener of the container fencer (`dlm fence agent`) has failed.
    #[error(transparent)]
    Agent(#[from] AgentServiceError),
    #[error(
        "other hosts can reach {listen}, and without TLS any of them can fence nodes; set up TLS with --tls-ca, \
         --tls-cert and --tls-key, or allow it with --insecure"
    )]
    PlainAgent { listen: SocketAddr },
    /// `dlm agent`, the daemon that holds this host's locks, has failed.
    #[error(transparent)]
    Machine(#[from] dlm_agent::AgentError),
    #[error("{}", dlm_core::visible(&format!("{:#}", .0)))]
    Cluster(#[from] anyhow::Error),
    #[error("{0}")]
    LocalAgent(String),
    #[error(transparent)]
    Fence(#[from] AskError),
    #[error(transparent)]
    Health(#[from] HealthError),
    #[error("{error}; to check only this host's server, run dlm health {local}")]
    OtherUnhealthy { error: HealthError, local: String },
    #[error("cannot write to standard output: {0}")]
    Output(io::Error),
    #[error("cannot write to {}: {source}; name another file with --output", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("cannot write {}: {source}; name another directory with --tree", path.display())]
    Tree { path: PathBuf, source: io::Error },
    #[error("no lockspace \"{name}\" is open; dlm lockspaces lists the open ones")]
    NoLockspace { name: String },
    #[error("no lockspace is open, so there is nothing to write")]
    NoLockspaces,
    #[error(
        "a dump file covers one lockspace, but several are open: {names}; name one with --lockspace"
    )]
    SeveralLockspaces { names: String },
    #[error("there is no session \"{wanted}\"; dlm status lists the sessions")]
    NoSession { wanted: String },
    #[error("\"{wanted}\" matches several sessions: {sessions}; give the number of one")]
    SeveralSessions { wanted: String, sessions: String },
    #[error(transparent)]
    Manual(#[from] glockwork_manual::ManualError),
    #[error("{why}")]
    SeveralVolumes { why: String },
    #[error(
        "not every server applied the change: {servers}; repeat the command, or run dlm fault heal"
    )]
    FaultMissed { servers: String },
    #[error("there is no node \"{wanted}\"; known nodes: {known}")]
    NoNode { wanted: String, known: String },
    #[error("{node} is running, but did not complete the command in time: {why}")]
    NodeWaits { node: String, why: String },
    #[error(transparent)]
    Node(#[from] NodeCallError),
    #[error(transparent)]
    Workload(#[from] WorkloadError),
    #[error(
        "dlm top needs a terminal to draw on; in a script use dlm top --once, or dlm watch --json"
    )]
    NoTerminal,
    #[error("cannot use the terminal: {0}; dlm top --once needs none")]
    Terminal(io::Error),
    #[error("cannot start: {0}; raise the limit on open files")]
    Runtime(io::Error),
    #[error(transparent)]
    Bench(BenchError),
    /// Options conflict. `main` reports it in clap's format.
    #[error("{0}")]
    Usage(&'static str),
    #[error(transparent)]
    Connect(ConnectError),
    #[error(transparent)]
    Lock(#[from] LockError),
    #[error("the lock \"{name}\" is held by others; try again later, or wait longer")]
    NotAvailable { name: String },
    #[error(
        "the lock \"{name}\" may be free, but the lock servers are recovering from a failure and cannot grant it yet; \
         try again later, or see what dlm status waits for"
    )]
    Recovering { name: String },
    #[error(
        "the lock \"{name}\" could not be requested, because the cluster is at its limit of {} sessions; try again \
         later, or let the programs of each host share one session with dlm agent",
        dlm_core::cluster::limits::SESSIONS_MAX
    )]
    NoRoom { name: String },
    #[error(
        "the lock \"{name}\" could not be acquired within {limit:?}: no lock server at {servers} served the request; \
         try again later, or check with dlm status whether a majority of the servers is up"
    )]
    NotAnswered {
        name: String,
        servers: String,
        limit: Duration,
    },
    #[error(
        "the lock's name is empty; give a name, or check that the shell variable with the name is set"
    )]
    EmptyName,
    #[error(
        "the text for --store has {bytes} bytes, but a value block of this lockspace has at most {max}; shorten the text"
    )]
    StoredTooLong { bytes: usize, max: usize },
    #[error(transparent)]
    Election(ElectionError),
    #[error(
        "the lock was lost, and the command was stopped: the session with the lock server at {servers} has ended: {why}"
    )]
    Lost { servers: String, why: String },
    #[error(
        "dlm was stopped for so long that the lock may have been lost, and the command was stopped; do not suspend it"
    )]
    Silent,
    #[error(
        "the lock was about to be lost, and the command was stopped: the session with the lock server at {servers} \
         could not be renewed; check the network and the servers"
    )]
    NotRenewed { servers: String },
    #[error("cannot run {program:?}: {source}; name an executable program")]
    NotStarted { program: String, source: io::Error },
    #[error(
        "cannot start the watchdog of the command: {0}; check that /proc is mounted, and the limit on processes"
    )]
    Watchdog(io::Error),
    #[error(
        "the watchdog of the command was killed or hung, so the command was ended, too; run it again"
    )]
    WatchdogDied,
}

impl CommandError {
    pub(crate) const fn exit_code(&self) -> u8 {
        match self {
            Self::NotAvailable { .. }
            | Self::Recovering { .. }
            | Self::NoRoom { .. }
            | Self::NotAnswered { .. } => NOT_AVAILABLE,
            Self::PlainAgent { .. } | Self::Bench(BenchError::NeedsServers { .. }) => 2,
            Self::Workload(error) => error.exit_code(),
            Self::NoTerminal | Self::EmptyName | Self::Usage(_) => 2,
            Self::StoredTooLong { .. }
            | Self::Election(
                ElectionError::Name { .. }
                | ElectionError::LockspaceName(_)
                | ElectionError::Value { .. },
            ) => 2,
            _ => 1,
        }
    }
}

impl From<ConnectError> for CommandError {
    fn from(error: ConnectError) -> Self {
        match error {
            ConnectError::Unreachable { tried } => Self::Unreachable { tried },
            error => Self::Connect(error),
        }
    }
}

impl From<ElectionError> for CommandError {
    fn from(error: ElectionError) -> Self {
        match error {
            ElectionError::Connect(error) => error.into(),
            ElectionError::Lock(error) => error.into(),
            error => Self::Election(error),
        }
    }
}

impl From<InspectError> for CommandError {
    fn from(error: InspectError) -> Self {
        match error {
            InspectError::Connect(error) => error.into(),
            error => Self::Inspect(error),
        }
    }
}

/// Unwraps the errors that other commands have too, so that they get the same advice.
impl From<BenchError> for CommandError {
    fn from(error: BenchError) -> Self {
        match error {
            BenchError::Connect(error) => error.into(),
            BenchError::Inspect(error) => error.into(),
            BenchError::NotStarted { program, source } => Self::NotStarted { program, source },
            error => Self::Bench(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn benchmark_errors_convert_with_their_advice_and_exit_status() {
        let (what, program) = ("memory".into(), "dlm-server".into());
        let source = io::ErrorKind::NotFound.into();
        for (error, end, status) in [
            (BenchError::NeedsServers { what }, "add --start 3", 2),
            (
                BenchError::NotStarted { program, source },
                "name an executable program",
                1,
            ),
            (io::Error::other("why").into(), "failed: why", 1),
        ] {
            let error = CommandError::from(error);
            assert!(error.to_string().ends_with(end), "{error}");
            assert_eq!(error.exit_code(), status, "{error}");
        }
    }
}
