//! Handles with `O_APPEND`, which bypass the kernel's cache on a shared volume.

use std::fs::{self, File};
use std::io::{Seek, SeekFrom, Write};

use crate::python::Python;
use crate::site::Site;
use crate::sizes::{letters, on_two_mounts};
use crate::stage::appender;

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

/// The kernel pins the buffer of such a read, and a recall would drop those pages with the data.
#[test]
fn a_read_into_a_shared_mapping_of_the_volume_is_refused() {
    on_two_mounts(|site| {
        let Some(mut python) = start(site) else {
            return;
        };
        fs::write(site.path(0, "buffer"), [b'-'; 100]).unwrap();
        python.run(&format!(
            "buffer = Open({:?}, 1); own = bytearray(10)",
            site.path(1, "buffer")
        ));
        for refused in [
            "log.read_to(buffer.at, 100)",
            "os.preadv(log.fd, [buffer.memory(100)], 0)",
            "os.readv(log.fd, [own, buffer.memory(100)])",
        ] {
            assert_eq!(python.ask(refused), "EINVAL", "{refused}");
        }
        assert_eq!(site.read("buffer"), [b'-'; 100]);
        for read in ["log.read(ROOM)", "log.readv()"] {
            assert!(python.ask(read) == letters(BYTES), "{read}");
        }
        assert_eq!(python.ask("plain.read_to(buffer.at, 100)"), "100");
        assert_eq!(site.read("buffer"), letters(100).as_bytes());
    });
}

/// The position shows where the kernel thinks that the record ended. It raises its size to there before the daemon can
/// lower it, which is why the checker lets a read beside the append see zeros up to that place.
#[test]
fn an_append_after_a_truncation_elsewhere_lands_at_the_new_end() {
    on_two_mounts(|site| {
        fs::write(site.path(1, "log"), letters(BYTES)).unwrap();
        let open = |side| File::options().append(true).open(site.path(side, "log"));
        let mut log = open(1).unwrap();
        open(0).unwrap().set_len(10).unwrap();
        log.write_all(b"OURS").unwrap();
        let position = log.stream_position().unwrap();
        assert_eq!(position, BYTES as u64 + 4, "the manual's limit is gone");
        assert_eq!(log.seek(SeekFrom::End(0)).unwrap(), 14);
        assert_eq!(site.read("log"), (letters(10) + "OURS").as_bytes());
    });
}
