//! Tests FUSE daemons that lack a privilege, or run in their own PID namespace. In such a namespace, requests carry no
//! thread ID, so the daemon cannot look the caller up in `/proc`. The tests call such a caller or call *unseen*. A
//! *site* is a directory that is visible through two mounts, and a *side* (0 or 1) selects the mount.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};

use glockwork_testing::needs::has_installed;
use glockwork_testing::wait::until;

use crate::appending::read_beside_mapping;
use crate::paths::{
    find_moved_directory_beside_rename, pass_back_and_forth, rename_moved_directories,
};
use crate::site::Site;
use crate::sizes::{after_truncations, seek_end, silent_calls_follow};
use crate::stage::{Mounted, Stage, has_root, run};

fn on_mounts(mount: fn(&Stage) -> [Mounted; 2], workload: impl FnOnce(&Site<'_>)) {
    let Some(stage) = has_root("only root has privileges to drop")
        .then(Stage::new)
        .flatten()
    else {
        return;
    };
    let mounts = mount(&stage);
    workload(&Site::new(&stage, &mounts, "site"));
    stage.finish(mounts);
}

fn unseeing(stage: &Stage) -> [Mounted; 2] {
    stage.unseeing_pair(&[])
}

/// Mounts with daemons that find no thread in `/proc`, not even their own.
fn without_proc(stage: &Stage) -> [Mounted; 2] {
    let strace = "strace -Df --quiet=all --seccomp-bpf -o /dev/null -P /proc/self -P /proc/thread-self \
        -e trace=/^readlink -e inject=/^readlink:error=ENOENT";
    stage.pair_under(&Vec::from_iter(strace.split(' ')), &[])
}

/// Mounts with daemons that cannot open a file by its handle, like those of users other than root.
fn without_handles(stage: &Stage) -> [Mounted; 2] {
    stage.pair_under(&["setpriv", "--bounding-set", "-dac_read_search"], &[])
}

#[test]
fn an_unseen_rename_that_succeeds_has_moved_its_file() {
    on_mounts(unseeing, pass_back_and_forth);
}

#[test]
fn an_unseen_stat_finds_a_moved_directory_while_a_rename_waits() {
    if has_root("only root may make a PID namespace") {
        find_moved_directory_beside_rename(unseeing);
    }
}

#[test]
fn a_daemon_without_proc_follows_moves_and_truncations() {
    if !has_installed("strace", "strace") {
        return;
    }
    on_mounts(without_proc, |site| {
        rename_moved_directories(site);
        after_truncations(site, seek_end);
    });
}

#[test]
fn an_unseen_lseek_finds_the_end_after_a_truncation() {
    on_mounts(unseeing, |site| after_truncations(site, seek_end));
}

#[test]
fn an_unseen_read_into_a_shared_mapping_has_its_bytes_or_is_refused() {
    on_mounts(unseeing, |site| read_beside_mapping(site, libc::O_APPEND));
}

#[test]
fn setfacl_by_an_unseen_group_member_keeps_the_setgid_bit() {
    if !has_installed("acl", "setfacl") {
        return;
    }
    on_mounts(unseeing, |site| {
        site.sh(
            0,
            "install -d -g 5000 -m 2775 project; install -o 4321 -g 5000 -m 2775 /dev/null tool",
        );
        let script =
            "mkdir project/new; setfacl -m u:4400:rx project/new; ! setfacl -m u:4400:rx tool";
        let member = "setpriv --reuid=4321 --regid=4321 --groups=5000";
        site.sh(0, &format!("{member} sh -ec '{script}'"));
        for name in ["project/new", "tool"] {
            let mode = fs::metadata(site.path(1, name)).unwrap().mode();
            assert_ne!(mode & libc::S_ISGID, 0, "{name}");
        }
    });
}

#[test]
fn a_daemon_without_file_handles_keeps_sizes_right() {
    on_mounts(without_handles, |site| {
        after_truncations(site, seek_end);
        silent_calls_follow(site, "load(0)");
    });
}

/// To lower the size that its kernel has cached, a daemon opens the file on its own mount. Without file handles it uses
/// a name in a hidden directory. That name must not keep the file alive after its removal.
#[test]
fn a_daemon_without_file_handles_frees_a_file_whose_size_it_has_lowered() {
    on_mounts(without_handles, |site| {
        // Either node may free it.
        let free = || [0, 1].map(|side| rustix::fs::statvfs(site.path(side, "")).unwrap().f_bfree);
        site.sh(1, "head -c 8M /dev/zero >file");
        site.sh(0, "truncate -s -5 file");
        assert_eq!(
            site.path(1, "file").metadata().unwrap().len(),
            (8 << 20) - 5
        );
        let before = free();
        fs::remove_file(site.path(1, "file")).unwrap();
        until("the file is freed", || {
            (0..2).any(|side| free()[side] > before[side] + 1000)
        });
    });
}

/// The daemon corrects the kernel's cached size through its own mount, which it cannot reach under another mount.
#[test]
fn an_open_file_of_a_covered_mount_fails_after_a_truncation_elsewhere() {
    let Some(stage) = has_root("only root may mount").then(Stage::new).flatten() else {
        return;
    };
    let [one, other] = stage.pair(&[]);
    fs::write(one.path("file"), "a longer text").unwrap();
    let file = File::open(one.path("file")).unwrap();
    run(stage
        .command("mount")
        .args(["-t", "tmpfs", "cover"])
        .arg(&one.dir));
    fs::write(other.path("file"), "short").unwrap();
    let error = file.read_at(&mut [0; 100], 0).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(libc::ESTALE));
    run(stage.command("umount").arg(&one.dir));
    assert_eq!(file.read_at(&mut [0; 100], 0).unwrap(), 5);
    drop(file);
    stage.finish([one, other]);
}
