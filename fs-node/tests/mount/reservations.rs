//! Tests the volume's *setting* that makes nodes use SCSI or NVMe persistent reservations, on devices that have none.
//! `tests/guest/reservations` tests real ones. Earlier versions kept the setting only in a sector that `fsck.gfs2 -y`
//! erases, so this version keeps a copy in the `inum` system inode.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use fs_core::reservations::{SETTING_OFFSET, SETTING_ON};

use crate::stage::{Stage, fails, run};

#[test]
fn a_device_without_reservations_is_refused_by_name() {
    let Some(stage) = Stage::small() else { return };
    let Some(device) = stage.device() else { return };
    for (path, why) in [(&stage.volume, "a file"), (&device.path, "neither a SCSI")] {
        let name = path.display();
        let expected = format!("{name}: it cannot be reserved, because it is {why}");
        let mut turn_on = stage.fs_node(&["reservations", "--on"]);
        fails(turn_on.arg(path), 1, &expected);
        let shown = run(stage.fs_node(&["reservations"]).arg(path));
        assert!(shown.starts_with("setting      off\n"), "{shown}");
    }
}

#[test]
fn a_copy_of_a_reserved_volume_joins_a_cluster_only_with_the_setting_off() {
    let Some(stage) = Stage::small() else { return };
    set_as_older_version(&stage, SETTING_ON);
    fs::create_dir(stage.path("one")).unwrap();
    let mut mount = stage.mount_command("one", &stage.volume, &[]);
    fails(&mut mount, 1, "fs-node reservations --off");

    let alone = stage.mount("one", &["--alone"]);
    fs::write(alone.path("file"), "kept").unwrap();
    stage.finish([alone]);

    run(stage.fs_node(&["reservations", "--off"]).arg(&stage.volume));
    let one = stage.mount("one", &[]);
    assert_eq!(fs::read_to_string(one.path("file")).unwrap(), "kept");
    stage.finish([one]);
}

/// Writes the one sector that earlier versions know, as their `--on` or `--off` does.
fn set_as_older_version(stage: &Stage, text: &[u8; 16]) {
    stage.overwrite(SETTING_OFFSET, text);
}

/// Returns the setting that this version shows, and checks that earlier ones then see the same.
fn is_on(stage: &Stage) -> bool {
    let shown = run(stage.fs_node(&["reservations"]).arg(&stage.volume));
    let (is_on, mut text) = (shown.starts_with("setting      on\n"), [0; 16]);
    let volume = File::open(&stage.volume).unwrap();
    volume.read_exact_at(&mut text, SETTING_OFFSET).unwrap();
    assert_eq!(text == *SETTING_ON, is_on);
    is_on
}

fn run_tool(stage: &Stage, script: &str) {
    stage.sh(&stage.path(""), script);
}

#[test]
fn the_setting_survives_the_tools_of_gfs2() {
    let Some(stage) = Stage::small() else { return };
    set_as_older_version(&stage, SETTING_ON);
    assert!(is_on(&stage));
    for script in [
        "fsck.gfs2 -y volume",
        "fsck.gfs2 -p volume",
        "tunegfs2 -L test:other volume",
        "gfs2_edit savemeta ./volume saved; truncate -s 0 volume; truncate -s 64m volume
         gfs2_edit restoremeta saved ./volume",
        // These need repairs: of the first resource group, and of the very inode that has the copy.
        "dd if=/dev/zero of=volume bs=4k seek=17 count=1 conv=notrunc; fsck.gfs2 -y volume || [ $? = 1 ]",
        "gfs2_edit -p inum field di_blocks 7 ./volume; fsck.gfs2 -y volume || [ $? = 1 ]",
    ] {
        run_tool(&stage, script);
        assert!(is_on(&stage), "{script}");
    }
    stage.fsck();
}

#[test]
fn an_earlier_versions_setting_survives_fsck_after_a_command_that_writes() {
    let Some(stage) = Stage::small() else { return };
    set_as_older_version(&stage, SETTING_ON);
    run(stage.fs_node(&["quotacheck"]).arg(&stage.volume));
    stage.fsck();
    run_tool(&stage, "fsck.gfs2 -y volume");
    assert!(is_on(&stage));
}

#[test]
fn the_setting_stays_off_whichever_version_turns_it_off() {
    let Some(stage) = Stage::small() else { return };
    let now = || {
        drop(run(stage
            .fs_node(&["reservations", "--off"])
            .arg(&stage.volume)))
    };
    let before = || set_as_older_version(&stage, &[0; 16]);
    let after_fsck = || {
        run_tool(&stage, "fsck.gfs2 -y volume");
        now();
    };
    for turn_off in [&now as &dyn Fn(), &before, &after_fsck] {
        set_as_older_version(&stage, SETTING_ON);
        assert!(is_on(&stage));
        turn_off();
        assert!(!is_on(&stage));
        run_tool(&stage, "fsck.gfs2 -y volume");
        assert!(!is_on(&stage));
    }
}
