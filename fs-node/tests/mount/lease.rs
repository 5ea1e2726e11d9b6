//! Tests that a node writes to its device only while the lease of its lock session is valid, because other nodes replay
//! its journal afterwards. The daemon checks the lease before each write, and a kernel *timer* kills it if a write is
//! still pending when the lease ends. The tests hold the writes at stop points, or slow them with strace.

use std::fs::{self, File};
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Stdio};

use glockwork_testing::child::Killed;
use glockwork_testing::needs::has_installed;
use glockwork_testing::programs::program;
use glockwork_testing::wait::until;
use rustix::process::{Pid, Signal, kill_process};

use crate::injection::Injection;
use crate::stage::{Device, Mounted, Plan, Stage, run};

/// Each file's inode takes a separate write when the node gives up its glocks (its cached cluster locks).
const FILES: usize = 60;

/// Two machines, of which `one` has files whose inodes are only in its journal.
struct Scene {
    one: Mounted,
    /// The daemon of `one`.
    pid: u32,
    other: Mounted,
    device: Device,
    other_device: Device,
    stage: Stage,
}

impl Scene {
    /// Mounts both. With `is_init`, the daemon of `one` is the first process of its container.
    fn new(is_init: bool) -> Option<Self> {
        Self::on(Stage::short_lease()?, is_init)
    }

    fn on(stage: Stage, is_init: bool) -> Option<Self> {
        has_installed("strace", "strace").then_some(())?;
        let (device, other_device) = (stage.device()?, stage.device()?);
        let mut command = stage.command("unshare");
        command
            .args(is_init.then_some("-pf"))
            .arg(program("fs-node"));
        command.args([
            "mount",
            "--foreground",
            "--async-direct-io",
            "--name",
            "one",
        ]);
        let one = stage.mount_by("one", command.arg(&device.path).arg(stage.path("one")));
        let pid = one.inner_pid();
        let other = stage.mount_from("other", &other_device.path, &[]);
        fs::create_dir(one.path("in")).unwrap();
        fill(&one, "old");
        Some(Self {
            one,
            pid,
            other,
            device,
            other_device,
            stage,
        })
    }

    /// Delays each device write of the daemon as strace's `how` says.
    fn slow_down(&self, how: &str) -> Injection {
        self.stage.inject(self.pid, "pwritev", how)
    }

    /// Makes `one` write its inodes back, and returns once it has begun `writes` writes. The returned reader ends when
    /// the other node has the glocks.
    fn begin_write_back(&self, writes: usize) -> Child {
        let mut reader = self.stage.command("cat");
        let reader = reader.arg(self.other.path("in/0")).stdout(Stdio::null());
        let reader = reader.spawn().expect("cat starts");
        until("the write-back has begun", || {
            self.stage.trace().matches("pwritev(").count() >= writes
        });
        reader
    }

    /// Returns the number of sectors that `one` has written.
    fn written(&self) -> u64 {
        let name = self.device.path.file_name().expect("a name");
        let stat = fs::read_to_string(Path::new("/sys/block").join(name).join("stat")).unwrap();
        stat.split_whitespace().nth(6).unwrap().parse().unwrap()
    }

    fn signal(&self, signal: Signal) {
        // The timer may have ended the daemon already.
        let _ = kill_process(Pid::from_raw(self.pid.cast_signed()).unwrap(), signal);
    }

    /// Lets the survivor overwrite all files, and then `one` run freely to its end. Checks that `one` has written
    /// nothing since the replay, and returns its exit status as a shell shows it.
    fn finish(self, mut reader: Child, hindrance: impl Sized) -> i32 {
        assert!(reader.wait().unwrap().success());
        // The reader may have got its glocks before the fault. This file's glock is free only after the replay.
        fs::metadata(self.other.path(format!("in/{}", FILES - 1))).unwrap();
        let written = self.written();
        fill(&self.other, "new");
        run(self.stage.fs_node(&["umount"]).arg(&self.other.dir));
        drop(hindrance);
        self.signal(Signal::CONT);
        until("the daemon has withdrawn or ended", || {
            fs::metadata(self.one.path("absent"))
                .is_err_and(|error| error.raw_os_error() != Some(libc::ENOENT))
        });
        self.stage.sh(
            Path::new("/"),
            &format!("umount -cl {}", self.one.dir.display()),
        );
        until("the daemon has ended", || {
            let status = fs::read_to_string(format!("/proc/{}/status", self.pid));
            status.map_or(true, |status| status.contains("State:\tZ"))
        });
        assert_eq!(self.written(), written, "sectors written after the replay");
        let again = self.stage.mount_from("other", &self.other_device.path, &[]);
        for number in 0..FILES {
            let found = fs::read_to_string(again.path(format!("in/{number}"))).unwrap();
            assert!(found == content("new"), "file {number}");
        }
        self.stage.finish([again]);
        let status = self.one.wait();
        status
            .code()
            .unwrap_or_else(|| 128 + status.signal().unwrap())
    }
}

fn content(word: &str) -> String {
    word.repeat(if word == "old" { 2_000 } else { 1 })
}

fn fill(mount: &Mounted, word: &str) {
    for number in 0..FILES {
        fs::write(mount.path(format!("in/{number}")), content(word)).unwrap();
    }
    for name in [format!("in/{}", FILES - 1), "in".to_owned()] {
        File::open(mount.path(name)).unwrap().sync_all().unwrap();
    }
}

/// Stops the daemon while a write-back is at this point, and returns its exit status.
fn stop_in_write_back(is_init: bool, point: &str) -> Option<i32> {
    let scene = Scene::new(is_init)?;
    let stop = scene.stage.stop_at(&scene.one, &[point]);
    let reader = scene.begin_write_back(0);
    stop.await_arrival();
    scene.signal(Signal::STOP);
    Some(scene.finish(reader, stop))
}

#[test]
fn a_daemon_that_is_stopped_in_a_write_back_writes_nothing_after_its_lease() {
    stop_in_write_back(false, "after-write");
}

#[test]
fn the_kernel_ends_a_daemon_that_is_held_between_its_check_and_its_write() {
    if let Some(status) = stop_in_write_back(false, "before-write") {
        assert_eq!(status, 128 + libc::SIGKILL);
    }
}

#[test]
fn the_kernel_ends_a_daemon_that_is_held_between_its_check_and_its_submission() {
    for (is_init, block) in [(false, 0), (false, 9), (true, 0)] {
        let Some(scene) = Scene::new(is_init) else {
            return;
        };
        let stage = &scene.stage;
        stage.sh(&scene.one.dir, "truncate -s 1M in/0; sync in/0");
        let stop = stage.stop_at(&scene.one, &["before-submission"]);
        let script = format!(
            "while dd if=/dev/zero of=one/in/0 bs=4k count=1 seek={block} oflag=direct conv=notrunc; do :; done"
        );
        let mut writer = stage.command("sh");
        let _writer = Killed(
            writer
                .args(["-c", &script])
                .stderr(Stdio::null())
                .spawn()
                .unwrap(),
        );
        stop.await_arrival();
        scene.signal(Signal::STOP);
        let reader = scene.begin_write_back(0);
        let status = scene.finish(reader, stop);
        assert_eq!(status, 128 + libc::SIGKILL);
    }
}

#[test]
fn the_timer_also_ends_the_first_process_of_a_container() {
    if let Some(status) = stop_in_write_back(true, "after-write") {
        assert_eq!(status, 128 + libc::SIGKILL);
    }
}

#[test]
fn an_evicted_node_with_a_slow_device_writes_nothing_after_its_replay() {
    let Some(scene) = Scene::new(false) else {
        return;
    };
    let strace = scene.slow_down("delay_exit=500ms");
    let reader = scene.begin_write_back(3);
    run(&mut scene.stage.dlm(&["evict", "one"]));
    scene.finish(reader, strace);
}

#[test]
fn a_node_that_withdraws_releases_no_glock_that_it_has_not_written_back() {
    let Some(scene) = Stage::new().and_then(|stage| Scene::on(stage, false)) else {
        return;
    };
    // The daemon is slow to empty the kernel's caches, and only then ends its session.
    let stop = scene.stage.stop_at(&scene.one, &["after-withdrawal"]);
    run(&mut scene.stage.dlm(&["node", "withdraw", "one"]));
    stop.await_arrival();
    let names = fs::read_dir(scene.other.path("in")).unwrap();
    assert_eq!(names.count(), FILES);
    drop(stop);
    scene.one.kill();
    scene.stage.finish([scene.other]);
}

#[test]
fn a_write_may_outlast_several_leases_while_they_are_renewed() {
    let Some(scene) = Scene::new(false) else {
        return;
    };
    let stop = scene.stage.stop_at(&scene.one, &["after-write"]);
    let mut reader = scene.begin_write_back(0);
    stop.await_arrival();
    std::thread::sleep(std::time::Duration::from_secs(10));
    drop(stop);
    assert!(reader.wait().unwrap().success());
    scene.stage.finish([scene.one, scene.other]);
}

#[test]
fn an_offline_command_that_is_stopped_past_its_lease_is_ended() {
    let Some(stage) = Stage::short_lease().filter(|_| has_installed("strace", "strace")) else {
        return;
    };
    let mut strace = stage.command("strace");
    strace.args([
        "-fqq",
        "-o",
        "/dev/null",
        "--inject=pwrite64,pwritev:signal=STOP",
    ]);
    strace
        .arg(program("fs-node"))
        .args(["mkfs", "-q", "-O", "-J", "8"]);
    let mut strace = strace.arg(&stage.volume).spawn().expect("strace starts");
    until("the command has ended", || {
        strace.try_wait().unwrap().is_some()
    });
    assert_eq!(strace.wait().unwrap().signal(), Some(libc::SIGKILL));
}

#[test]
fn a_mount_of_a_block_device_warns_once_if_it_has_no_fence() {
    for (server_flags, flags, lines) in [
        (&[][..], &["--fence", "lease"][..], 1),
        (&[], &[], 0),
        (&[], &["--fenced"], 0),
        (&["--fence-command", "true"], &["--fence", "lease"], 0),
        (&[], &["--alone"], 0),
    ] {
        let plan = Plan {
            server_flags,
            ..Plan::default()
        };
        let Some(stage) = Stage::with(plan) else {
            return;
        };
        let Some(device) = stage.device() else { return };
        let one = stage.mount_from("one", &device.path, flags);
        let log = one.log();
        let warnings = log.lines().filter(|line| line.contains("has no fence"));
        let warnings = warnings.filter(|line| line.contains("fence-command"));
        assert_eq!(warnings.count(), lines, "{log}");
        one.unmount();
    }
}
