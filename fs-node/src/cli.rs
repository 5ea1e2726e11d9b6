//! The command line.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};
use dlm_locks::Servers;
use fs_node::node::Sharing;
use fs_node::{Policy, QuotaMode};
use glockwork_volume::inspect::Inspect;
use glockwork_volume::mkfs::Mkfs;
use glockwork_volume::quotacheck::Quotacheck;
use glockwork_volume::replay::Replay;

use crate::bench::BenchArgs;
use crate::workload::layout::{FILES_MAX, HALF_PAGES_MAX, NODES_MAX, PAGE_BYTES, TASKS_MAX};

/// A cluster-filesystem node.
#[derive(Debug, Parser)]
#[command(name = "fs-node", version, about)]
pub(crate) struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a cluster on this machine: one that deadlocks, and the same one that does not
    Demo(Box<DemoArgs>),
    /// Measure what a node costs, with a lock server, a volume and nodes of its own
    #[command(after_long_help = crate::bench::HELP)]
    Bench(BenchArgs),
    Mkfs(Box<Offline<Mkfs>>),
    /// Look at a volume that nobody has mounted
    Inspect(Offline<Inspect>),
    /// Replay the journals of a volume that nobody has mounted
    Replay(Offline<Replay>),
    Quotacheck(Offline<Quotacheck>),
    /// Mount a volume for any program: as a node of a cluster, alone, or to rescue its files
    Mount(Box<MountArgs>),
    /// Unmount a volume, and wait until its daemon has written everything and closed its journal
    Umount(UmountArgs),
    /// Run a node of a cluster: it shares a volume with others, and takes orders over gRPC
    Run(Box<RunArgs>),
    /// Run a workload on the nodes of the cluster, all at once: the same as dlm workload
    #[cfg(feature = "laboratory")]
    Workload(Box<LoadArgs>),
    /// The lock server that the demo starts
    #[command(hide = true)]
    LockServer(LockServerArgs),
    /// The process that a mount starts to clean up after it
    #[command(hide = true)]
    Sentinel,
}

// A command for an unmounted volume. A doc comment would replace the command's own help.
#[derive(Debug, Args)]
pub(crate) struct Offline<T: Args> {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    #[command(flatten, next_help_heading = None::<&str>)]
    pub(crate) command: T,
}

/// Flags that say whom to ask whether a volume is mounted on another machine.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Whether other machines have the volume mounted")]
pub(crate) struct ClusterArgs {
    /// The lock servers to ask, with commas between them [default: 127.0.0.1:7170, if a journal names a node]
    #[arg(
        long,
        alias = "endpoint",
        env = "GLOCKWORK_ENDPOINTS",
        value_name = "HOST:PORT,..."
    )]
    pub(crate) endpoints: Option<Servers>,
    /// The lockspace of the volume's nodes, if it is not the filesystem's name
    #[arg(long, env = "GLOCKWORK_LOCKSPACE")]
    pub(crate) lockspace: Option<String>,
    /// Ask no lock server: for a copy of a mounted volume, or if you know that all its nodes are down
    #[arg(long)]
    pub(crate) no_cluster_check: bool,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
}

/// Flags of `demo`.
#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    /// Nodes, each a process
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = count::<2, NODES_MAX>)]
    pub(crate) nodes: usize,
    /// Length of each policy's main run
    #[arg(long, default_value_t = 3, value_name = "S", value_parser = clap::value_parser!(u64).range(1..=86_400))]
    pub(crate) seconds: u64,
    /// Policies to run: block, nofault, try-cycle, ordered; all where none is named
    #[arg(long, value_name = "POLICY", value_delimiter = ',')]
    pub(crate) policy: Vec<Policy>,
    /// Seed of all random choices
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Files on the volume [default: twice the nodes, at least 6]
    #[arg(long, value_name = "N", value_parser = count::<2, FILES_MAX>)]
    pub(crate) files: Option<usize>,
    /// Bytes in one I/O: whole pages, such as 32k
    #[arg(long, default_value = "32k", value_name = "BYTES", value_parser = io_bytes)]
    pub(crate) io_size: usize,
    /// Tasks on each node
    #[arg(long, default_value_t = 2, value_name = "N", value_parser = count::<1, TASKS_MAX>)]
    pub(crate) tasks: usize,
    /// File or block device with a gfs2 volume that nobody has mounted, and with a journal for each node; the workload's
    /// own files are made on it, and nothing else is touched [default: a file in a temporary directory]
    #[arg(long, value_name = "PATH")]
    pub(crate) volume: Option<PathBuf>,
    /// Where to draw the lock graph of the deadlock
    #[arg(long, default_value = "glockwork-deadlock.svg", value_name = "FILE")]
    pub(crate) svg: PathBuf,
    /// Print one JSON document instead of the table
    #[arg(long)]
    pub(crate) json: bool,
    /// Minimum hold time of glocks, fixed [default: 2 ms, which adapts]
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(0..=10_000))]
    pub(crate) hold_ms: Option<u64>,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// Flags of `run`.
#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// File or block device that all nodes share
    #[arg(long, env = "GLOCKWORK_VOLUME", value_name = "PATH")]
    pub(crate) volume: PathBuf,
    /// What the cluster calls this node; another node of the same name has to be gone
    #[arg(long, env = "GLOCKWORK_NODE_NAME", default_value = "node")]
    pub(crate) name: String,
    /// Where the lock servers are, with commas between them; those that are named need not be all
    #[arg(long, alias = "endpoint", env = "GLOCKWORK_ENDPOINTS", default_value = dlm_locks::DEFAULT_ENDPOINT, value_name = "HOST:PORT,...")]
    pub(crate) endpoints: Servers,
    /// Also mount the volume on this directory, for as long as the node runs
    #[arg(long, env = "GLOCKWORK_MOUNT", value_name = "DIR")]
    pub(crate) mount: Option<PathBuf>,
    /// The rules that direct I/O follows: block, nofault, try-cycle, ordered
    #[arg(long, default_value_t = Policy::Ordered)]
    pub(crate) policy: Policy,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    /// Take the demo's orders from standard input
    #[arg(long, hide = true)]
    pub(crate) orders: bool,
}

/// Flags of `mount`.
#[derive(Debug, Args)]
#[command(args_override_self = true)]
pub(crate) struct MountArgs {
    /// File or block device with a gfs2 volume
    pub(crate) volume: PathBuf,
    /// Where to mount it
    #[arg(value_name = "DIR")]
    pub(crate) directory: PathBuf,
    /// Use no lock server, as gfs2's lock_nolock does. If another machine mounts the volume too, they destroy it
    #[arg(long, conflicts_with = "read_only")]
    pub(crate) alone: bool,
    /// Rescue files: use no lock server, write nothing, and replay dirty journals in memory. For a node of the cluster
    /// that only reads, give -o ro
    #[arg(long)]
    pub(crate) read_only: bool,
    /// Change ro, sync, nosuid, nodev and noexec of the mount on DIR to what -o says, and nothing else
    #[arg(long)]
    pub(crate) remount: bool,
    /// Stay until the volume is unmounted, and log to standard error instead of syslog
    #[arg(long)]
    pub(crate) foreground: bool,
    /// Let all users in, as root's mounts always do; needs user_allow_other in /etc/fuse.conf
    #[arg(long)]
    pub(crate) allow_other: bool,
    /// Let the kernel cache no names: paths are slower, but another node never waits for them to be dropped
    #[arg(long)]
    pub(crate) no_name_cache: bool,
    /// Options as in /etc/fstab, with commas between them. Each long flag is an option too, such as quota=on
    #[arg(short = 'o', value_name = "OPTIONS", value_delimiter = ',')]
    pub(crate) switches: Vec<Switch>,
    /// Keep trying for so many seconds if no lock server answers
    #[arg(long, value_name = "S", default_value_t = 0)]
    pub(crate) wait: u32,
    /// With --alone or --read-only: do not ask lock servers whether other machines have the volume mounted
    #[arg(long)]
    pub(crate) no_cluster_check: bool,
    /// What the cluster and its fence command call this node [default: HOST:PID]
    #[arg(long, env = "GLOCKWORK_NODE_NAME")]
    pub(crate) name: Option<String>,
    /// Where the lock servers are, with commas between them [default: 127.0.0.1:7170]
    #[arg(
        long,
        alias = "endpoint",
        env = "GLOCKWORK_ENDPOINTS",
        value_name = "HOST:PORT,..."
    )]
    pub(crate) endpoints: Option<Servers>,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    /// mount(8)'s --fake
    #[arg(short = 'f', hide = true)]
    pub(crate) fake: bool,
    #[command(flatten)]
    _ignored: IgnoredArgs,
}

impl MountArgs {
    pub(crate) const fn sharing(&self) -> Sharing {
        match (self.alone, self.read_only) {
            (true, _) => Sharing::Alone,
            (_, true) => Sharing::ReadOnly,
            _ => Sharing::Cluster,
        }
    }
}

/// The options that every filesystem has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    Ro,
    Rw,
    Suid,
    Nosuid,
    Dev,
    Nodev,
    Exec,
    Noexec,
    #[value(alias = "atime")]
    Relatime,
    Noatime,
    Sync,
    Async,
    Dirsync,
}

/// Flags of `umount`.
#[derive(Debug, Args)]
pub(crate) struct UmountArgs {
    /// Where the volume is mounted
    #[arg(value_name = "DIR")]
    pub(crate) directory: PathBuf,
    /// Detach the mount even if it is busy, and do not wait: the daemon ends with the last open file
    #[arg(short, long)]
    pub(crate) lazy: bool,
    /// Fail all requests first, if the daemon hangs; root only. Changes to mapped files may be lost
    #[arg(short, long)]
    pub(crate) force: bool,
    /// Succeed if the mount is gone, however its daemon ended, as callers of umount(8) expect
    #[arg(long, hide = true)]
    pub(crate) lenient: bool,
    #[command(flatten)]
    _ignored: IgnoredArgs,
}

/// Flags that mount(8) and umount(8) pass to every helper.
#[derive(Debug, Args)]
struct IgnoredArgs {
    #[arg(short = 'n', short_aliases = ['r', 's', 'v'], action = clap::ArgAction::Count, hide = true)]
    _flags: u8,
    #[arg(short = 't', hide = true)]
    _type: Option<String>,
}

/// Flags that `run` and `mount` share.
#[derive(Debug, Args)]
pub(crate) struct NodeArgs {
    /// Where to take orders (gRPC); port 0 is any
    #[arg(
        long,
        env = "GLOCKWORK_NODE_LISTEN",
        default_value = "127.0.0.1:0",
        value_name = "ADDRESS",
        value_parser = glockwork_net::address::parse
    )]
    pub(crate) listen: SocketAddr,
    /// Where others find this node, when it is not the address that it listens at
    #[arg(long, env = "GLOCKWORK_NODE_ADVERTISE", value_name = "HOST:PORT", value_parser = endpoint)]
    pub(crate) advertise: Option<String>,
    /// Where to serve metrics and /health over plain HTTP
    #[arg(long, env = "GLOCKWORK_NODE_HTTP_LISTEN", value_name = "ADDRESS", value_parser = glockwork_net::address::parse)]
    pub(crate) http_listen: Option<SocketAddr>,
    /// Take orders in plain text where others can reach it
    #[arg(long, env = "GLOCKWORK_INSECURE")]
    pub(crate) insecure: bool,
    /// Let the storage fail on request, for tests and scenarios
    #[arg(long, env = "GLOCKWORK_ALLOW_FAULTS")]
    pub(crate) allow_faults: bool,
    /// How the servers, and whoever gives orders, are spoken to.
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    /// The volume's lockspace [default: the filesystem's name, as its superblock has it]
    #[arg(long, env = "GLOCKWORK_LOCKSPACE")]
    pub(crate) lockspace: Option<String>,
    /// Give the locks of a node that died away only after the cluster's fence command succeeded, or somebody confirmed
    /// that it does nothing any more: no lease stops a write that the storage already has
    #[arg(long, env = "GLOCKWORK_FENCED")]
    pub(crate) fenced: bool,
    /// What to do with the quotas of users and groups: off, account (count blocks), on (and keep limits)
    #[arg(long, env = "GLOCKWORK_QUOTA", value_name = "MODE", default_value_t = QuotaMode::Off)]
    pub(crate) quota: QuotaMode,
    /// Minimum hold time of glocks, fixed [default: 2 ms, which adapts; 10 ms for the pages of a mount]
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(0..=10_000))]
    pub(crate) hold_ms: Option<u64>,
    /// Export spans to this collector, by OTLP over gRPC, such as http://127.0.0.1:4317: of each page fault, its
    /// glock, and the lock server's grant, where that exports too
    #[arg(long, env = "GLOCKWORK_OTLP_ENDPOINT", value_name = "URL")]
    pub(crate) otlp_endpoint: Option<String>,
}

/// Flags of `workload`.
#[cfg(feature = "laboratory")]
#[derive(Debug, Args)]
pub(crate) struct LoadArgs {
    /// Where the lock servers are, with commas between them; those that are named need not be all
    #[arg(long, env = "GLOCKWORK_ENDPOINTS", default_value = dlm_locks::DEFAULT_ENDPOINT, value_name = "HOST:PORT,...")]
    pub(crate) endpoints: Servers,
    /// How they and the nodes are spoken to.
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    /// The workload.
    #[command(flatten)]
    pub(crate) load: glockwork_workload::WorkloadArguments,
}

/// Flags of whoever speaks TLS.
#[derive(Clone, Debug, Args)]
pub(crate) struct TlsArgs {
    /// Speak TLS to servers that show a certificate of this authority, and to whoever gives orders; a file in PEM
    #[arg(long, value_name = "FILE", env = "GLOCKWORK_TLS_CA")]
    pub(crate) tls_ca: Option<PathBuf>,
    /// The certificate to show; a file in PEM. It takes --tls-ca and --tls-key
    #[arg(long, value_name = "FILE", env = "GLOCKWORK_TLS_CERT", requires_all = ["tls_ca", "tls_key"])]
    pub(crate) tls_cert: Option<PathBuf>,
    /// The key of that certificate; a file in PEM
    #[arg(
        long,
        value_name = "FILE",
        env = "GLOCKWORK_TLS_KEY",
        requires = "tls_cert"
    )]
    pub(crate) tls_key: Option<PathBuf>,
}

/// Flags of `lock-server`.
#[derive(Debug, Args)]
pub(crate) struct LockServerArgs {
    /// Where to listen
    #[arg(long, value_name = "ADDRESS")]
    pub(crate) listen: SocketAddr,
}

/// Checks that others can connect to `text`.
fn endpoint(text: &str) -> Result<String, &'static str> {
    match Servers::parse(text) {
        Ok(_) if !text.contains(',') => Ok(text.to_owned()),
        _ => Err("give one host and its port, such as node1:7190"),
    }
}

/// Pairs each unknown variable in `set` with the unset variable of `run` that it probably misspells.
pub(crate) fn misspelt_variables(set: &[String]) -> Vec<(&str, String)> {
    let run = RunArgs::augment_args(clap::Command::new("run"));
    let known = run
        .get_arguments()
        .filter_map(|flag| flag.get_env()?.to_str());
    let known: Vec<&str> = known.collect();
    let unknown = set
        .iter()
        .map(String::as_str)
        .filter(|name| !known.contains(name));
    let pairs = unknown.filter_map(|name| {
        let is_near = |known: &&&str| strsim::osa_distance(&name.to_uppercase(), known) <= 1;
        let meant = (*known.iter().find(is_near)?).to_owned();
        (!set.contains(&meant)).then_some((name, meant))
    });
    pairs.collect()
}

/// Parses a number from `MIN` to `MAX`.
fn count<const MIN: usize, const MAX: usize>(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(number) if (MIN..=MAX).contains(&number) => Ok(number),
        _ => Err(format!("it is a number in {MIN}..={MAX}")),
    }
}

/// Parses the size of an I/O: whole pages, 4 KiB to 4 MiB.
fn io_bytes(text: &str) -> Result<usize, String> {
    let bytes = glockwork_net::size::bytes(text)?;
    let pages = bytes / PAGE_BYTES as u64;
    if !bytes.is_multiple_of(PAGE_BYTES as u64) || !(1..=HALF_PAGES_MAX as u64).contains(&pages) {
        return Err(format!(
            "an I/O is a multiple of {PAGE_BYTES} bytes from 4k to {}m",
            (HALF_PAGES_MAX * PAGE_BYTES) >> 20
        ));
    }
    Ok(bytes as usize)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;
    use clap::error::ErrorKind;

    #[test]
    fn the_declaration_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn near_misses_are_noticed() {
        let set = [
            "GLOCKWORK_QUOTAS",
            "GLOCKWORK_LOCK",
            "GLOCKWORK_FENCED",
            "GLOCKWORK_FENCE",
        ]
        .map(String::from);
        assert_eq!(
            misspelt_variables(&set),
            [("GLOCKWORK_QUOTAS", "GLOCKWORK_QUOTA".into())]
        );
        assert!(endpoint("node1").is_err() && endpoint("a:1,b:1").is_err());
    }

    #[test]
    fn what_is_missing_or_unknown_is_a_usage_error() {
        for (line, kind) in [
            (&["fs-node", "mkfs"][..], ErrorKind::MissingRequiredArgument),
            (&["fs-node", "run"], ErrorKind::MissingRequiredArgument),
            (&["fs-node", "demo", "--colour"], ErrorKind::UnknownArgument),
            (&["fs-node", "explode"], ErrorKind::InvalidSubcommand),
            (
                &["fs-node", "run", "--volume", "v", "--listen", "x"],
                ErrorKind::ValueValidation,
            ),
        ] {
            assert_eq!(
                Cli::try_parse_from(line).unwrap_err().kind(),
                kind,
                "{line:?}"
            );
        }
    }
}
