//! Tests files opened with `O_APPEND`, whose I/O bypasses the kernel's cache on a shared volume. A *site* is one
//! directory seen through two mounts, and a *side* selects the mount.

mod former_end;
mod records;
mod rings;

use std::fs::{self, File};
use std::io::{ErrorKind, IoSlice, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::thread::sleep;
use std::time::Duration;

use rustix::io::{Errno, ReadWriteFlags, pwritev2};

use crate::caller::{Caller, Memory};
use crate::page::PAGE_BYTES;
use crate::python::Python;
use crate::site::{Site, on_two_mounts, together};
use crate::sizes::letters;
use crate::stage::{appender, open_to_write};

const BYTES: usize = 9000;

/// Opens and maps the file `log` on side 1: as `log` with `O_APPEND`, and as `plain` without.
fn start(site: &Site<'_>) -> Option<Python> {
    let mut python = Python::start(site.stage)?;
    fs::write(site.path(0, "log"), letters(BYTES)).unwrap();
    let path = site.path(1, "log");
    python.run(&format!(
        "log, plain = Open({path:?}, 1, os.O_APPEND), Open({path:?}, 1)"
    ));
    Some(python)
}

#[test]
fn every_read_sees_stores_and_appends() {
    on_two_mounts(|site| {
        let Some(mut python) = start(site) else {
            return;
        };
        let mut wanted = letters(BYTES);
        let mut other = appender(&site.path(0, "log"));
        let reads = [
            "read(ROOM)",
            "readv()",
            "splice()",
            "sendfile()",
            "copy_file_range()",
        ];
        for (round, read) in reads.repeat(2).into_iter().enumerate() {
            other.write_all(b"THEIRS").unwrap();
            wanted += "THEIRS";
            assert_eq!(python.ask("os.write(log.fd, b'OURS')"), "4");
            wanted += "OURS";
            assert!(
                python.ask(&format!("log.{read}")) == wanted,
                "{read} after appends"
            );
            // No `msync` follows, so only the kernel's dirty pages have these bytes.
            let mapping = ["log", "plain"][round % 2];
            for at in [round * 800, wanted.len() - 2] {
                python.run(&format!("ctypes.memset({mapping}.at + {at}, ord('!'), 1)"));
                wanted.replace_range(at..=at, "!");
            }
            assert!(
                python.ask(&format!("log.{read}")) == wanted,
                "{read} after stores"
            );
            // An append must not drop the dirty last page.
            python.run(&format!(
                "ctypes.memset({mapping}.at + {}, ord('?'), 1); os.write(log.fd, b'END')",
                wanted.len() - 1
            ));
            wanted.replace_range(wanted.len() - 1.., "?END");
            let mapped = python.ask(&format!("text(log.memory({}).raw)", wanted.len()));
            assert!(mapped == wanted, "the mapping in round {round}");
        }
        assert!(site.read("log") == wanted.as_bytes());
    });
}

#[test]
fn a_read_into_a_shared_mapping_of_the_volume_has_its_bytes_or_is_refused() {
    on_two_mounts(|site| read_beside_mapping(site, libc::O_APPEND));
}

/// Checks that a read that bypasses the cache, because of `flags`, either delivers its bytes or fails with `EINVAL`.
///
/// The kernel pins the buffer of such a read. If the buffer maps a file that another node then locks, the daemon drops
/// the pinned pages from that file, and bytes read into them would be lost. Side 1 reads into a mapping and into plain
/// memory: first alone, and then while side 0 keeps reading the mapped file.
pub(crate) fn read_beside_mapping(site: &Site<'_>, flags: i32) {
    const LENGTH: usize = 64 * PAGE_BYTES;
    fs::write(site.path(0, "source"), vec![b's'; LENGTH]).unwrap();
    fs::write(site.path(0, "buffer"), vec![b'-'; LENGTH]).unwrap();
    let is_taken = AtomicBool::new(false);
    together::<2, _>(|side, goes_on| {
        let options = File::options().read(true).write(side == 1).clone();
        let buffer = options.open(site.path(side, "buffer")).unwrap();
        while side == 0 && goes_on(true) {
            if is_taken.load(SeqCst) {
                buffer.read_exact_at(&mut [0], 0).unwrap();
            }
            sleep(Duration::from_millis(2));
        }
        if side == 0 {
            return;
        }
        let source = options
            .clone()
            .custom_flags(flags)
            .open(site.path(1, "source"))
            .unwrap();
        let (mut mapped, mut plain) = (
            Memory::new(Some(&buffer), LENGTH),
            Memory::new(None, LENGTH),
        );
        for round in 0..100 {
            is_taken.store(round >= 10, SeqCst);
            for (caller, is_plain) in Caller::available()
                .iter()
                .flat_map(|it| [(it, false), (it, true)])
            {
                mapped.bytes().fill(b'-');
                let memory = if is_plain { &mut plain } else { &mut mapped };
                memory.bytes().fill(b'-');
                match caller.read_into(&source, memory) {
                    Ok(count) => assert!(count > 0 && !memory.bytes()[..count].contains(&b'-')),
                    Err(error) => assert!(
                        round >= 10 && error.kind() == ErrorKind::InvalidInput,
                        "{error}"
                    ),
                }
            }
        }
    });
}

#[test]
fn writes_with_rwf_append_overwrite_no_record_of_the_other_node() {
    const RECORDS: usize = 300;
    on_two_mounts(|site| {
        fs::write(site.path(0, "log"), "first\n").unwrap();
        let logs = [0, 1].map(|side| open_to_write(site.path(side, "log")));
        let append = |side: usize| {
            let record = format!("{side}{side}{side}{side}{side}{side}\n");
            let written = pwritev2(
                &logs[side],
                &[IoSlice::new(record.as_bytes())],
                0,
                ReadWriteFlags::APPEND,
            );
            assert_eq!(written, Ok(record.len()));
        };
        (0..2 * RECORDS).for_each(|turn| append(turn % 2));
        let expected = "first\n".to_owned() + &"000000\n111111\n".repeat(RECORDS);
        assert!(site.read("log") == expected.as_bytes());
    });
}

#[test]
fn a_write_with_rwf_noappend_lands_at_its_offset() {
    const NOAPPEND: ReadWriteFlags = ReadWriteFlags::from_bits_retain(0x20);
    on_two_mounts(|site| {
        let mut logs = [0, 1].map(|side| appender(&site.path(side, "log")));
        for side in [0, 1, 0] {
            logs[side].write_all(b"abc").unwrap();
        }
        for (at, byte) in [(1, b"X"), (11, b"Y")] {
            match pwritev2(&logs[0], &[IoSlice::new(byte)], at, NOAPPEND) {
                // Linux has the flag since 6.9.
                Err(Errno::OPNOTSUPP) => return,
                written => assert_eq!(written, Ok(1)),
            }
        }
        logs[1].write_all(b"Z").unwrap();
        // This offset is the size that the kernel has cached.
        assert_eq!(
            pwritev2(&logs[0], &[IoSlice::new(b"z")], 12, NOAPPEND),
            Ok(1)
        );
        assert_eq!(site.read("log"), b"aXcabcabc\0\0Yz");
    });
}

/// Side 1's kernel does not know of the truncation, so it assumes that the append landed at the old end. The file
/// position shows this. The kernel also raises its cached file size to that position, until the daemon lowers it. That
/// is why the coherence checker (`checker/versions.rs`) lets a concurrent read see zeros up to that position.
#[test]
fn an_append_after_a_truncation_elsewhere_lands_at_the_new_end() {
    on_two_mounts(|site| {
        fs::write(site.path(1, "log"), letters(BYTES)).unwrap();
        let open = |side| File::options().append(true).open(site.path(side, "log"));
        let mut log = open(1).unwrap();
        open(0).unwrap().set_len(10).unwrap();
        log.write_all(b"OURS").unwrap();
        let position = log.stream_position().unwrap();
        assert_eq!(position, BYTES as u64 + 4, "update the manual's limit");
        assert_eq!(log.seek(SeekFrom::End(0)).unwrap(), 14);
        assert_eq!(site.read("log"), (letters(10) + "OURS").as_bytes());
    });
}
