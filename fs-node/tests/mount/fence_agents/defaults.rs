//! Tests that a volume is fenced without any option, unless no write can reach it late.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use fs_node::Node;
use fs_node::internal::is_fenced;
use fs_node::node::{Cancel, Fence, Sharing};
use glockwork_testing::child::{Killed, Process};
use glockwork_testing::needs::has;
use glockwork_testing::wait::until;
use rustix::process::Signal;

use crate::far::FarDisk;
use crate::stage::{LOCKSPACE, Plan, Stage, open_to_write, outcome, run};

const LEASE: &[&str] = &["--fence", "lease"];
const BY_OPERATOR: &str = "manual confirmation";
const BY_LEASE: &str = "the lease only";

/// A volume on network storage, which serves it from a local image.
struct Shared {
    image: PathBuf,
    _disk: FarDisk,
    stage: Stage,
}

impl Shared {
    fn new() -> Option<Self> {
        let mut stage = Stage::small()?;
        let disk = FarDisk::for_stage(&mut stage, "64m", &["-j3", "-J8"]);
        Some(Self {
            image: stage.path("image"),
            _disk: disk,
            stage,
        })
    }
}

fn await_status(stage: &Stage, is_wanted: impl Fn(&str) -> bool) {
    until("the status has the line", || {
        outcome(&mut stage.dlm(&["status"]))
            .1
            .lines()
            .any(&is_wanted)
    });
}

fn await_protection(stage: &Stage, words: &str) {
    await_status(stage, |line| {
        line.starts_with(words) && line.split([' ', ',']).any(|word| word == LOCKSPACE)
    });
}

#[test]
fn a_dead_nodes_late_write_cannot_follow_another_nodes_write() {
    let Some(Shared { stage, image, .. }) = &Shared::new() else {
        return;
    };
    let [one, other] = stage.pair(&[]);
    let [old, late, new] = ["old ", "late", "new "].map(|word| word.repeat(1024));
    fs::write(one.path("file"), &old).unwrap();
    stage.sh(&one.dir, "sync file .");
    let blocks = fs::read(image).unwrap();
    let block = blocks.chunks(4096).position(|it| it == old.as_bytes());
    let dir = one.dir.clone();
    stage.kill_and_expire(one);

    fs::write(stage.path("new"), &new).unwrap();
    let mut writer = stage.command("dd");
    writer.args("if=new of=other/file bs=4k conv=notrunc,fsync status=none".split(' '));
    let mut writer = Killed(writer.spawn().unwrap());
    await_status(stage, |line| line.contains("dlm fence confirm"));
    let storage = open_to_write(image);
    let offset = 4096 * block.unwrap() as u64;
    storage.write_all_at(late.as_bytes(), offset).unwrap();
    storage.sync_data().unwrap();
    assert!(writer.0.try_wait().unwrap().is_none());
    run(&mut stage.dlm(&["fence", "confirm", "one"]));
    assert!(writer.0.wait().unwrap().success());

    other.unmount();
    stage.detach(&dir);
    let again = stage.mount("other", &[]);
    assert_eq!(fs::read_to_string(again.path("file")).unwrap(), new);
    again.unmount();
}

#[test]
fn every_kind_of_node_is_fenced_unless_it_waives_the_fence() {
    let Some(Shared { stage, .. }) = &Shared::new() else {
        return;
    };
    let config = || stage.node_config("library");
    let node = Node::start_for_mount(config(), Sharing::Cluster, &Cancel::default()).unwrap();
    assert!(is_fenced(&node));
    node.stop().unwrap();
    if !has("uffd", fs_node::userfaultfd_available()) {
        return;
    }
    for (fence, flags, by) in [
        (Fence::IfNeeded, &[][..], BY_OPERATOR),
        (Fence::Lease, LEASE, BY_LEASE),
    ] {
        // Every other node can join only if it has the same fence as this mount.
        let mount = stage.mount("one", flags);
        await_protection(stage, by);
        let node = Node::start_with_fence(config(), fence, &Cancel::default()).unwrap();
        node.stop().unwrap();
        let mut exec = stage.fs_node(&["exec"]);
        exec.args(flags).arg(&stage.volume);
        run(exec.args(["--", "dd", "if=/dev/zero", "of=/glockwork/file", "count=1"]));
        let mut command = stage.fs_node(&["run", "--volume"]);
        let mut node = Process::start(command.arg(&stage.volume).args(flags));
        node.says("has joined");
        node.signal(Signal::TERM);
        assert_eq!(node.exit_code(), Some(0));
        mount.unmount();
    }
}

#[test]
fn nodes_that_disagree_about_the_fence_are_told_how_to_go_on() {
    let Some(Shared { stage, .. }) = &Shared::new() else {
        return;
    };
    let refusal = |flags: &[&str], words: &str| {
        let mut command = stage.mount_command("other", &stage.volume, flags);
        let status = stage.try_mount_by("other", &mut command).err();
        let log = fs::read_to_string(stage.path("other.log")).unwrap();
        assert_eq!(status.and_then(|it| it.code()), Some(1), "{log}");
        assert!(log.lines().last().unwrap().contains(words), "{log}");
    };
    let one = stage.mount("one", &["-o", "fence=lease"]);
    refusal(&[], "unmount it on all hosts");
    refusal(&["--fenced"], "accept that risk with --fence lease");

    // A crashed node keeps the lockspace until its journal is replayed.
    let dir = one.dir.clone();
    stage.bury(one);
    stage.detach(&dir);
    refusal(&[], "mount and unmount it once");
    stage.mount("one", LEASE).unmount();

    let one = stage.mount("one", &[]);
    refusal(LEASE, "omit --fence lease");
    one.unmount();
}

#[test]
fn a_local_image_is_fenced_only_if_its_other_nodes_are() {
    let Some(mut stage) = Stage::small() else {
        return;
    };
    let Some(_pool) = stage.move_to_tmpfs(64) else {
        return;
    };
    let one = stage.mount("one", &[]);
    await_protection(&stage, BY_LEASE);
    one.unmount();

    let one = stage.mount("one", &["--fence", "manual"]);
    let other = stage.mount("other", &[]);
    await_protection(&stage, BY_OPERATOR);
    // File locks have a lockspace of their own, on whose options the nodes must agree too.
    stage.sh(&stage.path(""), "flock one/a flock other/b true");
    stage.finish([one, other]);
}

#[test]
fn a_fence_command_that_only_sleeps_fences_no_mount() {
    let Some(stage) = Stage::with(Plan {
        size: "64m",
        server_flags: &["--fence-command", "sh -c 'sleep 0' fence"],
        ..Plan::default()
    }) else {
        return;
    };
    let [one, other] = stage.pair(&[]);
    stage.sh(&one.dir, "echo data >file; sync file");
    let dir = one.dir.clone();
    stage.kill_and_expire(one);
    let mut reader = stage.command("grep");
    let mut reader = Killed(reader.args(["-q", "data", "other/file"]).spawn().unwrap());
    await_status(&stage, |line| line.contains("only sleeps"));
    assert!(reader.0.try_wait().unwrap().is_none());
    run(&mut stage.dlm(&["fence", "confirm", "one"]));
    assert!(reader.0.wait().unwrap().success());
    stage.detach(&dir);
    stage.finish([other]);
}
