//! Tests that the next mount cleans up after a dead node, whichever program replayed its journal: it frees files that
//! were removed while open, and adds the node's *unpublished* statfs and quota changes to the volume's totals.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use fs_node::gfs2::disk::{Dinode, DinodeFlags, StatfsChange};
use fs_node::gfs2::journal::{self, Journal};
use fs_node::gfs2::quota::Pending;
use fs_node::gfs2::{Blocks, inode};
use glockwork_testing::wait::until;
use glockwork_testing::{gfs2_utils, recorded};
use glockwork_volume::{Access, Device};

use crate::stage::{Mounted, Stage, run};

const ALONE: [&str; 3] = ["--alone", "--no-cluster-check", "--quota=account"];

/// Mounts two nodes. The second, whose journal the next mount does not take, has a removed file open.
fn with_a_removed_file(stage: &Stage) -> ([Mounted; 2], File) {
    let mounts = stage.pair(&["--quota=account"]);
    let path = |name| mounts[1].path(name);
    fs::write(path("kept"), vec![1; 1 << 16]).unwrap();
    fs::write(path("removed"), vec![1; 1 << 19]).unwrap();
    let open = File::open(path("removed")).unwrap();
    fs::remove_file(path("removed")).unwrap();
    File::open(path("")).unwrap().sync_all().unwrap();
    (mounts, open)
}

/// Mounts and unmounts. Checks that no removed file or unpublished change is left, and no journal asks for a cleanup.
#[track_caller]
fn assert_cleaned_up(stage: &Stage, volume: &Path, after: &str) {
    stage.mount_from("next", volume, &ALONE).unmount();
    let (status, said) = gfs2_utils::verdict(volume).unwrap();
    assert_eq!(status, 0, "after {after}: {said}");
    let device = Device::find(volume, Access::Read).unwrap();
    for files in device.system().unwrap().journals {
        let head = journal::look(&device, &Journal::find(&device, files).unwrap()).unwrap();
        assert!(head.is_settled(), "after {after}: {head:?}");
        let numbers = journal::numbers(&device, files.statfs).unwrap();
        assert_eq!(numbers, StatfsChange::default(), "after {after}");
        let quotas = Pending::read(&device, files.quota).unwrap();
        assert_eq!(quotas.changes().count(), 0, "after {after}");
    }
}

#[test]
fn a_mount_frees_removed_files_whatever_has_replayed_the_journals() {
    let Some(stage) = Stage::small() else { return };
    let (mounts, _open) = with_a_removed_file(&stage);
    mounts.into_iter().for_each(Mounted::kill);
    for steps in [
        "replay",
        "replay, quotacheck",
        "replay, add-journals",
        "replay, crash, replay",
    ] {
        let copy = stage.path("copy");
        fs::copy(&stage.volume, &copy).unwrap();
        for step in steps.split(", ") {
            match step {
                "crash" => stage.mount_from("crashes", &copy, &ALONE).kill(),
                _ => _ = run(stage.fs_node(&[step, "--no-cluster-check"]).arg(&copy)),
            }
        }
        assert_cleaned_up(&stage, &copy, steps);
    }
}

#[test]
fn a_mount_frees_the_removed_files_of_a_frozen_copy() {
    let Some(stage) = Stage::small() else { return };
    let (mounts, open) = with_a_removed_file(&stage);
    let copy = stage.path("copy");
    let mut freeze = stage.fs_node(&["freeze"]);
    run(freeze
        .arg(&stage.volume)
        .args(["--", "cp"])
        .args([&stage.volume, &copy]));
    assert_cleaned_up(&stage, &copy, "a freeze");
    drop(open);
    stage.finish(mounts);
}

#[test]
fn a_mount_frees_the_removed_files_that_a_kernel_has_left_after_its_replay() {
    const NAME: &str = "d_orphan_4096_1802";
    let Some(stage) = Stage::small() else { return };
    recorded::write(
        &recorded::replayed(NAME, &recorded::image(NAME)),
        &stage.volume,
    );
    assert_ne!(gfs2_utils::verdict(&stage.volume).unwrap().0, 0);
    assert_cleaned_up(&stage, &stage.volume, "the kernel");
}

#[test]
fn a_lookup_ends_a_truncation_that_a_crash_has_interrupted() {
    let Some(stage) = Stage::small() else { return };
    let mount = stage.mount("one", &ALONE);
    fs::write(mount.path("file"), vec![1; 1 << 20]).unwrap();
    let before = fs::metadata(mount.path("file")).unwrap();
    mount.unmount();
    let device = Device::find(&stage.volume, Access::Read).unwrap();
    let mut dinode = inode(&device, before.ino()).unwrap();
    dinode.size = 4096;
    dinode.flags.insert(DinodeFlags::TRUNCATING);
    let mut block = vec![0; device.geometry().block_bytes()];
    dinode.encode(&mut block);
    drop(device);
    let at = before.ino() * block.len() as u64;
    stage.overwrite(at, &block[..Dinode::BYTES]);
    let mount = stage.mount("one", &ALONE);
    let empty = super::blocks(&mount).1 + 250;
    let found = fs::metadata(mount.path("file")).unwrap();
    until("its blocks are free", || super::blocks(&mount).1 >= empty);
    assert_eq!(found.modified().unwrap(), before.modified().unwrap());
    stage.finish([mount]);
}
