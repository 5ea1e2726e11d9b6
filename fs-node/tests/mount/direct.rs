//! Tests that direct I/O is coherent between two nodes and with their caches, mostly on mounts with
//! `--async-direct-io`. A *site* is one directory seen through two mounts, and a *side* selects the mount. `Meters`
//! reads the mounts' metrics.

pub(crate) mod lost_reads;

use std::fs::{self, File};
use std::io::{Read, Write};
use std::ops::Range;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::atomic::Ordering;
use std::thread;

use glockwork_testing::needs::{has_installed, has_strace};
use glockwork_testing::wait::until;
use rustix::process::Signal;

use crate::appending::read_beside_mapping;
use crate::costs::{Meters, READS, on_metered_mounts};
use crate::deep::{Aligned, Way, at_once};
use crate::page::{PAGE_BYTES, Page};
use crate::programs::has_io_uring;
use crate::site::{Site, together};
use crate::stage::{Stage, appender, open_to_update, open_to_write, run};

const SUBMITTED: &str = "mount_submitted_total";

/// Creates `file`, with 2 MiB of zeros and no cached page, and then runs the workload.
fn with_a_file(workload: impl FnOnce(&Site<'_>, &Meters)) {
    on_metered_mounts(&["-o", "async-direct-io"], |site, meters| {
        site.sh(
            0,
            "dd if=/dev/zero of=file bs=1M count=2 oflag=direct status=none",
        );
        workload(site, meters);
    });
}

fn open_direct(site: &Site<'_>, side: usize) -> File {
    open_to_update(site.path(side, "file"), libc::O_DIRECT)
}

fn write_page(file: &File, page: usize, byte: u8) {
    let bytes = Aligned([byte; PAGE_BYTES]);
    file.write_all_at(&bytes.0, (page * PAGE_BYTES) as u64)
        .unwrap();
}

/// Submits reads of these pages with AIO, calls `meanwhile`, and returns how many bytes they have read together.
fn read_at_once(file: &File, pages: Range<usize>, meanwhile: impl FnOnce()) -> usize {
    let buffers = vec![Aligned([0; PAGE_BYTES]); pages.len()];
    at_once(file, (Way::Read, pages.start), buffers, meanwhile).unwrap()
}

/// Writes 16 pages with AIO, from the page `first` on.
fn write_at_once(file: &File, first: usize, byte: u8) {
    let pages = vec![Aligned([byte; PAGE_BYTES]); 16];
    let written = at_once(file, (Way::Write, first), pages, || ());
    assert_eq!(written.unwrap(), 16 * PAGE_BYTES);
}

/// Prepares fio for random direct writes of 1 MiB at depth 16, which it then reads back.
fn fio(site: &Site<'_>, engine: &str) -> std::process::Command {
    let options = "--direct=1 --iodepth=16 --size=1m --rw=randwrite --bs=4k --invalidate=0 --fallocate=none \
                   --verify=crc32c --verify_fatal=1 --verify_state_save=0";
    let mut fio = site.stage.command("fio");
    fio.args(["--ioengine", engine]).args(options.split(' '));
    fio
}

#[test]
fn both_nodes_write_and_verify_at_depth_and_cache_nothing() {
    with_a_file(|site, meters| {
        if !has_installed("fio", "fio") {
            return;
        }
        let engines = [
            Some("libaio"),
            has_io_uring(site.stage).then_some("io_uring"),
        ];
        // Each engine runs twice, the second time on a sparse file.
        for (engine, script) in engines
            .into_iter()
            .flatten()
            .flat_map(|it| [(it, ":"), (it, ": >file; truncate -s 2M file")])
        {
            site.sh(0, script);
            let mut fio = fio(site, engine);
            for side in [0, 1] {
                fio.args(["--name=half", &format!("--offset={side}m"), "--filename"]);
                fio.arg(site.path(side, "file"));
            }
            let report = run(&mut fio);
            assert_eq!(report.matches("total=256,256,").count(), 2, "{report}");
        }
        assert_eq!([0, 1].map(|side| meters.read(side, READS)), [0; 2]);
    });
}

#[test]
fn cached_reads_overwrites_and_thin_writes_need_no_thread() {
    with_a_file(|site, meters| {
        site.sh(0, "truncate -s 1G file");
        let (file, mut hole) = (open_direct(site, 0), 512);
        let works: [&mut dyn FnMut(); 3] = [
            &mut || _ = read_at_once(&file, 0..16, || ()),
            &mut || write_at_once(&file, 0, 1),
            &mut || {
                write_at_once(&file, hole, 2);
                hole += 16;
            },
        ];
        for work in works {
            // The node's periodic work can have the glock for a moment.
            until("all 16 are submitted", || {
                let before = meters.read(0, SUBMITTED);
                work();
                meters.read(0, SUBMITTED) == before + 16
            });
        }
        let mut found = vec![0; hole * PAGE_BYTES];
        let mut other = File::open(site.path(1, "file")).unwrap();
        other.read_exact(&mut found).unwrap();
        let parts = [(1, 16), (0, 496), (2, hole - 512)];
        assert!(
            found
                == parts
                    .map(|(byte, pages)| vec![byte; pages * PAGE_BYTES])
                    .concat()
        );
    });
}

/// Opens a file of 16 written pages and 16 of a hole.
fn open_half_written(site: &Site<'_>) -> File {
    site.sh(
        0,
        "head -c 64K /dev/zero >file; truncate -s 128K file; sync file",
    );
    // The journal is written in batches too, so have it emptied now. The overwrite takes the file back.
    site.sh(1, "stat file");
    site.sh(
        0,
        "dd if=/dev/zero of=file bs=4k count=1 conv=notrunc,fsync",
    );
    open_direct(site, 0)
}

/// Runs `test` on that file, while strace treats the daemon's `call` as `how` says. It gets a wait for that call.
fn with_disturbed(call: &str, how: &str, test: fn(&Site<'_>, &File, &dyn Fn())) {
    let Some(stage) = Stage::new().filter(|_| has_strace()) else {
        return;
    };
    let mounts = stage.pair(&["--async-direct-io"]);
    let site = Site::new(&stage, &mounts, "site");
    let file = open_half_written(&site);
    let strace = stage.inject(mounts[0].pid(), call, how);
    test(&site, &file, &|| stage.await_trace(call));
    drop((file, strace));
    stage.finish(mounts);
}

#[test]
fn a_submission_that_blocks_stops_no_other_request_and_keeps_its_glock() {
    let Some(stage) = Stage::new() else { return };
    let mounts = stage.pair(&["--async-direct-io"]);
    let site = Site::new(&stage, &mounts, "site");
    let file = open_half_written(&site);
    thread::scope(|scope| {
        let stop = stage.stop_at(&mounts[0], &["before-submission"]);
        scope.spawn(|| write_at_once(&file, 0, 1));
        stop.await_arrival();
        site.sh(0, "timeout -sKILL 90 test ! -e absent");
        let reader = scope.spawn(|| fs::read(site.path(1, "file")).unwrap());
        stage.await_request(&mounts[1], &["site/file", "held by one"]);
        drop(stop);
        assert!(reader.join().unwrap().contains(&1));
    });
    drop(file);
    stage.finish(mounts);
}

#[test]
fn direct_io_goes_on_if_the_kernel_refuses_aio() {
    for call in ["io_setup", "io_submit"] {
        with_disturbed(call, "error=EAGAIN", |site, file, await_call| {
            [0, 16]
                .into_iter()
                .for_each(|first| write_at_once(file, first, 1));
            assert_eq!(read_at_once(file, 0..32, || ()), 32 * PAGE_BYTES);
            await_call();
            assert!(site.read("file") == [1; 32 * PAGE_BYTES]);
        });
    }
}

#[test]
fn a_batch_is_not_forgotten_if_the_request_that_was_waiting_has_gone() {
    // This is a `pollfd` that reports a request.
    let how = "poke_exit=@arg1=0000000001000100";
    with_disturbed("ppoll", how, |site, file, await_call| {
        [0, 16]
            .into_iter()
            .for_each(|page| write_page(file, page, 1));
        assert_eq!(read_at_once(file, 0..3, || ()), 3 * PAGE_BYTES);
        await_call();
        let found = site.read("file");
        assert_eq!([0, 1, 16].map(|page| found[page * PAGE_BYTES]), [1, 0, 1]);
    });
}

#[test]
fn sixteen_reads_wait_for_the_other_node_at_once() {
    let Some(stage) = Stage::new() else { return };
    let (meters, mounts) = Meters::on_pair(&stage, &["--async-direct-io"]);
    let site = Site::new(&stage, &mounts, "site");
    site.sh(0, "head -c 64K /dev/zero >file");
    let (file, other) = (open_direct(&site, 0), appender(&site.path(1, "file")));
    (&other).write_all(b"it takes the file").unwrap();
    let reads = || meters.read(0, "mount_requests_total{kind=\"direct_read\"}");
    mounts[1].signal(Signal::STOP);
    let bytes = read_at_once(&file, 0..16, || {
        until("the daemon has all reads", || reads() == 16);
        mounts[1].signal(Signal::CONT);
    });
    assert_eq!(bytes, 16 * PAGE_BYTES);
    drop((file, other));
    stage.finish(mounts);
}

#[test]
fn an_asynchronous_read_finds_the_other_nodes_growth_after_fstat() {
    with_a_file(|site, _| {
        let (file, mut other) = (open_direct(site, 0), appender(&site.path(1, "file")));
        for page in 512..520 {
            other.write_all(&[1; PAGE_BYTES]).unwrap();
            file.metadata().unwrap();
            assert_eq!(read_at_once(&file, page..page + 1, || ()), PAGE_BYTES);
        }
    });
}

#[test]
fn a_direct_write_survives_mapped_stores_to_the_same_page() {
    // On one mount, thread 0 writes the middle of a page directly, while thread 1 increments the page's first word
    // through a mapping. Neither may undo the other's changes.
    let race = |site: &Site<'_>, writes: u64| {
        site.sh(0, "head -c 4K /dev/zero >file");
        let file = open_direct(site, 0);
        let [_, stores] = together(|side, goes_on| {
            let (page, mut count) = (Page::map(&site.path(0, "file")), 0);
            while goes_on(side == 1 || count >= writes) {
                count += 1;
                if side == 1 {
                    page.word().fetch_add(1, Ordering::SeqCst);
                    continue;
                }
                let (written, mut found) =
                    (Aligned([count as u8; PAGE_BYTES]), Aligned([0; PAGE_BYTES]));
                file.write_all_at(&written.0[..512], 2048).unwrap();
                file.read_exact_at(&mut found.0, 0).unwrap();
                assert_eq!(found.0[2048], count as u8);
            }
            count
        });
        assert_eq!(site.read("file")[..8], u64::to_ne_bytes(stores));
    };
    with_a_file(|site, _| race(site, 100));
    on_metered_mounts(&[], |site, _| race(site, 1500));
}

/// Checks that a read that bypasses the cache, as reads with `O_APPEND` do, sees an earlier store through a mapping.
/// Before Linux 6.6, the kernel does not write the dirty page back before such a read, so the daemon has to.
pub(crate) fn read_past_a_store(site: &Site<'_>) {
    let mut options = File::options();
    let path = site.path(0, "stored");
    let mut file = options
        .read(true)
        .append(true)
        .create(true)
        .open(&path)
        .unwrap();
    let writer = open_to_write(&path);
    writer.write_all_at(&[1; PAGE_BYTES], 0).unwrap();
    // The write has cached the page.
    let (page, mut found) = (Page::map(&path), [0; 8]);
    page.word().store(7, Ordering::SeqCst);
    file.read_exact(&mut found).unwrap();
    assert_eq!(u64::from_ne_bytes(found), 7);
}

#[test]
fn a_read_past_the_cache_sees_a_store() {
    on_metered_mounts(&[], |site, _| read_past_a_store(site));
}

#[test]
fn overwrites_on_both_nodes_need_no_lock_messages() {
    with_a_file(|site, meters| {
        let files = [0, 1].map(|side| open_direct(site, side));
        let given_up = || [0, 1].map(|side| meters.read(side, "glock_demotions_total"));
        // Once a second, a write needs the file's cluster lock exclusively, to set the mtime.
        until(
            "the nodes write by turns, and neither gives the file up",
            || {
                let before = given_up();
                (0..4).for_each(|page| write_page(&files[page % 2], page, 1));
                given_up() == before
            },
        );
    });
}

#[test]
fn cached_pages_and_sizes_follow_direct_writes() {
    with_a_file(|site, _| {
        let writer = open_direct(site, 0);
        let readers = [0, 1].map(|side| File::open(site.path(side, "file")).unwrap());
        let mappings = [0, 1].map(|side| Page::map(&site.path(side, "file")));
        for byte in 1..20 {
            write_page(&writer, 0, byte);
            write_page(&writer, 512 + usize::from(byte), byte);
            for side in [0, 1] {
                let word = mappings[side].word().load(Ordering::SeqCst);
                assert_eq!(word.to_ne_bytes(), [byte; 8]);
                let (mut last, size) = ([0], readers[side].metadata().unwrap().len());
                assert_eq!(size, (513 + u64::from(byte)) * PAGE_BYTES as u64);
                readers[side].read_exact_at(&mut last, size - 1).unwrap();
                assert_eq!(last, [byte]);
            }
        }
    });
}

#[test]
fn a_direct_read_sees_the_other_nodes_buffered_writes() {
    with_a_file(|site, _| {
        let (reader, mut other) = (open_direct(site, 0), appender(&site.path(1, "file")));
        for byte in 1..10 {
            other.write_all(&[byte; PAGE_BYTES]).unwrap();
            let (mut page, at) = (
                Aligned([0; PAGE_BYTES]),
                (511 + u64::from(byte)) * PAGE_BYTES as u64,
            );
            reader.read_exact_at(&mut page.0, at).unwrap();
            assert_eq!(page.0, [byte; PAGE_BYTES]);
        }
    });
}

#[test]
fn an_overwrite_updates_an_old_mtime_and_respects_the_immutable_flag() {
    with_a_file(|site, _| {
        let (writer, path) = (open_direct(site, 0), site.path(1, "file"));
        site.sh(1, "touch -d @1000 file");
        assert_eq!(writer.metadata().unwrap().mtime(), 1000);
        write_page(&writer, 0, 1);
        assert!(writer.metadata().unwrap().mtime() > 1000);
        assert!(fs::metadata(&path).unwrap().mtime() > 1000);
        site.sh(1, "chattr +i file");
        let refused = writer.write_at(&Aligned([2; PAGE_BYTES]).0, 0);
        assert_eq!(refused.unwrap_err().raw_os_error(), Some(libc::EPERM));
        assert_eq!(site.read("file")[0], 1);
    });
}

#[test]
fn a_direct_read_into_a_shared_mapping_of_the_volume_has_its_bytes_or_is_refused() {
    with_a_file(|site, _| read_beside_mapping(site, libc::O_DIRECT));
}
