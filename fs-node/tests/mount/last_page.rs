//! Tests writes behind the end of a file whose last page a mapping has dirtied. Since Linux 6.17, each write-back zeroes
//! that part of the page. A *site* is one directory seen through two mounts, and a *side* selects the mount.

use std::fs::File;
use std::io::{self, ErrorKind, IoSlice, Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::{self, sleep};
use std::time::Duration;

use glockwork_testing::effort::is_long;
use rustix::fs::{OFlags, fcntl_setfl};
use rustix::io::{ReadWriteFlags, pwritev2};
use rustix::process::Signal;

use crate::caller::Caller;
use crate::checker::calls::{Mapping, sync_file_range};
use crate::page::PAGE_BYTES;
use crate::site::{Site, on_two_mounts, together};
use crate::stage::{Mounted, Stage, is_linux_before};

const HEAD: [u8; 64] = [b'h'; 64];

type Append<'a> = &'a (dyn Fn(&File, &[u8]) -> io::Result<usize> + Sync);

/// Gives `is_done` a moment to become true. If it stays false, a test only misses its race.
fn linger(is_done: impl Fn() -> bool) {
    (0..500)
        .take_while(|_| !is_done())
        .for_each(|_| sleep(Duration::from_millis(1)));
}

/// Starts a write-back after the kernel has copied a record, and before the stopped daemon reads the request.
fn append_during_write_back(mounts: &[Mounted; 2], name: &str, may_fail: bool, append: Append<'_>) {
    for record in [
        b"a record\0with zeros\0".to_vec(),
        b"a long record".repeat(700),
    ] {
        let name = format!("{name} of {}", record.len());
        println!("{name}");
        let mut file = File::create_new(mounts[0].path(&name)).unwrap();
        file.write_all(&HEAD).unwrap();
        let mapping = Mapping::new(file.try_clone().unwrap(), PAGE_BYTES, true).unwrap();
        mapping.store(0, &HEAD).unwrap();
        // After this, the kernel sends no other request before a write.
        file.write_all_at(&HEAD, 0).unwrap();
        mounts[0].suspend();
        let mut written = thread::scope(|scope| {
            let writer = scope.spawn(|| append(&file, &record));
            let flusher = scope.spawn(|| {
                linger(|| mapping.word(HEAD.len()).load(SeqCst) != 0);
                sync_file_range(&file).unwrap();
            });
            linger(|| flusher.is_finished());
            mounts[0].signal(Signal::CONT);
            writer.join().unwrap()
        });
        if may_fail && matches!(&written, Err(error) if error.kind() == ErrorKind::Interrupted) {
            assert!(mounts[0].log().contains("can zero such a write"));
            written = append(&file, &record);
        }
        assert_eq!(written.unwrap(), record.len(), "{name}");
        for mount in mounts {
            let found = std::fs::read(mount.path(&name)).unwrap();
            assert!(
                found == [&HEAD, &record[..]].concat(),
                "{name}: {:?}",
                &found[..80]
            );
        }
    }
}

pub(crate) fn every_append_during_a_write_back(mounts: &[Mounted; 2]) {
    // Only root may look into any program.
    let is_unseen = !rustix::process::geteuid().is_root();
    let check =
        |name, append: Append<'_>| append_during_write_back(mounts, name, is_unseen, append);
    check("write", &|mut file, bytes| file.write(bytes));
    check("writev across the end", &|mut file, bytes| {
        file.seek(SeekFrom::Start(60))?;
        Ok(file.write_vectored(&[&HEAD[60..], &bytes[..3], &bytes[3..]].map(IoSlice::new))? - 4)
    });
    check("RWF_APPEND", &|file, bytes| {
        Ok(pwritev2(
            file,
            &[IoSlice::new(bytes)],
            0,
            ReadWriteFlags::APPEND,
        )?)
    });
    check("O_APPEND by fcntl", &|file, bytes| {
        fcntl_setfl(file, OFlags::APPEND)?;
        file.write_at(bytes, 0)
    });
    for &caller in Caller::available() {
        let (name, may_fail) = (format!("{caller:?}"), is_unseen || caller == Caller::Ring);
        append_during_write_back(mounts, &name, may_fail, &|file, bytes| {
            caller.write_at(file, bytes, 64)
        });
    }
}

#[test]
fn a_write_back_zeroes_no_write_behind_the_end() {
    let Some(stage) = Stage::new() else { return };
    let mounts = stage.pair(&[]);
    every_append_during_a_write_back(&mounts);
    stage.finish(mounts);
}

#[test]
fn a_mount_warns_once_if_its_kernel_can_zero_appends() {
    let Some(stage) = Stage::new() else { return };
    let one = stage.mount("one", &[]);
    // The daemon goes by the version of FUSE, which is the same in 6.16 and 6.17.
    let wanted = usize::from(!is_linux_before(6, 16));
    one.unmount();
    let log = std::fs::read_to_string(stage.path("one.log")).unwrap();
    let warnings = log.matches("mount-semantics.md#extending-a-mapped-file");
    assert_eq!(warnings.count(), wanted, "{log}");
}

#[test]
fn an_unseen_write_that_a_write_back_has_zeroed_fails() {
    let Some(stage) = Stage::new() else { return };
    if crate::stage::has_root("a PID namespace needs root") {
        let mounts = stage.unseeing_pair(&[]);
        append_during_write_back(&mounts, "write", true, &|mut file, bytes| file.write(bytes));
        stage.finish(mounts);
    }
}

/// The daemon cannot read these writers' buffers. It has to tell zeros in their data from zeros of the kernel.
#[test]
fn an_unseen_write_with_zeros_fails_only_beside_a_write_back() {
    let Some(stage) = Stage::small().filter(|_| !is_linux_before(6, 16)) else {
        return;
    };
    if !crate::stage::has_root("a PID namespace needs root") {
        return;
    }
    let mounts = stage.unseeing_pair(&[]);
    let (file, record) = (File::create_new(mounts[0].path("log")).unwrap(), b"a\0b");
    file.write_all_at(&HEAD, 0).unwrap();
    let mapping = Mapping::new(file.try_clone().unwrap(), PAGE_BYTES, true).unwrap();
    let append = || file.write_at(record, file.metadata()?.len());
    // The page is dirty each time. Only the mount's periodic write-back can make one of these writes fail.
    let appended = (0..20).filter(|_| mapping.store(0, b"h").is_ok() && append().is_ok());
    let appended = appended.count();
    assert!(appended >= 15, "{appended}");

    // This write-back may have zeroed a part of the record while the daemon was receiving it.
    mapping.store(0, b"h").unwrap();
    let exposed = stage.stop_at(&mounts[0], &["before-exposed-bytes"]);
    thread::scope(|scope| {
        let writer = scope.spawn(append);
        exposed.await_arrival();
        sync_file_range(&file).unwrap();
        drop(exposed);
        let error = writer.join().unwrap().unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Interrupted);
    });
    file.write_all_at(record, file.metadata().unwrap().len())
        .unwrap();
    drop((mapping, file));
    let wanted = [&HEAD[..], &record.repeat(appended + 1)].concat();
    assert_eq!(std::fs::read(mounts[1].path("log")).unwrap(), wanted);
    stage.finish(mounts);
}

/// Appends records and marks each through a mapping. Meanwhile the other node reads the file, and a thread of this node
/// stores into the newest record and starts write-backs.
pub(crate) fn append_and_mark(site: &Site<'_>, records: usize) {
    const BYTES: usize = 72;
    const MARK: u64 = u64::from_ne_bytes([b'+'; 8]);
    let (file, count) = (
        File::create_new(site.path(0, "marked")).unwrap(),
        AtomicUsize::new(0),
    );
    let mapping = Mapping::new(file.try_clone().unwrap(), records * BYTES, true).unwrap();
    together::<3, _>(|side, goes_on| {
        for nth in (0..records).filter(|_| side == 0) {
            (&file).write_all(&[b'r'; BYTES]).unwrap();
            mapping.word(nth * BYTES).store(MARK, SeqCst);
            count.store(nth + 1, SeqCst);
        }
        while side == 1 && goes_on(true) {
            File::open(site.path(1, "marked"))
                .unwrap()
                .read_at(&mut [0], 0)
                .map(drop)
                .unwrap();
            let next = count.load(SeqCst) + 40;
            println!("the other node reads again at record {next}");
            while count.load(SeqCst) < next && goes_on(true) {
                sleep(Duration::from_millis(5));
            }
        }
        // On a slow machine, endless stores would keep the file from the other node, and the writer waiting.
        let mut stores = vec![0; records];
        while side == 2 && goes_on(true) {
            if let Some(last) = count
                .load(SeqCst)
                .checked_sub(1)
                .filter(|&it| stores[it] < 8)
            {
                stores[last] += 1;
                mapping.word(last * BYTES).store(MARK, SeqCst);
            }
            sync_file_range(&file).unwrap();
            sleep(Duration::from_micros(300));
        }
    });
    file.sync_all().unwrap();
    let (found, wanted) = (
        site.read("marked"),
        [&[b'+'; 8][..], &[b'r'; BYTES - 8]].concat(),
    );
    assert_eq!(
        found.chunks(BYTES).filter(|it| *it == wanted).count(),
        records
    );
}

#[test]
fn records_that_are_appended_and_marked_through_a_mapping_all_stay() {
    on_two_mounts(|site| append_and_mark(site, if is_long() { 10_000 } else { 1000 }));
}
