//! Tests that the glocks which all nodes use do not stop the survivors while a dead node awaits its fence.
//!
//! A killed node keeps its locks until the test confirms its fence, so a call that waited for the fence would never
//! return.

use std::os::unix::fs::MetadataExt;
use std::process::Child;
use std::time::Duration;
use std::{fs, io, thread};

use glockwork_testing::wait::until;

use crate::pause;
use crate::stage::{Mounted, Stage, run};

const FENCED: &[&str] = &["--fenced"];

/// Ends the session of a node that has crashed, and confirms its fence.
fn fence(stage: &Stage, dead: &Mounted) {
    stage.expire(dead.name());
    run(stage.dlm(&["fence", "confirm"]).arg(dead.name()));
}

/// Also waits for the replay. A node that unmounts during the replay leaves the dead node's statfs changes to the next
/// mount, and `fsck.gfs2` does not expect that.
fn fence_and_replay(stage: &Stage, dead: &Mounted) {
    fence(stage, dead);
    until("the journal is replayed", || {
        !run(&mut stage.dlm(&["sessions"])).contains(" dead ")
    });
}

#[test]
fn unmounts_do_not_wait_for_the_totals_that_a_dead_node_has_read() {
    const FLAGS: &[&str] = &["--fenced", "--quota=account"];
    let Some(stage) = Stage::new() else { return };
    let [one, mut dead, stays] = ["one", "dead", "stays"].map(|name| stage.mount(name, FLAGS));
    stage.sh(&one.dir, "mkdir one dead");
    stage.sh(
        &dead.dir,
        "head -c 9999 /dev/zero >dead/file; sync dead/file",
    );
    stage.sh(&one.dir, "touch one/file");
    // A freeze makes all nodes publish their counts of free space.
    run(stage
        .fs_node(&["freeze"])
        .arg(&stage.volume)
        .args(["--", "true"]));
    let before = dead.free_blocks();
    dead.crash();
    fs::write(one.path("one/file"), vec![1; 100 << 12]).unwrap();
    one.unmount();
    // The next mount finds the counts that were left, and cannot publish them either.
    stage.mount("again", FLAGS).unmount();
    assert_eq!(stays.free_blocks(), before);
    fence(&stage, &dead);
    until("the counts are published", || {
        stays.free_blocks() == before - 100
    });
    stage.finish([stays]);
}

#[test]
fn renames_do_not_wait_for_a_dead_node_that_has_renamed_last() {
    const RENAMES: &str =
        "echo text >tmp/mail; mv tmp/mail new; echo other >tmp/mail; mv tmp/mail new
                           mkdir tmp/box; mv tmp/box new; rmdir new/box";
    let Some(stage) = Stage::new() else { return };
    let [one, mut dead] = stage.pair(FENCED);
    stage.sh(&one.dir, "mkdir -p one/tmp one/new");
    stage.sh(&dead.dir, "mkdir -p dead/tmp dead/new");
    stage.sh(&one.path("one"), RENAMES);
    stage.sh(&dead.path("dead"), RENAMES);
    dead.crash();
    stage.sh(&one.path("one"), RENAMES);
    assert_eq!(fs::read(one.path("one/new/mail")).unwrap(), b"other\n");
    fence_and_replay(&stage, &dead);
    stage.finish([one]);
}

/// A rename of a file locks its directories by number, whereas `rmdir` and the move of a directory lock the parent
/// first. The move uses the rename glock and the order that earlier releases use for every rename.
#[test]
fn renames_against_the_lock_order_do_not_deadlock() {
    let Some(stage) = Stage::new() else { return };
    let mounts = ["one", "two", "three"].map(|name| stage.mount(name, FENCED));
    stage.sh(&mounts[0].dir, "mkdir a b");
    let mut names = ["a", "b"];
    names.sort_by_key(|name| fs::metadata(mounts[0].path(name)).unwrap().ino());
    let [low, high] = names;
    let script =
        format!("mv {high} top; mv {low} top/low; cd top; touch file low/stays; mkdir box");
    stage.sh(&mounts[0].dir, &script);
    let move_around = |mount: &Mounted, name: &str| {
        let [above, below] = ["top", "top/low"].map(|dir| mount.path(dir).join(name));
        for _ in 0..50 {
            fs::rename(&above, &below).unwrap();
            fs::rename(&below, &above).unwrap();
        }
    };
    thread::scope(|scope| {
        scope.spawn(|| move_around(&mounts[0], "file"));
        scope.spawn(|| move_around(&mounts[1], "box"));
        for _ in 0..100 {
            let error = fs::remove_dir(mounts[2].path("top/low")).unwrap_err();
            assert_eq!(error.raw_os_error(), Some(libc::ENOTEMPTY));
        }
    });
    let listed = stage.sh(&mounts[2].dir, "find top | sort | xargs");
    assert_eq!(listed, "top top/box top/file top/low top/low/stays\n");
    stage.finish(mounts);
}

#[test]
fn a_hole_punch_zeroes_the_blocks_in_a_dead_nodes_groups_and_frees_the_others() {
    const MIB: usize = 1 << 20;
    let Some(stage) = Stage::new() else { return };
    let [one, mut dead] = stage.pair(FENCED);
    stage.sh(&one.dir, "touch small journaled; chattr +j journaled");
    let mut files = [("small", MIB), ("journaled", MIB), ("image", 48 * MIB)]
        .map(|(name, size)| (name, vec![7; size - 5]));
    for (name, bytes) in &files {
        fs::write(one.path(name), bytes).unwrap();
    }
    stage.sh(&one.dir, "fallocate -n -o 48m -l 1m image");
    // Removing a file's blocks takes their group, in which the other files begin.
    stage.sh(&dead.dir, "truncate -s 0 small; sync small");
    dead.crash();
    let allocated = |name| fs::metadata(one.path(name)).unwrap().blocks() as usize * 512;
    let punch = |name| stage.sh(&one.dir, &format!("fallocate -p -o 5000 -l 100m {name}"));
    for (name, bytes) in &mut files[1..] {
        stage.sh(&one.dir, &format!("fallocate -p -o 9000 -l 300000 {name}"));
        bytes[9000..309_000].fill(0);
        assert!(fs::read(one.path(*name)).unwrap() == *bytes, "{name}");
        punch(*name);
        bytes[5000..].fill(0);
        assert!(fs::read(one.path(*name)).unwrap() == *bytes, "{name}");
    }
    assert!(allocated("journaled") >= MIB);
    assert!((MIB..33 * MIB).contains(&allocated("image")));
    fence(&stage, &dead);
    let next = stage.mount("next", FENCED);
    for (name, bytes) in &files[1..] {
        assert!(fs::read(next.path(name)).unwrap() == *bytes, "{name}");
        until("a later hole punch frees the blocks", || {
            punch(*name);
            allocated(*name) < MIB / 16
        });
    }
    stage.finish([one, next]);
}

/// Starts a script on a mount, and waits until its FUSE request `request` is pending.
fn start_waiter(stage: &Stage, mount: &Mounted, script: &str, request: &str) -> Child {
    let mut shell = stage.command("sh");
    let waiter = shell
        .args(["-ec", script])
        .current_dir(&mount.dir)
        .spawn()
        .unwrap();
    stage.await_request(mount, &[request]);
    waiter
}

/// Reads a file several times on each mount, and checks that the waiters are still waiting afterwards.
fn assert_readable_beside(waiters: &mut [Child], mounts: &[&Mounted], path: &str) {
    // The reads outlast several of a waiter's requests, and the timeout of a dentry.
    for _ in 0..25 {
        for mount in mounts {
            assert_eq!(fs::read(mount.path(path)).unwrap(), b"text\n");
        }
        thread::sleep(Duration::from_millis(100));
    }
    for waiter in waiters {
        assert_eq!(
            waiter.try_wait().unwrap(),
            None,
            "no lock is released before the fence"
        );
    }
}

#[test]
fn a_change_that_waits_for_a_dead_node_lets_the_readers_of_its_directory_pass() {
    let Some(stage) = Stage::new() else { return };
    let [one, two, mut dead] = ["one", "two", "dead"].map(|name| stage.mount(name, FENCED));
    stage.sh(&one.dir, "mkdir -p a/b; echo text >a/b/file");
    for mount in [&one, &two, &dead] {
        stage.sh(&mount.dir, "cat a/b/file");
    }
    dead.crash();
    let mut waiters = [
        start_waiter(&stage, &one, "touch new", "create"),
        start_waiter(&stage, &two, "mkdir other", "mkdir"),
        start_waiter(&stage, &one, "chmod 700 a", "setattr"),
        start_waiter(&stage, &two, "ln -s file a/b/link", "symlink"),
    ];
    assert_readable_beside(&mut waiters, &[&one, &two], "a/b/file");
    fence(&stage, &dead);
    for mut waiter in waiters {
        assert!(waiter.wait().unwrap().success());
    }
    stage.sh(&one.dir, "test -f new -a -d other -a -L a/b/link");
    stage.finish([one, two]);
}

#[test]
fn an_operation_that_waits_for_a_dead_nodes_file_or_group_releases_its_directory() {
    let Some(stage) = Stage::new() else { return };
    let [one, two, mut dead] = ["one", "two", "dead"].map(|name| stage.mount(name, FENCED));
    let script = "mkdir out rm mv ln rmdir rmdir/x group; touch rm/x mv/x out/x group/x
                  for dir in rm mv ln rmdir group; do echo text >$dir/file; done
                  head -c 9999 /dev/zero >out/large; ln rm/x out/rm; ln mv/x out/mv";
    stage.sh(&one.dir, script);
    // The dead node gets the files' glocks through other names, and the resource group by freeing blocks.
    stage.sh(
        &dead.dir,
        "stat out/rm out/mv out/x; truncate -s 0 out/large",
    );
    let inside = fs::File::open(dead.path("rmdir/x")).unwrap();
    stage.sh(&one.dir, "chmod 755 rmdir");
    inside.metadata().unwrap();
    dead.crash();
    let mut waiters = [
        start_waiter(&stage, &one, "rm rm/x", "unlink"),
        start_waiter(&stage, &one, "mv mv/x mv/y", "rename"),
        start_waiter(&stage, &one, "ln out/x ln/x", " link"),
        start_waiter(&stage, &one, "rmdir rmdir/x", "rmdir"),
        start_waiter(&stage, &one, "rm group/x", "group"),
    ];
    thread::scope(|scope| {
        for dir in ["rm", "mv", "ln", "rmdir"] {
            let two = &two;
            scope.spawn(move || assert_readable_beside(&mut [], &[two], &format!("{dir}/file")));
        }
        assert_readable_beside(&mut waiters, &[&two], "group/file");
    });
    fence(&stage, &dead);
    for mut waiter in waiters {
        assert!(waiter.wait().unwrap().success());
    }
    drop(inside);
    stage.finish([one, two]);
}

#[test]
fn a_directory_that_a_dead_node_has_changed_earlier_stays_readable() {
    let Some(stage) = Stage::new() else { return };
    let [one, mut dead] = stage.pair(FENCED);
    stage.sh(&one.dir, "mkdir -p a/b; echo text >a/b/file");
    // A listing sets the access time, and so takes the glock in EX too.
    stage.sh(&dead.dir, "touch new; chmod 700 a; ls a/b");
    let numbers = ["", "a", "a/b"].map(|dir| fs::metadata(dead.path(dir)).unwrap().ino());
    until("the directories are demoted", || {
        let dump = run(&mut stage.dlm(&["node", "glocks", dead.name()]));
        let is_shared = |number: &u64| dump.contains(&format!("s:SH n:2/{number:x} "));
        numbers.iter().all(is_shared)
    });
    dead.crash();
    assert_eq!(stage.sh(&one.dir, "ls; cat a/b/file"), "a\nnew\ntext\n");
    fence_and_replay(&stage, &dead);
    stage.finish([one]);
}

#[test]
fn a_file_that_a_dead_node_has_only_read_stays_readable() {
    let Some(stage) = Stage::new() else { return };
    let [one, mut dead] = stage.pair(FENCED);
    stage.sh(&one.dir, "for name in $(seq 40); do echo text >$name; done");
    let numbers = stage.sh(&one.dir, "stat -c %i $(seq 40)");
    // A node gets a glock for the access time only if no other node has that glock.
    one.unmount();
    stage.sh(&dead.dir, "cat $(seq 40)");
    until("the files are demoted", || {
        let dump = run(&mut stage.dlm(&["node", "glocks", dead.name()]));
        let mut numbers = numbers.lines().map(|it| it.parse::<u64>().unwrap());
        numbers.all(|number| dump.contains(&format!("s:SH n:2/{number:x} ")))
    });
    let next = stage.mount("next", FENCED);
    dead.crash();
    assert_eq!(stage.sh(&next.dir, "cat $(seq 40)"), "text\n".repeat(40));
    let first = fs::metadata(next.path("1")).unwrap();
    assert!(first.accessed().unwrap() > first.modified().unwrap());
    fence_and_replay(&stage, &dead);
    stage.finish([next]);
}

#[test]
fn a_reader_sets_the_access_time_and_shares_the_file_whenever_its_demotions_run() {
    let Some(stage) = Stage::new() else { return };
    let [one, reader] = stage.pair(&[]);
    stage.sh(&one.dir, "echo text | tee opened >busy");
    let [opened, busy] = ["opened", "busy"].map(|it| fs::metadata(one.path(it)).unwrap().ino());
    one.unmount();
    let await_demotion = |number: u64| {
        until("the file is demoted", || {
            let dump = run(&mut stage.dlm(&["node", "glocks", reader.name()]));
            dump.contains(&format!("s:SH n:2/{number:x} "))
        });
    };

    // A demotion comes between the open and the first read.
    let file = fs::File::open(reader.path("opened")).unwrap();
    await_demotion(opened);
    assert_eq!(io::read_to_string(file).unwrap(), "text\n");

    // The demotions run while the reader holds the glock.
    let setting = stage.stop_at(&reader, &["before-access-time"]);
    thread::scope(|scope| {
        scope.spawn(|| fs::read(reader.path("busy")).unwrap());
        setting.await_arrival();
        for _ in 0..2 {
            (stage.stop_at(&reader, &["accessed-files-shared"])).await_arrival();
        }
        drop(setting);
    });
    for (name, number) in [("opened", opened), ("busy", busy)] {
        await_demotion(number);
        let times = fs::metadata(reader.path(name)).unwrap();
        assert!(
            times.accessed().unwrap() > times.modified().unwrap(),
            "{name}"
        );
    }
    stage.finish([reader]);
}

#[test]
fn a_removed_file_with_blocks_in_a_dead_nodes_group_stops_no_other_removal() {
    let Some(stage) = Stage::of_size("8g") else {
        return;
    };
    let [one, other] = stage.pair(FENCED);
    stage.sh(
        &one.dir,
        "mkdir own; head -c 99999 /dev/zero >own/log; sync own/log own",
    );
    stage.sh(
        &other.dir,
        "mkdir other; head -c 99999 /dev/zero >other/data; head -c 8M /dev/zero >>own/log",
    );
    // The next mount has the same journal, and so the same resource group, but none of the log's glocks.
    other.unmount();
    stage.sh(&one.dir, "touch own/log own/first; rm own/first");
    let mut dead = stage.mount("dead", FENCED);
    stage.sh(
        &dead.dir,
        "head -c 99999 /dev/zero >>other/data; sync other/data",
    );
    let before = one.free_blocks();
    dead.crash();
    stage.sh(&one.dir, "rm own/log");
    // These are more removals than can wait for the thread that frees inodes.
    for number in 0..300 {
        let path = one.path(format!("own/{number}"));
        fs::write(&path, "scratch").unwrap();
        fs::remove_file(path).unwrap();
    }
    let is_log_freed = || one.free_blocks() > before + 1500;
    assert!(
        !is_log_freed(),
        "the log had no blocks in the dead node's group"
    );
    fence_and_replay(&stage, &dead);
    until("the log is freed", is_log_freed);
    stage.finish([one]);
}

#[test]
fn side_jobs_do_not_get_an_absent_node_declared_dead() {
    let Some(stage) = pause::stage() else { return };
    let [one, absent] = stage.pair(FENCED);
    stage.sh(&one.dir, "mkdir shared; echo text >shared/file");
    let brief = stage.mount("brief", FENCED);
    stage.sh(&brief.dir, "cd shared; touch $(seq 100) $(seq -f busy%g 9)");
    brief.unmount();
    stage.sh(&absent.dir, "ls shared; cat shared/file");
    stage.sh(&absent.dir, "echo text | tee shared/busy*");
    stage.sh(&one.dir, "touch -d 2000-01-01 -a shared shared/file");
    stage.sh(&absent.dir, "stat shared shared/file");
    pause::cut_off(&stage, &absent);
    let is_silent = || run(&mut stage.dlm(&["status"])).contains(") is silent");
    until("the node is unresponsive", is_silent);
    // The access times are due, and a mount tries all journals. The leader asks ten times a second who is needed.
    for _ in 0..5 {
        stage.sh(&one.dir, "ls shared; cat shared/file");
        thread::sleep(Duration::from_millis(200));
    }
    // This also prefetches the inodes that the absent node has changed.
    stage.sh(&one.dir, "find shared -name '[0-9]*' -size 0");
    stage.mount("brief", FENCED).unmount();
    thread::sleep(Duration::from_secs(1));
    assert!(is_silent());
    run(&mut stage.dlm(&["fault", "heal"]));
    assert_eq!(fs::read(absent.path("shared/file")).unwrap(), b"text\n");
    stage.finish([one, absent]);
}
