//! Tests the data and errors that programs get after a mount's FUSE daemon is killed or loses its lock session.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;

use glockwork_testing::wait::until;
use rustix::process::Signal;

use crate::page::{PAGE_BYTES, Page};
use crate::stage::{
    Mounted, Plan, Stage, assert_eio, open_to_update, open_to_write, outcome, run, umount,
};

fn content(number: usize) -> Vec<u8> {
    vec![number as u8; 1 + number * 2_741 % 50_000]
}

/// Writes and syncs numbered files until the mount fails, and counts them in `saved`.
fn save_files(mount: &Mounted, saved: &AtomicUsize) -> io::Result<()> {
    loop {
        let number = saved.load(SeqCst);
        let mut file = File::create(mount.path("new"))?;
        file.write_all(&content(number))?;
        file.sync_all()?;
        fs::rename(mount.path("new"), mount.path(number.to_string()))?;
        File::open(&mount.dir)?.sync_all()?;
        saved.fetch_add(1, SeqCst);
    }
}

#[test]
fn the_survivor_replays_the_synced_files_of_a_killed_daemon() {
    let Some(stage) = Stage::new() else { return };
    let [one, other] = stage.pair(&[]);
    let mut orphan = File::create(one.path("orphan")).unwrap();
    orphan.write_all(&content(9)).unwrap();
    fs::remove_file(one.path("orphan")).unwrap();
    let saved = AtomicUsize::new(0);
    thread::scope(|scope| {
        let writer = scope.spawn(|| save_files(&one, &saved));
        until("files are saved", || {
            saved.load(SeqCst) >= 30 || writer.is_finished()
        });
        assert!(!writer.is_finished(), "{:?}", writer.join());
        one.signal(Signal::KILL);
    });
    one.wait();
    stage.expire("one");
    drop(orphan);
    let check = |mount: &Mounted| {
        for number in 0..saved.load(SeqCst) {
            let found = fs::read(mount.path(number.to_string())).unwrap();
            assert!(found == content(number), "file {number}");
        }
    };
    check(&other);
    // The command has to clear the dead mount first.
    let one = stage.mount("one", &[]);
    check(&one);
    stage.finish([one, other]);
}

#[test]
fn a_volume_comes_back_after_its_server_and_all_its_nodes_have_died_together() {
    let Some(stage) = Stage::with(Plan {
        server_flags: &["--data", "server"],
        ..Plan::default()
    }) else {
        return;
    };
    let mut one = stage.mount("one", &[]);
    stage.sh(&one.dir, "echo synced >file; sync file");
    stage.crash_server(0, || one.crash());
    drop(one);
    // The node joins before the dead session's lease is over, so the lockspaces stay in use throughout.
    let other = thread::scope(|scope| {
        let mounting = scope.spawn(|| stage.mount("other", &["--wait", "60"]));
        until("the node has a session", || {
            outcome(&mut stage.dlm(&["sessions"])).1.contains("other")
        });
        stage.expire("one");
        mounting.join().unwrap()
    });
    assert_eq!(fs::read(other.path("file")).unwrap(), b"synced\n");
    stage.finish([other]);
}

/// A node's open file, of which the kernel has one cached and one mapped page.
struct Cached {
    file: File,
    page: Page,
}

impl Cached {
    fn on(mount: &Mounted) -> Self {
        let path = mount.path("file");
        fs::write(&path, [1; 2 * PAGE_BYTES]).unwrap();
        fs::read(&path).unwrap();
        let file = open_to_update(&path, 0);
        file.sync_all().unwrap();
        let page = Page::map(&path);
        page.word().store(2, SeqCst);
        Self { file, page }
    }

    fn read(&self) -> io::Result<()> {
        self.file.read_exact_at(&mut [0], PAGE_BYTES as u64)
    }

    fn check_that_all_fails(self, mount: Mounted) {
        assert_eq!(self.page.signal_of_load(), Some(libc::SIGBUS));
        for (call, result) in [
            ("read", self.read()),
            ("stat", fs::metadata(mount.path("file")).map(drop)),
            ("write", self.file.write_all_at(&[4], 0)),
            ("fsync", self.file.sync_all()),
            ("mkdir", fs::create_dir(mount.path("new"))),
        ] {
            assert_eio(result, call);
        }
        mount.await_log("EIO", 1);
        drop(self);
        umount(&mount.dir);
        assert_eq!(mount.wait().code(), Some(1));
    }
}

#[test]
fn an_evicted_node_has_no_page_left_when_the_other_writes() {
    let Some(stage) = Stage::short_lease() else {
        return;
    };
    let [one, other] = stage.pair(&[]);
    let cached = Cached::on(&one);
    run(&mut stage.dlm(&["evict", "one"]));
    open_to_write(other.path("file"))
        .write_all(&[3; 2 * PAGE_BYTES])
        .unwrap();
    cached.check_that_all_fails(one);
    other.unmount();
    let again = stage.mount("one", &[]);
    assert!(fs::read(again.path("file")).unwrap() == [3; 2 * PAGE_BYTES]);
    stage.finish([again]);
}

#[test]
fn a_node_without_lock_servers_drops_its_pages_by_itself() {
    let Some(stage) = Stage::skipping() else {
        return;
    };
    let one = stage.mount("one", &["-o", "pause_max=1"]);
    let cached = Cached::on(&one);
    stage.crash_server(0, || {
        stage.skip_lease(&one);
        until("the pages are gone", || cached.read().is_err());
        cached.check_that_all_fails(one);
    });
}
