//! Tests `sync`, `syncfs` and `umount` on a mount whose daemon is stopped. No call may succeed while a change is
//! unflushed, and no call should wait if nothing is unflushed.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::process::Child;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;
use std::time::Duration;

use glockwork_testing::wait::until;
use rustix::fs::{major, minor, statfs, syncfs};
use rustix::io::Errno;
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use rustix::process::Signal;

use super::{concurrent_syncfs, device_of, has_syncfs_request, hold_flushes, small_stage};
use crate::page::Page;
use crate::pause::waits_for_daemon;
use crate::stage::{Mounted, Stage, is_mounted, run};

/// Longer than the helper waits for a daemon that has nothing to flush.
const BEYOND_GRACE: Duration = Duration::from_secs(3);

fn stop_flushed(mount: &Mounted) {
    syncfs(File::open(&mount.dir).unwrap()).unwrap();
    stop_idle(mount);
}

/// Stops a daemon once no request is waiting, because the helper replies for it only then. `close` does not wait for
/// its RELEASE request.
fn stop_idle(mount: &Mounted) {
    let device = mount.dir.metadata().unwrap().dev();
    let counter = format!("{}/waiting", major(device) << 20 | minor(device));
    let context = fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC).unwrap();
    fsconfig_create(&context).unwrap();
    let flags = FsMountFlags::FSMOUNT_CLOEXEC;
    let control = fsmount(&context, flags, MountAttrFlags::empty()).unwrap();
    let counter = format!("/proc/self/fd/{}/{counter}", control.as_raw_fd());
    until("the daemon is stopped with no request waiting", || {
        mount.signal(Signal::CONT);
        thread::sleep(Duration::from_millis(20));
        mount.suspend();
        fs::read_to_string(&counter).unwrap() == "0\n"
    });
}

/// Starts the step of `sync` that concerns only this mount.
fn start_device_write(stage: &Stage, mount: &Mounted) -> Child {
    stage.start(&format!("exec sync {}", device_of(mount).display()))
}

#[track_caller]
fn assert_waiting(children: &mut [&mut Child]) {
    thread::sleep(BEYOND_GRACE);
    for child in children {
        assert_eq!(child.try_wait().unwrap(), None);
    }
}

#[test]
fn every_caller_of_syncfs_fails_while_a_change_is_unflushed() {
    let Some(stage) = has_syncfs_request().then(small_stage).flatten() else {
        return;
    };
    // The lease is also the time for which `syncfs` waits.
    let one = stage.mount("one", &["--lease", "5"]);
    let root = File::open(&one.dir).unwrap();
    let held = hold_flushes(&stage, &one);
    fs::write(one.path("file"), "data").unwrap();
    stop_idle(&one);
    for _ in 0..2 {
        assert_eq!(concurrent_syncfs(&root), [Err(Errno::IO); 4]);
    }
    drop(held);
    one.signal(Signal::CONT);
    assert_eq!(concurrent_syncfs(&root), [Ok(()); 4]);
    assert_eq!(fs::read(one.path("file")).unwrap(), b"data");
    one.kill();
    assert!(concurrent_syncfs(&root).iter().all(Result::is_err));
}

#[test]
fn sync_and_syncfs_return_if_nothing_is_unflushed() {
    let Some(stage) = small_stage() else { return };
    let one = stage.mount("one", &[]);
    let (root, free) = (File::open(&one.dir).unwrap(), || {
        statfs(&one.dir).unwrap().f_bfree
    });
    fs::write(one.path("removed"), vec![1; 1 << 20]).unwrap();
    let mut options = File::options();
    let options = options.read(true).custom_flags(libc::O_PATH);
    let removed = options.open(one.path("removed")).unwrap();
    let free_before = free();
    fs::remove_file(one.path("removed")).unwrap();
    stop_flushed(&one);
    // The helper has to read this FORGET request before it gets to a SYNCFS request.
    drop(removed);
    assert_eq!(concurrent_syncfs(&root), [Ok(()); 4]);
    assert!(start_device_write(&stage, &one).wait().unwrap().success());
    one.signal(Signal::CONT);
    until("the removed file is freed", || free() > free_before);
    drop(root);
    stage.finish([one]);
}

#[test]
fn the_helper_leaves_other_requests_to_the_daemon() {
    let Some(stage) = small_stage() else { return };
    let one = stage.mount("one", &[]);
    let root = File::open(&one.dir).unwrap();
    stop_flushed(&one);
    let mut other_call = stage.start("exec mkdir one/directory");
    until("mkdir waits", || waits_for_daemon(&other_call));
    thread::scope(|scope| {
        let sync = scope.spawn(|| syncfs(&root));
        assert_waiting(&mut [&mut other_call]);
        one.signal(Signal::CONT);
        assert_eq!(sync.join().unwrap(), Ok(()));
    });
    assert!(other_call.wait().unwrap().success());
}

#[test]
fn sync_waits_for_an_unflushed_store_until_the_daemon_continues() {
    let Some(stage) = small_stage() else { return };
    let [one, other] = stage.pair(&["--nosyncfs"]);
    stage.sh(&one.dir, "head -c 4096 /dev/zero >mapped");
    let (page, held) = (Page::map(&one.path("mapped")), hold_flushes(&stage, &one));
    assert_eq!(page.word().load(SeqCst), 0);
    let mut flush = start_device_write(&stage, &one);
    assert!(flush.wait().unwrap().success());
    one.suspend();
    page.word().store(7, SeqCst);
    let mut sync = stage.start("exec sync");
    assert_waiting(&mut [&mut sync]);
    one.signal(Signal::CONT);
    sync.wait().unwrap();
    stage.kill_and_expire(one);
    drop((page, held));
    assert_eq!(fs::read(other.path("mapped")).unwrap()[0], 7);
}

#[test]
fn a_kill_or_a_forced_unmount_ends_every_wait() {
    let Some(stage) = small_stage() else { return };
    let mounts = stage.pair(&[]);
    let held = mounts.each_ref().map(|it| hold_flushes(&stage, it));
    let files = (mounts.each_ref()).map(|it| File::create(it.path(it.name())).unwrap());
    files.into_iter().for_each(|it| it.set_len(1).unwrap());
    let [mut first, mut second] = mounts.each_ref().map(|mount| {
        mount.suspend();
        start_device_write(&stage, mount)
    });
    let mut unmount = stage.start("exec umount -cil one");
    assert_waiting(&mut [&mut first, &mut second, &mut unmount]);
    let [one, other] = mounts;
    one.kill();
    unmount.wait().unwrap();
    first.wait().unwrap();
    run(stage.command("umount").arg("-cif").arg(&other.dir));
    second.wait().unwrap();
    other.kill();
    drop(held);
}

#[test]
fn an_unmount_waits_only_if_a_change_is_unflushed() {
    let Some(stage) = small_stage() else { return };
    let [one, other] = stage.pair(&[]);
    let held = hold_flushes(&stage, &one);
    fs::write(one.path("file"), "data").unwrap();
    one.suspend();
    let mut unmount = stage.start("exec umount -cil one");
    until("the mount is detached", || !is_mounted(&one.dir));
    assert_waiting(&mut [&mut unmount]);
    one.signal(Signal::CONT);
    assert!(unmount.wait().unwrap().success());
    stage.kill_and_expire(one);
    drop(held);
    assert_eq!(fs::read(other.path("file")).unwrap(), b"data");

    stop_flushed(&other);
    run(stage.command("umount").arg("-cil").arg(&other.dir));
    other.signal(Signal::CONT);
    assert!(other.wait().success());
}
