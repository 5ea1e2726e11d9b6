//! Tests paths, open directories and the working directory while another node, or this one, renames and removes names.
//! A *site* is one directory seen through two mounts. Even *sides* (threads) use one mount, odd sides the other.
//!
//! An *alias inode* is a lookup reply with a moved file's attributes under another inode number. The daemon returns an
//! alias inode if the real inode would mislead the kernel in a concurrent rename. [`fs_core::kernel_names`] and
//! [`fs_core::kernel_places`] have the daemon's rules.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::thread;
use std::time::{Duration, Instant};

use glockwork_testing::effort::is_long;
use glockwork_testing::needs::has_installed;
use glockwork_testing::net::free_address;
use glockwork_testing::wait::until;
use rustix::fs::{self as sys, AtFlags, Dir, FlockOperation, Mode, OFlags, inotify};
use rustix::io::Errno;
use rustix::process::Signal;

use crate::caller::Caller;
use crate::programs::git;
use crate::python::Python;
use crate::site::{NO_HOLD, Site, on_two_mounts, on_two_mounts_with, together};
use crate::stage::{Mounted, Stage, has_root, run, thread_files};

/// Replaces a file in the directory `written` over and over, while three threads use it in `read`.
fn replace_under_readers(written: &Path, read: &Path) {
    const TEXT: &str = "a whole page";
    fs::write(written.join("index"), TEXT).unwrap();
    together::<4, _>(|side, goes_on| {
        let (path, mut rounds) = (read.join("index"), 0);
        while goes_on(rounds >= 200) {
            match side {
                0 => {
                    fs::write(written.join("new"), TEXT).unwrap();
                    fs::rename(written.join("new"), written.join("index")).unwrap();
                    thread::sleep(Duration::from_millis(2));
                }
                1 => assert_eq!(fs::metadata(&path).unwrap().len(), TEXT.len() as u64),
                _ => assert_eq!(fs::read_to_string(&path).unwrap(), TEXT),
            }
            rounds += 1;
        }
    });
}

#[test]
fn a_file_that_this_node_replaces_always_opens() {
    on_two_mounts(|site| replace_under_readers(&site.path(0, ""), &site.path(0, "")));
}

#[test]
fn a_file_that_the_other_node_replaces_always_opens() {
    on_two_mounts(|site| replace_under_readers(&site.path(0, ""), &site.path(1, "")));
}

#[test]
fn a_file_that_a_lone_node_replaces_always_opens() {
    let Some(stage) = Stage::new() else { return };
    let mount = stage.mount("one", &["--alone"]);
    replace_under_readers(&mount.dir, &mount.dir);
    stage.finish([mount]);
}

/// Side 1 creates files in the working directory's ancestors and elsewhere, which the other node keeps caching. On that
/// other node, side 0 runs git, side 2 calls `getcwd`, and side 3 walks the path.
#[test]
fn the_working_directory_keeps_its_path() {
    on_two_mounts(|site| {
        if !has_installed("git", "git") || Python::start(site.stage).is_none() {
            return;
        }
        let git = |script: &str| git(site, 0, &format!("cd home/me; {script}"));
        site.sh(0, "mkdir -p home/me spool; cd spool; mkdir $(seq 0 99)");
        git("git init -q; echo text >file");
        let home = site.path(0, "home/me").canonicalize().unwrap();
        together::<4, _>(|side, goes_on| {
            let mut python = Python::start(site.stage).unwrap();
            python.run(&format!("os.chdir({home:?})"));
            let mut rounds = 0;
            while goes_on(rounds >= if side == 1 { 130 } else { 10 }) {
                match side {
                    0 => assert_eq!(git("git status --porcelain"), "?? file\n"),
                    1 => {
                        let busy = match rounds {
                            0..100 => format!("spool/{rounds}"),
                            _ => ["home", "."][rounds % 2].into(),
                        };
                        let name = format!("{busy}/{rounds}");
                        assert!(!fs::exists(site.path(0, &name)).unwrap());
                        fs::write(site.path(1, &name), "").unwrap();
                    }
                    2 => {
                        let paths = python.ask("'|'.join({os.getcwd() for _ in range(2000)})");
                        assert_eq!(Path::new(&paths), home);
                    }
                    // Only a path walk makes the kernel drop an invalid name.
                    _ => assert!(fs::exists(home.join("file")).unwrap()),
                }
                rounds += 1;
            }
        });
    });
}

#[test]
fn a_change_in_one_directory_leaves_the_others_cached() {
    let Some(stage) = Stage::new() else { return };
    let Some(mut python) = Python::start(&stage) else {
        return;
    };
    let address = free_address();
    let one = stage.mount("one", &["--http-listen", &address]);
    let other = stage.mount("other", &[]);
    python.run("import http.client");
    let mut requests = || {
        python.run(&format!(
            "server = http.client.HTTPConnection({address:?}); server.request('GET', '/metrics')
lines = [line for line in server.getresponse().read().decode().splitlines() if 'mount_requests_total' in line]"
        ));
        python.ask(r#"[line for line in lines if '"lookup"' in line or '"read"' in line]"#)
    };
    stage.sh(
        &other.dir,
        "mkdir -p quiet/below busy; seq 9999 >quiet/below/file",
    );
    let read = || fs::read(one.path("quiet/below/file")).unwrap();
    // The first read changes the access time.
    let (_, text) = (read(), read());
    for name in ["busy/1", "busy/2", "busy/3"] {
        assert!(!fs::exists(one.path(name)).unwrap());
        fs::write(other.path(name), "").unwrap();
        assert!(fs::exists(one.path(name)).unwrap());
        let before = requests();
        assert!(
            before.contains("lookup") && before.contains("read"),
            "{before}"
        );
        assert!(read() == text);
        assert_eq!(requests(), before);
    }
    stage.finish([one, other]);
}

/// Unwraps a result, or returns `None` if the name was removed.
#[track_caller]
fn unless_removed<T>(result: Result<T, impl Into<io::Error>>) -> Option<T> {
    match result.map_err(Into::into) {
        Err(error) if error.kind() == ErrorKind::NotFound => None,
        result => Some(result.unwrap()),
    }
}

/// Reads the tree below an open directory as backup programs do, and returns how many names it saw.
fn crawl(directory: &OwnedFd) -> usize {
    sys::fstat(directory).unwrap();
    let mut count = 0;
    let listing = Dir::new(directory.try_clone().unwrap()).unwrap();
    for entry in listing.map_while(unless_removed) {
        let name = entry.file_name();
        if name.to_bytes().starts_with(b".") {
            continue;
        }
        count += 1;
        // A backup is slow, so the names that it has listed become stale.
        thread::sleep(Duration::from_millis(2));
        let Some(found) = unless_removed(sys::statat(directory, name, AtFlags::SYMLINK_NOFOLLOW))
        else {
            continue;
        };
        let flags = OFlags::NONBLOCK | OFlags::CLOEXEC;
        let open = || sys::openat(directory, name, flags, Mode::empty());
        match sys::FileType::from_raw_mode(found.st_mode) {
            sys::FileType::Symlink => drop(unless_removed(sys::readlinkat(directory, name, []))),
            sys::FileType::Directory => count += unless_removed(open()).map_or(0, |fd| crawl(&fd)),
            _ => {
                if let Some(file) = unless_removed(open()).map(File::from) {
                    file.metadata().unwrap();
                    io::read_to_string(file).unwrap();
                }
            }
        }
    }
    count
}

#[test]
fn a_tree_walk_gets_no_error_but_enoent_while_the_other_node_removes_the_tree() {
    const BUILD: &str = "for dir in tree/1/1 tree/1/2 tree/2/1/1 tree/2/2 tree/3; do
        mkdir -p $dir; echo text >$dir/file; ln -s file $dir/link; mkfifo $dir/pipe
    done";
    on_two_mounts(|site| {
        for round in 0..10 {
            // Each round has a new directory, so that no node has seen it contended yet.
            site.sh(round / 5, &format!("mkdir {round}; cd {round}; {BUILD}"));
            together::<3, _>(|side, goes_on| {
                if side == 1 {
                    return drop(site.sh(1, &format!("rm -r {round}/tree")));
                }
                while goes_on(true) {
                    if side == 0 {
                        crawl(&File::open(site.path(0, &round.to_string())).unwrap().into());
                    } else {
                        let find = format!("LC_ALL=C find {round} -ls 2>&1 >/dev/null || true");
                        let said = site.sh(0, &find);
                        let is_missing = |line: &str| line.ends_with("No such file or directory");
                        assert!(said.lines().all(is_missing), "{said}");
                    }
                }
            });
        }
    });
}

#[test]
fn an_open_directory_that_the_other_node_has_removed_is_empty() {
    on_two_mounts(|site| {
        site.sh(0, "mkdir -p gone/below; echo text >gone/file");
        let directory = OwnedFd::from(File::open(site.path(0, "gone")).unwrap());
        assert_eq!(crawl(&directory), 2);
        // If the removed directory's block were freed too early, one of the new directories would reuse it.
        site.sh(
            1,
            "rm -r gone; for n in $(seq 30); do mkdir $n; sync .; done",
        );
        assert_eq!(sys::fstat(&directory).unwrap().st_nlink, 0);
        sys::seek(&directory, sys::SeekFrom::Start(0)).unwrap();
        assert_eq!(crawl(&directory), 0);
        for flags in [OFlags::RDONLY, OFlags::CREATE] {
            let opened = sys::openat(&directory, "file", flags, Mode::RUSR);
            assert_eq!(opened.err(), Some(Errno::NOENT), "{flags:?}");
        }
    });
}

#[test]
fn a_directory_can_be_renamed_after_both_nodes_have_exchanged_it() {
    on_two_mounts(|site| {
        let exchange = |side| {
            let [x, y] = ["right/x", "right/y"].map(|name| site.path(side, name));
            sys::renameat_with(sys::CWD, x, sys::CWD, y, sys::RenameFlags::EXCHANGE).unwrap();
        };
        site.sh(0, "mkdir -p left/old right/y; touch left/old/mark");
        site.sh(1, "mv left/old right/x");
        exchange(0);
        exchange(1);
        fs::rename(site.path(0, "right/x"), site.path(0, "left/new")).unwrap();
        assert!(site.path(1, "left/new/mark").exists());
    });
}

/// The open finds the directory before it locks the parent, and the daemon then needs that lock to move the dentry. If the
/// daemon let the open wait for that move, the open would take two timeouts of 5 s.
#[test]
fn a_creating_open_of_a_moved_directory_does_not_wait_for_its_own_lock() {
    on_two_mounts(|site| {
        for round in 0..30 {
            let [there, here] = [0, 1].map(|side| site.path(side, &round.to_string()));
            for directory in ["left/d", "right"] {
                fs::create_dir_all(there.join(directory)).unwrap();
            }
            File::create(there.join("right/x")).unwrap();
            for directory in ["left", "right"] {
                fs::read_dir(here.join(directory)).unwrap().for_each(drop);
                fs::create_dir(there.join(directory).join("other")).unwrap();
            }
            let _open = File::open(here.join("left/d")).unwrap();
            fs::metadata(here.join("right/x")).unwrap();
            let [d, x] = ["left/d", "right/x"].map(|name| there.join(name));
            sys::renameat_with(sys::CWD, d, sys::CWD, x, sys::RenameFlags::EXCHANGE).unwrap();
            let began = Instant::now();
            let error = File::create(here.join("right/x")).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::IsADirectory);
            assert!(began.elapsed() < Duration::from_secs(9), "round {round}");
        }
    });
}

/// One node's exchange falls between the other's lookups and its request, so the other's kernel moves the wrong
/// directories in its cache.
#[test]
fn both_nodes_exchange_the_same_directories_at_once() {
    on_two_mounts(|site| {
        site.sh(0, "mkdir -p left/x right/x; touch left/x/mark");
        let paths = |side| ["left/x", "right/x"].map(|name| site.path(side, name));
        // While a directory is open, the kernel cannot drop it from its cache.
        let _open = [0, 1].map(|side| paths(side).map(|path| File::open(path).unwrap()));
        let exchange = |side| {
            let [x, y] = paths(side);
            sys::renameat_with(sys::CWD, x, sys::CWD, y, sys::RenameFlags::EXCHANGE).unwrap();
        };
        for _ in 0..60 {
            for path in [0, 1].into_iter().flat_map(paths) {
                fs::metadata(path).unwrap();
            }
            together::<2, _>(|side, _| exchange(side));
            (0..2).for_each(exchange);
        }
        assert!((0..2).all(|side| site.path(side, "left/x/mark").exists()));
    });
}

/// An exchange that races with another may fail with `ESTALE`, but later ones without a race must succeed.
#[test]
fn directories_can_be_renamed_after_a_burst_of_racing_exchanges() {
    on_two_mounts_with(NO_HOLD, |site| {
        site.sh(0, "mkdir -p left/x right/x");
        let paths = |side| ["left/x", "right/x"].map(|name| site.path(side, name));
        let _open = [0, 1].map(|side| paths(side).map(|path| File::open(path).unwrap()));
        let exchange = |side| {
            let [x, y] = paths(side);
            sys::renameat_with(sys::CWD, x, sys::CWD, y, sys::RenameFlags::EXCHANGE)
        };
        for _ in 0..if is_long() { 2000 } else { 20 } {
            together::<2, _>(|side, _| {
                for result in (0..10).map(|_| exchange(side)) {
                    assert!(matches!(result, Ok(()) | Err(Errno::STALE)), "{result:?}");
                }
            });
            (0..2).for_each(|side| exchange(side).unwrap());
        }
    });
}

#[test]
fn a_directory_that_the_other_node_moves_away_from_a_rename_or_rmdir_stays_usable() {
    let Some(stage) = Stage::small() else { return };
    let [one, other] = stage.pair(&[]);
    for round in 0..90 {
        let [old, new, spare] = ["old", "new", "spare"].map(|name| format!("{name}{round}"));
        fs::create_dir(one.path(&old)).unwrap();
        fs::create_dir(one.path(&spare)).unwrap();
        let open = File::open(one.path(&old)).unwrap();
        let inode = open.metadata().unwrap().ino();
        let (from, to) = (other.path(&old), other.path(&new));
        let result = thread::scope(|scope| {
            // Either node may come first.
            scope.spawn(|| fs::rename(&from, &to).and_then(|()| fs::create_dir(&from)));
            thread::sleep(Duration::from_micros(round * 50));
            match round % 3 {
                0 => fs::remove_dir(one.path(&old)),
                _ => fs::rename(one.path(&spare), one.path(&old)),
            }
        });
        assert!(round % 3 == 0 || result.is_ok(), "{result:?}");
        if to.metadata().is_ok_and(|it| it.ino() == inode) {
            sys::mkdirat(&open, "child", Mode::RWXU).unwrap();
        }
    }
    // Without a race, the program sees no error although the daemon's record of the name is outdated.
    stage.sh(&one.dir, "mkdir old spare");
    let open = File::open(one.path("old")).unwrap();
    fs::rename(other.path("old"), other.path("new")).unwrap();
    fs::rename(one.path("spare"), one.path("old")).unwrap();
    sys::mkdirat(&open, "child", Mode::RWXU).unwrap();
    drop(open);
    stage.finish([one, other]);
}

/// The other node replaces a cached name after the kernel has sent a rename of it, while a thread waits to look up the
/// new name. That name never refers to the replaced file.
#[test]
fn a_name_never_opens_a_file_that_it_has_not_had() {
    let Some(stage) = Stage::small() else { return };
    let [one, other] = stage.pair(&[]);
    for (from, to) in [("here/old", "here/new"), ("left/old", "right/new")] {
        // The link keeps the replaced file readable.
        let make = format!("echo replaced >{from}; ln {from} {from}.link; echo fresh >{from}.next");
        stage.sh(
            &other.dir,
            &format!("mkdir -p $(dirname {from} {to}); {make}"),
        );
        fs::metadata(one.path(from)).unwrap();
        let stop = stage.stop_at(&one, &["before-rename"]);
        thread::scope(|scope| {
            scope.spawn(|| fs::rename(one.path(from), one.path(to)).unwrap());
            stop.await_arrival();
            let mut cat = stage.command("cat");
            let cat = cat.arg(one.path(to)).stdout(Stdio::piped()).spawn();
            let cat = cat.unwrap();
            until("the lookup waits for the directory's lock", || {
                thread_files(cat.id(), "stat").any(|it| it.contains(") D "))
            });
            stage.sh(&other.dir, &format!("mv {from}.next {from}"));
            drop(stop);
            let seen = String::from_utf8(cat.wait_with_output().unwrap().stdout).unwrap();
            assert!(["", "fresh\n"].contains(&&*seen), "{seen}");
        });
        assert_eq!(fs::read_to_string(one.path(to)).unwrap(), "fresh\n");
    }
    stage.finish([one, other]);
}

#[test]
fn a_replaced_file_loses_a_link_after_the_other_node_has_moved_it() {
    on_two_mounts(|site| {
        site.sh(0, "echo text >kept; ln kept old; touch fresh");
        let file = File::open(site.path(0, "old")).unwrap();
        let links = || sys::fstat(&file).unwrap().st_nlink;
        site.sh(1, "mv old new");
        assert_eq!(links(), 2);
        fs::rename(site.path(0, "fresh"), site.path(0, "new")).unwrap();
        assert_eq!(links(), 1);
    });
}

/// The daemon can easily miss that these are open: the directory has had no lookup, and a pipe opens without a request.
#[test]
fn an_unused_directory_and_a_pipe_stay_open_after_the_other_node_has_removed_them() {
    on_two_mounts(|site| {
        site.sh(0, "mkdir directory; mkfifo pipe");
        let flags = OFlags::NONBLOCK | OFlags::CLOEXEC;
        let open = ["directory", "pipe"]
            .map(|name| sys::open(site.path(0, name), flags, Mode::empty()).unwrap());
        site.sh(1, "rm -r *; for n in $(seq 30); do mkdir $n; sync .; done");
        let links = open
            .each_ref()
            .map(|open| sys::fstat(open).map(|found| found.st_nlink));
        assert_eq!(links, [Ok(0); 2]);
        assert_eq!(crawl(&open[0]), 0);
    });
}

/// Each user of a lock file creates it, locks it, and removes it when done.
#[test]
fn a_contended_name_can_always_be_created() {
    on_two_mounts(|site| {
        together::<4, _>(|side, goes_on| {
            let (path, mut rounds) = (site.path(side, "lock"), 0);
            while goes_on(rounds >= 100) {
                let flags = OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC;
                let file = File::from(sys::open(&path, flags, Mode::RWXU).unwrap());
                sys::flock(&file, FlockOperation::LockExclusive).unwrap();
                if file.metadata().unwrap().nlink() > 0 {
                    fs::remove_file(&path).unwrap();
                }
                drop(file);
                rounds += 1;
                thread::sleep(Duration::from_millis(1));
            }
        });
    });
}

/// Side 1 removes the name as soon as it can, also before the call that made it has opened the file.
#[test]
fn each_exclusive_create_makes_one_file() {
    on_two_mounts_with(NO_HOLD, |site| {
        let [made, removed] = together(|side, goes_on| {
            let (path, mut count) = (site.path(side, "file"), 0);
            while goes_on(count >= 150) {
                let (result, expected) = match side {
                    0 => (File::create_new(&path).map(drop), ErrorKind::AlreadyExists),
                    _ => (fs::remove_file(&path), ErrorKind::NotFound),
                };
                match result {
                    Ok(()) => count += 1,
                    Err(error) => assert_eq!(error.kind(), expected),
                }
            }
            count
        });
        let is_left = fs::exists(site.path(0, "file")).unwrap();
        assert_eq!(made, removed + u32::from(is_left));
    });
}

/// Renames directories that the kernel still has under their old parents. It may not move them while a rename holds
/// its locks.
pub(crate) fn rename_moved_directories(site: &Site<'_>) {
    site.sh(0, "mkdir left right third");
    for (first, second, last) in [
        ("left/a", "right/a", "left/b"),
        ("left/c", "right/c", "third/c"),
        ("left/d", "right/d", "right/e"),
        ("left/f", "left/g", "right/g"),
    ] {
        site.sh(0, &format!("mkdir {first}; printf {first} >{first}/file"));
        let _open = File::open(site.path(1, first)).unwrap();
        assert_eq!(site.read(&format!("{first}/file")), first.as_bytes());
        fs::rename(site.path(0, first), site.path(0, second)).unwrap();
        let renamed = fs::rename(site.path(1, second), site.path(1, last));
        renamed.unwrap_or_else(|error| panic!("{second} to {last}: {error}"));
        assert_eq!(site.read(&format!("{last}/file")), first.as_bytes());
    }
}

#[test]
fn a_directory_that_the_other_node_has_moved_can_be_renamed() {
    on_two_mounts(rename_moved_directories);
}

/// Looks up a directory that a third node has moved, while an unrelated rename waits for the other node. The kernel
/// cannot move a directory during any rename between two directories, so the lookup has to wait too. It must go on
/// waiting when a second rename has its new parent locked for a while.
pub(crate) fn find_moved_directory_beside_rename(mount: fn(&Stage) -> [Mounted; 2]) {
    let Some(stage) = Stage::small() else { return };
    let ([one, other], third) = (mount(&stage), stage.mount("third", &[]));
    stage.sh(
        &one.dir,
        "mkdir left right from to left/dir; >from/file; >right/a",
    );
    let kept = File::open(one.path("left/dir")).unwrap();
    stage.sh(&third.dir, "mv left/dir right/");
    // The nodes now share the glocks, so only each rename itself needs another node.
    stage.sh(&one.dir, "ls -f . left right to; stat from/file");
    stage.sh(&other.dir, "ls -f from");
    stage.sh(&third.dir, "ls -f right");
    let inode = kept.metadata().unwrap().ino();
    let rename = |from, to| fs::rename(one.path(from), one.path(to)).unwrap();
    other.suspend();
    third.suspend();
    let found = thread::scope(|scope| {
        scope.spawn(|| rename("from/file", "to/file"));
        stage.await_request(&one, &["rename", "waits for glock"]);
        let (waiting, began) = (stage.stop_at(&one, &["awaiting-fetch"]), Instant::now());
        let found = scope.spawn(|| fs::metadata(one.path("right/dir")));
        waiting.await_arrival();
        scope.spawn(|| stage.sh(&one.dir, "mv right/a right/b"));
        if one.pid() == one.inner_pid() {
            stage.await_request(&one, &["right/a", "/right in EX"]);
        } else {
            // The daemon cannot tell the two programs apart, so it delays the rename before that has any lock.
            until("the rename waits too", || waiting.arrivals() == 2);
        }
        drop(waiting);
        stage.stop_at(&one, &["awaiting-fetch"]).await_arrival();
        third.signal(Signal::CONT);
        // This is half of the wait that the manual promises.
        thread::sleep(Duration::from_millis(2500).saturating_sub(began.elapsed()));
        other.signal(Signal::CONT);
        found.join().unwrap()
    });
    assert_eq!(found.unwrap().ino(), inode);
    drop(kept);
    third.unmount();
    stage.finish([one, other]);
}

#[test]
fn a_moved_directory_is_found_while_a_rename_waits() {
    find_moved_directory_beside_rename(|stage| stage.pair(&[]));
}

#[test]
fn a_moved_file_opens_while_a_call_waits_in_its_old_directory() {
    use_moved_file(|file| assert_eq!(fs::read(file).unwrap(), b"text\n"));
}

#[test]
fn a_moved_file_gets_a_link_while_a_call_waits_in_its_old_directory() {
    use_moved_file(|file| {
        let second = file.with_file_name("second");
        fs::hard_link(file, &second).unwrap();
        assert_eq!(fs::read(&second).unwrap(), b"text\n");
        assert_eq!(fs::metadata(file).unwrap().nlink(), 2);
    });
}

/// The kernel has no old name to move here, so only the end of the listing can spare the second attempt an alias inode.
#[test]
fn a_moved_directory_is_found_while_a_call_waits_in_its_old_parent() {
    if !has_root("only root may remount") {
        return;
    }
    let keep_without_name = |stage: &Stage, one: &Mounted| {
        let watcher = inotify::init(inotify::CreateFlags::CLOEXEC).unwrap();
        inotify::add_watch(&watcher, one.path("left/file"), inotify::WatchFlags::ATTRIB).unwrap();
        // This drops the kernel's unused names.
        run(stage.command("mount").arg("-ioremount").arg(&one.dir));
        watcher
    };
    let calls: [fn(&Path); 4] = [
        |dir| assert!(fs::metadata(dir).unwrap().is_dir()),
        |dir| assert_eq!(fs::read_dir(dir).unwrap().count(), 0),
        |dir| fs::write(dir.join("new"), "").unwrap(),
        |dir| fs::rename(dir, dir.with_file_name("new")).unwrap(),
    ];
    for call in calls {
        use_moved("mkdir", keep_without_name, call);
    }
}

fn use_moved_file(work: impl FnOnce(&Path) + Send) {
    let open = |_: &Stage, one: &Mounted| File::open(one.path("left/file")).unwrap().into();
    use_moved("echo text >", open, work);
}

/// Calls `work` with a file that another node has moved, while a listing has its old directory locked. The daemon
/// cannot tell that listing from a rename, so its doubt lasts. The command `make` creates the file, and the result
/// of `keep` keeps its inode in the kernel.
fn use_moved(make: &str, keep: fn(&Stage, &Mounted) -> OwnedFd, work: impl FnOnce(&Path) + Send) {
    let Some(stage) = Stage::small() else { return };
    // A cached name would make the lookup itself wait, for a check of the old directory.
    let [one, other] = stage.pair(&["--no-name-cache"]);
    stage.sh(&other.dir, &format!("mkdir left right; {make} left/file"));
    let mut left = fs::read_dir(one.path("left")).unwrap();
    let kept = keep(&stage, &one);
    let third = stage.mount("third", &[]);
    stage.sh(&third.dir, "mv left/file right/");
    third.unmount();
    // Only the listing now needs a glock of the node that stops.
    stage.sh(&other.dir, "touch left/new");
    other.signal(Signal::STOP);
    thread::scope(|scope| {
        scope.spawn(|| left.next());
        stage.await_request(&one, &["readdir", "glock"]);
        let stop = stage.stop_at(&one, &["lasting-doubt"]);
        scope.spawn(|| work(&one.path("right/file")));
        stop.await_arrival();
        drop(stop);
        other.signal(Signal::CONT);
    });
    drop((kept, left));
    stage.finish([one, other]);
}

/// The rename finds under each name the file that its node last saw under the other name. To the daemon, that looks as
/// if the file had moved between the rename's two lookups.
#[test]
fn files_that_the_other_node_has_swapped_can_be_renamed() {
    on_two_mounts(|site| {
        site.sh(0, "printf 1 >a; printf 2 >b");
        for name in ["a", "b", "a", "b"] {
            fs::metadata(site.path(1, name)).unwrap();
        }
        site.sh(0, "mv a c; mv b a; mv c b");
        fs::rename(site.path(1, "a"), site.path(1, "b")).unwrap();
        assert_eq!(site.read("b"), b"2");
    });
}

/// Both nodes pass one file or directory between two names. The kernel's two lookups can then find it under both.
pub(crate) fn pass_back_and_forth(site: &Site<'_>) {
    site.sh(0, "mkdir left right left/directory; touch left/file");
    let all = [
        ["left/file", "right/file"],
        ["left/directory", "left/other"],
        ["left/directory", "right/directory"],
    ];
    for names in all {
        let moves = [0, 1].map(|_| AtomicUsize::new(0));
        together::<2, _>(|node, _| {
            let paths = names.map(|name| site.path(node, name));
            let callers = Caller::available().iter().flat_map(|it| [it; 2]);
            for (way, caller) in [0, 1].into_iter().cycle().zip(callers.cycle()).take(400) {
                let moved = caller.rename(&paths[way], &paths[1 - way], sys::RenameFlags::empty());
                moves[way].fetch_add(unless_removed(moved).iter().len(), SeqCst);
            }
        });
        // Each node ends with a move back.
        let [forth, back] = moves.map(AtomicUsize::into_inner);
        assert!(forth > 0 && forth == back, "{names:?}: {forth} and {back}");
        assert!(site.path(1, names[0]).exists() && !site.path(1, names[1]).exists());
    }
}

#[test]
fn a_rename_that_succeeds_has_moved_its_file() {
    on_two_mounts(pass_back_and_forth);
}

/// The lookups must not return alias inodes: the kernel updates an open directory's path only if it gets the real
/// inode.
#[test]
fn an_open_directory_follows_its_renames_on_either_node() {
    on_two_mounts(|site| {
        site.sh(0, "mkdir left right left/a");
        let open = File::open(site.path(0, "left/a")).unwrap();
        let link = format!("/proc/self/fd/{}", open.as_raw_fd());
        let names = [
            "left/a", "left/b", "right/c", "left/d", "right/d", "right/e",
        ];
        for (pair, node) in names.windows(2).zip([0, 0, 1, 0, 1]) {
            fs::rename(site.path(node, pair[0]), site.path(node, pair[1])).unwrap();
            let path = site.path(0, pair[1]);
            fs::metadata(&path).unwrap();
            let error = fs::create_dir(&path).unwrap_err();
            assert_eq!(error.kind(), ErrorKind::AlreadyExists);
            assert_eq!(fs::read_link(&link).unwrap(), path);
        }
    });
}

/// Lists an open directory again. Unlike a new `opendir`, that asks for no attributes.
fn rewound(directory: &mut Dir) -> BTreeSet<usize> {
    directory.rewind();
    let number = |entry: sys::DirEntry| entry.file_name().to_str().ok()?.parse().ok();
    directory.map(Result::unwrap).filter_map(number).collect()
}

/// Side 0 lists all the time, so that the changes of side 1 fall into its listings.
#[test]
fn a_rewound_directory_shows_its_current_names() {
    const KEPT: usize = 5;
    on_two_mounts(|site| {
        let (asked, made) = (AtomicUsize::new(0), AtomicUsize::new(0));
        together::<2, _>(|side, goes_on| {
            let mut directory = Dir::new(File::open(site.path(side, "")).unwrap()).unwrap();
            while goes_on(made.load(SeqCst) >= 600) {
                let count = made.load(SeqCst);
                let is_quiet = count == asked.load(SeqCst);
                if side == 0 {
                    let found = rewound(&mut directory);
                    if is_quiet {
                        assert_eq!(found, (count.saturating_sub(KEPT)..count).collect());
                        asked.store(count + 3, SeqCst);
                    }
                } else if is_quiet {
                    thread::yield_now();
                } else {
                    fs::create_dir(site.path(1, &count.to_string())).unwrap();
                    if let Some(old) = count.checked_sub(KEPT) {
                        fs::remove_dir(site.path(1, &old.to_string())).unwrap();
                    }
                    made.store(count + 1, SeqCst);
                }
            }
        });
    });
}
