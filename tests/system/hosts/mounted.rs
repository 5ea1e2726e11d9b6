//! Tests that the offline commands of `fs-node`, such as `mkfs` and `replay`, detect a mounted volume. Commands that
//! write must refuse it, and commands that only read must warn.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use dlm_admin::nodes::only_volume;
use fs_core::tenure::{BEAT_OFFSET, SECTOR_BYTES};
use fs_node::Policy::Ordered;
use fs_node::store::writer_name;
use glockwork_testing::needs::{LoopDevice, has};
use glockwork_testing::output::{assert_contains, assert_one_line};
use glockwork_testing::programs::program;
use glockwork_volume::{Access, Device, Usage, Use};
use rustix::fs::{CWD, FileType, Mode, mknodat};
use tests::cluster::Cluster;

use super::{assert_exit, new_cluster, start_node};

const WRITERS: [&str; 4] = [
    "replay",
    "quotacheck",
    "mkfs -O -J 8",
    "demo --nodes 2 --volume",
];
const READERS: [&str; 3] = ["inspect", "replay --dry-run", "quotacheck --dry-run"];
/// The reason that a command gives if the volume is mounted on the same machine.
const HERE: &str = "a node has it mounted";

fn assert_refused(command: &mut Command, why: &str) {
    assert_one_line(&assert_exit(command, 1), &[why]);
}

/// Reads the volume, except for the heartbeat sector that a running node keeps changing.
fn contents(path: &Path) -> Vec<u8> {
    let mut bytes = fs::read(path).expect("the volume");
    bytes[BEAT_OFFSET as usize..][..SECTOR_BYTES].fill(0);
    bytes
}

fn assert_left_alone(cluster: &Cluster, path: &Path, why: &str) {
    let before = contents(path);
    for writer in WRITERS {
        assert_refused(&mut cluster.command(writer, path), why);
    }
    for reader in READERS {
        let said = assert_exit(&mut cluster.command(reader, path), 0);
        assert_contains(&said, &["warning", why]);
    }
    assert_exit(&mut cluster.command("mkfs --if-missing", path), 0);
    assert!(contents(path) == before, "the volume was changed");
}

/// Returns the volume as another machine sees it: the same bytes, and no trace of its nodes in the kernel.
fn remote_copy(cluster: &Cluster) -> PathBuf {
    let copy = cluster.volume().with_file_name("copy");
    fs::copy(cluster.volume(), &copy).expect("a copy");
    copy
}

#[test]
fn on_the_same_machine_writers_are_refused_until_the_last_node_is_gone() {
    let Some(cluster) = new_cluster() else { return };
    let link = cluster.volume().with_file_name("link");
    fs::hard_link(cluster.volume(), &link).expect("a link");
    let process = start_node(&mut cluster.command("run --volume", &cluster.volume()));
    assert_left_alone(&cluster, &link, HERE);
    let node = cluster.node("library", Ordered);
    let clone = node.clone();
    node.stop().expect("stopped");
    let mut replay = cluster.command("replay --no-cluster-check", &link);
    assert_refused(&mut replay, HERE);
    drop(process);
    assert_eq!(assert_exit(&mut replay, 0), "");
    drop(clone);
}

#[test]
fn on_another_machine_the_lock_servers_report_the_mount() {
    let Some(cluster) = new_cluster() else { return };
    let node = cluster.node("faraway", Ordered);
    let copy = remote_copy(&cluster);
    assert_left_alone(&cluster, &copy, "faraway");
    node.stop().expect("stopped");
    assert_eq!(assert_exit(&mut cluster.command("replay", &copy), 0), "");

    let run = "run --name renamed --lockspace another --volume";
    let _node = start_node(&mut cluster.command(run, &cluster.volume()));
    let copy = remote_copy(&cluster);
    assert_refused(&mut cluster.command("replay", &copy), "renamed");

    // Reserve a port without listening on it.
    let socket = tokio::net::TcpSocket::new_v4().expect("a socket");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
    let replay = format!(
        "replay --endpoints {}",
        socket.local_addr().expect("a port")
    );
    let said = assert_exit(&mut cluster.command(&replay, &copy), 0);
    assert!(said.contains("without knowing"), "{said}");
}

#[test]
fn writing_command_excludes_mounts_and_other_writers() {
    let Some(cluster) = new_cluster() else { return };
    let [mut run, mut replay] =
        ["run --volume", "replay"].map(|words| cluster.command(words, &cluster.volume()));
    let here = Device::open(&cluster.volume(), Access::Write).expect("the volume");
    assert_refused(&mut run, "is writing it");
    assert_refused(&mut replay, "is writing it");

    let elsewhere = cluster.client(&writer_name(here.superblock()));
    drop(here);
    assert_refused(&mut run, "is writing it");
    assert_refused(&mut replay, "written by offline-");
    cluster.block_on(elsewhere.close());

    let demo = Usage::begin(&cluster.volume(), Use::Demo).expect("unused");
    assert_refused(&mut run, "demo is using it");
    drop(demo);
    start_node(&mut run);
}

#[test]
fn mount_is_detected_through_every_path_to_the_device() {
    let Some(cluster) = new_cluster() else { return };
    let first = LoopDevice::over(&cluster.volume(), "0");
    if !has("loop", first.as_ref()) {
        return;
    }
    let first = first.expect("a loop device");
    let [second, part, other_part] = ["0", "1M", "24M"]
        .map(|offset| LoopDevice::over(&cluster.volume(), offset).expect("a loop device"));
    // A container has device files of its own.
    let devices = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let (twin, number) = (
        devices.path().join("twin"),
        first.0.metadata().expect("a device").rdev(),
    );
    mknodat(CWD, &twin, FileType::BlockDevice, Mode::RWXU, number).expect("a device file");

    let node = start_node(&mut cluster.command("run --volume", &first.0));
    for path in [&cluster.volume(), &first.0, &second.0, &twin, &part.0] {
        assert_refused(&mut cluster.command("mkfs -O -J 8", path), HERE);
    }
    let mut contained = Command::new("unshare");
    contained.args(["--pid", "--fork", "--mount-proc", "--net"]);
    contained.arg(program("fs-node"));
    assert_refused(
        contained.args(["replay", "--no-cluster-check"]).arg(&twin),
        HERE,
    );
    drop(node);

    let _mounted = Usage::begin(&part.0, Use::Mount).expect("unused");
    assert_eq!(
        Usage::find(&cluster.volume()).expect("the whole"),
        Some(Use::Mount)
    );
    assert_eq!(Usage::find(&other_part.0).expect("a part"), None);
}

#[test]
fn volume_discovery_ignores_a_node_without_a_control_port() {
    let Some(cluster) = new_cluster() else { return };
    let run = "run --name one --lockspace data --volume";
    let _node = start_node(&mut cluster.command(run, &cluster.volume()));
    let embedded = cluster.client("embedded");
    let _open = cluster.block_on(embedded.lockspace("other.nodes")).unwrap();
    let found = cluster.block_on(only_volume(&cluster.servers()));
    assert_eq!(found.unwrap().as_deref(), Ok("data"));
}
