//! Tests that a volume belongs to one cluster, and a lockspace to one volume. The volume's first sectors record its
//! owning cluster, and mounted nodes write disk heartbeats there. Another cluster may take a volume over after a lease
//! without heartbeats, unless its nodes need a fence. [`fs_core::tenure`] has the protocol.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::process::Command;
use std::thread;

use fs_core::gfs2::System;
use fs_core::gfs2::journal::Journal;
use fs_core::tenure::{BEAT_OFFSET, OWNER_OFFSET, Owner, SECTOR_BYTES};
use glockwork_testing::wait::until;
use glockwork_volume::{Access, Device};
use rustix::process::{Pid, Signal, kill_process};

use crate::stage::{LOCKSPACE, Stage, fails, open_to_write, run, succeeds, umount};

/// Shortens the lease, because refusing a mount and moving a volume to another cluster each take one.
fn stage() -> Option<Stage> {
    Stage::short_lease()
}

fn copy(stage: &Stage, name: &str) {
    let mut cp = stage.command("cp");
    run(cp.args(["--sparse=always", "volume", name]));
}

/// Checks that mounting the file `volume` as the node `name` fails with one line. Returns that line.
#[track_caller]
fn refusal(stage: &Stage, name: &str, volume: &str, flags: &[&str]) -> String {
    let mut command = stage.mount_command(name, &stage.path(volume), flags);
    let Err(status) = stage.try_mount_by(name, &mut command) else {
        panic!("{name} was mounted");
    };
    let said = fs::read_to_string(stage.path(&format!("{name}.log"))).unwrap();
    let lines = Vec::from_iter(said.lines().filter(|line| !line.contains(": waiting: ")));
    assert_eq!((status.code(), lines.len()), (Some(1), 1), "{said}");
    lines[0].to_owned()
}

/// Checks that an offline command fails with one line. Returns that line.
#[track_caller]
fn failure(command: &mut Command) -> String {
    let said = fails(command, 1, "");
    assert_eq!(said.lines().count(), 1, "{command:?}: {said}");
    said
}

fn owner(stage: &Stage) -> Option<Owner> {
    let (volume, mut sector) = (File::open(&stage.volume).unwrap(), [0; SECTOR_BYTES]);
    volume.read_exact_at(&mut sector, OWNER_OFFSET).unwrap();
    Owner::decode(&sector)
}

#[test]
fn a_copy_or_a_volume_with_the_same_lockspace_is_refused_while_the_original_is_mounted() {
    let Some(stage) = stage() else { return };
    copy(&stage, "cold");
    let mut mkfs = stage.fs_node(&["mkfs", "-q", "-J", "8", "-t"]);
    run(mkfs
        .arg(format!("staging:{LOCKSPACE}"))
        .args(["namesake", "64m"]));
    let one = stage.mount("one", &[]);
    stage.save(&one, "before");
    copy(&stage, "snapshot");
    thread::scope(|scope| {
        for volume in ["cold", "snapshot", "namesake"] {
            let (stage, name) = (&stage, format!("on-{volume}"));
            scope.spawn(move || {
                let said = refusal(stage, &name, volume, &["-o", "ro"]);
                assert!(said.contains("one has another volume"), "{said}");
                assert!(said.contains("--lockspace"), "{said}");
            });
        }
    });
    let beside = stage.mount_from("beside", &stage.path("snapshot"), &["--lockspace", "copy"]);
    let other = stage.mount("other", &[]);
    stage.save(&one, "after");
    one.kill();
    assert_eq!(stage.sh(&other.dir, "cat *"), "after\nbefore\n");
    assert_eq!(stage.sh(&beside.dir, "cat *"), "before\n");
    stage.finish([other, beside]);
}

#[test]
fn mounting_a_copy_first_after_a_crash_loses_no_data_of_the_original() {
    let Some(stage) = stage() else { return };
    copy(&stage, "cold");
    let one = stage.mount("one", &[]);
    stage.save(&one, "kept");
    one.kill();
    let cold = stage.mount_from("copy", &stage.path("cold"), &[]);
    assert!(cold.log().contains("the journal of one is not replayed"));
    cold.unmount();
    let again = stage.mount("one", &[]);
    assert_eq!(stage.sh(&again.dir, "cat *"), "kept\n");
    stage.finish([again]);
}

#[test]
fn a_replay_that_finds_no_journal_fails_and_releases_no_lock() {
    let Some(stage) = stage() else { return };
    let other = stage.mount("other", &["--fenced"]);
    copy(&stage, "older");
    let one = stage.mount("one", &["--fenced"]);
    stage.save(&one, "lost");
    one.kill();
    // Only the dead node's journal goes back. The survivor would notice by itself if the whole disk did.
    let older = Device::find(&stage.path("older"), Access::Read).unwrap();
    let files = System::find(&older, older.superblock()).unwrap().journals[1];
    let (journal, image) = (
        Journal::find(&older, files).unwrap(),
        fs::read(stage.path("older")).unwrap(),
    );
    let bytes = journal.geometry().block_bytes();
    for position in 0..journal.length() {
        let offset = journal.address(position) as usize * bytes;
        stage.overwrite(offset as u64, &image[offset..][..bytes]);
    }
    until("the fence is confirmed", || {
        succeeds(&mut stage.dlm(&["fence", "confirm", "one"]))
    });
    let listed = fs::read_dir(&other.dir).and_then(|mut names| names.next().transpose());
    assert_eq!(listed.unwrap_err().raw_os_error(), Some(libc::EIO));
    other.await_log("had journal 1", 1);
}

#[test]
fn another_cluster_or_lockspace_is_refused_with_the_name_of_the_first() {
    let (Some(stage), Some(second)) = (stage(), stage()) else {
        return;
    };
    let one = stage.mount("one", &[]);
    let endpoints = second.endpoints();
    for (name, flags) in [
        ("server", ["--endpoints", &endpoints]),
        ("label", ["--lockspace", "renamed"]),
    ] {
        let said = refusal(&stage, name, "volume", &flags);
        let first = format!(
            "the cluster test at {} (lockspace {LOCKSPACE}",
            stage.endpoints()
        );
        assert!(said.contains(&first), "{said}");
    }
    stage.save(&one, "kept");
    one.unmount();
    assert_eq!(owner(&stage), None, "the last node frees the volume");
    let moved = stage.mount("moved", &["--endpoints", &endpoints]);
    assert_eq!(stage.sh(&moved.dir, "cat *"), "kept\n");
    stage.finish([moved]);
}

#[test]
fn offline_commands_see_the_nodes_of_a_cluster_that_they_do_not_ask() {
    let (Some(stage), Some(second)) = (stage(), stage()) else {
        return;
    };
    let one = stage.mount("one", &[]);
    // This machine's kernel knows that the volume is in use. Another machine sees only its bytes.
    copy(&stage, "afar");
    fs::create_dir(second.path("at")).unwrap();
    let near = File::open(&stage.volume).unwrap();
    let afar = open_to_write(stage.path("afar"));
    for words in [
        "replay",
        "quotacheck",
        "mkfs -O",
        "mount --foreground --alone",
        "replay --no-cluster-check",
        "mount --foreground --no-cluster-check --alone",
    ] {
        let mut command = second.fs_node(&words.split(' ').collect::<Vec<_>>());
        command.arg(stage.path("afar"));
        command.args(words.starts_with("mount").then(|| second.path("at")));
        let output = thread::scope(|scope| {
            let running = scope.spawn(|| command.output().unwrap());
            until("the command has ended", || {
                let mut sector = [0; SECTOR_BYTES];
                near.read_exact_at(&mut sector, BEAT_OFFSET).unwrap();
                afar.write_all_at(&sector, BEAT_OFFSET).unwrap();
                running.is_finished()
            });
            running.join().unwrap()
        });
        let said = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{words}: {said}");
        assert!(said.contains(&stage.endpoints()), "{words}: {said}");
    }
    stage.finish([one]);
}

#[test]
fn a_crashed_volume_moves_to_a_new_cluster_and_outlives_a_server_without_data() {
    let (Some(stage), Some(second)) = (stage(), stage()) else {
        return;
    };
    let one = stage.mount("one", &["--endpoints", &second.endpoints()]);
    stage.save(&one, "first");
    one.kill();
    let one = stage.mount("one", &[]);
    stage.save(&one, "second");
    stage.crash_server(0, || one.kill());
    let one = stage.mount("one", &["--wait", "60"]);
    assert_eq!(stage.sh(&one.dir, "cat *"), "first\nsecond\n");
    one.kill();
    run(&mut stage.fs_node(&["replay", "--no-cluster-check", "volume"]));
    assert_eq!(owner(&stage), None, "a paused node could resume");
    stage.fsck();
}

#[test]
fn missing_heartbeats_allow_no_takeover_of_a_volume_that_needs_a_fence() {
    let (Some(stage), Some(second)) = (stage(), stage()) else {
        return;
    };
    let one = stage.mount("one", &["--fenced", "--endpoints", &second.endpoints()]);
    stage.save(&one, "kept");
    one.kill();
    let said = refusal(&stage, "early", "volume", &[]);
    assert!(
        said.contains(&second.endpoints()) && said.contains("fs-node replay"),
        "{said}"
    );
    let endpoints = second.endpoints();
    let renamed = ["--lockspace", "renamed", "--endpoints", &endpoints];
    thread::scope(|scope| {
        let mounting = scope.spawn(|| refusal(&stage, "renamed", "volume", &renamed));
        copy(&stage, "afar");
        let replaying = failure(&mut stage.fs_node(&["replay", "afar"]));
        for said in [replaying, mounting.join().unwrap()] {
            assert!(said.contains("until it is fenced"), "{said}");
        }
    });
    run(&mut second.dlm(&["fence", "confirm", "one"]));
    run(&mut stage.fs_node(&["replay", "volume"]));
    let moved = stage.mount("moved", &[]);
    assert_eq!(stage.sh(&moved.dir, "cat *"), "kept\n");
    stage.finish([moved]);
}

#[test]
fn missing_heartbeats_allow_no_takeover_while_a_node_waits_for_its_disk() {
    let (Some(stage), Some(second), Some(third)) = (stage(), stage(), stage()) else {
        return;
    };

    let one = stage.mount("one", &[]);
    stage.save(&one, "before");
    let stop = stage.stop_at(&one, &["before-beat"]);
    stop.await_arrival();
    let hangs = |said: String| assert!(said.contains("device does not respond"), "{said}");
    let (stage, endpoints) = (&stage, second.endpoints());
    thread::scope(|scope| {
        scope.spawn(|| hangs(refusal(stage, "label", "volume", &["--lockspace", "other"])));
        scope.spawn(|| {
            hangs(refusal(
                stage,
                "server",
                "volume",
                &["--endpoints", &endpoints],
            ))
        });
        // Another machine sees only the volume's bytes.
        for (name, flag) in [("afar", None), ("forced", Some("--no-cluster-check"))] {
            copy(stage, name);
            let mut replay = third.fs_node(&["replay"]);
            scope.spawn(move || hangs(failure(replay.args(flag).arg(stage.path(name)))));
        }
    });
    let said = failure(&mut stage.fs_node(&["replay", "afar"]));
    assert!(said.contains("by one") && !said.contains("--no-"), "{said}");
    // A command must also fail if it loses its own session while it waits for the node's answer.
    let sessions = || run(&mut stage.dlm(&["sessions"]));
    let mut replay = third.fs_node(&["replay", "--no-cluster-check"]);
    let mut replay = replay.arg(stage.path("forced")).spawn().unwrap();
    let (pid, name) = (Pid::from_child(&replay), format!(":{} ", replay.id()));
    let asked = third.stop_process_at(replay.id(), &["after-challenge"]);
    asked.await_arrival();
    assert!(sessions().contains(&name));
    kill_process(pid, Signal::STOP).unwrap();
    drop(asked);
    until("its session is over", || !sessions().contains(&name));
    kill_process(pid, Signal::CONT).unwrap();
    assert_eq!(replay.wait().unwrap().code(), Some(1));
    drop(stop);
    stage.save(&one, "after");
    assert_eq!(stage.sh(&one.dir, "cat *"), "after\nbefore\n");
    stage.finish([one]);
}

#[test]
fn a_copy_is_recognized_because_it_gets_no_heartbeats() {
    let (Some(stage), Some(second)) = (stage(), stage()) else {
        return;
    };
    let one = stage.mount("one", &[]);
    stage.save(&one, "kept");
    copy(&stage, "moved");
    copy(&stage, "replayed");
    let said = failure(&mut stage.fs_node(&["replay", "replayed"]));
    assert!(said.contains("add --no-cluster-check"), "{said}");
    run(&mut stage.fs_node(&["replay", "--no-cluster-check", "replayed"]));
    let moved = second.mount_from("copy", &stage.path("moved"), &[]);
    assert_eq!(stage.sh(&moved.dir, "cat *"), "kept\n");
    moved.unmount();
    stage.finish([one]);
}

#[test]
fn a_node_withdraws_if_its_volume_is_reformatted() {
    let Some(stage) = stage() else { return };
    let one = stage.mount("one", &[]);
    stage.overwrite(OWNER_OFFSET, &[0; SECTOR_BYTES]);
    one.await_log("overwritten the start of the volume", 1);
    until("the mount fails", || {
        fs::create_dir(one.path("new")).is_err_and(|error| error.raw_os_error() == Some(libc::EIO))
    });
    umount(&one.dir);
    assert_eq!(one.wait().code(), Some(1));
}
