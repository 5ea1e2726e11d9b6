//! Tests every way to ask a mount for durability, on every kind of file handle. After each call the test kills the FUSE
//! daemon, mounts again, and checks that the data has survived.
//!
//! Each case has its own kill, because a commit for one file includes all earlier changes.

mod extension;

use std::fs::{self, File};
use std::io::{self, IoSlice, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::atomic::Ordering;

use glockwork_testing::needs::has_installed;
use glockwork_testing::net::{free_address, get};
use libc::{O_APPEND, O_DIRECT, O_DSYNC, O_RDWR, O_SYNC, O_WRONLY};
use rustix::fs::{self as sys, FallocateFlags, IFlags, OFlags};
use rustix::io::{Errno, ReadWriteFlags, pwritev2};

use crate::page::{PAGE_BYTES, Page};
use crate::programs::has_io_uring;
use crate::stage::{Mounted, Stage, run};

/// One record fits into an inode's block and two do not, so a file's data is journaled at first and in place later.
const RECORD: [u8; 3072] = [b'x'; 3072];

/// A mount whose daemon is killed after each case.
struct Trial {
    mount: Mounted,
    options: &'static str,
    lost: Vec<String>,
    stage: Stage,
}

impl Trial {
    /// Mounts with `options`, runs the cases, and checks that none has lost anything.
    fn run(options: &'static str, cases: impl FnOnce(&mut Self)) {
        let Some(stage) = Stage::new() else { return };
        let mut trial = Self {
            mount: Self::mount(&stage, options),
            options,
            lost: Vec::new(),
            stage,
        };
        cases(&mut trial);
        assert!(trial.lost.is_empty(), "lost: {:#?}", trial.lost);
        trial.stage.finish([trial.mount]);
    }

    fn mount(stage: &Stage, options: &str) -> Mounted {
        stage.mount("one", &["--alone", "--no-cluster-check", "-o", options])
    }

    /// Calls `act` with a new path, kills the daemon, mounts again, and asks `is_kept` about that path.
    fn case(&mut self, name: &str, act: impl FnOnce(&Path), is_kept: impl FnOnce(&Path) -> bool) {
        let path = self.mount.path(name);
        act(&path);
        self.mount.crash();
        self.mount = Self::mount(&self.stage, self.options);
        if !is_kept(&path) {
            self.lost.push(name.into());
        }
    }

    /// Runs a case that has to leave three records in an empty file.
    fn records(&mut self, name: &str, write: impl FnOnce(&Path)) {
        let act = |path: &Path| {
            create(path, b"");
            write(path);
        };
        self.case(name, act, |path| has_bytes(path, &RECORD.repeat(3)));
    }

    /// Runs a row of [`NAMES`] or [`ATTRIBUTES`], after `prepare` and a sync.
    fn script(&mut self, prepare: &str, (change, check): (&str, &str)) {
        let name = format!("{prepare}; {change}").replace('/', " ");
        let [mut act, mut look] = [
            format!("mkdir d d/e; seq 9999 >d/f; seq 9 >g; {prepare}; sync d/f .; {change}"),
            check.into(),
        ]
        .map(|script| {
            let mut command = self.stage.command("sh");
            command.args(["-ec", &script]);
            command
        });
        let act = |dir: &Path| {
            fs::create_dir(dir).unwrap();
            run(act.current_dir(dir));
        };
        self.case(&name, act, |dir| {
            let status = look.current_dir(dir).status();
            status.is_ok_and(|status| status.success())
        });
    }
}

fn create(path: &Path, bytes: &[u8]) {
    fs::write(path, bytes).unwrap();
    File::open(path).unwrap().sync_all().unwrap();
}

fn has_bytes(path: &Path, bytes: &[u8]) -> bool {
    fs::read(path).is_ok_and(|found| found == bytes)
}

/// The flags of `open`, and those that `fcntl` sets afterwards.
type Handle = (i32, Option<OFlags>);

const APPENDS: Handle = (O_WRONLY | O_APPEND, None);
const APPENDS_NO_MORE: Handle = (O_WRONLY | O_APPEND, Some(OFlags::empty()));
const READS_AND_WRITES: Handle = (O_RDWR, None);

const HANDLES: [(&str, Handle); 7] = [
    ("append", APPENDS),
    ("append, direct", (O_WRONLY | O_APPEND | O_DIRECT, None)),
    ("append, cleared", APPENDS_NO_MORE),
    ("append, set later", (O_WRONLY, Some(OFlags::APPEND))),
    ("read and append", (O_RDWR | O_APPEND, None)),
    ("read and write", READS_AND_WRITES),
    ("direct", (O_RDWR | O_DIRECT, None)),
];

fn open(path: &Path, (flags, later): Handle, more: i32) -> File {
    let mut options = File::options();
    options.read(flags & O_RDWR != 0).write(true);
    let file = options.custom_flags(flags | more).open(path).unwrap();
    if let Some(flags) = later {
        sys::fcntl_setfl(&file, flags).unwrap();
    }
    file
}

fn write(file: &File, flags: ReadWriteFlags) {
    for _ in 0..3 {
        // This offset stands for the file's position.
        let written = pwritev2(file, &[IoSlice::new(&RECORD)], u64::MAX, flags);
        assert_eq!(written, Ok(RECORD.len()));
    }
}

/// Writes through each kind of handle, with more flags for `open` and for each write, and then calls `after`.
fn on_every_handle(
    trial: &mut Trial,
    way: &str,
    (at_open, at_write): (i32, ReadWriteFlags),
    after: fn(&File) -> io::Result<()>,
) {
    for (name, handle) in HANDLES {
        trial.records(&format!("{way}, {name}"), |path| {
            let file = open(path, handle, at_open);
            write(&file, at_write);
            after(&file).unwrap();
        });
    }
}

const PLAIN: ReadWriteFlags = ReadWriteFlags::empty();

#[test]
fn synchronous_writes_survive_on_every_handle() {
    Trial::run("rw", |trial| {
        for (way, flags) in [
            ("O_SYNC", (O_SYNC, PLAIN)),
            ("O_DSYNC", (O_DSYNC, PLAIN)),
            ("RWF_SYNC", (0, ReadWriteFlags::SYNC)),
            ("RWF_DSYNC", (0, ReadWriteFlags::DSYNC)),
        ] {
            on_every_handle(trial, way, flags, |_| Ok(()));
        }
    });
}

#[test]
fn durable_writes_survive_with_async_direct_io() {
    Trial::run("async-direct-io", |trial| {
        on_every_handle(trial, "O_DSYNC", (O_DSYNC, PLAIN), |_| Ok(()));
        on_every_handle(trial, "fsync", (0, PLAIN), File::sync_all);
    });
}

#[test]
fn synced_writes_and_stores_survive_on_every_handle() {
    Trial::run("rw", |trial| {
        on_every_handle(trial, "fsync", (0, PLAIN), File::sync_all);
        on_every_handle(trial, "fdatasync", (0, PLAIN), File::sync_data);
        trial.records("fsync of another handle", |path| {
            write(&open(path, APPENDS, 0), PLAIN);
            File::open(path).unwrap().sync_all().unwrap();
        });
        let store = |path: &Path| {
            create(path, &[0; PAGE_BYTES]);
            let page = Page::map(path);
            page.word().store(u64::MAX, Ordering::SeqCst);
            // SAFETY: the page is mapped, and the call changes no memory.
            let synced =
                unsafe { libc::msync(page.word().as_ptr().cast(), PAGE_BYTES, libc::MS_SYNC) };
            assert_eq!(synced, 0);
        };
        trial.case("msync", store, |path| {
            fs::read(path).unwrap().starts_with(&[0xff; 8])
        });
    });
}

#[test]
fn other_calls_on_a_synchronous_handle_survive() {
    Trial::run("rw", |trial| {
        let (source, bytes) = (trial.mount.path("source"), RECORD.repeat(3));
        create(&source, &bytes);
        // Linux refuses these three calls while a handle appends.
        for (name, handle) in [("cleared", APPENDS_NO_MORE), ("cached", READS_AND_WRITES)] {
            let ends = |path: &Path| (File::open(&source).unwrap(), open(path, handle, O_DSYNC));
            trial.records(&format!("sendfile, {name}"), |path| {
                let (from, to) = ends(path);
                assert_eq!(sys::sendfile(to, from, None, bytes.len()), Ok(bytes.len()));
            });
            trial.records(&format!("copy_file_range, {name}"), |path| {
                let (from, to) = ends(path);
                let copied = sys::copy_file_range(from, None, to, None, bytes.len());
                assert_eq!(copied, Ok(bytes.len()));
            });
            trial.records(&format!("splice, {name}"), |path| {
                let (mut from, mut pipe) = io::pipe().unwrap();
                pipe.write_all(&bytes).unwrap();
                drop(pipe);
                // The standard library splices from a pipe.
                io::copy(&mut from, &mut ends(path).1).unwrap();
            });
        }
        const PUNCH: FallocateFlags = FallocateFlags::PUNCH_HOLE.union(FallocateFlags::KEEP_SIZE);
        type Change = fn(File) -> Result<(), Errno>;
        let changes: [(&str, Change, Vec<u8>); 3] = [
            (
                "ftruncate",
                |file| sys::ftruncate(file, 3072),
                RECORD.into(),
            ),
            (
                "fallocate",
                |file| sys::fallocate(file, FallocateFlags::empty(), 0, 10_216),
                [&bytes[..], &[0; 1000]].concat(),
            ),
            (
                "punch",
                |file| sys::fallocate(file, PUNCH, 0, 100),
                [&[0; 100], &bytes[100..]].concat(),
            ),
        ];
        for (name, change, expected) in changes {
            let act = |path: &Path| {
                create(path, &bytes);
                change(open(path, READS_AND_WRITES, O_DSYNC)).unwrap();
            };
            trial.case(name, act, |path| has_bytes(path, &expected));
        }
    });
}

#[test]
fn synchronous_writes_survive_with_libaio_and_io_uring() {
    if !has_installed("fio", "fio") {
        return;
    }
    Trial::run("rw", |trial| {
        let io_uring = has_io_uring(&trial.stage).then_some("io_uring");
        for engine in io_uring.into_iter().chain(["libaio"]) {
            for direct in ["--direct=0", "--direct=1"] {
                let mut fio = trial.stage.command("fio");
                fio.args(["--name=records", "--ioengine", engine, direct]);
                let options = "--sync=dsync --rw=write --bs=3k --size=9k --iodepth=3 --fallocate=none \
                           --create_on_open=1 --buffer_pattern=0x78 --filename";
                trial.records(&format!("{engine} {direct}"), |path| {
                    run(fio.args(options.split(' ')).arg(path));
                });
            }
        }
    });
}

/// Changes of the directory `d`, each with a command that checks for it.
const NAMES: [(&str, &str); 9] = [
    (": >d/new", "test -f d/new"),
    ("mkdir d/new", "test -d d/new"),
    ("mkfifo d/new", "test -p d/new"),
    ("ln -s f d/new", "test -L d/new"),
    ("ln g d/new", "test -f d/new"),
    ("mv g d/new", "test -f d/new"),
    ("mv d/f new", "test -f new"),
    ("rm d/f", "test ! -e d/f"),
    ("rmdir d/e", "test ! -e d/e"),
];

/// Changes of the file `d/f`, each with a command that checks for it.
const ATTRIBUTES: [(&str, &str); 4] = [
    ("chmod 700 d/f", "test -x d/f"),
    (": >d/f", "test ! -s d/f"),
    ("truncate -s 99999 d/f", "test $(wc -c <d/f) = 99999"),
    ("echo new >>d/f", "grep -q new d/f"),
];

#[test]
fn names_survive_after_an_fsync_of_their_directory() {
    Trial::run("rw", |trial| {
        for (change, check) in NAMES {
            trial.script(":", (&format!("{change}; sync d"), check));
        }
    });
}

#[test]
fn names_survive_on_a_mount_with_dirsync() {
    Trial::run("dirsync", |trial| {
        NAMES.into_iter().for_each(|row| trial.script(":", row));
    });
}

#[test]
fn every_change_survives_on_a_mount_with_sync() {
    Trial::run("sync", |trial| {
        on_every_handle(trial, "write", (0, PLAIN), |_| Ok(()));
        for row in NAMES.into_iter().chain(ATTRIBUTES) {
            trial.script(":", row);
        }
    });
}

#[test]
fn changes_survive_after_a_remount_with_sync() {
    Trial::run("rw", |trial| {
        for row in [NAMES[1], ATTRIBUTES[0], ATTRIBUTES[3]] {
            trial.script("mount -in -o remount,sync ..", row);
        }
    });
}

#[test]
fn changes_survive_under_the_sync_flag_and_new_files_inherit_it() {
    Trial::run("rw", |trial| {
        for (name, handle) in HANDLES {
            trial.records(name, |path| {
                let file = open(path, handle, 0);
                sys::ioctl_setflags(&file, IFlags::SYNC).unwrap();
                write(&file, PLAIN);
            });
        }
        for row in ATTRIBUTES {
            trial.script("chattr +S d/f", row);
        }
        let inherited = ("mkdir d/n; echo new >d/n/f", "grep -q new d/n/f");
        for row in NAMES.into_iter().chain([inherited]) {
            trial.script("chattr +S d", row);
        }
        trial.script(":", ("chattr +S g", "lsattr g | grep -q S"));
        // gfs2 cannot store this flag, so the mount must refuse it.
        let refused = sys::ioctl_setflags(File::open(&trial.mount.dir).unwrap(), IFlags::DIRSYNC);
        assert_eq!(refused, Err(Errno::INVAL));
    });
}

#[test]
fn unsynced_changes_wait_for_no_commit() {
    let Some(stage) = Stage::new() else { return };
    let http = &free_address();
    let mount = stage.mount("one", &["--alone", "-o", "sync", "--http-listen", http]);
    stage.sh(&mount.dir, "mount -in -o remount,async .");
    for number in 0..200 {
        let path = mount.path(number.to_string());
        File::create(&path).unwrap().set_len(1).unwrap();
        write(&open(&path, APPENDS, 0), PLAIN);
    }
    let metrics = get(http, "/metrics").unwrap();
    let mut lines = metrics.lines();
    let commits = lines.find_map(|line| line.strip_prefix("glockwork_node_log_flushes_total "));
    // The node's own commits, one in 5 s, cannot reach 100 before the watchdog ends the test.
    assert!(commits.unwrap().parse::<u32>().unwrap() < 100, "{metrics}");
    stage.finish([mount]);
}
