//! Tests `fs-node requests` and the latencies. `views.rs` has a wait for the disk, and `rejoin.rs` one for a pause.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use glockwork_testing::child::Killed;
use glockwork_testing::wait::until;
use rustix::fs::FlockOperation::LockExclusive;
use rustix::process::Signal;

use crate::costs::Meters;
use crate::pause::lock;
use crate::stage::{Stage, fails, has_root, run, succeeds};

#[test]
fn a_mount_names_the_lock_or_the_kernel_that_a_request_waits_for() {
    let Some(stage) = Stage::small() else { return };
    let [one, other] = stage.pair(&[]);
    stage.await_request(&one, &["No requests are pending."]);

    let held = File::create(one.path("lock")).unwrap();
    lock(&held, LockExclusive).unwrap();
    let mut waiter = stage.start("exec flock other/lock true");
    let request = format!(
        "flock[{}] flock {}",
        waiter.id(),
        other.path("lock").display()
    );
    stage.await_request(&other, &[&request, "a file lock, held by one/"]);
    let json = run(&mut stage.fs_node(&["requests", "--json", "other/lock/"]));
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(json["requests"][0]["waits"][0]["for"], "lock");
    drop(held);
    assert!(waiter.wait().unwrap().success());

    stage.sh(&one.dir, "seq 9999 >file; cat file");
    let stop = stage.stop_at(&one, &["before-kernel-call"]);
    let mut writer = stage.start("echo more >>other/file");
    stage.await_request(&other, &["other/file", "waits for glock 2/", "held by one"]);
    stage.await_request(
        &one,
        &["the daemon waits for the kernel to drop pages", "one/file"],
    );
    drop(stop);
    assert!(writer.wait().unwrap().success());
    stage.finish([one, other]);
}

#[test]
fn an_injected_stall_is_named_as_a_wait_for_the_disk() {
    let Some(stage) = Stage::small() else { return };
    let one = stage.mount("one", &["--allow-faults"]);
    run(&mut stage.dlm(&["node", "store", "one", "stall"]));
    let script = "echo x >one/file; sync one/file";
    let mut writer = stage.start(script);
    stage.await_request(&one, &["a disk request"]);
    run(&mut stage.dlm(&["node", "store", "one", "works"]));
    assert!(writer.wait().unwrap().success());
    stage.finish([one]);
}

#[test]
fn a_follower_gets_each_request_with_its_program_path_and_result() {
    let Some(stage) = Stage::small() else { return };
    let meters = Meters::new();
    let one = meters.mount(&stage, 0, &[]);
    one.await_log("is mounted on", 1);
    let mut follow = stage.fs_node(&["requests", "--follow", "one"]);
    let mut follower = Killed(
        follow
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap(),
    );
    let mut notes = BufReader::new(follower.0.stderr.take().unwrap()).lines();
    assert!(notes.next().unwrap().unwrap().contains("following"));
    stage.sh(
        &one.dir,
        "! stat missing; mkdir full; echo x >'full/a\nb'; sync full/*; ! rmdir full",
    );
    for metric in [
        "mount_request_seconds_count{kind=\"fsync\"}",
        "disk_request_seconds_count{kind=\"flush\"}",
    ] {
        assert!(meters.read(0, metric) > 0, "{metric}");
    }
    let full = one.path("full").display().to_string();
    let mut lines = BufReader::new(follower.0.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    for (program, rest) in [
        ("stat[", "missing: No such file or directory".into()),
        ("sh[", format!("write {full}/a\\nb: ok")),
        ("sync[", format!("fsync {full}/a\\nb: ok")),
        ("rmdir[", format!("rmdir {full}: Directory not empty")),
    ] {
        assert!(
            lines.any(|line| line.contains(program) && line.contains(&rest)),
            "{rest}"
        );
    }
    stage.finish([one]);
    assert!(follower.0.wait().unwrap().success());
}

#[test]
fn the_log_has_the_requests_on_demand_and_no_other_user_gets_them() {
    let Some(stage) = Stage::small().filter(|_| has_root("acts as another user")) else {
        return;
    };
    let mut mount = stage.mount_command("one", &stage.volume, &[]);
    let one = stage.mount_by("one", mount.env("RUST_LOG", "fs_node::mount=trace"));
    fs::write(one.path("traced"), "x").unwrap();
    one.await_log("one/traced\" errno=0", 1);
    fails(
        &mut stage.fs_node(&["requests", "."]),
        1,
        "no mount daemon is visible there",
    );

    let record = format!(
        "find /proc/{}/fd -lname '/memfd:glockwork-mount *' | xargs stat -Lc %i",
        one.pid()
    );
    let script = format!(
        "import socket\nwith socket.socket(socket.AF_UNIX) as it:\n it.connect('\\0glockwork-mount-{}')\n \
    try: it.send(b'l'); print(len(it.recv(1)))\n except ConnectionError: print(0)",
        stage.sh(&one.dir, &record).trim()
    );
    let bytes = [0, 65534].map(|user| {
        run(stage
            .command("/usr/bin/python3")
            .args(["-c", &script])
            .uid(user))
    });
    assert_eq!(bytes, ["1\n", "0\n"]);
    stage.finish([one]);
}

#[test]
fn a_mount_names_a_freeze_and_leaves_out_what_is_too_much() {
    let Some(stage) = Stage::small() else { return };
    let one = stage.mount("one", &[]);
    fs::write(one.path("file"), "x").unwrap();
    run(stage.fs_node(&["freeze"]).arg(&stage.volume));
    let mut writer = stage.command("mkdir").arg("one/new").spawn().unwrap();
    stage.await_request(&one, &["one/new", "the end of a freeze"]);
    run(stage.fs_node(&["thaw"]).arg(&stage.volume));
    assert!(writer.wait().unwrap().success());

    let [held, wanted] = [(); 2].map(|()| File::open(one.path("file")).unwrap());
    thread::scope(|scope| {
        let held = held;
        lock(&held, LockExclusive).unwrap();
        for _ in 0..1030 {
            scope.spawn(|| rustix::fs::flock(&wanted, LockExclusive));
        }
        stage.await_request(&one, &["6 newer requests are not shown."]);
    });
    drop(wanted);
    stage.finish([one]);
}

#[test]
fn a_mount_turns_the_ninth_follower_away() {
    let Some(stage) = Stage::small() else { return };
    let one = stage.mount("one", &[]);
    one.await_log("is mounted on", 1);
    let follow = || stage.fs_node(&["requests", "--follow", "one"]);
    let followers = [(); 8].map(|()| {
        let mut follower = Killed(follow().stderr(Stdio::piped()).spawn().unwrap());
        let mut notes = BufReader::new(follower.0.stderr.take().unwrap()).lines();
        assert!(notes.next().unwrap().unwrap().contains("following"));
        follower
    });
    fails(&mut follow(), 1, "only 8 of these commands");
    drop(followers);
    until("their places are free", || {
        succeeds(&mut stage.fs_node(&["requests", "one"]))
    });
    stage.finish([one]);
}

#[test]
fn a_directory_change_that_lets_readers_pass_is_always_listed_with_its_glock() {
    let Some(stage) = Stage::small() else { return };
    let [one, other] = stage.pair(&[]);
    stage.sh(&one.dir, "mkdir shared");
    stage.sh(&other.dir, "ls shared");
    stage.sh(&one.dir, "ls shared");
    other.suspend();
    let mut writer = stage.command("mkdir");
    let mut writer = writer.arg("one/shared/new").spawn().unwrap();
    stage.await_request(&one, &["mkdir", "/shared in EX"]);
    for _ in 0..10 {
        // The writer pauses for most of this time.
        thread::sleep(Duration::from_millis(300));
        let list = run(stage.fs_node(&["requests"]).arg(&one.dir));
        assert!(list.contains("/shared in EX"), "{list}");
    }
    other.signal(Signal::CONT);
    assert!(writer.wait().unwrap().success());
    stage.finish([one, other]);
}
