//! Tests zeroing and discard commands that fail, or that have no effect, only for some requests. strace picks the
//! requests. A node's first command goes to a spare sector, so `when=2+` imitates a disk that handles only small
//! requests correctly.

use std::fs;

use glockwork_testing::child::Killed;
use glockwork_testing::needs::has_strace;

use super::{FENCED, Remote};
use crate::stage::{Device, Mounted, Stage, run, succeeds};

const FILL_AND_FREE: &str = "! yes >old 2>/dev/null; sync old; rm old";

/// Returns a block device on which a failed write may arrive later.
fn remote_device(remote: &mut Remote) -> Option<Device> {
    remote.stage.volume = remote.storage.path("image");
    remote.stage.device()
}

#[track_caller]
fn assert_zeros(mount: &Mounted, name: &str) {
    let bytes = fs::read(mount.path(name)).unwrap();
    assert!(
        !bytes.is_empty() && bytes == vec![0; bytes.len()],
        "{name} has old data"
    );
}

#[test]
fn a_refused_command_ends_no_mount_and_needs_no_fence() {
    for (before, how) in [
        (":", "error=EIO:when=2+"),
        ("fallocate -l 4M first; fstrim .", "error=EIO"),
    ] {
        let Some(mut remote) = Remote::new() else {
            return;
        };
        let Some(device) = remote_device(&mut remote) else {
            return;
        };
        let stage = &remote.stage;
        let one = stage.mount_from("one", &device.path, FENCED);
        stage.sh(&one.dir, before);
        stage.sh(&one.dir, FILL_AND_FREE);
        let strace = stage.inject(one.pid(), "ioctl", how);
        stage.sh(
            &one.dir,
            "fallocate -l 4M image; fstrim . 2>&1 || :; sync image",
        );
        stage.await_trace("INJECTED");
        drop(strace);
        assert_zeros(&one, "image");
        // The host can attest for a killed node only if the node has no unconfirmed write.
        run(&mut stage.fs_node(&["freeze", device.path.to_str().unwrap()]));
        stage.kill_and_expire(one);
        let said = run(&mut stage.fs_node(&["vouch", "--wait", "60"]));
        assert!(!said.contains("needs its fence"), "{said}");
    }
}

#[test]
fn a_zeroing_command_that_may_still_arrive_ends_the_mount() {
    for how in ["error=EIO:when=2", "error=ETIMEDOUT:when=2+"] {
        let Some(mut remote) = Remote::new() else {
            return;
        };
        let Some(device) = remote_device(&mut remote) else {
            return;
        };
        let stage = &remote.stage;
        let one = stage.mount_from("one", &device.path, FENCED);
        let _strace = stage.inject(one.pid(), "ioctl", how);
        assert!(!succeeds(stage.command("fallocate").args([
            "-l",
            "4M",
            "one/image"
        ])));
        one.await_log("may still arrive", 1);
    }
}

#[test]
fn a_command_that_zeroes_only_small_ranges_is_not_used() {
    for (before, how) in [
        (":", "retval=0:when=2+"),
        ("fallocate -l 256K first", "retval=0"),
    ] {
        let Some(stage) = Stage::small().filter(|_| has_strace()) else {
            return;
        };
        let one = stage.mount("one", &[]);
        stage.sh(&one.dir, before);
        stage.sh(&one.dir, FILL_AND_FREE);
        let strace = stage.inject(one.pid(), "fallocate", how);
        stage.sh(&one.dir, "fallocate -l 8M image");
        stage.await_trace("INJECTED");
        drop(strace);
        assert_zeros(&one, "image");
        stage.finish([one]);
    }
}

#[test]
fn another_nodes_discard_does_not_make_a_zeroing_trial_pass() {
    let Some(stage) = Stage::small().filter(|_| has_strace()) else {
        return;
    };
    let [one, other] = stage.pair(&[]);
    stage.sh(&one.dir, FILL_AND_FREE);
    let strace = stage.inject(one.pid(), "fallocate", "retval=0:delay_exit=1s");
    let mut program = Killed(
        stage
            .command("fallocate")
            .args(["-l", "4M", "one/image"])
            .spawn()
            .unwrap(),
    );
    stage.await_trace("INJECTED");
    stage.sh(&other.dir, "fstrim -o 60m -l 1m .");
    assert!(program.0.wait().unwrap().success());
    drop(strace);
    assert_zeros(&one, "image");
    stage.finish([one, other]);
}
