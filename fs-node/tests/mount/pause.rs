//! Tests that a mount whose lease runs out *pauses*: it drops the kernel's caches, writes nothing and blocks its
//! callers, until the lock servers renew its session or declare it dead. A *stage* is a test cluster.

use std::fs::{self, File};
use std::io::{Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Child, Stdio};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::thread;
use std::time::Duration;

use glockwork_testing::needs::has_installed;
use glockwork_testing::wait::until;
use rustix::fs::FlockOperation::{self, LockExclusive, NonBlockingLockExclusive};

use crate::page::{PAGE_BYTES, Page};
use crate::python::Python;
use crate::stage::{
    Mounted, Plan, Stage, appender, assert_eio, fails, is_mounted, open_to_write, run,
};
use crate::stops::Stop;

/// Copies a line from standard input, with `read` alone. Other programs ask for the attributes first, and would wait
/// even if the page were cached.
const READ_LINE: &str = "sh -c 'read -r line; printf %s \"$line\"'";

/// Returns a stage whose server keeps its sessions through a crash.
pub(crate) fn stage() -> Option<Stage> {
    has_installed("python3", "python3").then_some(())?;
    Stage::with(Plan {
        size: "64m",
        can_skip: true,
        server_flags: &["--data", "server", "--allow-faults"],
        ..Plan::default()
    })
}

/// Ends the lease of a mount that is cut off, in two steps. In between, the mount saves its changes.
fn save_and_pause(stage: &Stage, mount: &Mounted) {
    let saved = stage.stop_at(mount, &["saved-for-pause"]);
    stage.skip_half_lease(mount);
    saved.await_arrival();
    drop(saved);
    pause(stage, mount);
}

/// Ends the lease of a mount that is cut off, in one step.
fn pause(stage: &Stage, mount: &Mounted) {
    stage.skip_lease(mount);
    await_pause(stage, mount);
}

/// Waits until a mount has paused, and its kernel has lost its caches.
fn await_pause(stage: &Stage, mount: &Mounted) {
    mount.await_log(": paused: ", 1);
    // The daemon drops the cached attributes last, after the pages.
    until("a stat of the root blocks", || {
        let mut stat = stage.command("timeout");
        stat.args(["1", "stat"]).arg(&mount.dir);
        stat.output().unwrap().status.code() == Some(124)
    });
}

/// Cuts a mount off from the server, and ends its lease at both.
pub(crate) fn cut_off(stage: &Stage, mount: &Mounted) {
    run(&mut stage.dlm(&["fault", "partition", &format!("1,{}", mount.name())]));
    save_and_pause(stage, mount);
    stage.expire(mount.name());
}

/// Starts a script, and returns when it waits for the daemon.
fn start_waiting(stage: &Stage, script: &str, input: impl Into<Stdio>) -> Child {
    let mut command = stage.command("sh");
    command.args(["-c", &format!("exec {script}")]).stdin(input);
    let child = command.stdout(Stdio::piped()).spawn().unwrap();
    until(script, || waits_for_daemon(&child));
    child
}

pub(crate) fn waits_for_daemon(child: &Child) -> bool {
    let place = fs::read_to_string(format!("/proc/{}/wchan", child.id())).unwrap();
    ["request_wait_answer", "fuse_", "folio_wait"]
        .iter()
        .any(|name| place.contains(name))
}

fn kill(mut child: Child) {
    child.kill().unwrap();
    until("a killed program ends", || {
        child.try_wait().unwrap().is_some()
    });
    assert_eq!(child.wait().unwrap().signal(), Some(libc::SIGKILL));
}

/// Makes a file of 64 cached pages, and starts a program that keeps the first of them dirty.
pub(crate) fn start_storer(stage: &Stage, mount: &Mounted, name: &str) -> Child {
    const SCRIPT: &str = "import mmap, sys, time
file = open(sys.argv[1], 'r+b')
pages = mmap.mmap(file.fileno(), 0)
while True:
    pages[0] = 2
    time.sleep(0.001)";
    let path = mount.path(name);
    fs::write(&path, [1; 64 * PAGE_BYTES]).unwrap();
    File::open(&path).unwrap().sync_all().unwrap();
    let storer = stage
        .command("python3")
        .args(["-c", SCRIPT])
        .arg(&path)
        .spawn();
    until("the program has stored", || {
        fs::read(&path).unwrap()[0] == 2
    });
    storer.unwrap()
}

/// Stores into a mapping of `path` until `is_done`, and returns the last value.
fn keep_storing(path: &Path, is_done: &AtomicBool) -> u64 {
    let page = Page::map(path);
    while !is_done.load(SeqCst) {
        page.word().fetch_add(1, SeqCst);
        thread::sleep(Duration::from_millis(1));
    }
    page.word().load(SeqCst)
}

pub(crate) fn lock(file: &File, how: FlockOperation) -> std::io::Result<()> {
    Ok(rustix::fs::flock(file, how)?)
}

#[test]
fn programs_wait_through_an_outage_and_see_no_error() {
    let Some(stage) = stage() else { return };
    let [one, other] = stage.pair(&[]);
    fs::write(one.path("mapped"), [0; PAGE_BYTES]).unwrap();
    fs::write(one.path("read"), "cached\nand more").unwrap();
    let cached = File::open(one.path("read")).unwrap();
    cached.read_exact_at(&mut [0], 0).unwrap();
    lock(&cached, LockExclusive).unwrap();
    let (is_done, appended) = (&AtomicBool::new(false), &AtomicU64::new(0));
    let append = |mount: &Mounted| {
        let mut log = appender(&mount.path("log"));
        while !is_done.load(SeqCst) {
            log.write_all(b"a record\n").unwrap();
            log.sync_all().unwrap();
            appended.fetch_add(1, SeqCst);
        }
    };
    let stored = thread::scope(|scope| {
        let storer = scope.spawn(|| keep_storing(&one.path("mapped"), is_done));
        scope.spawn(|| append(&one));
        scope.spawn(|| append(&other));
        until("both append", || appended.load(SeqCst) > 10);
        let mut reader = None;
        stage.crash_server(0, || {
            pause(&stage, &one);
            pause(&stage, &other);
            let before = (fs::read(&stage.volume).unwrap(), appended.load(SeqCst));
            reader = Some(start_waiting(
                &stage,
                READ_LINE,
                cached.try_clone().unwrap(),
            ));
            thread::sleep(Duration::from_secs(2));
            let after = (fs::read(&stage.volume).unwrap(), appended.load(SeqCst));
            assert!(before == after, "a paused node has written");
        });
        assert_eq!(
            reader.unwrap().wait_with_output().unwrap().stdout,
            b"cached"
        );
        let before = appended.load(SeqCst);
        until("the appends resume", || appended.load(SeqCst) > before + 10);
        is_done.store(true, SeqCst);
        storer.join().unwrap()
    });
    let log = fs::read_to_string(other.path("log")).unwrap();
    assert!(log == "a record\n".repeat(appended.load(SeqCst) as usize));
    assert_eq!(
        fs::read(other.path("mapped")).unwrap()[..8],
        stored.to_ne_bytes()
    );
    let rival = File::open(other.path("read")).unwrap();
    let refused = lock(&rival, NonBlockingLockExclusive).unwrap_err();
    assert_eq!(refused.kind(), std::io::ErrorKind::WouldBlock);
    drop(rival);
    one.await_log(": resumed after ", 1);
    drop(cached);
    stage.finish([one, other]);
}

/// A load asks for no attributes, and nothing else steps the machine of a file that is only read.
#[test]
fn a_paused_mount_shows_no_clean_mapped_page() {
    const IS_MAPPED: &str =
        "open('/proc/self/smaps').read().split(file.name)[1].split('Rss:')[1].split()[0] != '0'";
    let Some(stage) = stage() else { return };
    let [one, other] = stage.pair(&[]);
    fs::write(other.path("file"), [1; PAGE_BYTES]).unwrap();
    let mut loader = Python::start(&stage).expect("Python");
    loader.run(&format!("import mmap; file = open({:?})", one.path("file")));
    loader.run("page = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)");
    assert_eq!(loader.ask(&format!("page[0], {IS_MAPPED}")), "(1, True)");
    thread::scope(|scope| {
        stage.crash_server(0, || {
            pause(&stage, &one);
            // The pages may go later than the attributes.
            until("the page is unmapped", || loader.ask(IS_MAPPED) == "False");
            scope.spawn(|| assert_eq!(loader.ask("page[0]"), "1"));
            stage.await_request(&one, &["] read ", "pause"]);
        });
    });
    drop(loader);
    stage.finish([one, other]);
}

#[test]
fn waiting_programs_can_be_killed_and_leave_nothing_behind() {
    let Some(stage) = stage() else { return };
    let [one, other] = stage.pair(&[]);
    stage.sh(&one.dir, "head -c 1000000 /dev/zero >read; : >locked");
    let (held, read) = (File::open(other.path("locked")).unwrap(), one.path("read"));
    lock(&held, LockExclusive).unwrap();
    let start = |script: &str| start_waiting(&stage, script, Stdio::null());
    // These have begun before the pause.
    let mut programs = vec![
        start("dd if=/dev/zero of=one/synced bs=512 oflag=sync"),
        start("flock one/locked true"),
    ];
    // A pending creation would keep the directory locked, so that `touch` would wait for `dd` and not for the daemon.
    until("dd has written", || {
        fs::metadata(one.path("synced")).is_ok_and(|it| it.len() > 0)
    });
    let read = File::open(read).unwrap();
    stage.crash_server(0, || {
        // This program blocks even before the pause, because it needs the lock server.
        programs.push(start("touch one/late"));
        pause(&stage, &one);
        programs.push(start_waiting(&stage, "wc -l", read));
        programs.push(start("mkdir one/never"));
        programs.into_iter().for_each(kill);
    });
    one.await_log(": resumed after ", 1);
    assert!(!one.path("never").exists());
    drop(held);
    stage.sh(&other.dir, "flock locked true");
    let [here, there] = [&one, &other].map(|mount| fs::read(mount.path("synced")).unwrap());
    assert_eq!(here.len(), there.len());
    stage.sh(&one.dir, "rm -f *");
    stage.finish([one, other]);
}

/// The node has to empty its kernel's caches between its own end of the lease and the leader's, so this takes real time.
#[test]
fn a_paused_node_that_is_declared_dead_shows_nothing_that_another_has_changed() {
    let plan = Plan {
        size: "64m",
        session_lease_ms: 5_000,
        server_flags: &["--allow-faults"],
        ..Plan::default()
    };
    let Some(stage) = Stage::with(plan).filter(|_| has_installed("python3", "python3")) else {
        return;
    };
    let [one, other] = stage.pair(&[]);
    let mut storer = start_storer(&stage, &one, "file");
    let mut file = File::open(one.path("file")).unwrap();
    file.seek(SeekFrom::Start(63 * PAGE_BYTES as u64)).unwrap();
    run(&mut stage.dlm(&["fault", "partition", "1,one"]));
    open_to_write(other.path("file"))
        .write_all(&[3; 64 * PAGE_BYTES])
        .unwrap();
    let reader = start_waiting(&stage, READ_LINE, file);
    run(&mut stage.dlm(&["fault", "heal"]));
    assert_eq!(reader.wait_with_output().unwrap().stdout, b"");
    assert_eq!(storer.wait().unwrap().signal(), Some(libc::SIGBUS));
    one.await_log("declared the session dead", 1);
    assert!(fs::read(other.path("file")).unwrap() == [3; 64 * PAGE_BYTES]);
    one.kill();
    stage.finish([other]);
}

/// Ends the lease while a write is held, lets that go on, and checks that its system call changes nothing.
fn release_into_pause(stage: &Stage, mount: &Mounted, write: Stop) {
    let barred = stage.stop_at(mount, &["after-barring"]);
    stage.skip_lease(mount);
    barred.await_arrival();
    drop(barred);
    await_pause(stage, mount);
    let before = fs::read(&stage.volume).unwrap();
    let repetition = stage.stop_at(mount, &["write-revoked"]);
    drop(write);
    repetition.await_arrival();
    assert!(fs::read(&stage.volume).unwrap() == before);
}

#[test]
fn a_write_that_hangs_in_the_outage_neither_ends_the_node_nor_begins_without_a_lease() {
    let Some(stage) = stage() else {
        return;
    };
    let one = stage.mount("one", &[]);
    let stop = stage.stop_at(&one, &["before-write"]);
    // Zeros would not change a new volume.
    fs::write(stage.path("source"), [1; 9 * 512]).unwrap();
    let mut writer = start_waiting(&stage, "dd if=source of=one/file conv=fsync", Stdio::null());
    stop.await_arrival();
    stage.crash_server(0, || release_into_pause(&stage, &one, stop));
    assert!(writer.wait().unwrap().success());
    assert_eq!(fs::read(one.path("file")).unwrap(), [1; 9 * 512]);
    stage.finish([one]);
}

#[test]
fn a_submission_that_hangs_in_the_outage_writes_nothing_without_a_lease() {
    let Some(stage) = stage() else {
        return;
    };
    let one = stage.mount("one", &["--async-direct-io"]);
    stage.sh(&one.dir, "head -c 64k /dev/zero >file; sync file");
    let stop = stage.stop_at(&one, &["before-submission"]);
    let script = "yes | dd of=one/file bs=4k count=16 iflag=fullblock oflag=direct conv=notrunc";
    let mut writer = stage.start(script);
    stop.await_arrival();
    stage.crash_server(0, || release_into_pause(&stage, &one, stop));
    assert!(writer.wait().unwrap().success());
    assert!(fs::read(one.path("file")).unwrap() == b"y\n".repeat(32 << 10));
    stage.finish([one]);
}

#[test]
fn a_hung_device_read_does_not_block_other_requests() {
    let Some(stage) = stage() else {
        return;
    };
    let first = stage.mount("first", &[]);
    stage.sh(&first.dir, "mkdir many; cd many; seq 500 | xargs touch");
    first.unmount();
    let one = stage.mount("one", &[]);
    // The directory's glock is now cached, and its leaves are not.
    fs::metadata(one.path("many")).unwrap();
    let stop = stage.stop_at(&one, &["before-read"]);
    let looker = start_waiting(&stage, "stat one/many/250", Stdio::null());
    stop.await_arrival();
    // A pause can take dirty pages from the kernel only while the daemon reads its requests.
    run(stage
        .command("timeout")
        .args(["-sKILL", "90", "test", "!", "-e", "one/absent"]));
    drop(stop);
    assert!(looker.wait_with_output().unwrap().status.success());
    stage.finish([one]);
}

#[test]
fn an_unmount_in_a_pause_ends_and_reports_unsaved_changes() {
    let Some(stage) = stage() else { return };
    let [one, other] = stage.pair(&[]);
    let storer = start_storer(&stage, &other, "mapped");
    fs::write(one.path("unsynced"), "saved in time").unwrap();
    stage.crash_server(0, || {
        // The request of `cat` occupies one of the daemon's reading threads, even after `cat` has ended.
        let reader = start_waiting(&stage, "cat one/mapped", Stdio::null());
        save_and_pause(&stage, &one);
        pause(&stage, &other);
        kill(reader);
        kill(storer);
        // Without `-c`, umount(8) looks at the mount first.
        run(stage.command("umount").arg(&one.dir));
        let mut unmount = stage.fs_node(&["umount"]);
        let said = fails(unmount.arg(&other.dir), 1, "could not flush");
        assert!(said.contains("mapped pages"), "{said}");
        assert!(!is_mounted(&one.dir) && !is_mounted(&other.dir));
        assert!(one.wait().success());
        assert_eq!(other.wait().code(), Some(1));
    });
    stage.expire("one");
    stage.expire("other");
    let again = stage.mount("again", &["--wait", "60"]);
    assert_eq!(fs::read(again.path("unsynced")).unwrap(), b"saved in time");
    stage.finish([again]);
}

#[test]
fn a_paused_node_withdraws_if_another_machine_has_mounted_its_volume_meanwhile() {
    let Some(stage) = stage() else { return };
    let one = stage.mount("one", &["--rejoin"]);
    stage.sh(&one.dir, "echo old >file; sync file");
    stage.crash_server(0, || {
        save_and_pause(&stage, &one);
        // This machine knows that the volume is in use. Another sees only its bytes.
        let afar = stage.path("afar");
        fs::copy(&stage.volume, &afar).unwrap();
        let alone = stage.mount_from("alone", &afar, &["--alone", "--no-cluster-check"]);
        fs::write(alone.path("file"), "new").unwrap();
        alone.unmount();
        let volume = open_to_write(&stage.volume);
        volume.write_all_at(&fs::read(&afar).unwrap(), 0).unwrap();
        volume.sync_all().unwrap();
    });
    assert_eio(fs::read(one.path("file")), "read");
    one.await_log("until you unmount it", 1);
    one.kill();
    stage.fsck();
}

#[test]
fn a_silent_mount_outlasts_another_ones_housekeeping_and_dies_once_it_is_needed() {
    let Some(stage) = stage() else { return };
    let [one, other] = stage.pair(&[]);
    stage.sh(&one.dir, "echo kept >theirs");
    stage.sh(&other.dir, "head -c 8M /dev/zero >own; sync own");
    let mut own = appender(&other.path("own"));
    // The node that falls silent has the counts of free space cached, which the other one will want to publish.
    let free = || stage.sh(&one.dir, "stat -f -c %f .");
    until("the counts are published", || {
        free() == stage.sh(&other.dir, "stat -f -c %f .")
    });
    // If it has published its own between those two calls, it has given them up again.
    free();
    let is_silent = || run(&mut stage.dlm(&["status"])).contains(") is silent");
    cut_off(&stage, &one);
    until("the status names the silent node", is_silent);
    own.write_all(&vec![1; 2 << 20]).unwrap();
    own.sync_all().unwrap();
    for _ in 0..2 {
        until("housekeeping waits", || {
            run(&mut stage.dlm(&["sessions", "--json"]))
                .replace(' ', "")
                .contains("\"waiting\":1")
        });
        thread::sleep(Duration::from_millis(500));
    }
    assert!(is_silent());
    run(&mut stage.dlm(&["fault", "heal"]));
    stage.sh(&one.dir, "echo more >>theirs; sync theirs");

    cut_off(&stage, &one);
    until("it is silent again", is_silent);
    assert_eq!(fs::read(other.path("theirs")).unwrap(), b"kept\nmore\n");
    assert!(!is_silent());
    drop(own);
    one.kill();
    stage.finish([other]);
}
