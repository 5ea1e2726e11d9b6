//! Tests the calls that compare their offset with the kernel's cached size, and the placeholder that makes them ask the
//! daemon. No program may see the placeholder itself.

use std::fs::{self, File};
use std::io::{Seek, SeekFrom, Write};
use std::os::unix::fs::FileExt;

use glockwork_testing::wait::until;

use super::{letters, resize_behind, sees_size};
use crate::page::PAGE_BYTES;
use crate::python::Python;
use crate::site::{NO_HOLD, Site, on_two_mounts, on_two_mounts_with, together};
use crate::stage::{Stage, appender};

#[test]
fn a_reader_finds_the_other_nodes_append_without_refreshing_the_size() {
    on_two_mounts(|site| {
        let Some(mut python) = Python::start(site.stage) else {
            return;
        };
        for (old, new) in [
            (0, 1),
            (100, 150),
            (PAGE_BYTES, 3 * PAGE_BYTES),
            (9000, 100),
        ] {
            for call in ["sendfile", "splice", "copy_file_range", "load"] {
                let name = format!("{call} from {old} to {new}");
                resize_behind(site, &mut python, (&name, false), (old, new));
                assert!(sees_size(site, &mut python, &name, call, new), "{name}");
            }
        }
        // These calls begin at or past the old EOF, and the file has no cached page.
        fs::write(site.path(0, "log"), "").unwrap();
        let (path, mut size) = (site.path(1, "log"), 0);
        python.run(&format!(
            "log = Open({path:?}, 0); copy = os.memfd_create('copy')"
        ));
        for call in [
            "os.sendfile(copy, log.fd, AT, ROOM)",
            "len(piped(lambda pipe: os.splice(log.fd, pipe, ROOM, AT)))",
        ] {
            for skipped in [0, 5000] {
                assert_eq!(python.ask("log.fstat()"), size.to_string());
                appender(&site.path(0, "log"))
                    .write_all(letters(6000).as_bytes())
                    .unwrap();
                let call = call.replace("AT", &(size + skipped).to_string());
                assert_eq!(python.ask(&call), (6000 - skipped).to_string(), "{call}");
                size += 6000;
            }
        }
    });
}

#[test]
fn an_appender_never_gets_the_placeholder() {
    on_two_mounts(|site| {
        let Some(mut python) = Python::start(site.stage) else {
            return;
        };
        resize_behind(site, &mut python, ("file", false), (100, 150));
        python.run("resource.setrlimit(resource.RLIMIT_FSIZE, (ROOM, ROOM))");
        python.run("log = os.open(file.path, os.O_WRONLY | os.O_APPEND)");
        assert_eq!(
            python.ask("os.write(log, b'A'), os.lseek(log, 0, os.SEEK_CUR)"),
            "(1, 151)"
        );
        site.read("file");
        appender(&site.path(0, "file")).write_all(b"B").unwrap();
        assert_eq!(python.ask("os.write(log, b'C')"), "1");
        assert_eq!(site.read("file"), (letters(150) + "ABC").as_bytes());
    });
}

#[test]
fn a_reader_gets_the_placeholder_once_the_last_writer_has_left() {
    on_two_mounts(|site| {
        let Some(mut python) = Python::start(site.stage) else {
            return;
        };
        fs::write(site.path(0, "file"), "").unwrap();
        let writer = appender(&site.path(1, "file"));
        resize_behind(site, &mut python, ("file", false), (0, 150));
        drop(writer);
        // The kernel reports a close asynchronously.
        until("sendfile finds the data", || {
            python.ask("file.sendfile()") == letters(150)
        });
    });
}

/// Side 0 keeps taking the glock, while the odd sides ask for the size as fast as they can.
fn ask_beside_writer(site: &Site<'_>) {
    fs::write(site.path(0, "file"), letters(100)).unwrap();
    together::<6, _>(|side, goes_on| {
        let options = File::options().read(true).write(side == 0).clone();
        let (mut file, mut count) = (options.open(site.path(side, "file")).unwrap(), 0);
        while (side == 0 || side % 2 == 1) && goes_on(side > 0 || count >= 800) {
            count += 1;
            match side {
                0 => file.write_all_at(b"a", 0).unwrap(),
                1 => assert_eq!(file.seek(SeekFrom::End(0)).unwrap(), 100),
                _ => assert_eq!(file.metadata().unwrap().len(), 100),
            }
        }
        goes_on(true);
    });
}

#[test]
fn no_program_sees_the_placeholder() {
    on_two_mounts_with(NO_HOLD, ask_beside_writer);
}

#[test]
fn a_file_stays_readable_on_a_mount_that_its_daemon_cannot_find() {
    let Some(stage) = Stage::new() else { return };
    let [one, other] = stage.pair(&[]);
    fs::write(one.path("file"), "old").unwrap();
    let file = File::open(one.path("file")).unwrap();
    stage.sh(&stage.path(""), "mount -t tmpfs cover one");
    let appended = appender(&other.path("file")).write_all(b"new");
    let mut found = [0; 6];
    let read = file.read_exact_at(&mut found, 0);
    stage.sh(&stage.path(""), "umount one");
    appended.and(read).unwrap();
    assert_eq!(&found, b"oldnew");
    drop(file);
    stage.finish([one, other]);
}
