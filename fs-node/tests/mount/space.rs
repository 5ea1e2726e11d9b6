//! Tests that disk space and cluster locks (*glocks*) are released after files are removed or a node dies.

mod leftovers;
mod removals;
mod shortage;

use std::fs::{self, File};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use glockwork_testing::wait::{PATIENCE, until};

use crate::stage::{Mounted, Stage, run};

/// Returns the total and the free blocks, as `df` sees them.
fn blocks(mount: &Mounted) -> (u64, u64) {
    let found = rustix::fs::statvfs(mount.path("")).unwrap();
    (found.f_blocks, found.f_bfree)
}

/// Waits until the mount on `dir` shows this many free blocks. A node may take 30 s to publish a small change of the
/// count, but a freeze makes all nodes publish at once.
#[track_caller]
pub(crate) fn await_free_blocks(stage: &Stage, dir: &Path, wanted: u64) {
    let since = Instant::now();
    loop {
        run((stage.fs_node(&["freeze"]).arg(&stage.volume)).args(["--", "true"]));
        let free = rustix::fs::statvfs(dir).unwrap().f_bfree;
        if free == wanted {
            return;
        }
        assert!(
            since.elapsed() < PATIENCE,
            "{free} blocks are free instead of {wanted}"
        );
        sleep(Duration::from_millis(200));
    }
}

/// Counts the resources on the lock server that are glocks of this type.
fn glocks(stage: &Stage, kind: &str) -> usize {
    let listed = run(&mut stage.dlm(&["locks"]));
    listed.lines().filter(|line| line.contains(kind)).count()
}

#[test]
fn mounts_wait_while_the_pool_of_a_thin_disk_is_full() {
    let Some(mut stage) = Stage::new() else {
        return;
    };
    let Some(pool) = stage.move_to_tmpfs(96) else {
        return;
    };
    let mounts = stage.pair(&[]);
    let sh = |script| stage.sh(&stage.path(""), script);
    sh("head -c 8M /dev/urandom >data; head -c 100k data >pool/rest");
    pool.fill();
    std::thread::scope(|scope| {
        // The room ends in the middle of a write.
        scope.spawn(|| sh("rm pool/rest; dd if=data of=one/file bs=1M conv=fsync"));
        mounts[0].await_log("the node tries again", 1);
        pool.make_room();
    });
    sh("cmp data other/file; touch one/new other/new");
    stage.finish(mounts);
}

#[test]
fn a_write_gets_the_space_of_a_file_that_another_node_has_just_removed() {
    let Some(stage) = Stage::small() else { return };
    let mounts = stage.pair(&[]);
    let script = "for round in 1 2 3; do
        if dd if=/dev/zero of=one/fill bs=1M 2>/dev/null; then exit 1; fi
        sync one/fill
        rm other/fill
        dd if=/dev/zero of=one/new bs=1M count=10 status=none
        : >one/new
    done";
    stage.sh(&stage.path(""), script);
    stage.finish(mounts);
}

#[test]
fn df_never_shows_more_free_space_than_the_volume_has() {
    let Some(stage) = Stage::new() else { return };
    let [one, other] = stage.pair(&[]);
    let (total, empty) = blocks(&other);
    fs::write(one.path("file"), vec![1; 40 << 20]).unwrap();
    fs::remove_file(other.path("file")).unwrap();
    // A node's count is right only once the other has published its changes too.
    until("both nodes show the volume as empty", || {
        let free = [&one, &other].map(|mount| blocks(mount).1);
        assert!(
            free.iter().all(|&free| free <= total),
            "{free:?} of {total}"
        );
        free == [empty; 2]
    });
    stage.finish([one, other]);
}

#[test]
fn the_locks_of_removed_files_are_released_on_all_nodes() {
    let Some(stage) = Stage::new() else { return };
    let mounts = stage.pair(&[]);
    stage.sh(&mounts[0].path(""), "mkdir d; cd d; touch $(seq 200)");
    stage.sh(&mounts[1].path(""), "ls -l d");
    let count = || glocks(&stage, "inode 0x") + glocks(&stage, "iopen 0x");
    assert!(count() >= 400, "{}", count());
    fs::remove_dir_all(mounts[1].path("d")).unwrap();
    until("the locks are gone", || count() < 40);
    stage.finish(mounts);
}

#[test]
fn a_survivor_frees_a_dead_nodes_open_file_without_locking_all_groups() {
    let Some(stage) = Stage::of_size("64g") else {
        return;
    };
    let [one, other] = stage.pair(&[]);
    let empty = blocks(&one).1;
    fs::write(other.path("file"), vec![1; 4 << 20]).unwrap();
    let open = File::open(other.path("file")).unwrap();
    fs::remove_file(other.path("file")).unwrap();
    File::open(other.path("")).unwrap().sync_all().unwrap();
    until("the file's blocks count as used", || blocks(&one).1 < empty);
    stage.bury(other);
    drop(open);
    until("the file is freed", || blocks(&one).1 == empty);
    let groups = glocks(&stage, "rgrp 0x");
    assert!((1..8).contains(&groups), "{groups}");
    stage.finish([one]);
}
