//! Tests that `syncfs` waits until a mount's changes are durable, and that the type `fuseblk`, which `syncfs` needs,
//! works like the type `fuse`.
//!
//! `sync` affects the whole host, so only `guest.rs` and the durability test call it. The tests in this file make the kernel write the page of
//! a mount's sync device, which is all that `sync` does to that device.

mod guest;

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
use crate::pause::{self, await_log, cut_off};
use crate::rejoin::await_purge;
use crate::stage::{Mounted, Stage, fails, run};

pub(crate) fn has_loop_devices() -> bool {
    has("loop", File::open("/dev/loop-control"))
}

fn small_stage() -> Option<Stage> {
    has_loop_devices().then(Stage::small)?
}

/// Returns the id of the daemon's process `glockwork-sync`.
fn helper_of(mount: &Mounted) -> u32 {
    let threads = fs::read_dir(format!("/proc/{}/task", mount.pid())).unwrap();
    let lists = threads.flat_map(|it| fs::read_to_string(it.unwrap().path().join("children")));
    let is_helper = |id: &&str| {
        fs::read_to_string(format!("/proc/{id}/comm")).is_ok_and(|it| it == "glockwork-sync\n")
    };
    let children = String::from_iter(lists);
    let helper = children.split_whitespace().find(is_helper);
    helper.expect("a helper").parse().unwrap()
}

/// Returns the sync device as the helper's thread has opened it.
fn device_of(mount: &Mounted) -> PathBuf {
    let threads = fs::read_dir(format!("/proc/{}/task", helper_of(mount))).unwrap();
    let files = threads.flat_map(|it| fs::read_dir(it.unwrap().path().join("fd")).unwrap());
    let is_device = |it: &PathBuf| it.metadata().is_ok_and(|it| it.rdev() >> 8 & 0xfff == 7);
    let device = files.map(|it| it.unwrap().path()).find(is_device);
    device.expect("a loop device")
}

fn has_exited(process: u32) -> bool {
    let threads = fs::read_dir(format!("/proc/{process}/task"));
    let status = |it: fs::DirEntry| fs::read_to_string(it.path().join("status"));
    let mut states = threads.into_iter().flatten().flatten().flat_map(status);
    states.all(|it| it.contains("State:\tZ"))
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
    changes_survive(&["--syncfs"], |mount| {
        syncfs(File::open(&mount.dir).unwrap()).unwrap();
    });
}

#[test]
fn the_steps_of_sync_make_all_changes_durable_on_an_ordinary_mount() {
    changes_survive(&[], |mount| {
        syncfs(File::open(&mount.dir).unwrap()).unwrap();
        File::open(device_of(mount)).unwrap().sync_all().unwrap();
    });
}

#[test]
fn a_syncfs_during_a_flush_waits_for_a_flush_of_its_own() {
    let Some(stage) = small_stage() else { return };
    let [one, other] = stage.pair(&["--syncfs"]);
    let root = File::open(&one.dir).unwrap();
    let commits = stage.stop_at(&one, &["before-commit"]);
    commits.await_arrival();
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
fn syncfs_fails_every_time_while_the_daemon_is_stopped_and_once_after_its_death() {
    let Some(stage) = small_stage() else { return };
    let one = stage.mount("one", &["--syncfs"]);
    let (root, helper) = (File::open(&one.dir).unwrap(), helper_of(&one));
    one.suspend();
    for _ in 0..3 {
        assert_eq!(syncfs(&root), Err(Errno::IO));
    }
    one.kill();
    until("the helper ends", || has_exited(helper));
    assert_eq!(syncfs(&root), Err(Errno::IO));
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
    let [one, _other] = stage.pair(&["--syncfs", "--rejoin"]);
    fs::write(one.path("kept"), "kept").unwrap();
    let root = File::open(&one.dir).unwrap();
    cut_off(&stage, &one);
    assert_eq!(syncfs(&root), Ok(()));
    await_purge(&stage);
    run(&mut stage.dlm(&["fault", "heal"]));
    await_log(&one, ": joined again", 1);
    assert_eq!(syncfs(&root), Ok(()));

    // A `sync` by any other process of the host, such as fsck.gfs2, can flush the change just before the fault.
    let has_lost = (2..12).any(|rejoins| {
        lose_a_change(&stage, &one, &format!("lost{rejoins}"));
        await_log(&one, ": joined again", rejoins);
        one.log().contains("on a new mount")
    });
    assert!(has_lost);
    assert_eq!(syncfs(&root), Err(Errno::IO), "on the old mount");
    let root = File::open(&one.dir).unwrap();
    assert_eq!([syncfs(&root), syncfs(&root)], [Err(Errno::IO), Ok(())]);
    let kind = run(stage.command("findmnt").arg("-nofstype").arg(&one.dir));
    assert!(kind.ends_with("fuseblk.glockwork\n"), "{kind}");
}

#[test]
fn without_its_helper_a_mount_flushes_each_change() {
    let Some(stage) = small_stage() else { return };
    let [one, other] = stage.pair(&["--syncfs"]);
    let commits = stage.stop_at(&one, &["before-commit"]);
    commits.await_arrival();
    fs::write(one.path("before"), "1").unwrap();
    let helper = Pid::from_raw(helper_of(&one).cast_signed()).unwrap();
    kill_process(helper, Signal::KILL).unwrap();
    await_log(&one, "flushes each change", 1);
    fs::write(one.path("after"), "2").unwrap();
    stage.kill_and_expire(one);
    assert_eq!(stage.sh(&other.dir, "cat before after"), "12");
}

/// The stop point stands for memory compaction, which locks the page and then waits for the page's write.
#[test]
fn a_sync_returns_and_loses_nothing_while_the_page_cannot_be_made_dirty() {
    let Some(stage) = small_stage() else { return };
    let [one, other] = stage.pair(&["--syncfs"]);
    let commits = stage.stop_at(&one, &["before-commit"]);
    commits.await_arrival();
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
    for (flags, end) in [&[][..], &["--syncfs"]]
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
    let mounts = [("one", "-onosuid,sync"), ("other", "-onosuid,sync,syncfs")];
    let [one, other] = mounts.map(|(name, options)| stage.mount(name, &[options]));
    let line = |mount: &Mounted| {
        let mut findmnt = stage.command("findmnt");
        run(findmnt.arg("-rnofstype,source,options").arg(&mount.dir))
    };
    let expected = line(&one).replace("fuse.", "fuseblk.");
    assert_eq!(line(&other).replace(",blksize=4096", ""), expected);
    let mut again = stage.mount_command("other", &stage.volume, &[]);
    fails(&mut again, 1, "already mounted");
    run(stage.fs_node(&["requests"]).arg(&other.dir));
    let open = File::open(&other.dir).unwrap();
    let users = run(stage.fs_node(&["ask-mount", "users"]).arg(&other.dir));
    assert!(users.lines().any(|id| id == std::process::id().to_string()));
    drop(open);
    other.kill();
    let other = stage.mount("other", &["--syncfs", "--name", "again"]);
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
        let inner = stage.mount_command(last, &volume, &["--syncfs", "--alone"]);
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

#[test]
fn a_mount_without_loop_devices_says_that_sync_does_not_wait() {
    let Some(stage) = small_stage() else { return };
    let inner = stage.mount_command("one", &stage.volume, &["--syncfs"]);
    fs::create_dir(stage.path("one")).unwrap();
    let script = r#"mount --bind /dev/null /dev/loop-control
        "$@" 2>log & until grep -q "is mounted" log; do sleep 0.1; done
        findmnt -nofstype one; kill $!; wait $!; cat log"#;
    let mut command = stage.command("unshare");
    command.args(["-m", "sh", "-c", APART, "sh", "sh", "-ec", script, "sh"]);
    let said = run(command.arg(inner.get_program()).args(inner.get_args()));
    assert!(said.starts_with("fuse.glockwork\n"), "{said}");
    assert!(said.contains("sync and syncfs do not wait"), "{said}");
}
