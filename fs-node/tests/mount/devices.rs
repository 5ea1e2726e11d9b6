//! Tests that a mount claims its block device (`O_EXCL`) against other programs, and that commands bypass its cache.
//! The daemons on one host share the claim by passing its descriptor. A *stage* is a test cluster, and its `Device` is
//! a loop device over the volume's image file. Writes to that file stand for another machine's.

use std::fs::{self, File};
use std::io::{self, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::Path;
use std::process::Command;

use glockwork_testing::programs::program;
use glockwork_testing::wait::until;
use rustix::fs::{CWD, FileType, Mode, mknodat};
use rustix::net::{RecvAncillaryBuffer, RecvFlags, recvmsg};
use rustix::process::Signal;

use crate::stage::{Device, Mounted, Stage, outcome, run};

fn with_device() -> Option<(Stage, Device)> {
    let stage = Stage::small()?;
    let device = stage.device()?;
    Some((stage, device))
}

/// Claims a device as the kernel's filesystems and their tools do.
fn claim(device: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.read(true).custom_flags(libc::O_EXCL).open(device)
}

fn is_claimed(device: &Path) -> bool {
    claim(device).is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy)
}

#[track_caller]
fn assert_refused(command: &mut Command, why: &str) {
    let (code, said) = outcome(command);
    assert!(code != Some(0) && said.contains(why), "{command:?}: {said}");
}

#[test]
fn tools_are_refused_until_the_last_node_is_gone() {
    let Some((stage, device)) = with_device() else {
        return;
    };
    let path = &device.path;
    let [one, two, three] = ["one", "two", "three"].map(|name| stage.mount_from(name, path, &[]));
    stage.sh(&one.dir, "echo precious >file; sync file");
    assert_refused(stage.command("fsck.gfs2").arg("-y").arg(path), "busy");
    assert_refused(stage.command("wipefs").arg("-a").arg(path), "busy");
    let mut mkfs = stage.command("mkfs.gfs2");
    assert_refused(mkfs.args(["-Op", "lock_nolock"]).arg(path), "busy");
    assert_refused(
        stage.fs_node(&["mkfs", "-O"]).arg(path),
        "a node has it mounted",
    );
    run(stage.fs_node(&["mkfs", "--if-missing"]).arg(path));
    one.unmount();
    assert!(is_claimed(path), "the claim ended with the first node");
    let one = stage.mount_from("one", path, &[]);
    assert_eq!(stage.sh(&one.dir, "cat file"), "precious\n");
    [two, three].into_iter().for_each(Mounted::unmount);
    assert!(is_claimed(path));
    one.unmount();
    assert!(!is_claimed(path));
    stage.fsck();
}

#[test]
fn the_claim_outlasts_a_killed_node_without_a_gap() {
    let Some((stage, device)) = with_device() else {
        return;
    };
    let [one, two] = ["one", "two"].map(|name| stage.mount_from(name, &device.path, &[]));
    // A stopped node cannot take the claim over, so it must have it already.
    two.signal(Signal::STOP);
    one.kill();
    assert!(is_claimed(&device.path));
    two.kill();
    until("the claim ends", || !is_claimed(&device.path));
}

#[test]
fn a_node_with_its_own_device_file_takes_the_claim_over() {
    let Some((stage, device)) = with_device() else {
        return;
    };
    let devices = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let twin = devices.path().join("twin");
    let number = device.path.metadata().unwrap().rdev();
    mknodat(CWD, &twin, FileType::BlockDevice, Mode::RWXU, number).unwrap();
    let one = stage.mount_from("one", &device.path, &[]);
    let two = stage.mount_from("two", &twin, &[]);
    one.unmount();
    until("the other node claims it", || is_claimed(&device.path));
    stage.finish([two]);
}

#[test]
fn a_node_refuses_a_device_that_another_program_has_claimed() {
    let Some((stage, device)) = with_device() else {
        return;
    };
    // A node that reaches the same blocks by another path must not be mistaken for the claim's holder.
    let one = stage.mount("one", &[]);
    let _claim = claim(&device.path).unwrap();
    fs::create_dir(stage.path("two")).unwrap();
    let mut second = stage.fs_node(&["mount"]);
    assert_refused(second.arg(&device.path).arg("two"), "a program uses it");
    stage.finish([one]);
}

#[test]
fn the_claim_is_passed_only_to_a_process_that_opened_the_device() {
    let Some((stage, device)) = with_device() else {
        return;
    };
    let one = stage.mount_from("one", &device.path, &[]);
    let number = device.path.metadata().unwrap().rdev();
    let address = |name: String| SocketAddr::from_abstract_name(name).unwrap();
    let asker = UnixDatagram::bind_addr(&address(format!("stranger-{}", one.pid()))).unwrap();
    let holders = address(format!("glockwork-claim-{number}"));
    asker.send_to_addr(&[0], &holders).unwrap();
    // Requests are taken in order, so the second node gets the descriptor only after this request was refused.
    let two = stage.mount_from("two", &device.path, &[]);
    stage.finish([one, two]);
    let mut space = [MaybeUninit::uninit(); 64];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let mut byte = [0];
    let data = &mut [IoSliceMut::new(&mut byte)];
    let answer = recvmsg(&asker, data, &mut control, RecvFlags::DONTWAIT);
    assert_eq!(answer.err(), Some(rustix::io::Errno::AGAIN));
}

/// Fills this machine's cache of the device, and keeps it for as long as the result is open.
fn cached(device: &Path) -> File {
    let mut file = File::open(device).unwrap();
    io::copy(&mut file, &mut io::sink()).unwrap();
    file
}

/// Makes a volume with small blocks if `sector_bytes` is large, and returns a device with such sectors.
fn with_sectors(sector_bytes: &str) -> Option<(Stage, Device)> {
    let (stage, device) = with_device()?;
    if sector_bytes == "4096" {
        run(&mut stage.fs_node(&["mkfs", "-qO", "-b1024", "-J8", "volume"]));
    }
    let mut losetup = stage.command("losetup");
    run(losetup
        .args(["--sector-size", sector_bytes])
        .arg(&device.path));
    Some((stage, device))
}

/// Leaves a file in a dirty journal, as another machine would.
fn crash_elsewhere(stage: &Stage, name: &str) {
    let one = stage.mount("one", &["--alone"]);
    stage.sh(&one.dir, &format!("seq 9999 >{name}; sync {name} ."));
    one.kill();
}

#[test]
fn offline_commands_see_what_another_machine_wrote() {
    for sector_bytes in ["512", "4096"] {
        let Some((stage, device)) = with_sectors(sector_bytes) else {
            return;
        };
        let here = |words: &[&str]| run(stage.fs_node(words).arg(&device.path));
        let there = |words: &[&str]| run(stage.fs_node(words).arg("volume"));
        let _open = cached(&device.path);
        crash_elsewhere(&stage, "first");
        let look = ["replay", "--dry-run"];
        assert_eq!(here(&look), there(&look));
        let _open = cached(&device.path);
        crash_elsewhere(&stage, "second");
        here(&["replay"]);
        here(&["quotacheck"]);
        stage.fsck();
        let one = stage.mount("one", &[]);
        stage.sh(&one.dir, "seq 9999 | cmp - first; cmp first second");
        one.unmount();
    }
}

#[test]
fn a_read_only_mount_sees_what_another_machine_wrote() {
    for sector_bytes in ["512", "4096"] {
        let Some((stage, device)) = with_sectors(sector_bytes) else {
            return;
        };
        let _open = cached(&device.path);
        crash_elsewhere(&stage, "kept");
        let two = stage.mount_from("two", &device.path, &["--read-only"]);
        stage.sh(&two.dir, "seq 9999 | cmp - kept");
        two.unmount();
    }
}

#[test]
fn mkfs_sees_the_volume_that_another_machine_made() {
    let Some((stage, device)) = with_device() else {
        return;
    };
    stage.sh(&stage.path(""), "fallocate -p -l 64M volume");
    let _open = cached(&device.path);
    run(&mut stage.fs_node(&["mkfs", "-q", "volume"]));
    assert_refused(
        stage.fs_node(&["mkfs"]).arg(&device.path),
        "there is a gfs2",
    );
}

#[test]
fn an_image_needs_no_direct_io_for_offline_commands() {
    const SCRIPT: &str = r#"umount -acil -t fuse.glockwork,fuseblk.glockwork || true
        mkdir ram; mount -t ramfs none ram; "$0" mkfs -q -J8 ram/image 32m
        for command in replay quotacheck inspect; do "$0" $command ram/image; done
        mkdir one; "$0" mount --read-only ram/image one; ls -a one; "$0" umount one"#;
    let Some(stage) = Stage::new() else { return };
    let mut apart = stage.command("unshare");
    let said = run(apart
        .args(["-m", "sh", "-ec", SCRIPT])
        .arg(program("fs-node")));
    assert!(said.ends_with(".\n..\n"), "{said}");
}
