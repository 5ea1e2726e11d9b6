//! Tests when a dead node's session needs no fence, because it has provably ended. A daemon keeps a *record* of its
//! session on its local disk. With it, a successor on the same machine *vouches* to the lock servers that the old
//! daemon is gone. All nodes here could be fenced only by an operator's confirmation, which no test gives while it is
//! needed. A *stage* is a test cluster.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use dlm_locks::internal::Terms;
use fs_node::node::{Cancel, Sharing};
use fs_node::{Node, NodeConfig};
use glockwork_testing::child::Process;
use glockwork_testing::machine::{disguise, may_disguise};
use glockwork_testing::programs::program;
use glockwork_testing::wait::until;
use rustix::process::Signal;
use serde_json::Value;

use crate::stage::{Plan, Stage, run, succeeds};

const FENCED: &[&str] = &["--fenced"];

const SHORT_LEASE_MS: u32 = 5_000;
/// Leaves a busy machine the time to unmount.
const LONG_LEASE_MS: u32 = 12_000;

/// Starts a lock server that keeps its sessions through a crash.
fn stage(session_lease_ms: u32) -> Option<Stage> {
    Stage::with(Plan {
        size: "64m",
        session_lease_ms,
        server_flags: &["--data", "data", "--allow-faults"],
        ..Plan::default()
    })
}

fn records(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap();
    entries.map(|entry| entry.unwrap().path()).collect()
}

/// Starts the node `one` in a mount namespace of its own, with its records in `folder`. `hardware` and `boot` fake the
/// machine's hardware ID and boot ID.
fn boot(stage: &Stage, hardware: u8, boot: u8, folder: &str) -> Process {
    fs::create_dir_all(stage.path("one")).unwrap();
    let mut command = stage.command("unshare");
    disguise(&mut command, hardware, boot).arg(program("fs-node"));
    command.args("mount --foreground --fenced --wait forever --name one volume one".split(' '));
    Process::start(command.env("GLOCKWORK_SESSIONS", stage.path(folder)))
}

fn end(mut node: Process, signal: Signal) -> Option<i32> {
    node.signal(signal);
    node.exit_code()
}

#[test]
fn a_successor_vouches_for_a_killed_node_and_no_other_node_does() {
    let Some(stage) = stage(SHORT_LEASE_MS) else {
        return;
    };
    let one = stage.mount("one", FENCED);
    stage.sh(&one.dir, "echo kept >file; sync file");
    one.kill();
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
fn a_machine_that_has_booted_vouches_and_its_clone_does_not() {
    let Some(stage) = stage(SHORT_LEASE_MS).filter(|_| may_disguise()) else {
        return;
    };
    let original = boot(&stage, 1, 1, "disk");
    original.says("has joined");
    end(original, Signal::KILL);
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
    let Some(stage) = stage(SHORT_LEASE_MS).filter(|_| may_disguise()) else {
        return;
    };
    let vouch = |hardware, wait| {
        let mut command = stage.command("unshare");
        disguise(&mut command, hardware, 2).arg(program("fs-node"));
        command
            .args(["vouch", "--wait", wait])
            .env("GLOCKWORK_SESSIONS", stage.path("disk"));
        command
    };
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
    let record = fs::read_to_string(&records(&stage.path("disk"))[0]).unwrap();
    let copy = stage.path("copy/1.session");
    fs::create_dir(stage.path("copy")).unwrap();
    fs::write(&copy, "").unwrap();
    // A copy of the whole disk would have kept the inode's number.
    let (rest, _) = record.rsplit_once(',').unwrap();
    let inode = fs::metadata(&copy).unwrap().ino();
    fs::write(&copy, format!("{rest},{inode}]}}\n")).unwrap();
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
        Node::start_on_terms(config, Sharing::Cluster, terms, &Cancel::default()).unwrap()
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
            said.contains("could not save: the latest changes"),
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
