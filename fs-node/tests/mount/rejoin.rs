//! Tests that with `--rejoin`, a mount whose session the lock servers have declared dead joins the cluster again by
//! itself, and what becomes of its open files and locks. A *stage* is a test cluster.

mod guest;
mod lock_files;

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::process::Stdio;
use std::thread::{self, sleep};
use std::time::Duration;

use glockwork_testing::needs::has_strace;
use glockwork_testing::wait::until;
use rustix::fs::FlockOperation::{LockExclusive, Unlock};

use crate::pause::{cut_off, lock, stage};
use crate::python::Python;
use crate::site::together;
use crate::stage::{Mounted, Stage, appender, assert_eio, is_mounted, run, succeeds};
use crate::stops::Stop;

/// Cuts the node `one` off until the cluster has replayed its journal and forgotten its session.
fn lose(stage: &Stage, one: &Mounted, meanwhile: impl FnOnce()) {
    cut_off(stage, one);
    meanwhile();
    await_purge(stage);
    run(&mut stage.dlm(&["fault", "heal"]));
}

/// Tries for a lock of the node `one`, so that it dies if it is silent.
pub(crate) fn need_one(stage: &Stage) {
    let sessions = run(&mut stage.dlm(&["sessions"]));
    let mut silent = sessions
        .lines()
        .filter(|line| line.contains(" unresponsive "))
        .flat_map(|line| line.split([' ', ',']));
    if let Some(nodes) = silent.find(|word| word.ends_with(".nodes")) {
        let name = format!("{}one", dlm_admin::nodes::NODE_NAMED);
        succeeds(&mut stage.dlm(&["lock", "--try", "--lockspace", nodes, &name, "--", "true"]));
    }
}

pub(crate) fn await_purge(stage: &Stage) {
    until("the session is purged", || {
        need_one(stage);
        let sessions = run(&mut stage.dlm(&["sessions"]));
        !sessions.split_whitespace().any(|word| word == "one")
    });
}

/// After a replay, the survivor tries for every journal, also that of the silent node.
#[test]
fn cleaning_up_after_a_dead_node_ends_no_silent_one() {
    let Some(stage) = stage() else { return };
    let [one, other] = stage.pair(&["--rejoin"]);
    let quiet = stage.mount("quiet", &[]);
    let is_silent = || {
        run(&mut stage.dlm(&["sessions"]))
            .lines()
            .any(|it| it.contains("quiet") && it.contains(" unresponsive "))
    };
    cut_off(&stage, &quiet);
    until("it is silent", is_silent);
    let tried = stage.stop_at(&other, &["journals-tried"]);
    cut_off(&stage, &one);
    await_purge(&stage);
    tried.await_arrival();
    drop(tried);
    // The survivor repeats its tries, and the leader asks ten times a second whether anybody needs the silent node.
    sleep(Duration::from_secs(3));
    let has_lived = is_silent();
    run(&mut stage.dlm(&["fault", "heal"]));
    assert!(has_lived);
}

#[test]
fn after_a_rejoin_without_a_loss_only_open_files_that_were_removed_fail() {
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
    lose(&stage, &one, || {
        stage.sh(&other.dir, "echo newer >home/read; rm removed");
    });
    one.await_log(": joined again", 1);
    assert_eq!(shell.wait_with_output().unwrap().stdout, b"newer\n");
    assert_eq!(io::read_to_string(&read).unwrap(), "newer\n");
    log.write_all(b"after\n").unwrap();
    log.sync_all().unwrap();
    assert_eq!(
        stage.sh(&other.dir, "cat log home/made"),
        "before\nafter\nmade\n"
    );
    for _ in 0..2 {
        assert!(io::read_to_string(&removed).is_err());
        fs::write(one.path("removed"), "through a new handle").unwrap();
    }
    drop(removed);

    // The node that has rejoined can die and rejoin too.
    lose(&stage, &one, || {});
    one.await_log(": joined again", 2);
    log.write_all(b"again\n").unwrap();
    assert_eq!(
        stage.sh(&other.dir, "cat removed; tail -1 log"),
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
    lose(&stage, &one, || {});
    one.await_log(&format!("lost lock on {}", one.path("lock").display()), 1);
    stage.sh(&other.dir, "flock lock sleep 2");
    assert_eio(fs::write(one.path("guarded"), "by the lost lock"), "write");
    assert_eio(lock(&held, Unlock), "unlock");
    one.await_log(": joined again", 1);
    assert_crashed(lock(&held, LockExclusive));
    stage.sh(&one.dir, "flock lock touch guarded");
    drop(held);
    stage.finish([one, other]);
}

#[track_caller]
fn assert_crashed(result: io::Result<()>) {
    assert_eq!(result.unwrap_err().raw_os_error(), Some(libc::ENOTCONN));
}

/// Makes a file of the node `one` lose its lock while it stays open, so that the mount has to be replaced.
fn lose_lock(stage: &Stage, one: &Mounted, meanwhile: impl FnOnce()) -> Python {
    let mut holder = Python::start(stage).expect("Python");
    holder.run(&format!("file = open({:?}, 'w')", one.path("lock")));
    holder.run("fcntl.flock(file, fcntl.LOCK_EX)");
    lose(stage, one, || {});
    meanwhile();
    assert_eq!(holder.ask("fcntl.flock(file, fcntl.LOCK_UN)"), "EIO");
    holder
}

#[test]
fn a_lock_whose_release_waits_in_the_pause_is_lost_too() {
    let Some(stage) = stage() else { return };
    let [one, other] = stage.pair(&["--rejoin"]);
    let ways = [
        ("flock", "fcntl.flock(file, fcntl.LOCK_UN)"),
        ("lockf", "fcntl.lockf(file, fcntl.LOCK_UN)"),
        ("flock", "file.close()"),
        ("lockf", "file.close()"),
    ];
    for (count, (take, release)) in (1..).zip(ways) {
        let mut holder = Python::start(&stage).expect("Python");
        let open = format!("open({:?}, 'w')", one.path("lock"));
        holder.run(&format!("file, kept = {open}, {open}; os.fsync(kept)"));
        holder.run(&format!("fcntl.{take}(file, fcntl.LOCK_EX)"));
        thread::scope(|threads| {
            lose(&stage, &one, || {
                threads.spawn(|| holder.ask(release));
                if !release.contains("close") {
                    stage.await_request(&one, &["pause"]);
                }
            });
        });
        one.await_log("joined again as", count);
        assert_eq!(
            holder.ask("os.fsync(kept)"),
            "ENOTCONN",
            "{take}, {release}"
        );
    }
    stage.finish([one, other]);
}

/// The daemon's own threads stand still from before the outage, so the unlock is the first to meet the ended session.
#[test]
fn an_unlock_between_the_end_of_the_session_and_the_failure_hides_no_lost_lock() {
    let Some(stage) = stage() else { return };
    let [one, other] = stage.pair(&["--rejoin"]);
    let mut holder = Python::start(&stage).expect("Python");
    holder.run(&format!(
        "file = open({:?}, 'w'); os.fsync(file)",
        one.path("lock")
    ));
    holder.run("fcntl.flock(file, fcntl.LOCK_EX)");
    let stops =
        ["before-tick", "before-save", "before-failure"].map(|it| stage.stop_at(&one, &[it]));
    stops[..2].iter().for_each(Stop::await_arrival);
    run(&mut stage.dlm(&["fault", "partition", "1,one"]));
    stage.skip_lease(&one);
    stage.expire("one");
    await_purge(&stage);
    run(&mut stage.dlm(&["fault", "heal"]));
    stops[2].await_arrival();
    thread::scope(|threads| {
        let unlock = threads.spawn(|| holder.ask("fcntl.flock(file, fcntl.LOCK_UN)"));
        until("the unlock has arrived", || {
            unlock.is_finished() || stage.await_request(&one, &[]).contains("flock")
        });
        drop(stops);
    });
    one.await_log("joined again as", 1);
    assert_eq!(holder.ask("os.fsync(file)"), "ENOTCONN");
    assert!(one.log().contains("an open file has lost its lock"));
    stage.finish([one, other]);
}

/// Replaces a mount twice. If `is_old`, the kernel refuses to mount beneath another mount, as it does before 6.5.
fn replace_twice(is_old: bool) {
    let Some(stage) = stage() else { return };
    let [one, other] = stage.pair(&["--rejoin"]);
    let sh = |script| stage.sh(&stage.path(""), script);
    sh("touch one/lock; mount -i -o remount,nosuid,noexec,sync one");
    let describe = "grep \" $PWD/one \" /proc/mounts | tail -n 1";
    let before = sh(describe);
    for count in 1..=2 {
        let mut strace = None;
        let refuse = || stage.inject(one.pid(), "move_mount", "error=EINVAL:when=1");
        let mut holder = lose_lock(&stage, &one, || strace = is_old.then(refuse));
        together::<2, _>(|thread, goes_on| match thread {
            0 => one.await_log("on a new mount", count),
            _ => {
                while goes_on(true) {
                    let found = fs::exists(one.path("lock"));
                    assert!(found.unwrap_or(true), "the directory beneath has shown");
                    sleep(Duration::from_micros(50));
                }
            }
        });
        assert_eq!(holder.ask("os.fsync(file)"), "ENOTCONN");
        assert_eq!(sh(describe), before);
        sh("echo new >one/lock; sync one/lock; [ $(grep -c \" $PWD/one \" /proc/mounts) -le 2 ]");
    }
    run(&mut stage.fs_node(&["umount", "one"]));
    assert!(!is_mounted(&one.dir) && one.wait().success());
    stage.finish([other]);
}

#[test]
fn a_new_mount_keeps_the_options_and_never_shows_the_directory_beneath() {
    replace_twice(false);
}

#[test]
fn a_new_mount_goes_on_top_if_the_kernel_cannot_put_it_beneath() {
    if has_strace() {
        replace_twice(true);
    }
}

#[test]
fn a_mount_that_cannot_be_replaced_stays_failed_and_says_why() {
    let Some(stage) = stage() else { return };
    let [one, other] = stage.pair(&["--rejoin"]);
    let sh = |script| drop(stage.sh(&stage.path(""), script));
    let mut holder = lose_lock(&stage, &one, || sh("mount -c -t tmpfs cover one"));
    let why = "mount it again: an open file has lost its lock, and the mount cannot be replaced: the mount was moved";
    one.await_log(why, 1);
    assert_eq!(holder.ask("os.fsync(file)"), "EIO");
    sh("umount -c one");
    assert_eio(fs::metadata(one.path("lock")), "stat");
    one.kill();
    stage.finish([other]);
}

#[test]
fn a_mount_that_was_evicted_or_told_to_withdraw_stays_out() {
    let Some(stage) = stage() else { return };
    let [one, other] = stage.pair(&["--rejoin"]);
    let third = stage.mount("third", &[]);
    // The node `one` learns of its eviction only after the cluster has forgotten its session.
    lose(&stage, &one, || {
        run(&mut stage.dlm(&["evict", "one"]));
        // An eviction starts the lease anew, since that is the fence.
        stage.expire("one");
    });
    run(&mut stage.dlm(&["node", "withdraw", "other"]));
    for mount in [one, other] {
        mount.await_log("until you unmount it", 1);
        assert_eio(fs::metadata(mount.path("file")), "stat");
        mount.kill();
    }
    stage.sh(&third.dir, "touch file");
    third.unmount();
}
