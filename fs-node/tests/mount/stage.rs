//! The fixture of the mount tests. A *stage* is a test cluster in a temporary directory: lock servers, a volume and its
//! mounts, each started by the command that a user would type.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, OpenOptionsExt, PermissionsExt};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::{io, thread};

use dlm_locks::Servers;
use fs_node::NodeConfig;
use glockwork_testing::child::Killed;
use glockwork_testing::gfs2_utils::{mentions_progress, without_sync};
use glockwork_testing::lease_faults::LeaseFaults;
use glockwork_testing::needs::{SmallDisk, has, has_gfs2_utils};
use glockwork_testing::net::free_addresses;
use glockwork_testing::programs::program;
use glockwork_testing::servers::{LONG_LEASE_MS, Leases, server};
use glockwork_testing::wait::until;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::injection::Injection;

pub(crate) const LOCKSPACE: &str = "glockwork";

/// A script that cleans up when its input closes or its time is over. It forces the unmounts, which frees tasks that
/// are stuck in uninterruptible FUSE calls, and kills the stage's process group. A thread could not do that after a
/// test has crashed. After a failure, it first prints the unanswered requests.
const WATCHDOG: &str = r#"
mounts() { cut -d' ' -f2 /proc/mounts | grep -F "$1/"; }
timeout --foreground "$1" cat || { echo "the watchdog ends this test after $1 s" >&2; touch "$2/has-failed"; }
[ ! -e "$2/has-failed" ] || mounts "$2" | xargs -rt -P 4 -n 1 timeout --foreground -sKILL 15 "$3" requests >&2
mounts "$2" | xargs -r umount -c -f -l
kill -KILL 0"#;

pub(crate) struct Plan {
    pub(crate) servers: usize,
    /// The volume's size, as `mkfs` takes it.
    pub(crate) size: &'static str,
    pub(crate) session_lease_ms: u32,
    /// Whether the mounts' clocks can skip. Each reading then takes a system call.
    pub(crate) can_skip: bool,
    pub(crate) server_flags: &'static [&'static str],
    /// The user that runs the lock servers, instead of the test's user. Only that user and root may then mount.
    pub(crate) server_user: Option<u32>,
    pub(crate) watchdog_seconds: u64,
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            servers: 1,
            size: "256m",
            session_lease_ms: LONG_LEASE_MS,
            can_skip: false,
            server_flags: &[],
            server_user: None,
            watchdog_seconds: 240,
        }
    }
}

pub(crate) struct Stage {
    pub(crate) volume: PathBuf,
    plan: Plan,
    pub(crate) leases: LeaseFaults,
    addresses: Vec<String>,
    servers: Mutex<Vec<Child>>,
    /// The disks that [`Self::device`] has not returned yet.
    disks: Mutex<Vec<PathBuf>>,
    watchdog: Child,
    dir: TempDir,
}

impl Stage {
    /// Starts one lock server and makes a volume. Returns `None` if this machine cannot mount.
    pub(crate) fn new() -> Option<Self> {
        Self::with(Plan::default())
    }

    /// Works like [`Self::new`], with a volume of 64 MiB.
    pub(crate) fn small() -> Option<Self> {
        Self::of_size("64m")
    }

    /// Works like [`Self::new`], with a volume of this size.
    pub(crate) fn of_size(size: &'static str) -> Option<Self> {
        Self::with(Plan {
            size,
            ..Plan::default()
        })
    }

    /// Works like [`Self::small`], for a test that mounts as another user.
    pub(crate) fn of_user(user: u32) -> Option<Self> {
        has_root("acts as another user").then(|| {
            Self::with(Plan {
                size: "64m",
                server_user: Some(user),
                ..Plan::default()
            })
        })?
    }

    /// Works like [`Self::small`], for a test that ends the lease of a living mount.
    pub(crate) fn skipping() -> Option<Self> {
        Self::with(Plan {
            size: "64m",
            can_skip: true,
            ..Plan::default()
        })
    }

    /// Works like [`Self::new`], for a test of real time, which waits for the end of a session's lease.
    pub(crate) fn short_lease() -> Option<Self> {
        Self::with(Plan {
            session_lease_ms: 5_000,
            ..Plan::default()
        })
    }

    pub(crate) fn with(plan: Plan) -> Option<Self> {
        if !has("fuse", may_mount()) || !has_gfs2_utils() {
            return None;
        }
        let dir = tempfile::tempdir().expect("a directory");
        // Some tests act as other users.
        fs::set_permissions(&dir, PermissionsExt::from_mode(0o755)).expect("a mode");
        let watchdog = Command::new("sh")
            .args(["-c", WATCHDOG, "sh", &plan.watchdog_seconds.to_string()])
            .arg(dir.path())
            .arg(program("fs-node"))
            .stdin(Stdio::piped())
            .process_group(0)
            .spawn();
        let addresses = free_addresses(plan.servers);
        let disk = disks().into_iter().next();
        let stage = Self {
            volume: disk.clone().unwrap_or_else(|| dir.path().join("volume")),
            disks: Mutex::new(disks()),
            addresses: addresses.iter().map(ToString::to_string).collect(),
            servers: Mutex::default(),
            watchdog: watchdog.expect("a shell"),
            leases: LeaseFaults::new(dir.path()),
            plan,
            dir,
        };
        let servers = (0..stage.plan.servers).map(|index| stage.start_server(index));
        stage.servers.lock().unwrap().extend(servers);
        // If a disk has an earlier volume, mkfs asks the servers who has that mounted.
        for address in &stage.addresses {
            until("a lock server serves", || {
                succeeds(&mut stage.dlm(&["health", address]))
            });
        }
        let mut mkfs = stage.fs_node(&["mkfs", "-q", "-j", "3", "-J", "8", "-r", "32", "-t"]);
        mkfs.arg(format!("test:{LOCKSPACE}"));
        mkfs.args(disk.is_some().then_some("-O"));
        run(mkfs.arg(&stage.volume).arg(stage.plan.size));
        if let Some(disk) = disk {
            run(stage.fs_node(&["reservations", "--on"]).arg(disk));
        }
        Some(stage)
    }

    /// Returns a path outside the volume. The stage clears any mount that a test leaves there.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(crate) fn endpoints(&self) -> String {
        self.addresses.join(",")
    }

    pub(crate) fn servers(&self) -> Servers {
        Servers::parse(&self.endpoints()).expect("addresses")
    }

    /// Returns the settings for a node that runs in the test's own process.
    pub(crate) fn node_config(&self, name: &str) -> NodeConfig {
        NodeConfig::new(name, self.volume.clone(), self.servers())
    }

    /// Moves the volume to a tmpfs of its own, on which it takes only the space that it has written.
    pub(crate) fn move_to_tmpfs(&mut self, size_mib: u32) -> Option<SmallDisk> {
        let disk = SmallDisk::at(&self.path("pool"), size_mib << 10)?;
        self.sh(self.dir.path(), "cp --sparse=always volume pool; rm volume");
        self.volume = self.path("pool/volume");
        Some(disk)
    }

    /// Writes straight to the volume's device, past all nodes.
    pub(crate) fn overwrite(&self, offset: u64, bytes: &[u8]) {
        open_to_write(&self.volume)
            .write_all_at(bytes, offset)
            .unwrap();
    }

    /// Prepares a process that knows the lock servers and ends with the stage.
    pub(crate) fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(&program);
        if program.as_ref() == "fsck.gfs2" {
            without_sync(&mut command);
        }
        command
            .env("GLOCKWORK_ENDPOINTS", self.endpoints())
            .env("GLOCKWORK_SESSIONS", self.path("sessions"))
            .env("GLOCKWORK_STOPS", self.dir.path())
            .current_dir(&self.dir)
            .stdin(Stdio::null())
            .process_group(self.watchdog.id().cast_signed());
        command
    }

    pub(crate) fn fs_node(&self, arguments: &[&str]) -> Command {
        let mut command = self.command(program("fs-node"));
        command.args(arguments);
        command
    }

    pub(crate) fn dlm(&self, arguments: &[&str]) -> Command {
        let mut command = self.command(program("dlm"));
        command.args(arguments);
        command
    }

    /// Runs a script in `dir`, stops it at the first error, and returns its output.
    #[track_caller]
    pub(crate) fn sh(&self, dir: &Path, script: &str) -> String {
        let mut shell = self.command("sh");
        if script.contains("fsck.gfs2") {
            without_sync(&mut shell);
        }
        run(shell.args(["-ec", script]).current_dir(dir))
    }

    /// Starts a script in the stage's directory. If the script begins with `exec`, the child is the program itself.
    pub(crate) fn start(&self, script: &str) -> Child {
        let shell = self.command("sh").args(["-c", script]).spawn();
        shell.expect("a shell")
    }

    /// Writes a file that contains its own name, and makes the file durable.
    #[track_caller]
    pub(crate) fn save(&self, mount: &Mounted, name: &str) {
        self.sh(&mount.dir, &format!("echo {name} >{name}; sync {name} ."));
    }

    /// Mounts the volume on `self.path(name)`, as the node of that name.
    pub(crate) fn mount(&self, name: &str, flags: &[&str]) -> Mounted {
        self.mount_from(name, &self.volume, flags)
    }

    /// Works like [`Self::mount`], for another volume or a device.
    pub(crate) fn mount_from(&self, name: &str, volume: &Path, flags: &[&str]) -> Mounted {
        self.mount_by(name, &mut self.mount_command(name, volume, flags))
    }

    /// Prepares the command that mounts `volume` on `self.path(name)`, as the node of that name.
    pub(crate) fn mount_command(&self, name: &str, volume: &Path, flags: &[&str]) -> Command {
        let mut command = self.fs_node(&["mount", "--foreground"]);
        command.env("GLOCKWORK_NODE_NAME", name).args(flags);
        command.arg(volume).arg(self.path(name));
        command
    }

    /// Attaches a new loop device to the volume, as another machine would see it. Returns `None` if this machine
    /// cannot.
    pub(crate) fn device(&self) -> Option<Device> {
        if let Some(path) = self.disks.lock().unwrap().pop() {
            return Some(Device { path });
        }
        let mut losetup = self.command("losetup");
        let output = losetup.args(["-f", "--show"]).arg(&self.volume).output();
        let path = match output {
            Ok(output) if output.status.success() => Ok(output.stdout),
            Ok(output) => Err(String::from_utf8_lossy(&output.stderr).into_owned()),
            Err(error) => Err(error.to_string()),
        };
        has("loop", path.as_ref()).then(|| Device {
            path: String::from_utf8(path.unwrap()).unwrap().trim().into(),
        })
    }

    /// Starts a command that stays in the foreground, and waits until it serves `self.path(name)`.
    pub(crate) fn mount_by(&self, name: &str, command: &mut Command) -> Mounted {
        let mounted = self.try_mount_by(name, command);
        mounted.unwrap_or_else(|status| panic!("{name} ended with {status}"))
    }

    /// Works like [`Self::mount_by`], but returns how the command ended if it mounted nothing.
    pub(crate) fn try_mount_by(
        &self,
        name: &str,
        command: &mut Command,
    ) -> Result<Mounted, ExitStatus> {
        let dir = self.path(name);
        if !is_mounted(&dir) {
            fs::create_dir_all(&dir).expect("a mount point");
        }
        if self.plan.can_skip {
            self.leases.prepare_holder(name, command);
        }
        if self.plan.session_lease_ms >= LONG_LEASE_MS {
            self.leases.prepare_bidder(command);
        }
        let log = self.path(&format!("{name}.log"));
        let mut daemon = start(command, &log);
        let mut ended = None;
        until("the volume is mounted", || {
            ended = daemon.try_wait().expect("a child");
            // The mount of a dead daemon may still be there, and may go at any moment.
            ended.is_some()
                || rustix::fs::statfs(&dir)
                    .is_ok_and(|found| found.f_type == libc::FUSE_SUPER_MAGIC)
        });
        ended.map_or(Ok(Mounted { dir, daemon, log }), Err)
    }

    /// Mounts the nodes `one` and `other`.
    pub(crate) fn pair(&self, flags: &[&str]) -> [Mounted; 2] {
        ["one", "other"].map(|name| self.mount(name, flags))
    }

    /// Works like [`Self::pair`], with each daemon in a PID namespace of its own, as in a container. It then gets no
    /// thread ids, and `/proc` is the outer namespace's.
    pub(crate) fn unseeing_pair(&self, flags: &[&str]) -> [Mounted; 2] {
        self.pair_under(&["unshare", "--pid", "--fork", "--kill-child"], flags)
    }

    /// Works like [`Self::pair`], with each daemon under the command `wrapper`.
    pub(crate) fn pair_under(&self, wrapper: &[&str], flags: &[&str]) -> [Mounted; 2] {
        ["one", "other"].map(|name| {
            let inner = self.mount_command(name, &self.volume, flags);
            let mut command = self.command(wrapper[0]);
            command
                .args(&wrapper[1..])
                .arg(inner.get_program())
                .args(inner.get_args());
            self.mount_by(name, command.env("GLOCKWORK_NODE_NAME", name))
        })
    }

    /// Waits until the list of a mount's unanswered requests has all these words, and returns it.
    #[track_caller]
    pub(crate) fn await_request(&self, mount: &Mounted, words: &[&str]) -> String {
        let mut list = String::new();
        until(&format!("a request has {words:?}"), || {
            // The command fails until the daemon has finished mounting, which is after the mount has appeared.
            let code;
            (code, list) = outcome(self.fs_node(&["requests"]).arg(&mount.dir));
            code == Some(0) && words.iter().all(|it| list.contains(it))
        });
        list
    }

    /// Removes the mount that a dead daemon may have left on `dir`.
    pub(crate) fn detach(&self, dir: &Path) {
        let mut umount = self.command("umount");
        umount.arg("-cil").arg(dir);
        until("a dead daemon's mount is detached", || {
            !is_mounted(dir) || umount.status().unwrap().success()
        });
    }

    /// Unmounts and checks the volume.
    pub(crate) fn finish(&self, mounts: impl IntoIterator<Item = Mounted>) {
        mounts.into_iter().for_each(Mounted::unmount);
        self.fsck();
    }

    /// Checks that `fsck.gfs2` reports nothing but its progress: some findings leave its status 0.
    pub(crate) fn fsck(&self) {
        let script = format!("fsck.gfs2 -n '{}' 2>&1", self.volume.display());
        let said = self.sh(self.dir.path(), &script);
        for line in said.split(['\r', '\n']).filter(|line| !line.is_empty()) {
            assert!(mentions_progress(line), "{said}");
        }
    }

    /// Makes each system call `call` of a process wait or fail as strace's `how` says, and logs it to the file `trace`.
    /// Dropping the result ends that.
    pub(crate) fn inject(&self, pid: u32, call: &str, how: &str) -> Injection {
        let mut strace = self.command("strace");
        strace.args(["-fqq", "-e", &format!("trace={call}")]);
        strace.args(["-p", &pid.to_string()]);
        strace.arg("-o").arg(self.path("trace"));
        let strace = strace.arg(format!("--inject={call}:{how}")).spawn();
        until("every thread is traced", || {
            thread_files(pid, "status").all(|it| !it.contains("TracerPid:\t0\n"))
        });
        Injection {
            strace: Killed(strace.expect("strace starts")),
            pid,
            replaces_results: how.contains("error=") || how.contains("retval="),
        }
    }

    /// Returns what [`Self::inject`] has logged so far.
    pub(crate) fn trace(&self) -> String {
        fs::read_to_string(self.path("trace")).unwrap_or_default()
    }

    /// Waits until [`Self::inject`] has logged these words.
    #[track_caller]
    pub(crate) fn await_trace(&self, words: &str) {
        until(&format!("strace logs {words:?}"), || {
            self.trace().contains(words)
        });
    }

    /// Takes half a lease from a mount. It must be cut off from the servers, or it would get a new one.
    pub(crate) fn skip_half_lease(&self, mount: &Mounted) {
        assert!(self.plan.can_skip, "the plan needs `can_skip`");
        (self.leases).skip(mount.name(), self.plan.session_lease_ms / 2);
    }

    /// Works like [`Self::skip_half_lease`], with a whole one.
    pub(crate) fn skip_lease(&self, mount: &Mounted) {
        self.skip_half_lease(mount);
        self.skip_half_lease(mount);
    }

    /// Ends the lease of the session `name` at the leader and on the volume. Its holder must have ended, or skipped its
    /// lease.
    #[track_caller]
    pub(crate) fn expire(&self, name: &str) {
        self.leases.end_ownership();
        self.leases.expire(name);
    }

    /// Works like [`Self::expire`], for a command whose session has the default name.
    #[track_caller]
    pub(crate) fn expire_command(&self, command: &Child) {
        let system = rustix::system::uname();
        let host = system.nodename().to_string_lossy();
        self.expire(&format!("{host}:{}", command.id()));
    }

    /// Kills a node, and ends its lease.
    #[track_caller]
    pub(crate) fn kill_and_expire(&self, mount: Mounted) {
        let name = mount.name().to_owned();
        mount.kill();
        self.expire(&name);
    }

    /// Kills a node, evicts its session, and confirms its fence.
    pub(crate) fn bury(&self, mount: Mounted) {
        let name = mount.name().to_owned();
        mount.kill();
        self.leases.end_ownership();
        run(self.dlm(&["evict"]).arg(&name));
        // The servers may have fenced it already.
        succeeds(self.dlm(&["fence", "confirm"]).arg(&name));
    }

    /// Kills a lock server, counted from 0, and starts it again after `meanwhile`.
    pub(crate) fn crash_server(&self, index: usize, meanwhile: impl FnOnce()) {
        let server = &mut self.servers.lock().unwrap()[index];
        server.kill().expect("a child");
        server.wait().expect("a child");
        meanwhile();
        *server = self.start_server(index);
    }

    fn start_server(&self, index: usize) -> Child {
        let id = (index + 1).to_string();
        let mut command = server(Leases::Of(self.plan.session_lease_ms), |it| {
            let Some(user) = self.plan.server_user else {
                return self.command(it);
            };
            // The capability lets the server use the stage's directory.
            let mut command = self.command("setpriv");
            command.arg(format!("--reuid={user}"));
            command.args(["--inh-caps=+dac_override", "--ambient-caps=+dac_override"]);
            command.arg(it);
            command
        });
        command
            .args(["--listen", &self.addresses[index]])
            .args(self.plan.server_flags)
            .env("STATE_DIRECTORY", self.dir.path());
        self.leases.prepare_server(&mut command);
        if self.addresses.len() > 1 {
            command.args(["--id", &id, "--data"]);
            command.arg(self.path(&format!("server{id}")));
            for (peer, address) in (1..).zip(&self.addresses) {
                command.arg(format!("--peer={peer}={address}"));
            }
        }
        start(&mut command, &self.path(&format!("server{id}.log")))
    }

    pub(crate) fn logs(&self) -> impl Iterator<Item = PathBuf> {
        let entries = fs::read_dir(&self.dir).into_iter().flatten().flatten();
        let paths = entries.map(|entry| entry.path());
        paths.filter(|path| path.extension().is_some_and(|end| end == "log"))
    }

    fn show_logs(&self) {
        for path in self.logs() {
            let log = fs::read_to_string(&path).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            let last = lines[lines.len().saturating_sub(30)..].join("\n");
            eprintln!("--- {}\n{last}", path.display());
        }
    }
}

impl Drop for Stage {
    fn drop(&mut self) {
        if thread::panicking() {
            self.show_logs();
            let _ = File::create(self.path("has-failed"));
        }
        // `wait` closes the watchdog's input.
        let _ = self.watchdog.wait();
        for server in self.servers.get_mut().into_iter().flatten() {
            let _ = server.wait();
        }
    }
}

/// A loop device, which is detached when it is dropped.
pub(crate) struct Device {
    pub(crate) path: PathBuf,
}

impl Drop for Device {
    fn drop(&mut self) {
        if !disks().contains(&self.path) {
            let _ = Command::new("losetup").arg("-d").arg(&self.path).status();
        }
    }
}

/// Lists `GLOCKWORK_DISKS`: the devices through which several machines see one disk. The stage **overwrites** and
/// reserves that disk instead of using a file. `tests/guest/reservations` sets the variable for `fault_durability.rs`.
fn disks() -> Vec<PathBuf> {
    let given = std::env::var_os("GLOCKWORK_DISKS");
    let disks = given.iter().flat_map(std::env::split_paths);
    disks.map(|disk| disk.canonicalize().unwrap()).collect()
}

/// A mount and its daemon.
pub(crate) struct Mounted {
    pub(crate) dir: PathBuf,
    daemon: Child,
    log: PathBuf,
}

impl Mounted {
    /// Returns the name of its directory, which is usually that of its node.
    pub(crate) fn name(&self) -> &str {
        let name = self.dir.file_name().and_then(OsStr::to_str);
        name.expect("a name")
    }

    pub(crate) fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.dir.join(name)
    }

    pub(crate) fn log(&self) -> String {
        fs::read_to_string(&self.log).expect("a log")
    }

    /// Waits until the daemon has logged these words `count` times.
    #[track_caller]
    pub(crate) fn await_log(&self, words: &str, count: usize) {
        until(words, || self.log().matches(words).count() >= count);
    }

    pub(crate) fn free_blocks(&self) -> u64 {
        rustix::fs::statvfs(&self.dir).unwrap().f_bfree
    }

    pub(crate) fn free_bytes(&self) -> u64 {
        let numbers = rustix::fs::statvfs(&self.dir).unwrap();
        numbers.f_bfree * numbers.f_frsize
    }

    pub(crate) fn pid(&self) -> u32 {
        self.daemon.id()
    }

    /// Works like [`Self::pid`], but returns the daemon's pid if it runs under `unshare`.
    pub(crate) fn inner_pid(&self) -> u32 {
        let children = fs::read_to_string(format!("/proc/{0}/task/{0}/children", self.pid()));
        let child = children.ok().and_then(|list| list.trim().parse().ok());
        let name = fs::read_to_string(format!("/proc/{}/comm", self.pid()));
        let is_wrapper = name.is_ok_and(|name| name.trim() == "unshare");
        child.filter(|_| is_wrapper).unwrap_or_else(|| self.pid())
    }

    pub(crate) fn signal(&self, signal: Signal) {
        let daemon = Pid::from_raw(self.inner_pid().cast_signed()).expect("a process");
        kill_process(daemon, signal).expect("a child");
    }

    /// Sends SIGSTOP, and waits until every thread of the daemon has stopped.
    pub(crate) fn suspend(&self) {
        self.signal(Signal::STOP);
        until("the daemon has stopped", || {
            let mut states = thread_files(self.inner_pid(), "status");
            // A thread in a call on its own mount stays in the state D.
            states.all(|it| !it.contains("State:\tR") && !it.contains("State:\tS"))
        });
    }

    /// Waits until the daemon has ended.
    pub(crate) fn wait(mut self) -> ExitStatus {
        self.daemon.wait().expect("a child")
    }

    /// Kills the daemon, and leaves its dead mount in place.
    pub(crate) fn kill(mut self) {
        self.crash();
    }

    /// Works like [`Self::kill`], for a mount that the caller is about to replace.
    pub(crate) fn crash(&mut self) {
        self.signal(Signal::KILL);
        self.daemon.wait().expect("a child");
    }

    /// Unmounts, and checks that the daemon exits successfully.
    pub(crate) fn unmount(self) {
        umount(&self.dir);
        let status = self.wait();
        assert!(status.success(), "the daemon ended with {status}");
    }
}

/// Unmounts. A process that another test is starting holds our open files for a moment, so this retries.
pub(crate) fn umount(dir: &Path) {
    until("no file of the mount is open", || {
        succeeds(Command::new("umount").arg("-c").arg(dir))
    });
}

/// Opens a file for appending, and creates it if necessary.
pub(crate) fn appender(path: &Path) -> File {
    let file = File::options().create(true).append(true).open(path);
    file.expect("a file")
}

/// Opens an existing file for writing only.
#[track_caller]
pub(crate) fn open_to_write(path: impl AsRef<Path>) -> File {
    File::options().write(true).open(path).unwrap()
}

/// Opens an existing file for reading and writing, with further `flags` such as `O_DIRECT`.
#[track_caller]
pub(crate) fn open_to_update(path: impl AsRef<Path>, flags: i32) -> File {
    let mut options = File::options();
    options.read(true).write(true).custom_flags(flags);
    options.open(path).unwrap()
}

/// Opens a file for reading and writing, and creates it if necessary.
pub(crate) fn open_or_create(path: impl AsRef<Path>) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).write(true).create(true).truncate(false);
    options.open(path)
}

/// Reads the file `name` of each thread of a process in /proc. Leaves out the threads that end meanwhile.
pub(crate) fn thread_files(pid: u32, name: &str) -> impl Iterator<Item = String> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    threads.flat_map(move |it| fs::read_to_string(it.path().join(name)))
}

/// Returns whether this process runs as root. If not, skips the test and prints `why`.
pub(crate) fn has_root(why: &str) -> bool {
    let is_root = rustix::process::geteuid().is_root();
    has("root", is_root.then_some(()).ok_or(why))
}

/// Returns whether the kernel has at least this version. If not, skips the test.
pub(crate) fn has_linux(major: u32, minor: u32) -> bool {
    let found = (!is_linux_before(major, minor)).then_some(());
    has(
        &format!("linux-{major}.{minor}"),
        found.ok_or("an older kernel"),
    )
}

pub(crate) fn is_linux_before(major: u32, minor: u32) -> bool {
    let system = rustix::system::uname();
    let release = system.release().to_string_lossy();
    let mut numbers = release.split(|it: char| !it.is_ascii_digit());
    let mut next = || numbers.next().and_then(|it| it.parse().ok());
    next().zip(next()).expect("a version") < (major, minor)
}

pub(crate) fn is_mounted(dir: &Path) -> bool {
    let mounts = fs::read_to_string("/proc/mounts").expect("the mount table");
    mounts.contains(&format!(" {} ", dir.display()))
}

/// Runs a command that must succeed, and returns its standard output.
#[track_caller]
pub(crate) fn run(command: &mut Command) -> String {
    let output = command.output().expect("the program starts");
    let [out, errors] = [&output.stdout, &output.stderr].map(|text| String::from_utf8_lossy(text));
    let status = output.status;
    assert!(status.success(), "{command:?}: {status}\n{out}{errors}");
    out.into_owned()
}

/// Runs a command that must exit with `code` and have `words` in its standard error. Returns its standard error.
#[track_caller]
pub(crate) fn fails(command: &mut Command, code: i32, words: &str) -> String {
    let output = command.output().expect("the program starts");
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(code), "{command:?}: {said}");
    assert!(said.contains(words), "{command:?}: {said}");
    said
}

/// Runs a command, and returns its exit code and all that it has printed.
pub(crate) fn outcome(command: &mut Command) -> (Option<i32>, String) {
    let output = command.output().expect("the program starts");
    let said = String::from_utf8([output.stdout, output.stderr].concat());
    (output.status.code(), said.expect("text"))
}

#[track_caller]
pub(crate) fn assert_eio<T>(result: io::Result<T>, what: &str) {
    let errno = result.err().and_then(|error| error.raw_os_error());
    assert_eq!(errno, Some(libc::EIO), "{what}");
}

pub(crate) fn succeeds(command: &mut Command) -> bool {
    command.output().is_ok_and(|output| output.status.success())
}

fn start(command: &mut Command, log: &Path) -> Child {
    command.stdout(appender(log)).stderr(appender(log));
    command.spawn().expect("the program starts")
}

fn may_mount() -> Result<(), String> {
    let device = File::options().read(true).write(true).open("/dev/fuse");
    device.map_err(|error| format!("/dev/fuse: {error}"))?;
    let may = succeeds(Command::new("unshare").args(["-m", "true"]));
    may.then_some(()).ok_or_else(|| "no right to mount".into())
}
