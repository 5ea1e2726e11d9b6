//! Declares the command line of `fs-node` for clap: its commands, flags and help texts, and parsers for flag values.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};
use dlm_admin::internal::help::Group;
use dlm_admin::internal::whole::{milliseconds, seconds};
use dlm_locks::Servers;
use fs_node::node::Sharing;
use fs_node::{Policy, QuotaMode};
use glockwork_manual::{CompletionsArguments, ManualArguments};
use glockwork_volume::inspect::Inspect;
use glockwork_volume::internal::mebibytes;
use glockwork_volume::mkfs::Uuid;
use glockwork_volume::mkfs::{Mkfs, Size};
use glockwork_volume::quotacheck::Quotacheck;
use glockwork_volume::replay::Replay;

use super::examples;
use crate::laboratory::bench::BenchArgs;
use crate::laboratory::link_delay::LinkDelay;
use crate::laboratory::nodes::RuleArgs;
use crate::laboratory::workload::layout::{
    FILES_MAX, IO_PAGES_MAX, NODES_MAX, PAGE_BYTES, TASKS_MAX,
};
use dlm_locks::internal::HoldRule;

pub(crate) const GROUPS: [Group; 3] = [
    (
        "Everyday commands",
        &["add", "remove", "mount", "umount", "mkfs"],
    ),
    (
        "Maintenance commands",
        &[
            "requests",
            "grow",
            "add-journals",
            "freeze",
            "thaw",
            "reservations",
            "inspect",
            "replay",
            "quotacheck",
            "vouch",
        ],
    ),
    (
        "Direct I/O commands",
        &["demo", "exec", "run", "workload", "bench"],
    ),
];

/// Share a gfs2 volume between machines, and try the policies for direct I/O on mapped files.
#[derive(Debug, Parser)]
#[command(name = "fs-node", version = glockwork_manual::VERSION, after_long_help = examples::NODE)]
pub(crate) struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a cluster on this machine to show a direct I/O deadlock and the policies that avoid it
    #[command(after_long_help = examples::DEMO)]
    Demo(Box<DemoArgs>),
    /// Run your own program as a node, so that its direct I/O follows a policy
    #[command(after_long_help = examples::EXEC)]
    Exec(Box<ExecArgs>),
    /// Measure a node's overhead, using a temporary lock server, volume and nodes
    #[command(after_long_help = crate::laboratory::bench::HELP)]
    Bench(BenchArgs),
    #[command(after_long_help = examples::MKFS)]
    Mkfs(Box<Offline<Mkfs>>),
    #[command(after_long_help = examples::INSPECT)]
    Inspect(Offline<Inspect>),
    #[command(after_long_help = examples::REPLAY)]
    Replay(Offline<Replay>),
    #[command(after_long_help = examples::QUOTACHECK)]
    Quotacheck(Offline<Quotacheck>),
    /// Show or change how a SCSI or NVMe disk fences a volume's dead nodes, with persistent reservations
    #[command(after_long_help = examples::RESERVATIONS)]
    Reservations(Offline<ReservationsArgs>),
    /// Extend a volume over the rest of its device, while it is mounted or not
    #[command(after_long_help = examples::GROW)]
    Grow(GrowArgs),
    /// Add journals, so that more nodes can mount a volume; it may be mounted meanwhile
    #[command(after_long_help = examples::ADD_JOURNALS)]
    AddJournals(AddJournalsArgs),
    /// Mount a shared volume now and at every boot, with the best fence that its disk has
    #[command(after_long_help = examples::ADD)]
    Add(AddArgs),
    /// Undo fs-node add on this host, unless a program uses the volume. Its files stay
    #[command(after_long_help = "Example:\n  fs-node remove /srv/data")]
    Remove(RemoveArgs),
    /// Mount a volume as a cluster node, on one machine alone, or to rescue its files
    #[command(after_long_help = examples::MOUNT)]
    Mount(Box<MountArgs>),
    /// Unmount a volume, and wait until its daemon has written everything and closed its journal
    #[command(after_long_help = examples::UMOUNT)]
    Umount(UmountArgs),
    /// List a mount's unanswered requests and what each waits for, even if the mount hangs
    #[command(after_long_help = examples::REQUESTS)]
    Requests(RequestsArgs),
    /// Stop all nodes' writes to a volume and make its journals clean, so that its device can be copied
    #[command(after_long_help = examples::FREEZE)]
    Freeze(Box<FreezeArgs>),
    /// End a freeze; fails unless the volume has been frozen all the time
    #[command(after_long_help = examples::THAW)]
    Thaw(Box<FrozenArgs>),
    /// Tell the servers that this machine's former sessions have ended and need no fence. A unit runs this at boot
    #[command(after_long_help = examples::VOUCH)]
    Vouch(VouchArgs),
    /// Run a cluster node that shares a volume with other nodes and accepts commands over gRPC
    #[command(after_long_help = examples::RUN)]
    Run(Box<RunArgs>),
    /// Run a workload on the cluster's nodes in parallel; the same as dlm workload
    #[cfg(feature = "laboratory")]
    #[command(after_long_help = examples::WORKLOAD)]
    #[command(mut_subcommand("report", |report| report.after_long_help(examples::REPORT)))]
    Workload(Box<LoadArgs>),
    /// Print the completion script for a shell
    #[command(after_long_help = "Example:\n  source <(fs-node completions bash)")]
    Completions(CompletionsArguments),
    /// Print a manual page in roff format
    #[command(after_long_help = "Example:\n  fs-node manual mount | man -l -")]
    Manual(ManualArguments),
    /// The lock server that the demo starts
    #[command(hide = true)]
    LockServer(LockServerArgs),
    /// The process that a mount starts to clean up after it
    #[command(hide = true)]
    Sentinel,
    /// What glockwork-mount@INSTANCE runs to find its volume. Without an instance, it records the mounted volumes
    #[command(hide = true)]
    PrepareMount { instance: Option<String> },
    /// What the resource agent runs to learn about a mount
    #[command(hide = true)]
    AskMount {
        question: super::host::questions::Question,
        directory: PathBuf,
    },
}

fn seconds_or_forever(text: &str) -> Result<u32, &'static str> {
    match text {
        // That is 136 years.
        "forever" => Ok(u32::MAX),
        _ => seconds(0..=u32::MAX)(text)
            .map_err(|_| "give whole seconds, written like 10, 10s or 2m, or forever"),
    }
}

// A command for an unmounted volume. A doc comment would replace the command's own help.
#[derive(Debug, Args)]
pub(crate) struct Offline<T: Args> {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    #[command(flatten, next_help_heading = None::<&str>)]
    pub(crate) command: T,
}

/// Flags that name the lock servers which know whether a volume is mounted on another machine.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Check for mounts on other machines")]
pub(crate) struct ClusterArgs {
    /// Ask these lock servers, separated by commas [default: 127.0.0.1:7170, if a journal names a node]
    #[arg(
        long,
        alias = "endpoint",
        env = "GLOCKWORK_ENDPOINTS",
        value_name = "HOST:PORT,..."
    )]
    pub(crate) endpoints: Option<Servers>,
    /// Look for the volume's nodes in this lockspace [default: the filesystem's name]
    #[arg(long, env = "GLOCKWORK_LOCKSPACE")]
    pub(crate) lockspace: Option<String>,
    /// Go on even if the lock servers list nodes of the volume, or cannot say. Use this for a copy of a mounted volume,
    /// or if you know that all its nodes are down. A heartbeat on the volume, or a hung node, still stops the command
    #[arg(long)]
    pub(crate) no_cluster_check: bool,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
}

// Flags of `reservations`. A doc comment would replace the command's own help.
#[derive(Debug, Args)]
pub(crate) struct ReservationsArgs {
    /// Whole disk or multipath map with a volume, which must be unmounted for a change
    #[arg(value_name = "DEVICE")]
    pub(crate) volume: PathBuf,
    /// Make all nodes use reservations. Until the next mount only this machine may write, as fsck.gfs2 needs
    #[arg(long, group = "change")]
    pub(crate) on: bool,
    /// Stop using reservations, and remove all keys
    #[arg(long, group = "change")]
    pub(crate) off: bool,
    /// Remove all keys, also those of other programs, but keep the setting. Until the next mount every machine may
    /// write, even one that was fenced
    #[arg(long, group = "change")]
    pub(crate) clear: bool,
}

/// Flags of `grow`.
#[derive(Debug, Args)]
pub(crate) struct GrowArgs {
    /// Grow to this size, such as 20g [default: the device's size]
    #[arg(long, value_parser = volume_bytes)]
    pub(crate) size: Option<u64>,
    #[command(flatten)]
    pub(crate) volume: GrowthArgs,
}

/// Flags of `add-journals`.
#[derive(Debug, Args)]
pub(crate) struct AddJournalsArgs {
    /// Add this many journals
    #[arg(short, long, default_value_t = 1, value_name = "N", value_parser = count::<1, 1023>)]
    pub(crate) journals: usize,
    /// Size of each new journal in MiB [default: that of an existing one]
    #[arg(short = 'J', long, value_name = "MIB", value_parser = journal_mebibytes)]
    pub(crate) journal_size: Option<u32>,
    #[command(flatten)]
    pub(crate) volume: GrowthArgs,
}

/// Flags that `grow` and `add-journals` share.
#[derive(Debug, Args)]
pub(crate) struct GrowthArgs {
    /// A mount point of the volume, or its image or block device
    pub(crate) path: PathBuf,
    /// For an unmounted volume: the quota mode of its nodes, because the command finishes the work of crashed ones
    #[arg(long, env = "GLOCKWORK_QUOTA", value_name = "MODE", default_value_t = QuotaMode::Off)]
    pub(crate) quota: QuotaMode,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// Flags of `demo`.
#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    /// Run the stress test on this many nodes, each in its own process
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = count::<2, NODES_MAX>)]
    pub(crate) nodes: usize,
    /// Duration of each part and of each policy's stress test, in seconds [default: 3 and 1]
    #[arg(long, value_name = "S", value_parser = seconds(1..=86_400_u64))]
    pub(crate) seconds: Option<u64>,
    /// Run these policies: block, nofault, try-cycle, ordered [default: all]
    #[arg(long, value_name = "POLICY", value_delimiter = ',')]
    pub(crate) policy: Vec<Policy>,
    /// Seed of all random choices
    #[arg(long, default_value_t = 1)]
    pub(crate) seed: u64,
    /// Files in the stress test [default: twice the nodes, at least 6]
    #[arg(long, value_name = "N", value_parser = count::<2, FILES_MAX>)]
    pub(crate) files: Option<usize>,
    /// Bytes in one I/O of the stress test: whole pages, such as 32k
    #[arg(long, default_value = "32k", value_name = "BYTES", value_parser = io_bytes)]
    pub(crate) io_size: usize,
    /// Tasks on each node in the stress test
    #[arg(long, default_value_t = 2, value_name = "N", value_parser = count::<1, TASKS_MAX>)]
    pub(crate) tasks: usize,
    /// Use the unmounted gfs2 volume in this file or block device; it needs a journal for each node. The workload
    /// creates its own files and touches no others [default: a file in a temporary directory]
    #[arg(long, value_name = "PATH")]
    pub(crate) volume: Option<PathBuf>,
    /// Write the deadlock's lock graph to this file, and the timeline of one I/O to glockwork-story.svg beside it
    #[arg(long, default_value = crate::laboratory::demo::SVG_DEFAULT, value_name = "FILE")]
    pub(crate) svg: PathBuf,
    /// Print one JSON document instead of the table
    #[arg(long)]
    pub(crate) json: bool,
    /// Use a fixed minimum hold time for glocks [default: adaptive, starting at 2 ms]
    #[arg(long, value_name = "MS", value_parser = milliseconds(0..=10_000))]
    pub(crate) hold_ms: Option<u64>,
    /// Use this hold rule for the whole demo: turns for Glockwork's time slices, or gfs2 to behave like the kernel
    /// [default: gfs2 in the first four parts, then turns]
    #[arg(long, env = "GLOCKWORK_HOLD_RULE", value_name = "RULE")]
    pub(crate) hold_rule: Option<HoldRule>,
    /// Delay each message between a node and the lock server by this many milliseconds in each direction, in the
    /// whole demo [default: 5, but none in the first part and in the stress test]
    #[arg(long = "delay-ms", value_name = "MS")]
    pub(crate) delay: Option<LinkDelay>,
    /// Also print wide tables with all counters
    #[arg(long)]
    pub(crate) counters: bool,
    /// Lose dirty pages at each demotion, to see the checks fail
    #[arg(long, hide = true, conflicts_with = "volume")]
    pub(crate) skip_write_backs: bool,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// Flags of `exec`.
#[derive(Debug, Args)]
pub(crate) struct ExecArgs {
    /// File or block device that all nodes share
    pub(crate) volume: PathBuf,
    /// The program and its arguments
    #[arg(last = true, required = true)]
    pub(crate) command: Vec<OsString>,
    /// Use this direct I/O policy: block, nofault, try-cycle, ordered
    #[arg(long, default_value_t = Policy::Ordered)]
    pub(crate) policy: Policy,
    /// Paths under this directory go to the volume. It must not exist
    #[arg(long, value_name = "DIR", default_value = "/glockwork")]
    pub(crate) directory: PathBuf,
    /// Use this node name in the cluster and for its fence command [default: HOST:PID]
    #[arg(long, env = "GLOCKWORK_NODE_NAME")]
    pub(crate) name: Option<String>,
    /// Connect to these lock servers, separated by commas; the others are discovered
    #[arg(long, env = "GLOCKWORK_ENDPOINTS", default_value = dlm_locks::DEFAULT_ENDPOINT, value_name = "HOST:PORT,...")]
    pub(crate) endpoints: Servers,
    /// Use this lockspace for the volume [default: the filesystem's name in the superblock]
    #[arg(long, env = "GLOCKWORK_LOCKSPACE")]
    pub(crate) lockspace: Option<String>,
    /// Join a volume whose other nodes have --fenced
    #[arg(long, env = "GLOCKWORK_FENCED")]
    pub(crate) fenced: bool,
    /// Set the quota mode, as on the volume's other nodes: off, account, on
    #[arg(long, env = "GLOCKWORK_QUOTA", value_name = "MODE", default_value_t = QuotaMode::Off)]
    pub(crate) quota: QuotaMode,
    /// Use a fixed minimum hold time for glocks [default: adaptive, starting at 2 ms]
    #[arg(long, value_name = "MS", value_parser = milliseconds(0..=10_000))]
    pub(crate) hold_ms: Option<u64>,
    #[command(flatten)]
    pub(crate) rule: RuleArgs,
    /// Hold the program's first use of the volume until this process gets SIGCONT
    #[arg(long, hide = true)]
    pub(crate) await_start: bool,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
}

/// Flags of `run`.
#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// File or block device that all nodes share
    #[arg(long, env = "GLOCKWORK_VOLUME", value_name = "PATH")]
    pub(crate) volume: PathBuf,
    /// Use this node name, which must be unique among the running nodes
    #[arg(long, env = "GLOCKWORK_NODE_NAME", default_value = "node")]
    pub(crate) name: String,
    /// Connect to these lock servers, separated by commas; the others are discovered
    #[arg(long, alias = "endpoint", env = "GLOCKWORK_ENDPOINTS", default_value = dlm_locks::DEFAULT_ENDPOINT, value_name = "HOST:PORT,...")]
    pub(crate) endpoints: Servers,
    /// Also mount the volume on this directory, for as long as the node runs
    #[arg(long, env = "GLOCKWORK_MOUNT", value_name = "DIR")]
    pub(crate) mount: Option<PathBuf>,
    /// Use this direct I/O policy: block, nofault, try-cycle, ordered
    #[arg(long, default_value_t = Policy::Ordered)]
    pub(crate) policy: Policy,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    pub(crate) rule: RuleArgs,
    /// Read the demo's commands from standard input
    #[arg(long, hide = true)]
    pub(crate) orders: bool,
}

/// Flags of `mount`.
#[derive(Debug, Args)]
#[command(args_override_self = true)]
pub(crate) struct MountArgs {
    /// File or block device with a gfs2 volume
    pub(crate) volume: PathBuf,
    /// Mount point
    #[arg(value_name = "DIR")]
    pub(crate) directory: PathBuf,
    /// Use no lock server, like gfs2's lock_nolock. If another machine also mounts the volume, the two mounts destroy
    /// it
    #[arg(long, conflicts_with = "read_only")]
    pub(crate) alone: bool,
    /// Rescue files: use no lock server, write nothing, and replay dirty journals in memory. For a read-only cluster
    /// node, use -o ro instead
    #[arg(long)]
    pub(crate) read_only: bool,
    /// Refuse a volume that has another UUID, also when the mount joins again
    #[arg(long)]
    pub(crate) uuid: Option<Uuid>,
    /// Keep to the cluster's record of the volume, with the claim of fs-node add --replace or 0
    #[arg(long, hide = true, value_name = "CLAIM")]
    pub(crate) recorded: Option<u64>,
    /// Apply -o to the existing mount on DIR. Only ro, sync, nosuid, nodev and noexec change
    #[arg(long)]
    pub(crate) remount: bool,
    /// Stay in the foreground until the volume is unmounted, and log to standard error instead of syslog
    #[arg(long)]
    pub(crate) foreground: bool,
    /// Allow access by all users, as root's mounts always do; needs user_allow_other in /etc/fuse.conf
    #[arg(long)]
    pub(crate) allow_other: bool,
    /// Disable the kernel's name cache. Path lookups are slower, but never wait for a name that another node has
    /// changed to run out
    #[arg(long)]
    pub(crate) no_name_cache: bool,
    /// Have the kernel evict unused files if it caches more than this many. Each takes about 2 KiB of memory. Needs
    /// Linux 6.18 [default: 131072, or fewer with under 2 GiB of memory]
    #[arg(long, value_name = "N", value_parser = count::<1, 100_000_000>)]
    pub(crate) inodes_max: Option<usize>,
    /// For disk images and databases: run O_DIRECT I/O at any queue depth, on all nodes at once, without caching. In
    /// return, such a read fails with EINVAL if its buffer may be a mapped file that another node uses; AIO and
    /// io_uring reads of a file that is open for writing see another node's growth only after fstat or a lock; and
    /// modification times can be a second too old
    #[arg(long)]
    pub(crate) async_direct_io: bool,
    /// Set mount options as in /etc/fstab, separated by commas. Every long flag also works as an option, such as
    /// quota=on
    #[arg(short = 'o', value_name = "OPTIONS", value_delimiter = ',')]
    pub(crate) switches: Vec<Switch>,
    /// Keep trying for this many seconds, or "forever", if no lock server answers, no journal is free, or an earlier
    /// mount of this name awaits its fence
    #[arg(long, value_name = "S", default_value_t = 0, value_parser = seconds_or_forever)]
    pub(crate) wait: u32,
    /// If the lock servers are away for longer than the lease, let programs wait for this many seconds, or "forever".
    /// Then the mount fails, and they get EIO
    #[arg(long, value_name = "S", default_value = "forever", value_parser = seconds_or_forever)]
    pub(crate) pause_max: u32,
    /// Ask for a lease of this many seconds instead of the servers' shorter default. The node then outlasts a longer
    /// outage of its own, and the others wait longer if it dies
    #[arg(long, value_name = "S", value_parser = seconds(1..=u32::MAX), conflicts_with_all = ["alone", "read_only"])]
    pub(crate) lease: Option<u32>,
    /// If the cluster declares the node dead, join again. If it has lost changes, a new mount replaces this one, and
    /// programs see a crash. A program that locks by creating a file may not notice that it has lost that lock
    #[arg(long, conflicts_with_all = ["alone", "read_only"])]
    pub(crate) rejoin: bool,
    /// With --alone or --read-only: go on even if the lock servers list nodes of the volume, or cannot say
    #[arg(long)]
    pub(crate) no_cluster_check: bool,
    /// Use this node name in the cluster and for its fence command [default: HOST:PID]
    #[arg(long, env = "GLOCKWORK_NODE_NAME")]
    pub(crate) name: Option<String>,
    /// Connect to these lock servers, separated by commas [default: 127.0.0.1:7170]
    #[arg(
        long,
        alias = "endpoint",
        env = "GLOCKWORK_ENDPOINTS",
        value_name = "HOST:PORT,..."
    )]
    pub(crate) endpoints: Option<Servers>,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    /// Stands for `lockproto=lock_dlm`, which is the default, so that a line that also says `alone` is refused
    #[arg(long = "in-cluster", hide = true, conflicts_with = "alone")]
    _in_cluster: bool,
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

/// Flags of `add`.
#[derive(Debug, Args)]
pub(crate) struct AddArgs {
    /// The disk that all hosts share
    #[arg(value_name = "DEVICE")]
    pub(crate) volume: PathBuf,
    /// Mount point, which is made if it is missing
    #[arg(value_name = "DIR")]
    pub(crate) directory: PathBuf,
    /// Make the volume, unless the disk has one. Other data is never overwritten
    #[arg(long)]
    pub(crate) create: bool,
    /// Make this disk the directory's on all hosts, although it is an old copy or has another volume. What only the
    /// former disk has is then no longer served
    #[arg(long)]
    pub(crate) replace: bool,
    /// With --create: make journals for this many hosts; fs-node add-journals makes more
    #[arg(short, long, default_value_t = 5, value_name = "N", requires = "create", value_parser = count::<1, 1023>)]
    pub(crate) journals: usize,
    /// What to do without reservations or a fence command [default: what the volume's other hosts do]
    #[arg(long, ignore_case = true)]
    pub(crate) fence: Option<FenceChoice>,
    /// Add mount options as in /etc/fstab, separated by commas. Those of an earlier run stay
    #[arg(short = 'o', value_name = "OPTIONS")]
    pub(crate) options: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum FenceChoice {
    /// A dead host's files wait until it has rebooted, or until you run dlm fence confirm
    Manual,
    /// They wait only for its lease. A host that was paused, or a delayed write, can corrupt the volume
    Lease,
}

/// Flags of `remove`.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct RemoveArgs {
    /// Mount point
    #[arg(value_name = "DIR")]
    pub(crate) directory: Option<PathBuf>,
    /// Remove all volumes of fs-node add
    #[arg(long)]
    all: bool,
}

/// Flags of `vouch`.
#[derive(Debug, Args)]
pub(crate) struct VouchArgs {
    /// Keep trying for this many seconds, or "forever", if a session's cluster has no leader
    #[arg(long, value_name = "S", default_value_t = 0, value_parser = seconds_or_forever)]
    pub(crate) wait: u32,
}

/// Flags of `umount`.
#[derive(Debug, Args)]
pub(crate) struct RequestsArgs {
    /// Mount point, or a path beneath it
    #[arg(value_name = "DIR")]
    pub(crate) directory: PathBuf,
    /// Print each request as it is answered instead, with its result and duration
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Print JSON; with --follow, one line for each request
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Debug, Args)]
pub(crate) struct UmountArgs {
    /// Mount point
    #[arg(value_name = "DIR")]
    pub(crate) directory: PathBuf,
    /// Detach the mount even if it is busy, and do not wait. The daemon exits when the last file is closed
    #[arg(short, long)]
    pub(crate) lazy: bool,
    /// Abort all requests first; use this if the daemon hangs. Requires root. Changes to mapped files may be lost
    #[arg(short, long)]
    pub(crate) force: bool,
    /// Succeed if the mount is gone, however its daemon ended, as callers of umount(8) expect
    #[arg(long, hide = true)]
    pub(crate) lenient: bool,
    #[command(flatten)]
    _ignored: IgnoredArgs,
}

/// Flags of `freeze`.
#[derive(Debug, Args)]
pub(crate) struct FreezeArgs {
    /// Thaw after this many seconds at the latest, including the time that the nodes take to freeze
    #[arg(long, value_name = "S", default_value_t = 60, value_parser = seconds(1..=86_400_u32))]
    pub(crate) timeout: u32,
    #[command(flatten)]
    pub(crate) frozen: FrozenArgs,
    /// Run this while the volume is frozen, and thaw when it ends [default: return, and stay frozen]
    #[arg(last = true)]
    pub(crate) command: Vec<OsString>,
}

/// Flags that `freeze` and `thaw` share.
#[derive(Debug, Args)]
pub(crate) struct FrozenArgs {
    /// File or block device with a gfs2 volume
    pub(crate) volume: PathBuf,
    /// Connect to these lock servers, separated by commas; the others are discovered
    #[arg(long, env = "GLOCKWORK_ENDPOINTS", default_value = dlm_locks::DEFAULT_ENDPOINT, value_name = "HOST:PORT,...")]
    pub(crate) endpoints: Servers,
    /// Look for the volume's nodes in this lockspace [default: the filesystem's name]
    #[arg(long, env = "GLOCKWORK_LOCKSPACE")]
    pub(crate) lockspace: Option<String>,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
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
    /// Accept gRPC commands on this address; port 0 picks a free port
    #[arg(
        long,
        env = "GLOCKWORK_NODE_LISTEN",
        default_value = "127.0.0.1:0",
        value_name = "ADDRESS",
        value_parser = glockwork_net::address::parse
    )]
    pub(crate) listen: SocketAddr,
    /// Advertise this address for the node instead of the --listen address; port 0 means the port that it listens on
    #[arg(long, env = "GLOCKWORK_NODE_ADVERTISE", value_name = "HOST:PORT", value_parser = endpoint)]
    pub(crate) advertise: Option<String>,
    /// Serve metrics and /health over plain HTTP on this address
    #[arg(long, env = "GLOCKWORK_NODE_HTTP_LISTEN", value_name = "ADDRESS", value_parser = glockwork_net::address::parse)]
    pub(crate) http_listen: Option<SocketAddr>,
    /// Accept commands in plain text on an address other than loopback
    #[arg(long, env = "GLOCKWORK_INSECURE")]
    pub(crate) insecure: bool,
    /// Allow injecting storage faults, for tests and scenarios
    #[arg(long, env = "GLOCKWORK_ALLOW_FAULTS")]
    pub(crate) allow_faults: bool,
    /// TLS for connections to the lock servers and for commands to this node.
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    /// Use this lockspace for the volume [default: the filesystem's name in the superblock]
    #[arg(long, env = "GLOCKWORK_LOCKSPACE")]
    pub(crate) lockspace: Option<String>,
    /// Release a dead node's locks only after the cluster's fence command succeeds or an operator confirms that the
    /// node has stopped. A lease cannot stop a write that the storage has already received
    #[arg(long, env = "GLOCKWORK_FENCED")]
    pub(crate) fenced: bool,
    /// Set the mode of user and group quotas: off, account (count blocks), on (also enforce limits)
    #[arg(long, env = "GLOCKWORK_QUOTA", value_name = "MODE", default_value_t = QuotaMode::Off)]
    pub(crate) quota: QuotaMode,
    /// Use a fixed minimum hold time for glocks [default: adaptive, starting at 2 ms; 10 ms for the pages of a mount,
    /// and for a directory that it keeps changing]
    #[arg(long, value_name = "MS", value_parser = milliseconds(0..=10_000))]
    pub(crate) hold_ms: Option<u64>,
    /// Export spans to this OTLP/gRPC collector, such as http://127.0.0.1:4317. A trace covers a page fault and its
    /// glock, and also the grant if the lock server exports spans too
    #[arg(long, env = "GLOCKWORK_OTLP_ENDPOINT", value_name = "URL")]
    pub(crate) otlp_endpoint: Option<String>,
}

/// Flags of `workload`.
#[cfg(feature = "laboratory")]
#[derive(Debug, Args)]
pub(crate) struct LoadArgs {
    /// Connect to these lock servers, separated by commas; the others are discovered
    #[arg(long, env = "GLOCKWORK_ENDPOINTS", default_value = dlm_locks::DEFAULT_ENDPOINT, value_name = "HOST:PORT,...")]
    pub(crate) endpoints: Servers,
    /// TLS for connections to the lock servers and the nodes.
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    /// The workload.
    #[command(flatten)]
    pub(crate) load: glockwork_workload::WorkloadArguments,
}

/// TLS flags that several commands share.
#[derive(Clone, Debug, Args)]
pub(crate) struct TlsArgs {
    /// Use TLS with the lock servers and for commands to nodes, and trust certificates from this CA (PEM)
    #[arg(long, value_name = "FILE", env = "GLOCKWORK_TLS_CA")]
    pub(crate) tls_ca: Option<PathBuf>,
    /// Present this certificate (PEM); requires --tls-ca and --tls-key
    #[arg(long, value_name = "FILE", env = "GLOCKWORK_TLS_CERT", requires_all = ["tls_ca", "tls_key"])]
    pub(crate) tls_cert: Option<PathBuf>,
    /// Use this private key for --tls-cert (PEM)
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
    /// Allow injected network faults, such as a link delay
    #[arg(long)]
    pub(crate) allow_faults: bool,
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
        // Each start does this for the whole environment, and the lengths rule most pairs out.
        let is_near = |known: &&&str| {
            name.len().abs_diff(known.len()) <= 1
                && strsim::osa_distance(&name.to_uppercase(), known) <= 1
        };
        let meant = (*known.iter().find(is_near)?).to_owned();
        (!set.contains(&meant)).then_some((name, meant))
    });
    pairs.collect()
}

/// Parses a number from `MIN` to `MAX`.
fn count<const MIN: usize, const MAX: usize>(text: &str) -> Result<usize, String> {
    match text.parse() {
        Ok(number) if (MIN..=MAX).contains(&number) => Ok(number),
        _ => Err(format!("give a number in {MIN}..={MAX}")),
    }
}

/// Parses a volume's size. It needs a unit, because a bare number could mean blocks or bytes.
fn volume_bytes(text: &str) -> Result<u64, &'static str> {
    match text.parse() {
        Ok(Size::Bytes(bytes)) => Ok(bytes),
        _ => Err("give a whole number with k, m, g or t, such as 20g"),
    }
}

fn journal_mebibytes(text: &str) -> Result<u32, &'static str> {
    let size = Some(mebibytes(text)?).filter(|size| (8..=1024).contains(size));
    size.ok_or("give 8m to 1g")
}

/// Parses the size of an I/O: whole pages, 4 KiB to 4 MiB.
fn io_bytes(text: &str) -> Result<usize, String> {
    let bytes = glockwork_net::size::bytes(text)?;
    let pages = bytes / PAGE_BYTES as u64;
    if !bytes.is_multiple_of(PAGE_BYTES as u64) || !(1..=IO_PAGES_MAX as u64).contains(&pages) {
        return Err(format!(
            "give a multiple of {PAGE_BYTES} bytes from 4k to {}m",
            (IO_PAGES_MAX * PAGE_BYTES) >> 20
        ));
    }
    Ok(bytes as usize)
}

#[cfg(test)]
mod tests;
