//! Test workloads in which two nodes compete for the content of one file; `shared.rs` runs them. A *site* is one
//! directory seen through two mounts. A *side* is a numbered thread: even sides use one mount, odd sides the other.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;
use std::time::{Duration, Instant};

use glockwork_testing::wait::PATIENCE;

use crate::page::{PAGE_BYTES, Page};
use crate::site::{Site, together};
use crate::stage::appender;

/// How many times each thread must see a change by the other node. Each such change counts as one *turn*.
const TURNS: u32 = 50;

/// Leaves the CPU to the daemons, and spreads a thread's work over many turns.
fn pause() {
    thread::sleep(Duration::from_micros(200));
}

fn word(bytes: &[u8], index: usize) -> u64 {
    u64::from_ne_bytes(bytes.as_chunks().0[index])
}

fn open(site: &Site<'_>, side: usize, writes: bool) -> File {
    let path = site.path(side, "file");
    File::options().read(true).write(writes).open(path).unwrap()
}

pub(crate) fn atomic_additions_all_count(site: &Site<'_>) {
    fs::write(site.path(0, "file"), [0; PAGE_BYTES]).unwrap();
    let [one, other] = together(|side, goes_on| {
        let page = Page::map(&site.path(side, "file"));
        let (mut added, mut turns, mut expected) = (0, 0, 0);
        let mut last_turn = Instant::now();
        while goes_on(turns >= TURNS) {
            let found = page.word().fetch_add(1, SeqCst);
            assert!(found >= expected, "{expected} went back to {found}");
            if found > expected {
                (turns, last_turn) = (turns + 1, Instant::now());
            }
            assert!(
                last_turn.elapsed() < PATIENCE,
                "the other node's additions do not show"
            );
            expected = found + 1;
            added += 1;
        }
        added
    });
    assert_eq!(word(&site.read("file"), 0), one + other);
}

/// Writes each word of a page once, so that no later write hides a lost one. Meanwhile two other threads increment the
/// first word through mappings.
pub(crate) fn writes_and_stores_share_a_page(site: &Site<'_>) {
    let words = 2..PAGE_BYTES / 8;
    fs::write(site.path(0, "file"), [0; PAGE_BYTES]).unwrap();
    let [_, _, one, other] = together(|side, goes_on| {
        let mut added = 0;
        if side < 2 {
            let file = open(site, side, true);
            for index in words.clone().skip(side).step_by(2) {
                let index = index as u64;
                file.write_all_at(&(!index).to_ne_bytes(), index * 8)
                    .unwrap();
                pause();
            }
        } else {
            let page = Page::map(&site.path(side, "file"));
            while goes_on(added > 0) {
                page.word().fetch_add(1, SeqCst);
                added += 1;
            }
        }
        added
    });
    // A write that raced with a fault may show late on its own node, but before the file's cluster lock moves to the
    // other node.
    for side in [0, 1] {
        open(site, side, true).write_all_at(&[1], 8).unwrap();
    }
    let bytes = site.read("file");
    let lost = Vec::from_iter(words.filter(|&index| word(&bytes, index) != !(index as u64)));
    assert!(lost.is_empty(), "the writes of words {lost:?} are lost");
    assert_eq!(word(&bytes, 0), one + other, "stores are lost");
}

/// Appends records of up to three pages: the kernel splits a write where it crosses into another page.
pub(crate) fn appended_records_stay_whole(site: &Site<'_>) {
    const RECORDS: usize = 50;
    let record = |side: usize, number: usize| {
        let filling = ["a", "b", "c", "d"][side].repeat((number * 2_741 + side * 17) % 9_001);
        format!("{side} {number} {filling}\n")
    };
    together::<4, _>(|side, _| {
        let mut log = appender(&site.path(side, "log"));
        for number in 0..RECORDS {
            let record = record(side, number);
            assert_eq!(log.write(record.as_bytes()).unwrap(), record.len());
            pause();
        }
    });
    let mut next = [0; 4];
    for line in site.read("log").split_inclusive(|&byte| byte == b'\n') {
        let side = (0..4).find(|&side| line == record(side, next[side]).as_bytes());
        next[side.unwrap_or_else(|| panic!("a record after {next:?} is torn or lost"))] += 1;
    }
    assert_eq!(next, [RECORDS; 4]);
}

/// Reads without a pause on both nodes. The readers see changes only if the writer gets its turns too.
pub(crate) fn readers_and_a_writer_take_turns(site: &Site<'_>) {
    take_turns::<4>(site, 1);
}

pub(crate) fn writers_take_turns(site: &Site<'_>) {
    take_turns::<2>(site, 2);
}

/// Has each writer change a byte of its own, and each side watch the next writer's byte.
fn take_turns<const SIDES: usize>(site: &Site<'_>, writers: usize) {
    fs::write(site.path(0, "file"), [0; PAGE_BYTES]).unwrap();
    together::<SIDES, _>(|side, goes_on| {
        let file = open(site, side, side < writers);
        let (mut own, mut seen, mut turns) = (0_u8, [0], 0);
        while goes_on(turns >= TURNS) {
            if side < writers {
                own = own.wrapping_add(1);
                file.write_all_at(&[own], side as u64).unwrap();
            }
            let before = seen;
            file.read_exact_at(&mut seen, ((side + 1) % writers) as u64)
                .unwrap();
            turns += u32::from(seen != before);
        }
    });
}

/// Keeps the file open on both nodes, so that no `open` refreshes anything.
pub(crate) fn open_files_follow_the_other_node(site: &Site<'_>) {
    File::create(site.path(0, "file")).unwrap();
    let readers = [0, 1].map(|side| open(site, side, false));
    let mut expected = Vec::new();
    for round in 1..40 {
        let writer = open(site, round / 2, true);
        let at = round * 7_919 % 20_000;
        if round % 3 == 0 {
            writer.set_len(at as u64).unwrap();
            expected.resize(at, 0);
        } else {
            writer
                .write_all_at(&[round as u8; 5_000], at as u64)
                .unwrap();
            expected.resize(expected.len().max(at + 5_000), 0);
            expected[at..at + 5_000].fill(round as u8);
        }
        for (side, reader) in readers.iter().enumerate() {
            let mut found = vec![0; 30_000];
            let length = reader.read_at(&mut found, 0).unwrap();
            assert_eq!(length, expected.len(), "round {round}, side {side}");
            assert!(found[..length] == expected, "round {round}, side {side}");
        }
    }
}

pub(crate) fn followers_of_a_log_read_no_zeros(site: &Site<'_>) {
    fs::write(site.path(0, "log"), "").unwrap();
    together::<4, _>(|side, goes_on| {
        let path = site.path(side.min(1), "log");
        let mut file = File::options()
            .read(side > 0)
            .append(side == 0)
            .open(&path)
            .unwrap();
        let (mut size, mut turns, mut tail) = (0, 0, [0; 3000]);
        while goes_on(side == 0 || turns >= 40) {
            thread::sleep(Duration::from_micros(300));
            if side == 0 {
                file.write_all(b"record\n").unwrap();
                continue;
            }
            let before = std::mem::replace(&mut size, fs::metadata(&path).unwrap().len());
            let count = file.read_at(&mut tail, size.saturating_sub(3000)).unwrap();
            assert!(!tail[..count].contains(&0), "zeros before byte {size}");
            turns += u32::from(size > before);
        }
    });
}

pub(crate) fn a_seek_finds_a_store_into_a_hole(site: &Site<'_>) {
    let file = File::create(site.path(0, "file")).unwrap();
    file.set_len(4 * PAGE_BYTES as u64).unwrap();
    let page = Page::map(&site.path(0, "file"));
    page.word().store(1, SeqCst);
    assert_eq!(
        rustix::fs::seek(&file, rustix::fs::SeekFrom::Data(0)),
        Ok(0)
    );
}
