//! Tests when a dead node's session needs no fence, because it has provably ended. A daemon keeps a *record* of its
//! session on its local disk. With it, a successor on the same machine *attests* to the lock servers that the old
//! daemon is gone. All nodes here could be fenced only by an operator's confirmation, which no test gives while it is
//! needed. A *stage* is a test cluster.

mod shortcuts;

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use dlm_locks::internal::Terms;
use fs_node::node::{Cancel, Fence, Sharing};
use fs_node::{Node, NodeConfig};
use glockwork_testing::child::{Killed, Process};
use glockwork_testing::machine::{disguise, may_disguise};
use glockwork_testing::needs::has_strace;
use glockwork_testing::net::free_address;
use glockwork_testing::programs::program;
use glockwork_testing::servers::LONG_LEASE_MS;
use glockwork_testing::wait::until;
use rustix::process::Signal;
use serde_json::Value;

use crate::injection::Injection;
use crate::pause::cut_off;
use crate::stage::{Mounted, Plan, Stage, run, succeeds};
use crate::views::metric;

const FENCED: &[&str] = &["--fenced"];

/// The lease of the tests that take real time.
const SHORT_LEASE_MS: u32 = 5_000;

/// Starts a lock server that keeps its sessions through a crash.
fn stage(session_lease_ms: u32) -> Option<Stage> {
    Stage::with(Plan {
        size: "64m",
        session_lease_ms,
        can_skip: true,
        server_flags: &["--data", "data", "--allow-faults"],
        ..Plan::default()
    })
}

fn records(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap();
    entries.map(|entry| entry.unwrap().path()).collect()
}

/// Starts the node `one` in a mount namespace of its own, with its records in `directory`. `hardware` and `boot` fake
/// the machine's hardware ID and boot ID.
fn boot(stage: &Stage, hardware: u8, boot: u8, directory: &str) -> Process {
    fs::create_dir_all(stage.path("one")).unwrap();
    let mut command = stage.command("unshare");
    disguise(&mut command, hardware, boot).arg(program("fs-node"));
    command.args("mount --foreground --fenced --wait forever --name one volume one".split(' '));
    Process::start(command.env("GLOCKWORK_SESSIONS", stage.path(directory)))
}

fn attest_after_boot(stage: &Stage, hardware: u8, directory: &str, wait: &str) -> Command {
    let mut command = stage.command("unshare");
    disguise(&mut command, hardware, 2).arg(program("fs-node"));
    command.args(["vouch", "--wait", wait]);
    command.env("GLOCKWORK_SESSIONS", stage.path(directory));
    command
}

/// Copies the record in the directory `disk` into the directory `copy`, and returns the new one.
fn clone_disk(stage: &Stage) -> PathBuf {
    let record = fs::read_to_string(&records(&stage.path("disk"))[0]).unwrap();
    let copy = stage.path("copy/1.session");
    fs::create_dir_all(stage.path("copy")).unwrap();
    fs::write(&copy, "").unwrap();
    // A copy of the whole disk would have kept the inode's number.
    let (rest, _) = record.rsplit_once(',').unwrap();
    let inode = fs::metadata(&copy).unwrap().ino();
    fs::write(&copy, format!("{rest},{inode}]}}\n")).unwrap();
    copy
}

/// Returns the status of the oldest session with the name `one`, or null.
fn session_of_one(stage: &Stage) -> Value {
    let output = stage.dlm(&["sessions", "--json"]).output().unwrap();
    let status: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let mut sessions = status["sessions"].as_array().into_iter().flatten();
    sessions
        .find(|it| it["name"] == "one")
        .cloned()
        .unwrap_or_default()
}

fn end(mut node: Process, signal: Signal) -> Option<i32> {
    node.signal(signal);
    node.exit_code()
}

#[test]
fn a_successor_attests_for_a_killed_node_and_no_other_node_does() {
    let Some(stage) = stage(LONG_LEASE_MS) else {
        return;
    };
    let one = stage.mount("one", FENCED);
    stage.sh(&one.dir, "echo kept >file; sync file");
    stage.kill_and_expire(one);
    fs::create_dir(stage.path("other")).unwrap();
    let other = Process::start(&mut stage.mount_command("other", &stage.volume, FENCED));
    other.says("dlm fence confirm");
    let again = stage.mount("one", FENCED);
    assert_eq!(stage.sh(&again.dir, "cat file"), "kept\n");
    other.says("has joined");
    let late = run(&mut stage.dlm(&["fence", "confirm", "one"]));
    assert!(late.contains("nothing is left to confirm"), "{late}");
    assert!(!succeeds(&mut stage.dlm(&["fence", "confirm", "other"])));
    assert_eq!(end(other, Signal::TERM), Some(0));
    stage.finish([again]);
    assert_eq!(records(&stage.path("sessions")), [] as [PathBuf; 0]);
}

#[test]
fn a_machine_that_has_booted_attests_and_its_clone_does_not() {
    let Some(stage) = stage(LONG_LEASE_MS).filter(|_| may_disguise()) else {
        return;
    };
    let original = boot(&stage, 1, 1, "disk");
    original.says("has joined");
    end(original, Signal::KILL);
    stage.expire("one");
    // The clone's disk is the same down to the inodes.
    let clone = boot(&stage, 2, 2, "disk");
    clone.says("dlm fence confirm");
    end(clone, Signal::TERM);
    let booted = boot(&stage, 1, 3, "disk");
    booted.says("has joined");
    assert_eq!(end(booted, Signal::TERM), Some(0));
    stage.fsck();
}

#[test]
fn the_vouch_command_needs_no_volume() {
    let Some(stage) = stage(LONG_LEASE_MS).filter(|_| may_disguise()) else {
        return;
    };
    let vouch = |hardware, wait| attest_after_boot(&stage, hardware, "disk", wait);
    let original = boot(&stage, 1, 1, "disk");
    original.says("has joined");
    let mut booted = None;
    stage.crash_server(0, || {
        end(original, Signal::KILL);
        assert!(
            run(&mut vouch(2, "0")).contains("no former session"),
            "a clone"
        );
        assert_eq!(vouch(1, "0").output().unwrap().status.code(), Some(1));
        booted = vouch(1, "forever").spawn().ok();
    });
    stage.expire("one");
    assert!(booted.unwrap().wait().unwrap().success());
    assert_eq!(records(&stage.path("disk")), [] as [PathBuf; 0]);
    let other = stage.mount("other", FENCED);
    stage.finish([other]);
}

#[test]
fn a_clone_with_the_same_hardware_number_spares_the_live_original() {
    let Some(stage) = Stage::small().filter(|_| may_disguise()) else {
        return;
    };
    let original = boot(&stage, 1, 1, "disk");
    original.says("has joined");
    let copy = clone_disk(&stage);
    let clone = boot(&stage, 1, 2, "copy");
    clone.says("waiting for the end of another session");
    assert!(!copy.exists(), "the clone drops a live session's record");
    end(clone, Signal::TERM);
    let status: Value = serde_json::from_str(&run(&mut stage.dlm(&["status", "--json"]))).unwrap();
    assert_eq!(status["sessions"][0]["session"], 1, "{status}");
    assert_eq!(end(original, Signal::TERM), Some(0));
    stage.fsck();
}

#[test]
fn the_last_node_leaves_without_servers_and_another_machine_mounts() {
    let Some(stage) = stage(LONG_LEASE_MS) else {
        return;
    };
    let last = stage.mount("last", FENCED);
    stage.sh(
        &last.dir,
        "echo precious >file; head -c 3M /dev/zero >large",
    );
    stage.crash_server(0, || last.unmount());
    let next = stage.mount("next", &["--fenced", "--wait", "forever"]);
    assert_eq!(
        stage.sh(&next.dir, "cat file; wc -c <large"),
        "precious\n3145728\n"
    );
    stage.finish([next]);
}

#[test]
fn a_survivor_finds_the_last_changes_of_a_node_that_was_cut_off() {
    let Some(stage) = stage(LONG_LEASE_MS) else {
        return;
    };
    let [one, other] = stage.pair(FENCED);
    stage.sh(&one.dir, "echo precious >file");
    run(&mut stage.dlm(&["fault", "partition", "1,one"]));
    one.unmount();
    assert_eq!(stage.sh(&other.dir, "timeout 60 cat file"), "precious\n");
    stage.finish([other]);
}

#[test]
fn an_embedded_node_that_stops_without_servers_reports_its_losses_and_restarts_without_a_fence() {
    let Some(stage) = stage(SHORT_LEASE_MS) else {
        return;
    };
    let start = || {
        let config = NodeConfig {
            fenced: true,
            ..stage.node_config("embedded")
        };
        let terms = Terms {
            pause_max: Duration::MAX,
            ..Terms::default()
        };
        Node::try_start(
            config,
            Fence::default(),
            Some((Sharing::Cluster, terms)),
            None,
            &Cancel::default(),
        )
        .unwrap()
    };
    let node = start();
    let task = node.task("writes");
    let file = task.create_file(task.root(), "kept").unwrap();
    task.truncate(file, 3).unwrap();
    node.sync().unwrap();
    assert_eq!(node.unsaved(), None);
    stage.crash_server(0, || {
        until("the node pauses", || node.is_paused());
        // All its glocks are cached, so only the commit needs the lease.
        task.truncate(file, 7).unwrap();
        assert!(node.unsaved().is_some());
        drop(task);
        let said = node.stop().unwrap_err().to_string();
        assert!(
            said.contains("could not flush: the latest changes"),
            "{said}"
        );
    });
    until("the server is back", || {
        succeeds(&mut stage.dlm(&["health", &stage.endpoints()]))
    });
    let node = start();
    assert_eq!(node.task("reads").attributes(file).unwrap().size, 3);
    node.stop().unwrap();
    stage.fsck();
}

#[test]
fn a_clone_leaves_a_silent_original_the_rest_of_its_lease() {
    let Some(stage) = stage(LONG_LEASE_MS).filter(|_| may_disguise()) else {
        return;
    };
    let original = boot(&stage, 1, 1, "disk");
    original.says("has joined");
    let copy = clone_disk(&stage);
    original.signal(Signal::STOP);
    let mut clone = attest_after_boot(&stage, 1, "copy", "0").spawn().unwrap();
    until("most of the lease has passed", || {
        session_of_one(&stage)["lease_left_us"].as_u64() < Some(u64::from(LONG_LEASE_MS) * 450)
    });
    original.signal(Signal::CONT);
    assert!(clone.wait().unwrap().success() && !copy.exists());
    assert_eq!(session_of_one(&stage)["state"], "live");
    assert_eq!(end(original, Signal::TERM), Some(0));
}

#[test]
fn a_clone_leaves_an_evicted_original_a_whole_lease() {
    let Some(stage) = stage(SHORT_LEASE_MS).filter(|_| may_disguise()) else {
        return;
    };
    let original = boot(&stage, 1, 1, "disk");
    original.says("has joined");
    clone_disk(&stage);
    original.signal(Signal::STOP);
    let began = Instant::now();
    run(&mut stage.dlm(&["evict", "one"]));
    let said = run(&mut attest_after_boot(&stage, 1, "copy", "0"));
    assert!(said.contains("needs no fence"), "{said}");
    assert!(began.elapsed().as_millis() >= SHORT_LEASE_MS.into());
    end(original, Signal::KILL);
}

#[test]
fn a_reboot_replaces_the_fence_command_but_not_the_lease() {
    let plan = Plan {
        size: "64m",
        session_lease_ms: SHORT_LEASE_MS,
        server_flags: &["--data", "data", "--fence-command", "touch switched-off"],
        ..Plan::default()
    };
    let Some(stage) = Stage::with(plan).filter(|_| may_disguise()) else {
        return;
    };
    let original = boot(&stage, 1, 1, "disk");
    original.says("has joined");
    let mut booted = None;
    stage.crash_server(0, || {
        end(original, Signal::KILL);
        booted = attest_after_boot(&stage, 1, "disk", "forever").spawn().ok();
    });
    assert!(booted.unwrap().wait().unwrap().success());
    assert_eq!(session_of_one(&stage)["death"], "its lease ran out");
    stage.finish([stage.mount("other", FENCED)]);
    assert!(!stage.path("switched-off").exists());
}

/// A cluster whose volume is an image on another mount. As on NFS, nothing says when a write to it has ended.
struct Remote {
    storage: Mounted,
    stage: Stage,
}

/// Overwrites a block in place, which needs no journal.
const OVERWRITE: &str =
    "yes late | dd of=one/file bs=4k count=1 iflag=fullblock oflag=direct conv=notrunc";

impl Remote {
    fn new() -> Option<Self> {
        let stage = stage(LONG_LEASE_MS).filter(|_| has_strace())?;
        let storage = stage.mount("storage", &["--alone"]);
        let mut mkfs = stage.fs_node(&["mkfs", "-q", "-j", "2", "-J", "8", "-t", "test:remote"]);
        run(mkfs.args(["storage/image", "32m"]));
        Some(Self { storage, stage })
    }

    /// Mounts the node `one`, and gives it a file.
    fn mount(&self) -> Mounted {
        self.mount_with(&[])
    }

    fn mount_with(&self, flags: &[&str]) -> Mounted {
        let (image, flags) = (
            self.storage.path("image"),
            [&["--fenced", "--rejoin"], flags].concat(),
        );
        let one = self.stage.mount_from("one", &image, &flags);
        self.stage
            .sh(&one.dir, "head -c 64k /dev/zero >file; sync file");
        one
    }

    fn overwrite(&self) -> Command {
        let mut command = self.stage.command("sh");
        command.args(["-c", OVERWRITE]).stderr(Stdio::null());
        command
    }

    /// Begins a write, lets strace treat it as `how` says, and returns strace and the writer.
    fn disturb_write(&self, one: &Mounted, how: &str) -> (Injection, Killed) {
        let strace = self.stage.inject(one.pid(), "pwritev", how);
        let writer = Killed(self.overwrite().spawn().unwrap());
        self.stage.await_trace("late");
        (strace, writer)
    }

    /// Lets a write lose its path, and succeed when the node repeats it.
    fn fail_over(&self, one: &Mounted) {
        let (strace, mut writer) = self.disturb_write(one, "error=ENOLINK");
        until("the write is repeated", || {
            let trace = self.stage.trace();
            trace.lines().filter(|line| line.contains("late")).count() > 1
        });
        drop(strace);
        assert!(writer.0.wait().unwrap().success());
    }

    fn cut_off_until_dead(&self, one: &Mounted) {
        cut_off(&self.stage, one);
        until("the node is dead", || {
            crate::rejoin::need_one(&self.stage);
            session_of_one(&self.stage)["state"] == "dead"
        });
        run(&mut self.stage.dlm(&["fault", "heal"]));
    }

    /// Checks that neither the machine nor its next node attests for `one`, and that a confirmation lets that node in.
    fn needs_fence(self) {
        let stage = &self.stage;
        stage.expire("one");
        let said = run(&mut stage.fs_node(&["vouch", "--wait", "60"]));
        assert!(said.contains("needs its fence"), "{said}");
        let image = self.storage.path("image");
        let next = Process::start(&mut stage.mount_command("one", &image, FENCED));
        next.says("dlm fence confirm");
        self.confirm();
        next.says("has joined");
        assert_eq!(end(next, Signal::TERM), Some(0));
        self.finish();
    }

    fn confirm(&self) {
        let old = session_of_one(&self.stage);
        assert_eq!(old["state"], "dead");
        run(&mut self
            .stage
            .dlm(&["fence", "confirm", &old["session"].to_string()]));
    }

    fn finish(self) {
        run(&mut self.stage.fs_node(&["vouch"]));
        assert_eq!(records(&self.stage.path("sessions")), [] as [PathBuf; 0]);
        self.stage.sh(&self.storage.dir, "fsck.gfs2 -n image");
        self.storage.unmount();
    }
}

#[test]
fn a_node_that_is_killed_in_a_write_needs_its_fence() {
    let Some(remote) = Remote::new() else { return };
    let one = remote.mount();
    let stop = remote.stage.stop_at(&one, &["after-write"]);
    let writer = Killed(remote.overwrite().spawn().unwrap());
    stop.await_arrival();
    one.signal(Signal::KILL);
    drop((stop, writer));
    one.wait();
    remote.needs_fence();
}

#[test]
fn a_node_whose_write_has_failed_or_timed_out_keeps_its_locks_until_its_fence() {
    for how in ["error=EIO", "error=ETIMEDOUT"] {
        let Some(remote) = Remote::new() else { return };
        let one = remote.mount();
        let strace = remote.stage.inject(one.pid(), "pwritev", how);
        assert!(!succeeds(&mut remote.overwrite()));
        drop(strace);
        one.signal(Signal::TERM);
        one.wait();
        remote.needs_fence();
    }
}

#[test]
fn a_node_that_is_killed_in_a_submitted_write_needs_its_fence() {
    let Some(remote) = Remote::new() else { return };
    let http = &free_address();
    let one = remote.mount_with(&["--async-direct-io", "--http-listen", http]);
    let stop = remote.stage.stop_at(&one, &["before-reaping"]);
    let mut writer = Killed(remote.overwrite().spawn().unwrap());
    until("a write has reached the storage, and has no answer", || {
        if writer.0.try_wait().unwrap().is_some() {
            writer = Killed(remote.overwrite().spawn().unwrap());
        }
        let image = fs::read(remote.storage.path("image")).unwrap();
        // The reaper also comes to the stop if a thread has taken the write, and settled it.
        stop.is_reached()
            && metric(http, "glockwork_node_mount_submitted_total") > 0.0
            && image.chunks(512).any(|it| it.starts_with(b"late\n"))
    });
    one.signal(Signal::KILL);
    drop((stop, writer));
    one.wait();
    remote.needs_fence();
}

#[test]
fn a_node_whose_submitted_write_has_failed_keeps_its_locks_until_its_fence() {
    let Some(remote) = Remote::new() else { return };
    let one = remote.mount_with(&["--async-direct-io"]);
    // This replaces the kernel's event by one with EIO, for the slot that a lone transfer gets.
    let event = [255, 0, -i64::from(libc::EIO)].map(|it| format!("{:016x}", it.swap_bytes()));
    let how = format!("poke_exit=@arg4={}", event.concat());
    let strace = remote.stage.inject(one.pid(), "io_getevents", &how);
    until("a write fails", || !succeeds(&mut remote.overwrite()));
    drop(strace);
    one.signal(Signal::TERM);
    one.wait();
    remote.needs_fence();
}

#[test]
fn a_node_that_has_repeated_a_write_unmounts_but_leaves_no_shutdown_record() {
    let Some(remote) = Remote::new() else { return };
    let one = remote.mount();
    remote.fail_over(&one);
    one.unmount();
    let one = remote.mount();
    remote.fail_over(&one);
    remote.stage.crash_server(0, || {
        one.signal(Signal::TERM);
        one.wait();
    });
    remote.needs_fence();
}

#[test]
fn a_mount_that_has_repeated_a_write_rejoins_only_after_its_fence() {
    let Some(remote) = Remote::new() else { return };
    let one = remote.mount();
    remote.fail_over(&one);
    remote.stage.sh(&one.dir, "sync file");
    remote.cut_off_until_dead(&one);
    let has_rejoined = || one.log().contains("joined again as");
    until("the mount waits", || {
        has_rejoined() || one.log().contains("dlm fence confirm")
    });
    remote.confirm();
    until("the mount has rejoined", has_rejoined);
    one.unmount();
    remote.finish();
}

#[test]
fn a_node_whose_writes_are_settled_rejoins_and_restarts_without_a_fence() {
    let Some(remote) = Remote::new() else { return };
    let one = remote.mount();
    let (strace, mut writer) = remote.disturb_write(&one, "delay_exit=200s");
    drop(strace);
    assert!(writer.0.wait().unwrap().success());
    remote.stage.sh(&one.dir, "sync file");
    remote.cut_off_until_dead(&one);
    one.await_log("joined again as", 1);
    // A frozen node writes only its heartbeats.
    let mut freeze = remote
        .stage
        .fs_node(&["freeze", "storage/image", "--", "sh", "-c"]);
    let mut freeze = freeze
        .arg(format!("kill -KILL {}", one.pid()))
        .spawn()
        .unwrap();
    one.wait();
    let said = run(&mut remote.stage.fs_node(&["vouch"]));
    assert!(said.contains("needs no fence"), "{said}");
    freeze.wait().unwrap();
    remote.mount().unmount();
    remote.finish();
}
