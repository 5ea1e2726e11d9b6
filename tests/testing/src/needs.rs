//! Checks whether the machine has a feature that a test needs, such as a tool or a privilege. If not, the test prints a
//! notice and returns. It fails instead if `GLOCKWORK_REQUIRE` names the feature.
//!
//! # Features
//!
//! - `uffd` needs a userfaultfd. Tested with it: nodes in system tests.
//! - `gfs2-utils` needs the package gfs2-utils, and permission to mount. Tested with it: checking volumes with
//!   `fsck.gfs2`.
//! - `mount`, `loop` need blkid, and permission to mount and to make loop devices. Tested with it: a full disk; several
//!   hosts on one volume.
//! - `fuse` needs `/dev/fuse`, fuse3, and permission to mount. Tested with it: mounts.
//! - `fusermount` needs a set-user-ID `fusermount3`. Tested with it: mounting without root.
//! - `fio`, `io_uring`, `sqlite3`, `postgresql`, `git`, `acl`, `pjdfstest`, `fsx` need the program of the same name;
//!   pjdfstest and fsx are Rust crates. Tested with it: programs on mounts.
//! - `python3`, `lmdb` need Python 3.10 or later, and its module `lmdb`. Tested with it: sizes, file handles and LMDB
//!   on two mounts.
//! - `linux-6.6` needs Linux 6.6 or later. Tested with it: `SIGBUS` under `fs-node exec`.
//! - `linux-6.18` needs Linux 6.18 or later. Tested with it: evicting a mount's unused inodes.
//! - `bpf` needs root, and a kernel with BTF that lets BPF programs trace its functions. Tested with it: direct reads
//!   into a mapping that lose their data.
//! - `cgroup` needs permission to make a memory cgroup. Tested with it: a daemon with little memory.
//! - `overlay` needs overlayfs. Tested with it: overlays with a layer on a mount.
//! - `strace` needs strace, and permission to attach it to a process. Tested with it: syncs that fail or hang.
//! - `netns` needs iproute2, and permission to make network namespaces. Tested with it: link-local addresses; the
//!   availability test.
//! - `nftables` needs `nft`, and permission to make network namespaces. Tested with it: a firewall that limits TCP
//!   segments.
//! - `old-kernel` needs qemu-system-x86, busybox, e2fsprogs, and Debian's 6.1 cloud `vmlinuz` in
//!   `GLOCKWORK_OLD_KERNEL`. Tested with it: the oldest kernel; a paused virtual machine.
//! - `old-modules` needs all of `old-kernel`, `libdlm-dev` and `lvmlockd`, and that kernel's `watchdog.ko`,
//!   `softdog.ko`, `dm-mod.ko`, `fuse.ko`, `loop.ko` and `virtio_blk.ko` with the modules that it needs in the
//!   directory `$GLOCKWORK_OLD_KERNEL.modules`. Tested with it: the agent's watchdog and stop command; two mounts on
//!   the oldest kernel; a virtual machine on a mount.
//! - `systemd` needs `systemd-analyze`. Tested with it: the units' system call filters.
//! - `fence-agents` needs the package fence-agents. Tested with it: a node that `fence_dummy` fences.
//! - `debhelper` needs the package debhelper. Tested with it: the Debian packages.
//! - `openssl` needs the `openssl` command. Tested with it: the manual's example for two hosts.
//! - `prometheus` needs Prometheus, `promtool` and `curl`. Tested with it: the alerts and the metrics' format.
//! - `chromium` needs Chromium. Tested with it: the lock server's page.
//! - `libdlm-dev`, `root` need the package libdlm-dev and a C compiler; permission to act as another user. Tested with
//!   it: C programs on our libdlm; file handles and capabilities.
//! - `lvmlockd` needs lvm2-lockd, loop devices, and permission to mount. Tested with it: shared LVM.
//! - `python` needs `pip install './client/python[grpc]' pytest gevent eventlet`, for `python3` or the interpreter in
//!   `GLOCKWORK_PYTHON`. Tested with it: the Python package and example.
//! - `go` needs Go, with Debian's gRPC and protobuf packages for it. Tested with it: the Go example.
//! - `redis-server` needs Redis. Tested with it: the benchmark's client for Redis.
//! - `grpcurl` needs grpcurl. Tested with it: the manual's query of the lock graph.
//! - `docker` needs a Docker engine and Compose. Tested with it: the demo and the cluster in containers.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, thread};

/// Returns whether a feature was found. If not, prints which test lacks it and why, once for each thread.
///
/// # Panics
/// If it is missing and `GLOCKWORK_REQUIRE` names it.
#[must_use]
pub fn has<T>(feature: &str, found: Result<T, impl Display>) -> bool {
    let Err(why) = found else {
        return true;
    };
    let required = env::var("GLOCKWORK_REQUIRE").unwrap_or_default();
    assert!(
        !required.split(',').any(|name| name.trim() == feature),
        "GLOCKWORK_REQUIRE names {feature}, and it is missing: {why}"
    );
    thread_local!(static NOTED: RefCell<BTreeSet<String>> = RefCell::default());
    if !NOTED.with_borrow_mut(|noted| noted.insert(feature.to_owned())) {
        return false;
    }
    let thread = thread::current();
    let test = thread.name().unwrap_or("a test");
    let notice = format!("SKIPPED {test}: {feature} is missing: {why}\n");
    // The test harness would hide what a passing test prints with `eprintln`.
    let _ = io::stderr().write_all(notice.as_bytes());
    // tests/skipped.sh counts the notices.
    if let Some(path) = env::var_os("GLOCKWORK_SKIPPED") {
        let list = fs::File::options().append(true).open(path);
        let _ = list.and_then(|mut list| list.write_all(notice.as_bytes()));
    }
    false
}

/// Runs a command, and returns its standard output. Says what went wrong if it fails.
fn succeeds(command: &mut Command) -> Result<String, String> {
    let output = command.output().map_err(|error| error.to_string())?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let why = errors.lines().next().map(String::from);
    Err(why.unwrap_or_else(|| format!("{command:?} fails")))
}

/// Works like [`has`], for a feature that is there if the shell command `probe` succeeds.
#[must_use]
pub fn has_program(feature: &str, probe: &str) -> bool {
    has(feature, succeeds(Command::new("sh").args(["-c", probe])))
}

/// Works like [`has`], for a feature that is there if the program `name` is installed.
#[must_use]
pub fn has_installed(feature: &str, name: &str) -> bool {
    has(feature, installed(name))
}

/// Finds a program in `PATH`.
///
/// # Errors
/// If it is not there.
pub fn installed(name: &str) -> Result<PathBuf, String> {
    let path = env::var_os("PATH").unwrap_or_default();
    let mut places = env::split_paths(&path).map(|directory| directory.join(name));
    places
        .find(|place| place.is_file())
        .ok_or_else(|| format!("{name} is not in PATH"))
}

/// Checks for `mkfs.gfs2` and `fsck.gfs2`.
#[must_use]
pub fn has_gfs2_utils() -> bool {
    has(
        "gfs2-utils",
        installed("mkfs.gfs2").and_then(|_| installed("fsck.gfs2")),
    )
}

/// Checks that `strace` can attach to a process that it did not start.
#[must_use]
pub fn has_strace() -> bool {
    let attach =
        "strace -p $$ & while kill -0 $! && grep -q '^TracerPid:.0' /proc/$$/status; do :; done";
    let output = Command::new("sh").args(["-c", attach]).output();
    let errors = output.expect("a shell").stderr;
    let errors = String::from_utf8_lossy(&errors);
    has("strace", errors.find("attached").ok_or(&errors))
}

/// Checks that network namespaces can be made and connected.
#[must_use]
pub fn has_netns() -> bool {
    let probe = "unshare -n sh -c 'ip link add type veth && ip address add fe80::1/64 dev veth0'";
    has_program("netns", probe)
}

/// Checks that a Docker engine is running and Compose is installed.
#[must_use]
pub fn has_docker() -> bool {
    let probe = "docker info && { docker compose version || docker-compose version; }";
    has_program("docker", probe)
}

/// A small tmpfs that is quick to fill. It is unmounted on drop.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Creates `dir` and mounts a disk of `size_kib` KiB on it. Only root may mount; a test that gets `None` returns.
    ///
    /// # Panics
    /// If mounting fails and `GLOCKWORK_REQUIRE` names `mount`.
    #[must_use]
    pub fn at(dir: &Path, size_kib: u32) -> Option<Self> {
        fs::create_dir_all(dir).expect("a directory");
        let mut mount = Command::new("mount");
        mount.args([
            "-t",
            "tmpfs",
            "-o",
            &format!("size={size_kib}k"),
            "glockwork",
        ]);
        has("mount", succeeds(mount.arg(dir))).then(|| Self(dir.to_owned()))
    }

    /// Fills the disk to the last page.
    ///
    /// # Panics
    /// If the file that fills it cannot be created.
    pub fn fill(&self) {
        let mut ballast = fs::File::create(self.ballast()).expect("a file");
        let page = [0; 4096];
        while ballast.write_all(&page).is_ok() {}
    }

    /// Removes the file that fills the disk.
    ///
    /// # Panics
    /// If it was not filled.
    pub fn make_room(&self) {
        fs::remove_file(self.ballast()).expect("the file that filled it");
    }

    fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily: a process that still has a file open there keeps it.
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// A loop device. It is detached on drop.
#[derive(Debug)]
pub struct LoopDevice(pub PathBuf);

impl LoopDevice {
    /// Attaches a free device to the file at `path`, from an `offset` such as `1M`.
    ///
    /// # Errors
    /// If `losetup` fails.
    pub fn over(path: &Path, offset: &str) -> Result<Self, String> {
        let mut losetup = Command::new("losetup");
        losetup.args(["--find", "--show", "--offset", offset]);
        let device = succeeds(losetup.arg(path))?;
        Ok(Self(device.trim().into()))
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        let _ = Command::new("losetup").arg("-d").arg(&self.0).status();
    }
}
