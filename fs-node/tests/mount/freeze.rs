//! Tests `fs-node freeze`, which stops all nodes' writes to a volume so that it can be copied, and `fs-node thaw`. The
//! *freezer* is the process that holds the freeze. A *stage* is a test cluster.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::thread;

use dlm_locks::{Client, ConnectOptions};
use fs_core::gfs2::disk::{LogFlags, SUPERBLOCK_OFFSET, StatfsChange, Time};
use fs_core::gfs2::journal::{self, Journal};
use glockwork_testing::gfs2_utils;
use glockwork_testing::wait::until;
use glockwork_volume::{Access, Device};
use rustix::process::{Pid, Signal, kill_process};

use crate::page::{PAGE_BYTES, Page};
use crate::stage::{LOCKSPACE, Mounted, Plan, Stage, fails, is_mounted, run};

/// A script that creates `frozen` once the freeze has begun, and ends when the test creates `over`.
const WAITS: &str = "touch frozen; until [ -e over ]; do sleep 0.05; done; rm frozen over";

fn on_volume(stage: &Stage, arguments: &[&str]) -> Command {
    let mut command = stage.fs_node(arguments);
    command.arg(&stage.volume);
    command
}

/// Starts a freeze around [`WAITS`], and waits until that runs.
fn begin(stage: &Stage, seconds: &str) -> Child {
    let mut freeze = on_volume(stage, &["freeze", "--timeout", seconds]);
    freeze
        .args(["--", "sh", "-c", WAITS])
        .stderr(Stdio::piped());
    let mut freezer = freeze.spawn().unwrap();
    until("the volume is frozen", || {
        assert_eq!(freezer.try_wait().unwrap(), None);
        stage.path("frozen").exists()
    });
    freezer
}

/// Ends the command of [`begin`], and returns the freezer's exit code and message.
fn end(stage: &Stage, freezer: Child) -> (Option<i32>, String) {
    File::create(stage.path("over")).unwrap();
    let output = freezer.wait_with_output().unwrap();
    for name in ["frozen", "over"] {
        let _ = fs::remove_file(stage.path(name));
    }
    (
        output.status.code(),
        String::from_utf8(output.stderr).unwrap(),
    )
}

/// Reads the volume from the superblock on. The nodes keep writing their heartbeats to the sectors in front of it.
fn contents(stage: &Stage) -> Vec<u8> {
    fs::read(&stage.volume)
        .unwrap()
        .split_off(SUPERBLOCK_OFFSET as usize)
}

fn content(number: usize) -> Vec<u8> {
    vec![number as u8; 1 + number * 2_741 % 9_000]
}

/// Writes, overwrites and removes files without a sync, and counts the files that stay in `written`.
fn write(mount: &Mounted, name: &str, written: &AtomicUsize, is_over: &AtomicBool) {
    let counter = File::create(mount.path(name)).unwrap();
    counter.write_all_at(&[0; 2 * PAGE_BYTES], 0).unwrap();
    while !is_over.load(SeqCst) {
        let number = written.load(SeqCst);
        let scratch = mount.path(format!("{name}-scratch"));
        fs::write(&scratch, content(number)).unwrap();
        fs::remove_file(scratch).unwrap();
        fs::write(mount.path(format!("{name}-{number}")), content(number)).unwrap();
        counter
            .write_all_at(&(number + 1).to_ne_bytes(), 0)
            .unwrap();
        written.fetch_add(1, SeqCst);
    }
}

fn first_word(path: &Path) -> u64 {
    u64::from_ne_bytes(*fs::read(path).unwrap().first_chunk().unwrap())
}

/// Sets the flag on a panic too, so that the writers end.
struct Ending<'a>(&'a AtomicBool);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

#[test]
fn a_frozen_volumes_copy_is_clean_and_complete() {
    let Some(stage) = Stage::of_size("128m") else {
        return;
    };
    let mounts = stage.pair(&[]);
    let (names, written) = (["a", "b"], [0, 0].map(AtomicUsize::new));
    let counts = || [0, 1].map(|nth| written[nth].load(SeqCst));
    let is_over = AtomicBool::new(false);
    File::create(mounts[1].path("mapped"))
        .unwrap()
        .set_len(PAGE_BYTES as u64)
        .unwrap();
    let page = Page::map(&mounts[1].path("mapped"));
    let copy = stage.path("copy");
    let mut expected = Vec::new();
    thread::scope(|scope| {
        let _ending = Ending(&is_over);
        for nth in 0..2 {
            let (mount, written, is_over) = (&mounts[nth], &written[nth], &is_over);
            scope.spawn(move || write(mount, names[nth], written, is_over));
        }
        for round in 0..=2 {
            let last = counts();
            until("both writers go on", || {
                (0..2).all(|nth| counts()[nth] > last[nth] + 10)
            });
            if round == 2 {
                break;
            }
            page.word().store(round + 1, SeqCst);
            let freezer = begin(&stage, "200");
            let before = contents(&stage);
            expected.push(counts());
            fs::copy(&stage.volume, copy.with_extension(round.to_string())).unwrap();
            assert!(contents(&stage) == before);
            assert_eq!(end(&stage, freezer), (Some(0), String::new()));
        }
    });
    drop(page);
    stage.finish(mounts);
    for (round, counts) in (0..).zip(expected) {
        let copy = copy.with_extension(u64::to_string(&round));
        gfs2_utils::check(&copy);
        let mount = stage.mount_from("rescue", &copy, &["--read-only"]);
        assert_eq!(first_word(&mount.path("mapped")), round + 1);
        for (name, count) in names.into_iter().zip(counts) {
            assert!(first_word(&mount.path(name)) >= count as u64);
            for number in 0..count {
                let found = fs::read(mount.path(format!("{name}-{number}"))).unwrap();
                assert!(found == content(number), "{name}-{number}");
            }
        }
        mount.unmount();
    }
}

#[test]
fn a_mount_of_the_copy_frees_the_files_that_were_removed_but_open() {
    let Some(stage) = Stage::small() else {
        return;
    };
    let one = stage.mount("one", &[]);
    let mut orphan = File::create(one.path("orphan")).unwrap();
    orphan.write_all(&content(3)).unwrap();
    fs::remove_file(one.path("orphan")).unwrap();
    run(on_volume(&stage, &["freeze"]).args(["--", "cp", "volume", "copy"]));
    let copy = stage.path("copy");
    assert!(!gfs2_utils::fsck(&copy, "-n").status.success());
    stage
        .mount_from("clone", &copy, &["--lockspace", "clone"])
        .unmount();
    gfs2_utils::check(&copy);
    drop(orphan);
    stage.finish([one]);
}

#[test]
fn a_freeze_blocks_writers_but_not_readers() {
    let Some(stage) = Stage::small() else { return };
    let [one, other] = stage.pair(&[]);
    fs::write(one.path("read"), content(3)).unwrap();
    let mut written = File::create(other.path("written")).unwrap();
    fails(&mut on_volume(&stage, &["thaw"]), 1, "it is not frozen");
    run(&mut on_volume(&stage, &["freeze", "--timeout", "200"]));
    fails(
        &mut on_volume(&stage, &["freeze"]),
        1,
        "it is frozen already",
    );
    let before = contents(&stage);
    thread::scope(|scope| {
        let writer = scope.spawn(move || written.write_all(b"late").unwrap());
        for mount in [&one, &other] {
            assert!(fs::read(mount.path("read")).unwrap() == content(3));
        }
        assert!(contents(&stage) == before && !writer.is_finished());
        run(&mut on_volume(&stage, &["thaw"]));
    });
    assert_eq!(fs::read(one.path("written")).unwrap(), b"late");
    let status = on_volume(&stage, &["freeze"])
        .args(["--", "sh", "-c", "exit 7"])
        .status();
    assert_eq!(status.unwrap().code(), Some(7));
    stage.finish([one, other]);
}

#[test]
fn a_freeze_and_an_allocation_wait_for_a_slow_removal_and_stop_nobody() {
    let Some(stage) = Stage::small() else { return };
    let [one, other] = stage.pair(&[]);
    stage.sh(&one.dir, "fallocate -l 25m old; sync old");
    stage.sh(&other.dir, "mkdir spool; touch spool/small");
    let stop = stage.stop_at(&one, &["before-freeing"]);
    fs::remove_file(one.path("old")).unwrap();
    stop.await_arrival();
    let freeze = |seconds| {
        let mut freeze = on_volume(&stage, &["freeze", "--timeout", seconds]);
        freeze.args(["--", "cp", "volume", "copy"]);
        freeze
    };
    // This is longer than a node waits for a file that may be open.
    fails(&mut freeze("8"), 1, "did not freeze");
    thread::scope(|scope| {
        scope.spawn(|| run(&mut freeze("200")));
        until("the freeze waits for a node", || {
            run(&mut stage.dlm(&["graph"])).contains("freeze save")
        });
        fs::remove_file(other.path("spool/small")).unwrap();
        scope.spawn(|| stage.sh(&other.dir, "fallocate -l 25m new"));
        stage.await_request(&other, &["] fallocate "]);
        drop(stop);
    });
    gfs2_utils::check(&stage.path("copy"));
    stage.finish([one, other]);
}

#[test]
fn a_freeze_that_ends_early_fails_and_thaws() {
    let Some(stage) = Stage::small() else {
        return;
    };
    let one = stage.mount("one", &[]);
    let writes = |name: &str| fs::write(one.path(name), name).unwrap();

    let freezer = begin(&stage, "200");
    kill_process(Pid::from_child(&freezer), Signal::INT).unwrap();
    writes("interrupted");
    assert_eq!(end(&stage, freezer).0, Some(130));

    let freezer = begin(&stage, "200");
    run(&mut on_volume(&stage, &["thaw"]));
    writes("thawed");
    let (code, said) = end(&stage, freezer);
    assert!(
        code == Some(1) && said.contains("before the command had ended"),
        "{said}"
    );

    let freezer = begin(&stage, "8");
    writes("timed out");
    let (code, said) = end(&stage, freezer);
    assert!(code == Some(1) && said.contains("do not trust"), "{said}");

    let mut freezer = begin(&stage, "200");
    freezer.kill().unwrap();
    stage.expire_command(&freezer);
    fails(&mut on_volume(&stage, &["thaw"]), 1, "do not trust");
    writes("killed");
    end(&stage, freezer);
    stage.finish([one]);
}

#[test]
fn nodes_thaw_at_the_timeout_if_a_dead_freezer_is_never_fenced() {
    let plan = Plan {
        size: "64m",
        server_flags: &["--fence-command", "false"],
        ..Plan::default()
    };
    let Some(stage) = Stage::with(plan) else {
        return;
    };
    let one = stage.mount("one", &[]);
    let mut freezer = begin(&stage, "8");
    freezer.kill().unwrap();
    fs::write(one.path("file"), "thawed").unwrap();
    end(&stage, freezer);
    stage.finish([one]);
}

#[test]
fn a_freeze_holds_while_one_node_dies_and_another_mounts() {
    let Some(stage) = Stage::small() else {
        return;
    };
    let [one, other] = stage.pair(&[]);
    fs::write(one.path("file"), content(3)).unwrap();
    let freezer = begin(&stage, "200");
    let before = contents(&stage);
    stage.bury(one);
    let third = thread::scope(|scope| {
        let mounting = scope.spawn(|| stage.mount("third", &[]));
        until("the mount says that it waits", || {
            fs::read_to_string(stage.path("third.log")).is_ok_and(|log| log.contains("is frozen"))
        });
        assert!(fs::read(other.path("file")).unwrap() == content(3));
        assert!(contents(&stage) == before && !is_mounted(&stage.path("third")));
        assert_eq!(end(&stage, freezer), (Some(0), String::new()));
        mounting.join().unwrap()
    });
    fs::write(third.path("file"), "thawed").unwrap();
    stage.finish([other, third]);
}

#[test]
fn a_freeze_fails_beside_a_node_of_an_older_version() {
    let Some(stage) = Stage::small() else { return };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let servers = stage.servers();
    let name = "elder".to_owned();
    let elder = runtime
        .block_on(Client::connect(ConnectOptions { servers, name }))
        .unwrap();
    let _open = runtime.block_on(elder.lockspace(LOCKSPACE)).unwrap();

    let freezer = begin(&stage, "200");
    // Claim a journal, as a node of any version does when it mounts.
    let device = Device::open(&stage.volume, Access::Write).unwrap();
    let journal = Journal::find(&device, device.system().unwrap().journals[1]).unwrap();
    let head = journal::look(&device, &journal).unwrap();
    let mut log =
        journal::Log::new(journal, &head, StatfsChange::default()).of_session(elder.id().0);
    log.begin_claim(Time::default(), LogFlags::NORMAL)
        .write(&device)
        .unwrap();
    let (code, said) = end(&stage, freezer);
    assert!(
        code == Some(1) && said.contains("a node has written"),
        "{said}"
    );

    let mut freeze = on_volume(&stage, &["freeze"]);
    fails(
        freeze.args(["--", "touch", "ran"]),
        1,
        "elder did not freeze;",
    );
    assert!(!stage.path("ran").exists());
}

#[test]
fn a_freeze_fails_with_an_alone_mount_or_a_stopped_node() {
    let Some(stage) = Stage::small() else { return };
    let alone = stage.mount("alone", &["--alone"]);
    fails(
        &mut on_volume(&stage, &["freeze"]),
        1,
        "mounted with --alone",
    );
    fails(
        stage.fs_node(&["freeze"]).arg(&alone.dir),
        1,
        "instead of a directory",
    );
    alone.unmount();
    let one = stage.mount("one", &[]);
    fails(
        &mut on_volume(&stage, &["freeze", "--lockspace", "wrong"]),
        1,
        "not by any node in the lockspace wrong",
    );
    one.signal(Signal::STOP);
    fails(
        &mut on_volume(&stage, &["freeze", "--timeout", "2"]),
        1,
        "one did not freeze within 2 s",
    );
    one.signal(Signal::CONT);
    run(on_volume(&stage, &["freeze"]).args(["--", "true"]));
    stage.finish([one]);
}

#[test]
fn freezes_kill_no_node_while_two_nodes_overwrite_one_file() {
    let Some(stage) = Stage::small() else { return };
    let mounts = stage.pair(&[]);
    fs::write(mounts[0].path("db"), [0; 4 * PAGE_BYTES]).unwrap();
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        let _ending = Ending(&is_over);
        for mount in &mounts {
            let (db, is_over) = (File::options().write(true).open(mount.path("db")), &is_over);
            scope.spawn(move || {
                let db = db.unwrap();
                while !is_over.load(SeqCst) {
                    db.write_all_at(&[1; PAGE_BYTES], 0).unwrap();
                    db.sync_data().unwrap();
                }
            });
        }
        for _ in 0..30 {
            run(on_volume(&stage, &["freeze"]).args(["--", "true"]));
        }
    });
    stage.finish(mounts);
}

#[test]
fn a_volume_without_a_lock_table_is_frozen_in_its_nodes_lockspace() {
    let Some(stage) = Stage::small() else { return };
    run(on_volume(&stage, &["mkfs", "-qO", "-p", "lock_nolock", "-J", "8"]).arg("64m"));
    let one = stage.mount("one", &["--endpoints", &stage.endpoints()]);
    let freezer = begin(&stage, "60");
    assert_eq!(end(&stage, freezer).0, Some(0));
    stage.finish([one]);
}
