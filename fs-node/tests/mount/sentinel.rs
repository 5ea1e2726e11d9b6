//! Tests that programs cannot use the kernel's caches of a mount whose daemon is killed or stopped. The mount's sentinel,
//! a helper process, invalidates them.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;

use glockwork_testing::wait::until;
use rustix::process::Signal;

use crate::page::{PAGE_BYTES, Page};
use crate::stage::{Mounted, Stage};

/// Opens a file whose two pages and attributes the kernel has cached.
fn cached_file(mount: &Mounted, name: &str) -> File {
    fs::write(mount.path(name), [1; 2 * PAGE_BYTES]).unwrap();
    let file = File::open(mount.path(name)).unwrap();
    file.sync_all().unwrap();
    read(&file).unwrap();
    file.metadata().unwrap();
    file
}

fn read(file: &File) -> io::Result<u8> {
    let mut byte = [0];
    file.read_exact_at(&mut byte, PAGE_BYTES as u64)?;
    Ok(byte[0])
}

/// Maps a file's first page and stores into it, so that an invalidation of the file blocks.
fn dirty_page(mount: &Mounted, name: &str) -> Page {
    let page = Page::map(&mount.path(name));
    page.word().store(2, SeqCst);
    page
}

#[test]
fn nothing_stays_cached_after_the_daemon_is_killed() {
    let Some(stage) = Stage::new() else { return };
    let one = stage.mount("one", &[]);
    let names = Vec::from_iter((0..20).map(|number| number.to_string()));
    let files = Vec::from_iter(names.iter().map(|name| cached_file(&one, name)));
    let pages = Vec::from_iter(names[..5].iter().map(|name| dirty_page(&one, name)));
    fs::create_dir(one.path("directory")).unwrap();
    let directories = ["", "directory"].map(|name| File::open(one.path(name)).unwrap());
    assert!(directories.iter().all(|it| it.metadata().is_ok()));
    let dir = one.dir.clone();
    one.kill();
    for file in &files {
        until("the pages are gone", || read(file).is_err());
    }
    for file in files.iter().chain(&directories) {
        until("the attributes are gone", || file.metadata().is_err());
    }
    for page in &pages {
        assert_eq!(page.signal_of_load(), Some(libc::SIGBUS));
    }
    stage.detach(&dir);
}

#[test]
fn a_stopped_daemon_serves_no_old_data_after_its_lease() {
    let Some(stage) = Stage::short_lease() else {
        return;
    };
    let [one, other] = stage.pair(&[]);
    let file = cached_file(&one, "file");
    one.suspend();
    fs::write(other.path("file"), [3; 3 * PAGE_BYTES]).unwrap();
    thread::scope(|scope| {
        let (started, has_started) = std::sync::mpsc::channel();
        let calls: [fn(&File) -> io::Result<()>; 2] = [
            |file| read(file).map(drop),
            |file| file.metadata().map(drop),
        ];
        let threads = calls.map(|call| {
            let (started, file) = (started.clone(), &file);
            scope.spawn(move || {
                started.send(rustix::thread::gettid()).unwrap();
                call(file)
            })
        });
        for thread in has_started.iter().take(2) {
            let path = format!("/proc/self/task/{}/stat", thread.as_raw_pid());
            until("the call has ended or waits", || {
                !fs::read_to_string(&path).is_ok_and(|stat| stat.contains(") R "))
            });
        }
        one.signal(Signal::CONT);
        for thread in threads {
            assert!(thread.join().unwrap().is_err());
        }
    });
    drop(file);
    stage.detach(&one.dir);
    one.wait();
    stage.finish([other]);
}

#[test]
fn a_stopped_daemon_with_a_dirty_page_loses_its_connection() {
    let Some(stage) = Stage::short_lease() else {
        return;
    };
    let one = stage.mount("one", &[]);
    let (file, page) = (cached_file(&one, "file"), dirty_page(&one, "file"));
    one.suspend();
    until("the pages are gone", || read(&file).is_err());
    assert_eq!(page.signal_of_load(), Some(libc::SIGBUS));
    let dir = one.dir.clone();
    one.kill();
    stage.detach(&dir);
}

#[test]
fn a_mount_goes_on_after_a_stop_in_which_no_other_node_has_needed_it() {
    let Some(stage) = Stage::short_lease() else {
        return;
    };
    let one = stage.mount("one", &[]);
    let file = cached_file(&one, "file");
    one.suspend();
    thread::scope(|scope| {
        let (mut polls, mut reader) = (0, scope.spawn(|| read(&file)));
        until("a read waits for the daemon", || {
            if reader.is_finished() {
                (polls, reader) = (0, scope.spawn(|| read(&file)));
            }
            polls += 1;
            polls > 20
        });
        one.signal(Signal::CONT);
        assert_eq!(reader.join().unwrap().unwrap(), 1);
    });
    drop(file);
    stage.finish([one]);
}
