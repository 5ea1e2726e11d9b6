//! Tests an append after another node's truncation, while a second thread reads the file without a lock. The kernel adds
//! the record's length to its stale size, so that size *overshoots* until the daemon has corrected it.

use std::fs::{self, File};
use std::hint::spin_loop;
use std::io::{Write, pipe};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;
use std::time::Duration;

use glockwork_testing::effort::is_long;
use rustix::fs::sendfile;
use rustix::process::setpriority_process;
use rustix::thread::gettid;

use crate::page::PAGE_BYTES;
use crate::site::{Site, together};
use crate::stage::{Mounted, Stage, appender, has_root, open_to_write};

const SHORT: usize = 200;

/// Returns the size at which `sendfile` ends. Unlike `read`, it does not ask the daemon for the size first.
fn sent_bytes(file: &File) -> usize {
    let (_reader, writer) = pipe().unwrap();
    sendfile(&writer, file, Some(&mut 0), 8 * PAGE_BYTES).unwrap()
}

/// The stale EOF lies in the file's last page, or in a later one.
const NEAR: usize = 600;
const FAR: usize = 3 * PAGE_BYTES + 100;

fn append_beside_a_reader(site: &Site<'_>, stale_sizes: &[usize]) {
    fs::write(site.path(0, "file"), [b'x'; SHORT]).unwrap();
    let other = open_to_write(site.path(0, "file"));
    let own = File::open(site.path(1, "file")).unwrap();
    let writer = appender(&site.path(1, "file"));
    for round in 0..if is_long() { 600 } else { 60 } {
        let stale = stale_sizes[round % stale_sizes.len()] as u64;
        let record = vec![b'y'; [100, 100, PAGE_BYTES][round % 3]];
        other.set_len(stale).unwrap();
        assert_eq!(own.metadata().unwrap().len(), stale);
        other.set_len(SHORT as u64).unwrap();
        let is_over = AtomicBool::new(false);
        let sent = thread::scope(|scope| {
            scope.spawn(|| {
                thread::sleep(Duration::from_micros(round as u64 * 137 % 1000));
                while !is_over.load(SeqCst) {
                    sent_bytes(&own);
                }
            });
            let append = scope.spawn(|| {
                // With a low priority, the writer gets a CPU only long after the daemon's reply.
                setpriority_process(Some(gettid()), [19, 10, 0, 19, 19][round % 5]).unwrap();
                (&writer).write_all(&record).unwrap();
                sent_bytes(&own)
            });
            let sent = append.join();
            is_over.store(true, SeqCst);
            sent.unwrap()
        });
        assert_eq!(sent, SHORT + record.len(), "round {round}");
    }
}

fn check(mount: fn(&Stage, &[&str]) -> [Mounted; 2], stale_sizes: &[usize]) {
    let is_root = has_root("only root may make a PID namespace");
    let Some(stage) = is_root.then(Stage::small).flatten() else {
        return;
    };
    let mounts = mount(&stage, &[]);
    let site = Site::new(&stage, &mounts, "site");
    together::<4, _>(|side, goes_on| match side {
        0 => append_beside_a_reader(&site, stale_sizes),
        _ => {
            while goes_on(true) {
                spin_loop();
            }
        }
    });
    stage.finish(mounts);
}

#[test]
fn a_writer_finds_the_end_of_its_record() {
    check(Stage::pair, &[NEAR, FAR]);
}

/// With [`NEAR`], half of the rounds would take a second, because the daemon cannot see that the writer is blocked.
#[test]
fn an_unseen_writer_finds_the_end_of_its_record() {
    check(Stage::unseeing_pair, &[FAR]);
}
