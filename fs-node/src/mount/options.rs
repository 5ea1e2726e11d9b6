//! The settings of a volume's FUSE mount.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use fs_core::kernel_cache::Timing;
use fs_node_filesystem::for_mount::BUDGET;

/// How to mount a volume. The kernel always checks permissions.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct MountOptions {
    /// The first column of `/proc/mounts`.
    pub source: String,
    /// Whether users other than the daemon's may use the mount.
    pub allow_other: bool,
    pub read_only: bool,
    /// Whether set-user-ID and set-group-ID bits take effect.
    pub suid: bool,
    /// Whether device files can be opened.
    pub devices: bool,
    /// Whether programs on the volume can be run.
    pub exec: bool,
    /// Whether reading updates access times, as with `relatime`.
    pub atime: bool,
    /// Above this many inodes, the kernel is asked to evict unused ones. Each takes about 2 KiB in daemon and kernel.
    pub inodes_max: usize,
    /// Whether every change is durable when its call returns. A remount can change this.
    pub sync: bool,
    /// Whether every change of a directory is durable when its call returns.
    pub dirsync: bool,
    /// Whether the kernel may cache dentries.
    pub name_cache: bool,
    /// Whether direct I/O runs at any queue depth, on several nodes at once, and caches nothing. This has three costs:
    /// a direct read is refused if its buffer may be a mapped file that another node uses, an asynchronous read does
    /// not refresh the file size, and a modification time can be a second out of date.
    pub async_direct_io: bool,
    /// The minimum time that a file's pages stay in the kernel before another node gets the file. Also the maximum time
    /// that the node keeps a directory from other nodes while its own changes follow each other closely.
    pub hold: Duration,
    /// The longest time for which the daemon polls for the next request before it sleeps. It polls only while that
    /// pays and a CPU is free. Zero turns polling off.
    pub poll: Duration,
    /// Whether the mount tracks unflushed changes and file locks, so that a new node can serve it if its session
    /// expires.
    pub may_rejoin: bool,
    /// With `may_rejoin`, the directory in which the mount lists the files with unflushed changes, so that the next
    /// mount can report their loss if this process dies. The directory should be in memory, and empty after a boot.
    pub unsaved_folder: Option<PathBuf>,
    /// Prepares a command that runs `internal::run_sync_process`. Without that process, the mount has no sync device.
    #[doc(hidden)]
    pub sync_process: Option<fn() -> Command>,
    /// Whether a successful `syncfs` or unmount means that the mount's changes are durable. Unless the `fs-node`
    /// command has made the mount, the mount has to flush each change for that, which is slow. With `false`, programs
    /// must call `fsync`.
    pub syncfs: bool,
    /// Whether `flock` is allowed on directories, although such a lock excludes only the programs of this host.
    pub local_directory_locks: bool,
}

impl Default for MountOptions {
    fn default() -> Self {
        Self {
            source: "glockwork".into(),
            allow_other: false,
            read_only: false,
            suid: false,
            devices: false,
            exec: true,
            atime: true,
            inodes_max: BUDGET.inodes(),
            sync: false,
            dirsync: false,
            name_cache: true,
            async_direct_io: false,
            hold: Duration::from_micros(Timing::DEFAULT.hold),
            poll: Duration::from_micros(200),
            may_rejoin: false,
            unsaved_folder: None,
            sync_process: None,
            syncfs: true,
            local_directory_locks: false,
        }
    }
}
