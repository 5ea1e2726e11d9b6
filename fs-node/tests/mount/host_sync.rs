//! Tests that `sync`, `syncfs` and `umount` wait until a mount's changes are durable, and that the type `fuseblk`,
//! which the last two need, works like the type `fuse`.
//!
//! `sync` affects the whole host, so most tests only make the kernel write the page of a mount's sync device, which is
//! all that `sync` does to that device.

mod flush_each;
mod guest;
mod stopped;

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;

use glockwork_testing::needs::has;
use glockwork_testing::wait::until;
use rustix::fs::syncfs;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process};

use crate::page::Page;
use crate::pause::{self, cut_off};
use crate::rejoin::await_purge;
use crate::stage::{Mounted, Stage, fails, has_linux, is_linux_before, run, thread_files, umount};
use crate::stops::Stop;

pub(crate) fn has_loop_devices() -> bool {
    has("loop", File::open("/dev/loop-control"))
}

fn small_stage() -> Option<Stage> {
    has_loop_devices().then(Stage::small)?
}

/// Returns the id of the daemon's process `glockwork-sync`.
fn helper_of(mount: &Mounted) -> u32 {
    let is_helper = |id: &&str| {
        fs::read_to_string(format!("/proc/{id}/comm")).is_ok_and(|it| it == "glockwork-sync\n")
    };
    let children = String::from_iter(thread_files(mount.pid(), "children"));
    let helper = children.split_whitespace().find(is_helper);
    helper.expect("a helper").parse().unwrap()
}

/// Returns the sync device as the helper's thread has opened it.
fn device_of(mount: &Mounted) -> PathBuf {
    let threads = fs::read_dir(format!("/proc/{}/task", helper_of(mount))).unwrap();
    let files = threads
        .flatten()
        .flat_map(|it| fs::read_dir(it.path().join("fd")));
    let is_device = |it: &PathBuf| it.metadata().is_ok_and(|it| it.rdev() >> 8 & 0xfff == 7);
    let device = files
        .flatten()
        .flatten()
        .map(|it| it.path())
        .find(is_device);
    device.expect("a loop device")
}

fn has_exited(process: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{process}/task"));
    let status = |it: fs::DirEntry| fs::read_to_string(it.path().join("status"));
    let mut states = threads.into_iter().flatten().flatten().flat_map(status);
    states.all(|it| it.contains("State:\tZ"))
}

/// Returns whether the kernel sends SYNCFS, so that each caller of `syncfs` gets its own result.
fn has_syncfs_request() -> bool {
    has_linux(6, 18)
}

/// Holds the daemon's periodic commits, so that only a program's call can make a change durable.
fn hold_flushes(stage: &Stage, mount: &Mounted) -> Stop {
    let commits = stage.stop_at(mount, &["before-commit"]);
    commits.await_arrival();
    commits
}

fn concurrent_syncfs(root: &File) -> [Result<(), Errno>; 4] {
    thread::scope(|scope| {
        let callers = [(); 4].map(|()| scope.spawn(|| syncfs(root)));
        callers.map(|caller| caller.join().unwrap())
    })
}

/// Makes changes of every kind, calls `sync`, kills the daemon, and checks the changes on another node. The daemon's
/// periodic flushes are held, so that only `sync` can make the changes durable.
fn changes_survive(flags: &[&str], sync: impl Fn(&Mounted)) {
    let Some(stage) = small_stage() else { return };
    let [one, other] = stage.pair(flags);
    stage.sh(&one.dir, "head -c 4096 /dev/zero >mapped; echo >old");
    let page = Page::map(&one.path("mapped"));
    let held = ["before-commit", "before-save"].map(|point| stage.stop_at(&one, &[point]));
    held.iter().for_each(|stop| stop.await_arrival());
    for round in 1..=3 {
        stage.sh(&one.dir, &format!("mkdir d{round}; seq 9999 >d{round}/f"));
        page.word().store(round, SeqCst);
        sync(&one);
    }
    stage.sh(&one.dir, "mv old new; chmod 600 new");
    sync(&one);
    stage.kill_and_expire(one);
    drop((page, held));
    let found =
        "for d in d1 d2 d3; do seq 9999 | cmp - $d/f; done; stat -c %a new; od -An -N8 -td8 mapped";
    let found = stage.sh(&other.dir, found);
    assert_eq!(Vec::from_iter(found.split_whitespace()), ["600", "3"]);
    stage.detach(&stage.path("one"));
    stage.finish([other]);
}

#[test]
fn syncfs_makes_all_changes_durable() {
    changes_survive(&[], |mount| {
        syncfs(File::open(&mount.dir).unwrap()).unwrap();
    });
}

#[test]
fn the_steps_of_sync_make_all_changes_durable_with_nosyncfs() {
    changes_survive(&["--nosyncfs"], |mount| {
        // Newer kernels do not start the write-backs of mapped pages before they write to the device.
        if is_linux_before(6, 16) {
            syncfs(File::open(&mount.dir).unwrap()).unwrap();
        }
        File::open(device_of(mount)).unwrap().sync_all().unwrap();
    });
}

/// With many files, the kernel's own write-back is slow enough for `sync` to overtake it.
#[test]
fn another_users_sync_makes_stores_durable() {
    let Some(stage) = small_stage() else { return };
    let [one, other] = stage.pair(&[]);
    let names = Vec::from_iter((0..100).map(|it| it.to_string()));
    let pages = Vec::from_iter(names.iter().map(|name| {
        fs::write(one.path(name), [0; 4096]).unwrap();
        Page::map(&one.path(name))
    }));
    let held = hold_flushes(&stage, &one);
    pages.iter().for_each(|page| page.word().store(7, SeqCst));
    stage.sh(&stage.path(""), "setpriv --reuid 65534 sync");
    stage.kill_and_expire(one);
    drop((pages, held));
    for name in names {
        assert_eq!(fs::read(other.path(name)).unwrap()[0], 7);
    }
}

#[test]
fn an_unmount_returns_after_the_flush() {
    for is_lazy in [false, true] {
        let Some(stage) = small_stage() else { return };
        let [one, other] = stage.pair(&[]);
        // The daemon's exit waits for the held thread, so it cannot flush in the unmount's place.
        let _commits = hold_flushes(&stage, &one);
        stage.sh(&one.dir, "seq 9999 >file");
        match is_lazy {
            true => _ = stage.sh(&stage.path(""), "exec 3<one; umount -cil one; exec 3<&-"),
            false => umount(&one.dir),
        }
        stage.kill_and_expire(one);
        stage.sh(&other.dir, "seq 9999 | cmp - file");
    }
}

#[test]
fn every_caller_of_syncfs_fails_on_a_failed_mount() {
    let Some(stage) = has_syncfs_request().then(small_stage).flatten() else {
        return;
    };
    let one = stage.mount("one", &[]);
    let root = File::open(&one.dir).unwrap();
    run(&mut stage.dlm(&["node", "withdraw", "one"]));
    until("the mount fails", || rustix::fs::fstatfs(&root).is_err());
    for _ in 0..20 {
        assert_eq!(concurrent_syncfs(&root), [Err(Errno::IO); 4]);
    }
}

#[test]
fn a_waiting_syncfs_is_listed_and_can_be_killed() {
    let Some(stage) = has_syncfs_request().then(small_stage).flatten() else {
        return;
    };
    let one = stage.mount("one", &[]);
    let flushed = stage.stop_at(&one, &["after-sync"]);
    let mut sync = stage
        .command("sync")
        .arg("-f")
        .arg(&one.dir)
        .spawn()
        .unwrap();
    stage.await_request(&one, &["syncfs", &format!("[{}]", sync.id())]);
    flushed.await_arrival();
    sync.kill().unwrap();
    sync.wait().unwrap();
}

/// The mounts of one volume begin their search for a loop device at the same number.
#[test]
fn simultaneous_mounts_all_get_a_sync_device() {
    let Some(stage) = small_stage() else { return };
    let stage = &stage;
    let mounts = thread::scope(|scope| {
        let threads = ["a", "b", "c"].map(|name| scope.spawn(move || stage.mount(name, &[])));
        threads.map(|thread| thread.join().unwrap())
    });
    for mount in &mounts {
        let kind = run(stage.command("findmnt").arg("-nofstype").arg(&mount.dir));
        assert_eq!(kind, "fuseblk.glockwork\n", "{}", mount.log());
    }
    stage.finish(mounts);
}

#[test]
fn a_syncfs_during_a_flush_waits_for_a_flush_of_its_own() {
    let Some(stage) = small_stage() else { return };
    let [one, other] = stage.pair(&[]);
    let root = File::open(&one.dir).unwrap();
    let _commits = hold_flushes(&stage, &one);
    let flushed = stage.stop_at(&one, &["after-sync"]);
    thread::scope(|scope| {
        scope.spawn(|| syncfs(&root).unwrap());
        flushed.await_arrival();
        fs::write(one.path("late"), "late").unwrap();
        let second = scope.spawn(|| syncfs(&root));
        drop(flushed);
        second.join().unwrap().unwrap();
    });
    drop(root);
    stage.kill_and_expire(one);
    assert_eq!(fs::read(other.path("late")).unwrap(), b"late");
}

#[test]
fn syncfs_fails_after_the_daemons_death() {
    let Some(stage) = small_stage() else { return };
    let one = stage.mount("one", &[]);
    let (root, helper) = (File::open(&one.dir).unwrap(), helper_of(&one));
    one.kill();
    until("the helper ends", || has_exited(helper));
    assert!(syncfs(&root).is_err());
}

/// Creates the file `name` while the periodic flushes are held, and has the node declared dead.
fn lose_a_change(stage: &Stage, mount: &Mounted, name: &str) {
    let held = ["before-commit", "before-save"].map(|point| stage.stop_at(mount, &[point]));
    held.iter().for_each(|stop| stop.await_arrival());
    fs::write(mount.path(name), "lost").unwrap();
    run(&mut stage.dlm(&["fault", "partition", "1,one"]));
    mount.suspend();
    stage.skip_lease(mount);
    mount.signal(Signal::CONT);
    stage.expire("one");
    drop(held);
    await_purge(stage);
    run(&mut stage.dlm(&["fault", "heal"]));
}

#[test]
fn syncfs_succeeds_in_a_pause_and_reports_a_loss_on_the_new_mount() {
    let Some(stage) = has_loop_devices().then(pause::stage).flatten() else {
        return;
    };
    let [one, _other] = stage.pair(&["--rejoin"]);
    fs::write(one.path("kept"), "kept").unwrap();
    let root = File::open(&one.dir).unwrap();
    cut_off(&stage, &one);
    assert_eq!(syncfs(&root), Ok(()));
    await_purge(&stage);
    run(&mut stage.dlm(&["fault", "heal"]));
    one.await_log(": joined again", 1);
    assert_eq!(syncfs(&root), Ok(()));

    // A `sync` by any other process of the host, such as fsck.gfs2, can flush the change just before the fault.
    let has_lost = (2..12).any(|rejoins| {
        lose_a_change(&stage, &one, &format!("lost{rejoins}"));
        one.await_log(": joined again", rejoins);
        one.log().contains("on a new mount")
    });
    assert!(has_lost);
    assert!(syncfs(&root).is_err(), "on the old mount");
    let root = File::open(&one.dir).unwrap();
    assert_eq!([syncfs(&root), syncfs(&root)], [Err(Errno::IO), Ok(())]);
    let kind = run(stage.command("findmnt").arg("-nofstype").arg(&one.dir));
    assert!(kind.ends_with("fuseblk.glockwork\n"), "{kind}");
}

#[test]
fn without_its_helper_a_mount_flushes_each_change() {
    let Some(stage) = small_stage() else { return };
    let [one, other] = stage.pair(&[]);
    let _commits = hold_flushes(&stage, &one);
    fs::write(one.path("before"), "1").unwrap();
    let helper = Pid::from_raw(helper_of(&one).cast_signed()).unwrap();
    kill_process(helper, Signal::KILL).unwrap();
    one.await_log("flushes each change", 1);
    fs::write(one.path("after"), "2").unwrap();
    stage.kill_and_expire(one);
    assert_eq!(stage.sh(&other.dir, "cat before after"), "12");
}

/// The stop point stands for memory compaction, which locks the page and then waits for the page's write.
#[test]
fn a_sync_returns_and_loses_nothing_while_the_page_cannot_be_made_dirty() {
    let Some(stage) = small_stage() else { return };
    let [one, other] = stage.pair(&[]);
    let _commits = hold_flushes(&stage, &one);
    let dirtying = stage.stop_process_at(helper_of(&one), &["before-dirtying"]);
    for name in ["first", "second"] {
        fs::write(one.path(name), name).unwrap();
        syncfs(File::open(&one.dir).unwrap()).unwrap();
    }
    stage.kill_and_expire(one);
    drop(dirtying);
    assert_eq!(stage.sh(&other.dir, "cat first second"), "firstsecond");
}

#[test]
fn every_kind_of_unmount_ends_the_daemon_the_helper_and_the_loop_device() {
    let Some(stage) = small_stage() else { return };
    let ends = [
        "fs-node umount one",
        "umount -ci one",
        "exec 3<one; umount -cil one; sleep 0.5",
        "umount -cif one",
        "kill $(fs-node ask-mount daemon $PWD/one)",
    ];
    let fs_node = glockwork_testing::programs::program("fs-node");
    for (flags, end) in [&[][..], &["--nosyncfs"]]
        .iter()
        .flat_map(|it| ends.map(|end| (it, end)))
    {
        let one = stage.mount("one", flags);
        stage.sh(&one.dir, "for i in 1 2 3 4 5 6; do echo $i >$i; done");
        let helper = helper_of(&one);
        stage.sh(
            &stage.path(""),
            &end.replace("fs-node", fs_node.to_str().unwrap()),
        );
        assert!(one.wait().success(), "{flags:?} {end}");
        // The helper's exit is the loop device's last close, unless the mount still exists.
        until("the helper ends", || has_exited(helper));
    }
    stage.fsck();
}

#[test]
fn a_mount_with_syncfs_differs_only_in_its_type() {
    let Some(stage) = small_stage() else { return };
    let mounts = [
        ("one", "-onosuid,sync,nosyncfs"),
        ("other", "-onosuid,sync"),
    ];
    let [one, other] = mounts.map(|(name, options)| stage.mount(name, &[options]));
    let line = |mount: &Mounted| {
        let mut findmnt = stage.command("findmnt");
        run(findmnt.arg("-rnofstype,source,options").arg(&mount.dir))
    };
    let expected = line(&one).replace("fuse.", "fuseblk.");
    assert_eq!(line(&other).replace(",blksize=4096", ""), expected);
    let mut again = stage.mount_command("other", &stage.volume, &[]);
    fails(&mut again, 1, "already mounted");
    stage.await_request(&other, &[]);
    let open = File::open(&other.dir).unwrap();
    let users = run(stage.fs_node(&["ask-mount", "users"]).arg(&other.dir));
    assert!(users.lines().any(|id| id == std::process::id().to_string()));
    drop(open);
    other.kill();
    let other = stage.mount("other", &["--name", "again"]);
    assert!(other.log().contains("cleared the mount of a dead daemon"));
}

/// The last process of a mount namespace unmounts as it exits, and must not wait for itself.
#[test]
fn the_processes_of_a_namespace_with_a_mount_can_be_killed_in_any_order() {
    let Some(stage) = small_stage() else { return };
    for last in ["fs-node", "glockwork-sync", "glockwork-abort"] {
        let volume = stage.path(&format!("{last}.volume"));
        run(stage
            .fs_node(&["mkfs", "-q", "-j1", "-J8"])
            .arg(&volume)
            .arg("32m"));
        let inner = stage.mount_command(last, &volume, &["--alone"]);
        let mut command = stage.command("unshare");
        command.args(["-m", "sh", "-c", APART, "sh"]);
        command.arg(inner.get_program()).args(inner.get_args());
        fs::create_dir(stage.path(last)).unwrap();
        let mut daemon = command.spawn().unwrap();
        let namespace = |id: u32| fs::read_link(format!("/proc/{id}/ns/mnt")).ok();
        // Until `unshare` has run, the daemon's namespace is the host's, whose processes must get no signal.
        let host = namespace(std::process::id()).expect("this process's namespace");
        until("the daemon has its own namespace", || {
            namespace(daemon.id()).is_some_and(|it| it != host)
        });
        let own = namespace(daemon.id()).expect("the daemon runs");
        assert_ne!(own, host);
        let mut members = Vec::new();
        until("the daemon has started its processes", || {
            let ids = fs::read_dir("/proc").unwrap().flatten();
            let ids = ids.flat_map(|it| it.file_name().to_string_lossy().parse());
            let ids = ids.filter(|&id| namespace(id).as_ref() == Some(&own));
            let name = |id| fs::read_to_string(format!("/proc/{id}/comm")).unwrap_or_default();
            members = Vec::from_iter(ids.map(|id| (name(id), id)));
            members.iter().any(|it| it.0 == "glockwork-abort\n")
        });
        let signal = |id: u32, signal| kill_process(Pid::from_raw(id as i32).unwrap(), signal);
        members.sort_by_key(|(name, _)| name.trim() == last);
        (members.iter()).for_each(|(_, id)| signal(*id, Signal::STOP).unwrap());
        for (name, id) in members {
            signal(id, Signal::KILL).unwrap();
            until(&format!("{name} ends"), || has_exited(id));
        }
        daemon.wait().unwrap();
    }
}

/// Drops the namespace's copies of other tests' mounts, and runs the arguments.
const APART: &str = r#"umount -acil -t fuse.glockwork,fuseblk.glockwork; exec "$@""#;
