//! Tests that a mount which keeps to the cluster's record, as those of `fs-node add` do, refuses old copies of its disk.

mod rollback;

use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};

use dlm_admin::internal::volumes;
use glockwork_testing::programs::program;
use glockwork_testing::wait::until;

use crate::stage::{Plan, Stage, fails, run, succeeds};

const RECORDED: &str = "--recorded=0";

fn generation(stage: &Stage) -> u64 {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime
        .block_on(volumes::list(&stage.servers()))
        .unwrap()
        .records[0]
        .generation
}

fn copy(stage: &Stage, name: &str) {
    run(stage.command("cp").arg(&stage.volume).arg(name));
}

fn assert_refused(stage: &Stage, name: &str) {
    let sum = || run(stage.command("cksum").arg(name));
    let before = sum();
    fails(
        &mut stage.mount_command("one", &stage.path(name), &[RECORDED]),
        1,
        "is an old copy",
    );
    assert_eq!(sum(), before, "the copy was written");
}

#[test]
fn a_copy_is_refused_after_a_mount_a_freeze_a_write_and_an_unmount() {
    let Some(stage) = Stage::small() else { return };
    copy(&stage, "unmounted");
    let mount = stage.mount("one", &[RECORDED]);
    let last = AtomicU64::new(0);
    let rises = || {
        until("the generation rises", || {
            let now = generation(&stage);
            last.swap(now, Ordering::SeqCst) < now
        })
    };
    rises();
    let volume = stage.volume.to_str().unwrap();
    run(&mut stage.fs_node(&["freeze", volume, "--", "cp", volume, "frozen"]));
    rises();
    fs::write(mount.path("file"), "new").unwrap();
    rises();
    copy(&stage, "mounted");
    mount.unmount();
    for name in ["unmounted", "frozen", "mounted"] {
        assert_refused(&stage, name);
    }

    // A copy that is used as another volume does not catch up.
    for _ in 0..3 {
        stage
            .mount_from(
                "other",
                &stage.path("mounted"),
                &[RECORDED, "--lockspace=copy"],
            )
            .unmount();
    }
    assert_refused(&stage, "mounted");
}

#[test]
fn programs_that_know_no_generation_do_not_lock_the_right_disk_out() {
    let server_flags = &["--data", "server"];
    let Some(stage) = Stage::with(Plan {
        server_flags,
        size: "64m",
        ..Plan::default()
    }) else {
        return;
    };
    copy(&stage, "old");
    stage.mount("one", &[RECORDED]).unmount();
    stage.mount("one", &[]).unmount();
    stage.mount("one", &["--alone"]).unmount();
    run(stage.fs_node(&["add-journals"]).arg(&stage.volume));
    run(stage.command("fsck.gfs2").arg("-fy").arg(&stage.volume));
    stage.crash_server(0, || {
        run(stage.command(program("dlm-server")).args([
            "force-single",
            "--data",
            "server",
            "--yes",
        ]));
    });
    until("the server is back", || {
        succeeds(&mut stage.dlm(&["health"]))
    });
    assert_refused(&stage, "old");
    stage.finish([stage.mount("one", &[RECORDED])]);
    // A mount that was set up by hand takes any disk.
    stage.mount_from("one", &stage.path("old"), &[]).unmount();
}

#[test]
fn a_mounts_own_options_do_not_weaken_the_record() {
    let Some(stage) = Stage::small() else { return };
    stage.mount("one", &[RECORDED, "--fenced"]).unmount();
    let flags = [RECORDED, "--lockspace=other"];
    fails(
        &mut stage.mount_command("one", &stage.volume, &flags),
        1,
        "is not the volume",
    );
    // Nodes of one volume must agree on the fence.
    stage.finish([
        stage.mount("one", &[RECORDED]),
        stage.mount("two", &["--fenced"]),
    ]);
}
