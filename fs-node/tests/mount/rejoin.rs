//! Tests that with `--rejoin`, a mount whose session the lock servers have declared dead joins the cluster again by
//! itself, and what becomes of its open files and locks. A *stage* is a test cluster.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::process::Stdio;

use glockwork_testing::wait::until;
use rustix::fs::FlockOperation::{LockExclusive, Unlock};

use crate::pause::{await_log, lock, stage, start_storer};
use crate::stage::{Stage, appender, assert_eio, run};

/// Cuts the node `one` off until the cluster has replayed its journal and forgotten its session.
fn lose(stage: &Stage, meanwhile: impl FnOnce()) {
    run(&mut stage.dlm(&["fault", "partition", "1,one"]));
    meanwhile();
    until("the session is purged", || {
        let sessions = run(&mut stage.dlm(&["sessions"]));
        !sessions.split_whitespace().any(|word| word == "one")
    });
    run(&mut stage.dlm(&["fault", "heal"]));
}

#[test]
fn after_a_rejoin_only_open_files_that_lost_data_or_were_removed_fail() {
    let Some(stage) = stage() else { return };
    let [one, other] = stage.pair(&["--rejoin"]);
    stage.sh(
        &one.dir,
        "mkdir home; echo old >home/read; echo old >removed",
    );
    let mut shell = stage.command("sh");
    shell
        .args(["-c", "read _; cat read; echo made >made"])
        .current_dir(one.path("home"));
    let shell = shell
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let [read, removed] = ["home/read", "removed"].map(|name| File::open(one.path(name)).unwrap());
    read.read_exact_at(&mut [0; 4], 0).unwrap();
    let mut log = appender(&one.path("log"));
    log.write_all(b"before\n").unwrap();
    let mut storer = start_storer(&stage, &one, "mapped");
    let mapped = File::options()
        .write(true)
        .open(one.path("mapped"))
        .unwrap();
    lose(&stage, || {
        stage.sh(&other.dir, "echo newer >home/read; rm removed");
    });
    storer.wait().unwrap();
    await_log(&one, ": joined again", 1);
    assert_eq!(shell.wait_with_output().unwrap().stdout, b"newer\n");
    assert_eq!(io::read_to_string(&read).unwrap(), "newer\n");
    log.write_all(b"after\n").unwrap();
    log.sync_all().unwrap();
    assert_eq!(
        stage.sh(&other.dir, "cat log home/made"),
        "before\nafter\nmade\n"
    );
    for _ in 0..2 {
        assert_eio(mapped.write_all_at(b"x", 0), "write");
        assert_eio(mapped.sync_all(), "fsync");
        assert!(io::read_to_string(&removed).is_err());
        fs::write(one.path("mapped"), "through a new handle").unwrap();
    }
    drop((mapped, removed));

    // The node that has rejoined can die and rejoin too.
    lose(&stage, || {});
    await_log(&one, ": joined again", 2);
    log.write_all(b"again\n").unwrap();
    assert_eq!(
        stage.sh(&other.dir, "cat mapped; tail -1 log"),
        "through a new handleagain\n"
    );
    assert!(run(&mut stage.dlm(&["node", "glocks", "one"])).contains("G:"));
    drop((log, read));
    stage.finish([one, other]);
}

#[test]
fn a_dead_mount_stays_out_until_programs_release_their_lost_locks() {
    let Some(stage) = stage() else { return };
    let [one, other] = stage.pair(&["--rejoin"]);
    let held = File::create(one.path("lock")).unwrap();
    lock(&held, LockExclusive).unwrap();
    lose(&stage, || {});
    await_log(
        &one,
        &format!("lost lock on {}", one.path("lock").display()),
        1,
    );
    stage.sh(&other.dir, "flock lock sleep 2");
    assert_eio(fs::write(one.path("guarded"), "by the lost lock"), "write");
    assert_eio(lock(&held, Unlock), "unlock");
    await_log(&one, ": joined again", 1);
    assert_eio(lock(&held, LockExclusive), "lock");
    stage.sh(&one.dir, "flock lock touch guarded");
    drop(held);
    stage.finish([one, other]);
}

#[test]
fn a_mount_that_was_evicted_or_told_to_withdraw_stays_out() {
    let Some(stage) = stage() else { return };
    let [one, other] = stage.pair(&["--rejoin"]);
    let third = stage.mount("third", &[]);
    // The node `one` learns of its eviction only after the cluster has forgotten its session.
    lose(&stage, || drop(run(&mut stage.dlm(&["evict", "one"]))));
    run(&mut stage.dlm(&["node", "withdraw", "other"]));
    for mount in [one, other] {
        await_log(&mount, "until you unmount it", 1);
        assert_eio(fs::metadata(mount.path("file")), "stat");
        mount.kill();
    }
    stage.sh(&third.dir, "touch file");
    third.unmount();
}
