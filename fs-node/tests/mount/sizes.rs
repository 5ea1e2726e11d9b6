//! Tests calls on an open file after another node has changed its size. A *silent* call uses the kernel's size without
//! asking the daemon. A *site* is one directory seen through two mounts. Even *sides* (threads) use one mount, odd
//! sides the other.

mod from_end;
mod overshoots;
mod placeholder;
mod rewrites;

use std::fs::{self, File};
use std::hint::spin_loop;
use std::io::{self, IoSlice, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::sync::Barrier;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::mpsc::channel;
use std::thread;
use std::time::{Duration, SystemTime};

use glockwork_testing::needs::has_installed;
use glockwork_testing::wait::until;
use rustix::fs::{Advice, FallocateFlags, FlockOperation, fadvise, fallocate, fcntl_lock, flock};
use rustix::io::{ReadWriteFlags, pwritev2};
use rustix::process::Signal;

use crate::caller::Caller;
use crate::checker::calls::Mapping;
use crate::page::PAGE_BYTES;
use crate::python::Python;
use crate::site::{Site, on_two_mounts, together};
use crate::stage::{Stage, appender, open_to_update, open_to_write};

/// The number of threads. Sides 0 and 1 do the work. Two more read the file's start without a lock, and the rest keep
/// the CPUs busy.
const CROWD: usize = 8;

/// Runs side 2 or higher of [`CROWD`].
fn disturb(site: &Site<'_>, side: usize, goes_on: &dyn Fn(bool) -> bool) {
    let file = (side < 4).then(|| File::open(site.path(side, "file")).unwrap());
    while goes_on(true) {
        match &file {
            Some(file) => {
                file.read_exact_at(&mut [0; 16], 0).unwrap();
                thread::sleep(Duration::from_millis(2));
            }
            None => spin_loop(),
        }
    }
}

#[test]
fn records_at_the_end_under_a_range_lock_all_stay() {
    on_two_mounts(|site| records_at_the_end(site, |file, how| fcntl_lock(file, how).unwrap()));
}

#[test]
fn records_at_the_end_under_flock_all_stay() {
    on_two_mounts(|site| records_at_the_end(site, |file, how| flock(file, how).unwrap()));
}

/// Has both nodes lock, seek to the end and write a record, over and over. No record may be overwritten.
fn records_at_the_end(site: &Site<'_>, lock: fn(&File, FlockOperation)) {
    const HEADER_BYTES: usize = 2 * PAGE_BYTES;
    fs::write(site.path(0, "file"), [b' '; HEADER_BYTES]).unwrap();
    let record = |side: usize, number: usize| format!("{side} {number:97}\n");
    let written = together::<CROWD, _>(|side, goes_on| {
        if side >= 2 {
            disturb(site, side, goes_on);
            return 0;
        }
        let path = site.path(side, "file");
        let mut file = open_to_update(path, 0);
        let mut count = 0;
        while goes_on(count >= 150) {
            lock(&file, FlockOperation::LockExclusive);
            // A read first, because the kernel then trusts the size that it has.
            file.read_exact_at(&mut [0; 16], 0).unwrap();
            file.seek(SeekFrom::End(0)).unwrap();
            file.write_all(record(side, count).as_bytes()).unwrap();
            lock(&file, FlockOperation::Unlock);
            count += 1;
            thread::sleep(Duration::from_millis(1));
        }
        count
    });
    let mut next = [0; 2];
    for found in site.read("file")[HEADER_BYTES..].chunks(record(0, 0).len()) {
        let side = (0..2).find(|&side| found == record(side, next[side]).as_bytes());
        next[side.unwrap_or_else(|| panic!("a record after {next:?} is overwritten"))] += 1;
    }
    assert_eq!(next, written[..2]);
}

#[test]
fn a_read_finds_what_the_other_node_has_appended() {
    const RECORD: [u8; 700] = [b'r'; 700];
    on_two_mounts(|site| {
        fs::write(site.path(0, "file"), RECORD).unwrap();
        let last = AtomicU64::new(0);
        together::<CROWD, _>(|side, goes_on| {
            if side >= 2 {
                return disturb(site, side, goes_on);
            }
            let path = site.path(side, "file");
            let file = open_to_update(path, 0);
            let (mut at, mut turns) = (0, 0);
            while goes_on(side == 0 || turns >= 150) {
                if side == 0 {
                    at += RECORD.len() as u64;
                    file.write_all_at(&RECORD, at).unwrap();
                    last.store(at, SeqCst);
                    thread::sleep(Duration::from_millis(1));
                    continue;
                }
                let before = std::mem::replace(&mut at, last.load(SeqCst));
                let mut found = [0; RECORD.len()];
                let count = file.read_at(&mut found, at).unwrap();
                assert!(found == RECORD, "{count} bytes at {at}: {found:?}");
                turns += u32::from(at > before);
            }
        });
    });
}

/// The size to which [`after_truncations`] cuts its file.
const CUT: u64 = PAGE_BYTES as u64 + 100;

/// Truncates a file on node 0 again and again, and then calls `check` on node 1. Meanwhile the file *moves*: node 0
/// keeps taking its cluster lock back, and two threads of node 1 read its last page without a lock.
pub(crate) fn after_truncations(site: &Site<'_>, check: fn(&File)) {
    fs::write(site.path(0, "file"), letters(CUT as usize)).unwrap();
    let open = |node| open_to_update(site.path(node, "file"), 0);
    together::<CROWD, _>(|side, goes_on| {
        let (other, own, mut count) = (open(0), open(1), 0);
        while goes_on(side > 0 || count >= 100) {
            match side {
                0 => {
                    other.set_len(3 * CUT).unwrap();
                    assert_eq!(own.metadata().unwrap().len(), 3 * CUT);
                    other.set_len(CUT).unwrap();
                    check(&own);
                    count += 1;
                }
                1 => other.set_modified(SystemTime::now()).unwrap(),
                2 | 3 => own.read_exact_at(&mut [0; 16], CUT - 16).unwrap(),
                _ => continue,
            }
            thread::sleep(Duration::from_micros(200));
        }
    });
}

/// Seeks to the end as each kind of caller in turn.
pub(crate) fn seek_end(file: &File) {
    static TURN: AtomicU64 = AtomicU64::new(0);
    let callers = Caller::available();
    let caller = callers[TURN.fetch_add(1, SeqCst) as usize % callers.len()];
    assert_eq!(caller.seek_end(file).unwrap(), CUT, "{caller:?}");
}

#[test]
fn lseek_finds_the_end_after_a_truncation_while_the_file_moves() {
    on_two_mounts(|site| after_truncations(site, seek_end));
}

#[test]
fn a_call_waits_while_the_daemon_lacks_memory_to_correct_the_size() {
    let Some(stage) = Stage::small().filter(|_| has_installed("strace", "strace")) else {
        return;
    };
    let [one, other] = stage.pair(&[]);
    fs::write(one.path("file"), letters(3 * CUT as usize)).unwrap();
    let file = File::open(other.path("file")).unwrap();
    let strace = stage.inject(other.pid(), "close_range", "error=ENOMEM");
    fs::write(one.path("file"), letters(CUT as usize)).unwrap();
    let seeker = thread::spawn(move || seek_end(&file));
    until("the daemon has tried several times", || {
        stage.trace().matches("ENOMEM").count() > 5 || seeker.is_finished()
    });
    drop(strace);
    seeker.join().unwrap();
    stage.finish([one, other]);
}

#[test]
fn a_read_after_a_write_ends_where_the_other_node_has_truncated() {
    on_two_mounts(|site| {
        after_truncations(site, |file| {
            file.write_all_at(b"a", 0).unwrap();
            assert_eq!(file.read_at(&mut [0; 200], CUT - 100).unwrap(), 100);
        })
    });
}

/// The truncation holds the kernel's lock on the file while it waits for the other node, so the daemon sets the size
/// without that lock, and has to notice that the kernel discards it.
#[test]
fn fstat_finds_the_other_nodes_write_while_a_truncation_waits() {
    on_two_mounts(|site| {
        let own = File::create(site.path(0, "file")).unwrap();
        let other = open_to_write(site.path(1, "file"));
        // The count is odd from the end of the other node's write until the end of the truncation.
        let steps = AtomicU64::new(0);
        together::<CROWD, _>(|side, goes_on| {
            let reader = File::open(site.path(0, "file")).unwrap();
            while goes_on(side > 0 || steps.load(SeqCst) >= 300) {
                if side == 0 {
                    File::create(site.path(0, "file")).unwrap();
                    thread::sleep(Duration::from_millis(1));
                    other.write_all_at(b"a", 2 * CUT).unwrap();
                    steps.fetch_add(1, SeqCst);
                    own.set_len(CUT).unwrap();
                    steps.fetch_add(1, SeqCst);
                } else if side < 4 {
                    let (before, size) = (steps.load(SeqCst), reader.metadata().unwrap().len());
                    let has_bytes = before % 2 == 1 && steps.load(SeqCst) == before;
                    assert!(size >= CUT || !has_bytes, "the size is {size}");
                }
            }
        });
    });
}

/// A write of a whole page leaves it in the cache, where a read would find it without a request.
#[test]
fn a_read_of_a_page_just_written_refreshes_the_size() {
    let Some(stage) = Stage::small() else { return };
    let [one, other] = stage.pair(&[]);
    for written in [0..PAGE_BYTES, 0..PAGE_BYTES + 50, 50..2 * PAGE_BYTES] {
        fs::write(one.path("file"), letters(4 * CUT as usize)).unwrap();
        let file = open_to_update(other.path("file"), 0);
        fs::write(one.path("file"), letters(2 * CUT as usize)).unwrap();
        let whole_page = written.start.next_multiple_of(PAGE_BYTES) as u64;
        file.write_all_at(&vec![1; written.len()], written.start as u64)
            .unwrap();
        file.read_exact_at(&mut [0], whole_page).unwrap();
        pwritev2(&file, &[IoSlice::new(b"A")], 0, ReadWriteFlags::APPEND).unwrap();
        assert_eq!(file.metadata().unwrap().len(), 2 * CUT + 1, "{written:?}");
    }
    stage.finish([one, other]);
}

#[test]
fn a_read_after_a_punched_hole_ends_where_the_other_node_has_truncated() {
    on_two_mounts(|site| {
        after_truncations(site, |file| {
            let punch = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            fallocate(file, punch, CUT - 100, 50).unwrap();
            assert_eq!(file.read_at(&mut [0; 200], CUT - 100).unwrap(), 100);
        })
    });
}

/// The read-ahead locks the last page and waits for the size. The append has the kernel's lock on the file, which
/// delays the correction of that size, and waits for the page. The daemon is stopped so that it gets both at once.
#[test]
fn a_read_and_an_append_after_a_truncation_do_not_wait_for_each_other() {
    let Some(stage) = Stage::small() else { return };
    let [one, other] = stage.pair(&[]);
    fs::write(one.path("file"), letters(3 * CUT as usize)).unwrap();
    let reader = File::open(other.path("file")).unwrap();
    let mut writer = appender(&other.path("file"));
    fs::write(one.path("file"), letters(CUT as usize)).unwrap();
    other.signal(Signal::STOP);
    fadvise(&reader, 0, None, Advice::WillNeed).unwrap();
    let (sender, thread_id) = channel();
    let append = thread::spawn(move || {
        sender.send(rustix::thread::gettid()).unwrap();
        writer.write_all(b"A").unwrap();
    });
    let call = format!("/proc/self/task/{}/syscall", thread_id.recv().unwrap());
    let is_writing = |call: String| call.starts_with(&format!("{} ", libc::SYS_write));
    until("the append waits for the daemon", || {
        append.is_finished() || fs::read_to_string(&call).is_ok_and(is_writing)
    });
    other.signal(Signal::CONT);
    until("the append has ended", || append.is_finished());
    append.join().unwrap();
    assert_eq!(
        io::read_to_string(reader).unwrap(),
        letters(CUT as usize) + "A"
    );
    stage.finish([one, other]);
}

/// There are more threads than the daemon has for requests.
#[test]
fn six_hundred_threads_open_a_file_that_the_other_node_has_shortened() {
    on_two_mounts(|site| {
        fs::write(site.path(0, "file"), letters(100)).unwrap();
        let _open = File::open(site.path(1, "file")).unwrap();
        let start = Barrier::new(600);
        together::<600, _>(|side, _| {
            for size in (95..100).rev() {
                start.wait();
                if side == 0 {
                    fs::write(site.path(0, "file"), letters(size)).unwrap();
                }
                start.wait();
                assert_eq!(
                    fs::read_to_string(site.path(1, "file")).unwrap(),
                    letters(size)
                );
            }
        });
    });
}

/// LMDB reads through a mapping that is longer than its file, and a reader makes no system call for a transaction.
#[test]
fn an_lmdb_reader_follows_a_writer_on_the_other_node() {
    on_two_mounts(|site| {
        let start = || Python::with(site.stage, "lmdb", "import lmdb");
        let (Some(mut writer), Some(mut reader)) = (start(), start()) else {
            return;
        };
        let [written, read] = [0, 1].map(|side| site.path(side, "base"));
        writer.run(&format!("base = lmdb.open({written:?}, 1 << 26)"));
        reader.run(&format!(
            "base = lmdb.open({read:?}, 1 << 26, readonly=True)"
        ));
        for count in [10, 11, 12, 100, 1000, 5000] {
            writer.run(&format!(
                "with base.begin(write=True) as t:
                    for n in range(t.stat()['entries'], {count}): t.put(b'%08d' % n, b'v' * 100)"
            ));
            reader.run("with base.begin() as t: values = [value for _, value in t.cursor()]");
            assert_eq!(reader.ask("values.count(b'v' * 100)"), count.to_string());
        }
    });
}

/// Returns `count` lowercase letters as a test file's contents, which differ from holes and from the tests' own writes.
pub(crate) fn letters(count: usize) -> String {
    ('a'..='w').cycle().take(count).collect()
}

/// Has side 1 open, map and cache the file `name` as `file`. Then changes its size on side 0.
fn resize_behind(
    site: &Site<'_>,
    python: &mut Python,
    (name, writes): (&str, bool),
    (old, new): (usize, usize),
) {
    fs::write(site.path(0, name), letters(old)).unwrap();
    let (path, writes) = (site.path(1, name), u8::from(writes));
    python.run(&format!(
        "file = Open({path:?}, {writes}); file.fstat(); file.read(ROOM)"
    ));
    let file = open_to_write(site.path(0, name));
    match new > old {
        true => file.write_all_at(&letters(new).as_bytes()[old..], old as u64),
        false => file.set_len(new as u64),
    }
    .unwrap();
}

#[test]
fn a_store_into_the_new_part_of_the_last_page_is_kept() {
    on_two_mounts(|site| {
        let Some(mut python) = Python::start(site.stage) else {
            return;
        };
        resize_behind(site, &mut python, ("file", true), (100, 200));
        let mut wanted = letters(200);
        assert_eq!(python.ask("file.load(150)"), wanted[150..151]);
        assert_eq!(python.ask("file.store(150)"), "S");
        wanted.replace_range(150..151, "S");
        assert_eq!(site.read("file"), wanted.as_bytes());
    });
}

/// Stores into the part of a mapped last page that the other node has just appended, with no call in between that would
/// refresh the size.
pub(crate) fn store_past_the_cached_end(site: &Site<'_>, rounds: usize) {
    for round in 0..rounds {
        let name = format!("stored {round}");
        fs::write(site.path(0, &name), letters(100)).unwrap();
        let mut other = appender(&site.path(0, &name));
        let file = open_to_update(site.path(1, &name), 0);
        let mapping = Mapping::new(file, PAGE_BYTES, true).unwrap();
        // The page is either clean or dirty when the other node takes the file.
        match round % 2 {
            0 => drop(mapping.load(0..1).unwrap()),
            _ => mapping.store(0, b"a").unwrap(),
        }
        other.write_all(&letters(150).as_bytes()[100..]).unwrap();
        mapping.store(120, b"S").unwrap();
        if round % 4 < 2 {
            mapping.msync().unwrap();
        }
        drop(mapping);
        let mut wanted = letters(150);
        wanted.replace_range(120..121, "S");
        assert_eq!(site.read(&name), wanted.as_bytes(), "round {round}");
    }
}

#[test]
fn a_store_past_the_cached_end_is_kept() {
    on_two_mounts(|site| store_past_the_cached_end(site, 20));
}

/// The calls that use the kernel's size without a request.
const SILENT: [&str; 6] = [
    "append",
    "sendfile",
    "splice",
    "copy_file_range",
    "load",
    "store",
];

/// Makes one of the [`SILENT`] calls on a file of `size` bytes, and returns whether it acts as on a local filesystem.
fn sees_size(site: &Site<'_>, python: &mut Python, name: &str, call: &str, size: usize) -> bool {
    let mut wanted = letters(size);
    let mut says = |call: String, answer: &str| python.ask(&format!("file.{call}")) == answer;
    let is_right = match call {
        "append" => {
            wanted.push('A');
            says("append(b'A')".into(), "1")
        }
        "load" | "store" => {
            let last = size.saturating_sub(1);
            if call == "store" && size > 0 {
                wanted.replace_range(last.., "S");
            }
            let beyond = size.next_multiple_of(PAGE_BYTES);
            (size == 0 || says(format!("{call}({last})"), &wanted[last..]))
                && (size == beyond || says(format!("load({size})"), "0"))
                && says(
                    format!("{call}({beyond})"),
                    &format!("signal {}", libc::SIGBUS),
                )
        }
        _ => says(format!("{call}()"), &wanted),
    };
    python.run("file.close()");
    is_right && site.read(name) == wanted.as_bytes()
}

/// Checks each silent call after each kind of change, with only `refresh` in between.
pub(crate) fn silent_calls_follow(site: &Site<'_>, refresh: &str) {
    const GROWTH: [(usize, usize); 4] =
        [(0, 1), (4, 11), (100, 9000), (PAGE_BYTES, 3 * PAGE_BYTES)];
    const TRUNCATION: [(usize, usize); 4] = [(11, 4), (9000, 100), (9000, PAGE_BYTES), (100, 0)];
    let Some(mut python) = Python::start(site.stage) else {
        return;
    };
    let mut wrong = Vec::new();
    for (old, new) in GROWTH.into_iter().chain(TRUNCATION) {
        // If the kernel's size is 0, a page fault sends no request.
        if old == 0 && refresh.starts_with("load") {
            continue;
        }
        for call in SILENT {
            let name = format!("{call} from {old} to {new}");
            let writes = matches!(call, "append" | "store");
            resize_behind(site, &mut python, (&name, writes), (old, new));
            python.run(&format!("file.{refresh}"));
            if !sees_size(site, &mut python, &name, call, new) {
                wrong.push(name);
            }
        }
    }
    assert!(wrong.is_empty(), "after {refresh}: {wrong:#?}");
}

#[test]
fn silent_calls_see_the_size_after_flock() {
    on_two_mounts(|site| silent_calls_follow(site, "flock()"));
}

#[test]
fn silent_calls_see_the_size_after_a_range_lock() {
    on_two_mounts(|site| silent_calls_follow(site, "lockf()"));
}

#[test]
fn silent_calls_see_the_size_after_a_read() {
    on_two_mounts(|site| silent_calls_follow(site, "read(1)"));
}

#[test]
fn silent_calls_see_the_size_after_fstat() {
    on_two_mounts(|site| silent_calls_follow(site, "fstat()"));
}

#[test]
fn silent_calls_see_the_size_after_a_page_fault() {
    on_two_mounts(|site| silent_calls_follow(site, "load(0)"));
}
