//! Volumes whose device cannot be reserved. `tests/guest/reservations` has those that can.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::process::Command;

use fs_core::reservations::{SETTING_OFFSET, SETTING_ON};

use crate::stage::{Stage, run};

fn refusal(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn a_device_without_reservations_is_refused_by_name() {
    let Some(stage) = Stage::small() else { return };
    let Some(device) = stage.device() else { return };
    for (path, why) in [(&stage.volume, "a file"), (&device.path, "neither a SCSI")] {
        let said = refusal(stage.fs_node(&["reservations", "--on"]).arg(path));
        let name = path.display();
        let expected = format!("{name}: it cannot be reserved, because it is {why}");
        assert!(said.contains(&expected), "{said}");
        let shown = run(stage.fs_node(&["reservations"]).arg(path));
        assert!(shown.starts_with("setting      off\n"), "{shown}");
    }
}

#[test]
fn a_copy_of_a_reserved_volume_joins_a_cluster_only_with_the_setting_off() {
    let Some(stage) = Stage::small() else { return };
    let copy = File::options().write(true).open(&stage.volume).unwrap();
    copy.write_all_at(SETTING_ON, SETTING_OFFSET).unwrap();
    fs::create_dir(stage.path("one")).unwrap();
    let said = refusal(&mut stage.mount_command("one", &stage.volume, &[]));
    assert!(said.contains("fs-node reservations --off"), "{said}");

    let alone = stage.mount("one", &["--alone"]);
    fs::write(alone.path("file"), "kept").unwrap();
    stage.finish([alone]);

    run(stage.fs_node(&["reservations", "--off"]).arg(&stage.volume));
    let one = stage.mount("one", &[]);
    assert_eq!(fs::read_to_string(one.path("file")).unwrap(), "kept");
    stage.finish([one]);
}
