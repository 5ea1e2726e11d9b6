//! Declares the command line of `fs-node` for clap: its commands, flags and help texts.

mod fence;
mod values;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};
use dlm_admin::internal::help::Group;
use dlm_locks::Servers;
use fs_node::node::Sharing;
use fs_node::{Policy, QuotaMode};
use fs_node_laboratory::nodes::RuleArgs;
use fs_node_laboratory::{bench, demo};
use glockwork_common::whole::{milliseconds, seconds};
use glockwork_manual::{CompletionsArguments, ManualArguments};
use glockwork_volume::inspect::Inspect;
use glockwork_volume::mkfs::{Mkfs, Uuid};
use glockwork_volume::quotacheck::Quotacheck;
use glockwork_volume::replay::Replay;

pub(crate) use self::fence::FenceChoice;
use self::fence::{FAILURES, FenceArgs};
use self::values::{count, endpoint, journal_mebibytes, seconds_or_forever, volume_bytes};
use super::examples;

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
    ("Direct I/O commands", &["demo", "exec", "run", "bench"]),
];

// The headings of the options in `--help`. They appear in the order of their first use. Prefer `help_heading` on each
// option, because `next_help_heading` also applies to all later fields, even those outside a flattened struct.
const CLUSTER: &str = "Cluster";
const NO_CLUSTER: &str = "Mounting without a cluster";
const PERFORMANCE: &str = "Performance";
const COMMANDS: &str = "Node commands";
const TLS: &str = "TLS";
const MONITORING: &str = "Monitoring and testing";

/// Share a gfs2 volume between hosts, and compare locking policies for direct I/O.
#[derive(Debug, Parser)]
#[command(name = "fs-node", version = glockwork_manual::VERSION, after_long_help = examples::NODE)]
pub(crate) struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Demonstrate a direct I/O deadlock, and the policies that avoid it, on a local cluster
    #[command(after_long_help = examples::DEMO)]
    Demo(Box<DemoArgs>),
    /// Run your own program as a node, to test its direct I/O under a locking policy
    #[command(after_long_help = examples::EXEC)]
    Exec(Box<ExecArgs>),
    /// Measure a node's overhead, using a temporary lock server, volume and nodes
    #[command(after_long_help = bench::HELP)]
    Bench(bench::BenchArgs),
    #[command(after_long_help = examples::MKFS)]
    Mkfs(Box<Offline<Mkfs>>),
    #[command(after_long_help = examples::INSPECT)]
    Inspect(Offline<Inspect>),
    #[command(after_long_help = examples::REPLAY)]
    Replay(Offline<Replay>),
    #[command(after_long_help = examples::QUOTACHECK)]
    Quotacheck(Offline<Quotacheck>),
    /// Show or change a volume's use of SCSI or NVMe persistent reservations for fencing
    #[command(after_long_help = examples::RESERVATIONS)]
    Reservations(Offline<ReservationsArgs>),
    /// Grow a mounted or unmounted volume to fill its device
    #[command(after_long_help = examples::GROW)]
    Grow(GrowArgs),
    /// Add journals to a mounted or unmounted volume, so that more nodes can mount it
    #[command(after_long_help = examples::ADD_JOURNALS)]
    AddJournals(AddJournalsArgs),
    /// Mount a shared volume now and at every boot, with the best available fencing method
    #[command(after_long_help = examples::ADD)]
    Add(AddArgs),
    /// Undo fs-node add on this host, unless the volume is busy. The volume's files are kept
    #[command(after_long_help = "Example:\n  fs-node remove /srv/data")]
    Remove(RemoveArgs),
    /// Mount a volume as a cluster node, on a single host, or read-only to rescue its files
    #[command(after_long_help = examples::MOUNT)]
    Mount(Box<MountArgs>),
    /// Unmount a volume, and wait until its daemon has flushed all changes and closed its journal
    #[command(after_long_help = examples::UMOUNT)]
    Umount(UmountArgs),
    /// List a mount's pending requests and what they are waiting for, even if the mount hangs
    #[command(after_long_help = examples::REQUESTS)]
    Requests(RequestsArgs),
    /// Stop all nodes' writes to a volume and make its journals clean, so that its device can be copied
    #[command(after_long_help = examples::FREEZE)]
    Freeze(Box<FreezeArgs>),
    /// Resume writes to a frozen volume; fails if the freeze ended early
    #[command(after_long_help = examples::THAW)]
    Thaw(Box<FrozenArgs>),
    /// Attest that this host's former sessions have stopped writing, so that they need no fence
    #[command(after_long_help = examples::VOUCH)]
    Vouch(VouchArgs),
    /// Run a node that shares a volume with other nodes and accepts node commands over gRPC
    #[command(after_long_help = examples::RUN)]
    Run(Box<RunArgs>),
    /// Print the completion script for a shell
    #[command(after_long_help = "Example:\n  source <(fs-node completions bash)")]
    Completions(CompletionsArguments),
    /// Print a manual page in roff format
    #[command(after_long_help = "Example:\n  fs-node manual mount | man -l -")]
    Manual(ManualArguments),
    #[command(flatten)]
    Child(demo::Child),
    /// Clean up a mount after its daemon has died. Each mount starts this process
    #[command(hide = true)]
    Sentinel,
    /// Make `sync` wait for a mount. Each mount starts this process
    #[command(hide = true)]
    SyncProcess,
    /// Find the volume for glockwork-mount@INSTANCE. Without an instance, record the mounted volumes
    #[command(hide = true)]
    PrepareMount { instance: Option<String> },
    /// Query a mount on behalf of the Pacemaker resource agent
    #[command(hide = true)]
    AskMount {
        question: super::host::questions::Question,
        directory: PathBuf,
    },
}

// A command for an unmounted volume. A doc comment would replace the command's own help.
#[derive(Debug, Args)]
pub(crate) struct Offline<T: Args> {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    #[command(flatten, next_help_heading = None::<&str>)]
    pub(crate) command: T,
}

/// Flags that name the lock servers which know whether a volume is mounted on another host.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Check for mounts on other hosts")]
pub(crate) struct ClusterArgs {
    /// Ask these lock servers, separated by commas [default: 127.0.0.1:7170, if a journal shows that a node has the
    /// volume mounted]
    #[arg(long, env = "GLOCKWORK_ENDPOINTS", value_name = "HOST:PORT,...")]
    pub(crate) endpoints: Option<Servers>,
    /// Look for the volume's nodes in this lockspace [default: the filesystem's name]
    #[arg(long, env = "GLOCKWORK_LOCKSPACE")]
    pub(crate) lockspace: Option<String>,
    /// Continue even if the lock servers report that nodes use the volume, or cannot be queried. Use this for a copy of
    /// a mounted volume, or if you know that all the volume's nodes are down. The command still fails if it detects
    /// disk heartbeats or a hung node
    #[arg(long)]
    pub(crate) no_cluster_check: bool,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
}

// Flags of `reservations`. A doc comment would replace the command's own help.
#[derive(Debug, Args)]
pub(crate) struct ReservationsArgs {
    /// Whole disk or multipath device that contains the volume. To make a change, unmount the volume first
    #[arg(value_name = "DEVICE")]
    pub(crate) volume: PathBuf,
    /// Make all nodes use reservations. Until the next mount, only this host can write to the disk, so you can run
    /// fsck.gfs2 here
    #[arg(long, group = "change")]
    pub(crate) on: bool,
    /// Stop using reservations, and remove all keys
    #[arg(long, group = "change")]
    pub(crate) off: bool,
    /// Remove all keys, including other programs' keys, but leave reservations enabled. Until the next mount, every
    /// host can write to the disk, even a host that was fenced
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
    /// Size of each new journal in MiB [default: the size of an existing journal]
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
    /// Quota mode that the volume's nodes use. It matters only for an unmounted volume, where the command also finishes
    /// the work of crashed nodes
    #[arg(long, env = "GLOCKWORK_QUOTA", value_name = "MODE", default_value_t = QuotaMode::Off)]
    pub(crate) quota: QuotaMode,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
}

/// Flags of `demo`.
#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct DemoArgs {
    #[command(flatten)]
    pub(crate) demo: demo::DemoArgs,
    /// Use the unmounted gfs2 volume in this file or block device; it needs a journal for each node. The workload
    /// creates its own files and touches no others [default: a file in a temporary directory]
    #[arg(long, value_name = "PATH", conflicts_with = "skip_write_backs")]
    pub(crate) volume: Option<PathBuf>,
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
    #[arg(long, default_value_t = Policy::Ordered)]
    #[arg(help = format!("Use this direct I/O policy: {}", Policy::names()))]
    pub(crate) policy: Policy,
    /// Make the volume appear to the program at this path, which must not exist on the host
    #[arg(long, value_name = "DIR", default_value = "/glockwork")]
    pub(crate) directory: PathBuf,
    /// Set the quota mode, which should match the volume's other nodes: off, account, on
    #[arg(long, env = "GLOCKWORK_QUOTA", value_name = "MODE", default_value_t = QuotaMode::Off)]
    pub(crate) quota: QuotaMode,
    #[command(flatten)]
    pub(crate) servers: ServerArgs,
    /// Use this node name in the cluster and for its fence command [default: HOST:PID]
    #[arg(long, env = "GLOCKWORK_NODE_NAME", help_heading = CLUSTER)]
    pub(crate) name: Option<String>,
    /// Use this lockspace for the volume [default: the filesystem's name in the superblock]
    #[arg(long, env = "GLOCKWORK_LOCKSPACE", help_heading = CLUSTER)]
    pub(crate) lockspace: Option<String>,
    #[command(flatten)]
    pub(crate) fence: FenceArgs,
    /// Use a fixed minimum hold time for glocks, and fixed time slices of the same length [default: adaptive, starting
    /// at 2 ms and 20 ms]
    #[arg(long, value_name = "MS", value_parser = milliseconds(0..=10_000), help_heading = PERFORMANCE)]
    pub(crate) hold_ms: Option<u64>,
    #[command(flatten, next_help_heading = PERFORMANCE)]
    pub(crate) rule: RuleArgs,
    /// Block the program's first access to the volume until this process receives SIGCONT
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
    /// Also mount the volume on this directory, for as long as the node runs
    #[arg(long, env = "GLOCKWORK_MOUNT", value_name = "DIR")]
    pub(crate) mount: Option<PathBuf>,
    #[arg(long, default_value_t = Policy::Ordered)]
    #[arg(help = format!("Use this direct I/O policy: {}", Policy::names()))]
    pub(crate) policy: Policy,
    #[command(flatten)]
    pub(crate) servers: ServerArgs,
    /// Use this node name, which must be unique among the running nodes
    #[arg(long, env = "GLOCKWORK_NODE_NAME", default_value = "node", help_heading = CLUSTER)]
    pub(crate) name: String,
    /// With --mount: let syncfs (sync -f) return before the mount's changes are durable, as for fs-node mount
    #[arg(long, env = "GLOCKWORK_NOSYNCFS", help_heading = FAILURES)]
    pub(crate) nosyncfs: bool,
    /// With --mount: allow flock on directories, although such a lock excludes only programs on this host
    #[arg(long, help_heading = CLUSTER)]
    pub(crate) local_directory_locks: bool,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten, next_help_heading = PERFORMANCE)]
    pub(crate) rule: RuleArgs,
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
    /// Set mount options as in /etc/fstab, separated by commas. Every long flag also works as an option, such as
    /// quota=on
    #[arg(short = 'o', value_name = "OPTIONS", value_delimiter = ',')]
    pub(crate) switches: Vec<Switch>,
    /// Apply -o to the existing mount on DIR. Only ro, sync, nosuid, nodev and noexec can be changed
    #[arg(long)]
    pub(crate) remount: bool,
    /// Stay in the foreground until the volume is unmounted, and log to standard error instead of syslog
    #[arg(long)]
    pub(crate) foreground: bool,
    /// Allow access by all users, as root's mounts always do; needs user_allow_other in /etc/fuse.conf
    #[arg(long)]
    pub(crate) allow_other: bool,
    /// Fail unless the volume has this UUID. The check is repeated when the mount rejoins the cluster
    #[arg(long)]
    pub(crate) uuid: Option<Uuid>,
    /// Check the disk against the cluster's record of the volume. CLAIM comes from fs-node add --replace, or is 0
    #[arg(long, hide = true, value_name = "CLAIM")]
    pub(crate) recorded: Option<u64>,
    /// Connect to these lock servers, separated by commas [default: 127.0.0.1:7170]
    #[arg(long, env = "GLOCKWORK_ENDPOINTS", value_name = "HOST:PORT,...", help_heading = CLUSTER)]
    pub(crate) endpoints: Option<Servers>,
    /// Use this node name in the cluster and for its fence command [default: HOST:PID]
    #[arg(long, env = "GLOCKWORK_NODE_NAME", help_heading = CLUSTER)]
    pub(crate) name: Option<String>,
    /// Keep trying for this many seconds, or "forever", if no lock server responds, no journal is free, or an earlier
    /// mount with the same node name has not been fenced yet. Each attempt waits up to 60 s for a free journal
    #[arg(long, value_name = "S", default_value_t = 0, value_parser = seconds_or_forever, help_heading = CLUSTER)]
    pub(crate) wait: u32,
    /// Use no lock server, like gfs2's lock_nolock. If another host mounts the volume at the same time, the volume will
    /// be corrupted
    #[arg(long, conflicts_with = "read_only", help_heading = NO_CLUSTER)]
    pub(crate) alone: bool,
    /// Rescue files: use no lock server, write nothing, and replay dirty journals in memory. For a read-only cluster
    /// node, use -o ro instead
    #[arg(long, help_heading = NO_CLUSTER)]
    pub(crate) read_only: bool,
    /// With --alone or --read-only: continue even if the lock servers report that nodes use the volume, or cannot be
    /// queried
    #[arg(long, help_heading = NO_CLUSTER)]
    pub(crate) no_cluster_check: bool,
    /// If the lock servers are unreachable for longer than the lease, block programs for up to this many seconds, or
    /// "forever". After that, the mount fails and programs get EIO
    #[arg(long, value_name = "S", default_value = "forever", value_parser = seconds_or_forever)]
    #[arg(help_heading = FAILURES)]
    pub(crate) pause_max: u32,
    /// Ask for a lease of this many seconds instead of the servers' shorter default. With a longer lease, this node
    /// survives a longer stall or network outage, but other nodes wait longer if it dies
    #[arg(long, value_name = "S", value_parser = seconds(1..=u32::MAX), conflicts_with_all = ["alone", "read_only"])]
    #[arg(help_heading = FAILURES)]
    pub(crate) lease: Option<u32>,
    /// Rejoin automatically if the cluster declares this node dead. If changes were lost, a new mount replaces the old
    /// mount, and programs see the same effects as after a crash
    #[arg(long, conflicts_with_all = ["alone", "read_only"], help_heading = FAILURES)]
    pub(crate) rejoin: bool,
    /// Make syncfs (sync -f) wait until the mount's changes are durable. This is the default
    #[arg(id = "syncfs", long = "syncfs", overrides_with = "nosyncfs", help_heading = FAILURES)]
    _syncfs: bool,
    /// Let syncfs (sync -f) return before the mount's changes are durable, so that only fsync is reliable. A mount
    /// without root or without loop devices then does not have to flush each change. The filesystem type becomes
    /// fuse.glockwork instead of fuseblk.glockwork
    #[arg(long, overrides_with = "syncfs", help_heading = FAILURES)]
    pub(crate) nosyncfs: bool,
    /// Allow flock on directories, although such a lock excludes only programs on this host. Without this option, an
    /// exclusive lock fails with ENOLCK. A mount with --alone does not need the option
    #[arg(long, help_heading = CLUSTER)]
    pub(crate) local_directory_locks: bool,
    /// Disable the kernel's dentry cache. Path lookups are slower, but they never have to wait for a cached dentry to
    /// expire after another node has changed the name
    #[arg(long, help_heading = PERFORMANCE)]
    pub(crate) no_name_cache: bool,
    /// Ask the kernel to evict unused inodes when it caches more than this many. Each inode takes about 2 KiB of
    /// memory. Requires Linux 6.18 [default: 131072, or fewer with under 2 GiB of memory]
    #[arg(long, value_name = "N", value_parser = count::<1, 100_000_000>, help_heading = PERFORMANCE)]
    pub(crate) inodes_max: Option<usize>,
    /// Poll for up to this many microseconds for a program's next request, instead of sleeping. The daemon polls only
    /// while requests follow each other closely and a CPU is free. 0 turns polling off [default: 200]
    #[arg(long, value_name = "US", value_parser = count::<0, 1000>, help_heading = PERFORMANCE)]
    pub(crate) poll_us: Option<usize>,
    /// Run O_DIRECT I/O at any queue depth, on all nodes at once, without caching. This suits disk images and
    /// databases, but has three drawbacks. A direct read fails with EINVAL if its buffer may be a mapping of a file
    /// that another node uses. If another node extends a file that is open for writing, AIO and io_uring reads see the
    /// new size only after fstat or a file lock. Modification times can lag by a second
    #[arg(long, help_heading = PERFORMANCE)]
    pub(crate) async_direct_io: bool,
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    /// Represents `lockproto=lock_dlm`, the default. It exists so that combining that option with `alone` is an error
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
    /// Mount point; it is created if it does not exist
    #[arg(value_name = "DIR")]
    pub(crate) directory: PathBuf,
    /// Create a volume, unless the disk already contains one. Other data is never overwritten
    #[arg(long)]
    pub(crate) create: bool,
    /// Mount DEVICE at DIR on all hosts, replacing the previous disk, even if DEVICE is an old copy or holds another
    /// volume. Files that exist only on the previous disk are then no longer available
    #[arg(long)]
    pub(crate) replace: bool,
    /// With --create: create journals for this many hosts. You can add more later with fs-node add-journals
    #[arg(short, long, default_value_t = 5, value_name = "N", requires = "create", value_parser = count::<1, 1023>)]
    pub(crate) journals: usize,
    /// How to handle a dead host if neither persistent reservations nor a fence command is available [default: the same
    /// as on the volume's other hosts]
    #[arg(long, ignore_case = true)]
    pub(crate) fence: Option<FenceChoice>,
    /// Add mount options as in /etc/fstab, separated by commas. Options from an earlier fs-node add are kept
    #[arg(short = 'o', value_name = "OPTIONS")]
    pub(crate) options: Vec<String>,
}

/// Flags of `remove`.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct RemoveArgs {
    /// Mount point
    #[arg(value_name = "DIR")]
    pub(crate) directory: Option<PathBuf>,
    /// Remove all volumes that were added with fs-node add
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

/// Flags of `requests`.
#[derive(Debug, Args)]
pub(crate) struct RequestsArgs {
    /// Mount point, or a path beneath it
    #[arg(value_name = "DIR")]
    pub(crate) directory: PathBuf,
    /// Instead of listing pending requests, print each request when it completes, with its result and duration
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Print JSON; with --follow, one line for each request
    #[arg(long)]
    pub(crate) json: bool,
}

/// Flags of `umount`.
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
    /// Thaw automatically after this many seconds. The time that the nodes take to freeze counts towards the limit
    #[arg(long, value_name = "S", default_value_t = 60, value_parser = seconds(1..=86_400_u32))]
    pub(crate) timeout: u32,
    #[command(flatten)]
    pub(crate) frozen: FrozenArgs,
    /// Run this command while the volume is frozen, and thaw when it exits [default: return, and leave the volume
    /// frozen]
    #[arg(last = true)]
    pub(crate) command: Vec<OsString>,
}

/// Flags that `freeze` and `thaw` share.
#[derive(Debug, Args)]
pub(crate) struct FrozenArgs {
    /// File or block device with a gfs2 volume
    pub(crate) volume: PathBuf,
    #[command(flatten)]
    pub(crate) servers: ServerArgs,
    /// Look for the volume's nodes in this lockspace [default: the filesystem's name]
    #[arg(long, env = "GLOCKWORK_LOCKSPACE", help_heading = CLUSTER)]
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
    /// Set the mode of user and group quotas: off, account (count blocks), on (also enforce limits)
    #[arg(long, env = "GLOCKWORK_QUOTA", value_name = "MODE", default_value_t = QuotaMode::Off)]
    pub(crate) quota: QuotaMode,
    /// Use this lockspace for the volume [default: the filesystem's name in the superblock]
    #[arg(long, env = "GLOCKWORK_LOCKSPACE", help_heading = CLUSTER)]
    pub(crate) lockspace: Option<String>,
    #[command(flatten)]
    pub(crate) fence: FenceArgs,
    /// Use a fixed minimum hold time for glocks, and fixed time slices of the same length [default: adaptive, starting
    /// at 2 ms and 20 ms; a mount has a hold time of 10 ms for files with cached pages and for directories that it
    /// keeps changing]
    #[arg(long, value_name = "MS", value_parser = milliseconds(0..=10_000), help_heading = PERFORMANCE)]
    pub(crate) hold_ms: Option<u64>,
    /// Accept node commands (gRPC), such as those of dlm node, on this address; port 0 picks a free port
    #[arg(
        long,
        env = "GLOCKWORK_NODE_LISTEN",
        default_value = "127.0.0.1:0",
        value_name = "ADDRESS",
        value_parser = glockwork_net::address::parse,
        help_heading = COMMANDS
    )]
    pub(crate) listen: SocketAddr,
    /// Advertise this address for the node instead of the --listen address; port 0 means the port that it listens on
    #[arg(long, env = "GLOCKWORK_NODE_ADVERTISE", value_name = "HOST:PORT", value_parser = endpoint)]
    #[arg(help_heading = COMMANDS)]
    pub(crate) advertise: Option<String>,
    /// Accept node commands without TLS even on a non-loopback address
    #[arg(long, env = "GLOCKWORK_INSECURE", help_heading = COMMANDS)]
    pub(crate) insecure: bool,
    /// TLS for connections to the lock servers and for commands to this node.
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    /// Serve metrics and /health over plain HTTP on this address
    #[arg(long, env = "GLOCKWORK_NODE_HTTP_LISTEN", value_name = "ADDRESS", value_parser = glockwork_net::address::parse)]
    #[arg(help_heading = MONITORING)]
    pub(crate) http_listen: Option<SocketAddr>,
    /// Export tracing spans to this OTLP/gRPC collector, such as http://127.0.0.1:4317. A trace covers a page fault and
    /// its glock, and also the grant if the lock server exports spans too
    #[arg(long, env = "GLOCKWORK_OTLP_ENDPOINT", value_name = "URL", help_heading = MONITORING)]
    pub(crate) otlp_endpoint: Option<String>,
    /// Allow injecting storage faults, for tests and scenarios
    #[arg(long, env = "GLOCKWORK_ALLOW_FAULTS", help_heading = MONITORING)]
    pub(crate) allow_faults: bool,
}

/// The lock servers of a command that cannot work without them.
#[derive(Debug, Args)]
pub(crate) struct ServerArgs {
    /// Connect to these lock servers, separated by commas. The cluster's other servers are discovered automatically
    #[arg(long, env = "GLOCKWORK_ENDPOINTS", default_value = dlm_locks::DEFAULT_ENDPOINT, value_name = "HOST:PORT,...")]
    #[arg(help_heading = CLUSTER)]
    pub(crate) endpoints: Servers,
}

/// TLS flags that several commands share.
#[derive(Clone, Debug, Args)]
pub(crate) struct TlsArgs {
    /// Use TLS with the lock servers and for commands to nodes, and trust certificates from this CA (PEM)
    #[arg(long, value_name = "FILE", env = "GLOCKWORK_TLS_CA", help_heading = TLS)]
    pub(crate) tls_ca: Option<PathBuf>,
    /// Present this certificate (PEM); requires --tls-ca and --tls-key
    #[arg(long, value_name = "FILE", env = "GLOCKWORK_TLS_CERT", requires_all = ["tls_ca", "tls_key"])]
    #[arg(help_heading = TLS)]
    pub(crate) tls_cert: Option<PathBuf>,
    /// Use this private key for --tls-cert (PEM)
    #[arg(
        long,
        value_name = "FILE",
        env = "GLOCKWORK_TLS_KEY",
        requires = "tls_cert",
        help_heading = TLS
    )]
    pub(crate) tls_key: Option<PathBuf>,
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
        // This runs for the whole environment at every start, so first rule out most pairs by their lengths.
        let is_near = |known: &&&str| {
            name.len().abs_diff(known.len()) <= 1
                && strsim::osa_distance(&name.to_uppercase(), known) <= 1
        };
        let meant = (*known.iter().find(is_near)?).to_owned();
        (!set.contains(&meant)).then_some((name, meant))
    });
    pairs.collect()
}

#[cfg(test)]
mod tests;
