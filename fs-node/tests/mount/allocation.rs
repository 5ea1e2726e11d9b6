//! Tests preallocation and the other long operations on a file. strace slows the daemon down, so that they do not end
//! before the test lets them. A *stage* is a test cluster.

mod stores;

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt, fchown};

use glockwork_testing::needs::has_strace;
use glockwork_testing::wait::until;
use rustix::fs::{FallocateFlags, fallocate, sendfile};
use rustix::io::Errno;

use crate::stage::{Mounted, Stage, has_root};

const MIB: u64 = 1 << 20;

fn allocated_bytes(mount: &Mounted) -> u64 {
    fs::metadata(mount.path("image")).map_or(0, |it| it.blocks() * 512)
}

#[test]
fn preallocated_blocks_show_no_old_byte_on_any_storage() {
    for (storage, call) in [
        ("file", "ZERO_RANGE"),
        ("device", "BLKZEROOUT"),
        ("tmpfs", "EOPNOTSUPP"),
    ] {
        let Some(mut stage) = Stage::small().filter(|_| has_strace()) else {
            return;
        };
        let pool = (storage == "tmpfs").then(|| stage.move_to_tmpfs(80));
        let device = (storage == "device").then(|| stage.device());
        if matches!(pool, Some(None)) || matches!(device, Some(None)) {
            continue;
        }
        let path = device.iter().flatten().map(|it| &it.path).next();
        let one = stage.mount_from("one", path.unwrap_or(&stage.volume), &[]);
        stage.sh(&one.dir, "! yes >old 2>/dev/null; sync old; rm old");
        let strace = stage.inject(one.pid(), "fallocate,ioctl", "delay_exit=1");
        let script = "printf x >image; fallocate -l 12M image; fallocate -n -l 24M image; truncate -s 20000001 image";
        stage.sh(&one.dir, script);
        stage.await_trace(call);
        drop(strace);
        let bytes = fs::read(one.path("image")).unwrap();
        assert!(
            bytes[0] == b'x' && bytes[1..] == vec![0; 20_000_000],
            "{storage}"
        );
        stage.finish([one]);
    }
}

#[test]
fn storage_that_ignores_or_fails_a_shortcut_gets_plain_writes() {
    for (call, fault, has_worked) in [
        ("fallocate", "retval=0", false),
        ("fallocate", "error=EIO", true),
        ("ioctl", "retval=0", false),
        ("ioctl", "error=EIO", false),
        ("ioctl", "error=EREMOTEIO", true),
    ] {
        let Some(stage) = Stage::small().filter(|_| has_strace()) else {
            return;
        };
        let device = (call == "ioctl").then(|| stage.device());
        if matches!(device, Some(None)) {
            continue;
        }
        let path = device.iter().flatten().map(|it| &it.path).next();
        let one = stage.mount_from("one", path.unwrap_or(&stage.volume), &[]);
        if has_worked {
            stage.sh(&one.dir, "fallocate -l 1M first");
        }
        stage.sh(&one.dir, "! yes >old 2>/dev/null; sync old; rm old");
        let strace = stage.inject(one.pid(), call, fault);
        stage.sh(
            &one.dir,
            "fallocate -l 4M image; fstrim . 2>&1 || :; echo more >other; sync other",
        );
        stage.await_trace("INJECTED");
        drop(strace);
        assert!(
            fs::read(one.path("image")).unwrap() == vec![0; 4 << 20],
            "{call} with {fault}"
        );
        stage.finish([one]);
    }
}

#[test]
fn a_preallocation_that_cannot_fit_takes_no_block() {
    let Some(stage) = Stage::new() else { return };
    let [one, other] = stage.pair(&[]);
    let allocate = |file: &File, mib: u64| fallocate(file, FallocateFlags::empty(), 0, mib * MIB);
    let [first, image] =
        [other.path("first"), one.path("image")].map(|it| File::create(it).unwrap());
    // The other node's `statfs` does not show this at once.
    allocate(&first, 150).unwrap();
    for mib in [100, 1 << 30] {
        assert_eq!(allocate(&image, mib), Err(Errno::NOSPC));
        assert!(allocated_bytes(&one) < MIB && image.metadata().unwrap().len() == 0);
    }
    // Only the missing blocks count.
    allocate(&first, 160).unwrap();
    drop(first);
    fs::remove_file(other.path("first")).unwrap();
    until("the removed file's space is free", || {
        allocate(&image, 200).is_ok()
    });
    drop(image);
    stage.finish([one, other]);
}

#[test]
fn a_preallocation_lets_other_nodes_in_and_ends_with_its_program() {
    let Some(stage) = Stage::new().filter(|_| has_strace()) else {
        return;
    };
    let [one, other] = stage.pair(&[]);
    let strace = stage.inject(one.pid(), "fallocate", "delay_exit=1s");
    let mut program = stage.start("exec fallocate -l 200M one/image");
    until("the other node sees a part", || {
        allocated_bytes(&other) > 2 * MIB
    });
    program.kill().unwrap();
    program.wait().unwrap();
    let size = fs::metadata(other.path("image")).unwrap().len();
    assert!(size < 100 * MIB, "{size}");
    drop(strace);
    assert_eq!(fs::metadata(one.path("image")).unwrap().len(), size);
    stage.finish([one, other]);
}

#[test]
fn a_preallocation_fills_what_another_node_has_truncated_meanwhile() {
    let Some(stage) = Stage::new().filter(|_| has_strace()) else {
        return;
    };
    let [one, other] = stage.pair(&[]);
    let strace = stage.inject(one.pid(), "fallocate", "delay_exit=1s");
    let mut program = stage.start("exec fallocate -l 200M one/image");
    until("the other node sees a part", || {
        allocated_bytes(&other) > 2 * MIB
    });
    stage.sh(&other.dir, ": >image");
    drop(strace);
    assert!(program.wait().unwrap().success());
    for mount in [&one, &other] {
        assert_eq!(fs::metadata(mount.path("image")).unwrap().len(), 200 * MIB);
        assert!(allocated_bytes(mount) > 200 * MIB);
    }
    stage.finish([one, other]);
}

#[test]
fn a_truncation_and_a_punch_let_other_nodes_in() {
    let Some(stage) = Stage::new().filter(|_| has_strace()) else {
        return;
    };
    let [one, other] = stage.pair(&[]);
    for line in ["truncate -s 0 one/image", "fallocate -p -l 200M one/image"] {
        stage.sh(&other.dir, "fallocate -l 200M image; sync image");
        let strace = stage.inject(one.pid(), "preadv", "delay_exit=200ms");
        let mut program = stage.start(&format!("exec {line}"));
        until("the other node sees a part", || {
            (MIB..199 * MIB).contains(&allocated_bytes(&other))
        });
        drop(strace);
        assert!(program.wait().unwrap().success());
        assert!(allocated_bytes(&one) < MIB && allocated_bytes(&other) < MIB);
    }
    stage.finish([one, other]);
}

#[test]
fn a_lookup_that_waits_for_a_file_does_not_block_its_directory() {
    let Some(stage) = Stage::new() else {
        return;
    };
    let [one, other] = stage.pair(&[]);
    stage.sh(&one.dir, "mkdir images");
    let stop = stage.stop_at(&one, &["before-zeroing"]);
    let mut program = stage.start("exec fallocate -l 8M one/images/image");
    stop.await_arrival();
    let mut looker = stage.start("exec test -e other/images/image");
    stage.await_request(&other, &["lookup", "images/image", "held by one"]);
    for number in 0..10 {
        let script = format!("timeout -sKILL 90 touch images/{number}");
        stage.sh(&one.dir, &script);
    }
    assert!(looker.try_wait().unwrap().is_none());
    drop(stop);
    assert!(program.wait().unwrap().success() && looker.wait().unwrap().success());
    stage.finish([one, other]);
}

#[test]
fn a_preallocation_that_fails_halfway_shows_its_size_on_every_node() {
    let Some(stage) = Stage::small().filter(|_| has_root("chown needs root")) else {
        return;
    };
    let [one, other] = stage.pair(&["--quota", "on"]);
    stores::limit_quota(&stage, "12m");
    for flags in [FallocateFlags::empty(), FallocateFlags::KEEP_SIZE] {
        let file = stores::file_under_quota(&one.path("image"), 8192);
        file.metadata().unwrap();
        assert_eq!(fallocate(&file, flags, 0, 30 * MIB), Err(Errno::DQUOT));
        // `sendfile` does not ask the daemon for the size.
        let copy = File::create(stage.path("copy")).unwrap();
        let sent = sendfile(&copy, &file, Some(&mut 0), 30 << 20).unwrap();
        let [here, there] = [file.metadata(), fs::metadata(other.path("image"))]
            .map(|it| it.map(|it| (it.len(), it.blocks() * 512)).unwrap());
        assert!(there.1 > MIB, "the call has failed halfway");
        assert_eq!((here, sent as u64), (there, there.0));
        file.set_len(0).unwrap();
    }
    stage.finish([one, other]);
}

#[test]
fn a_chown_that_exceeds_a_quota_shows_the_same_mode_on_every_node() {
    let Some(stage) = Stage::small().filter(|_| has_root("chown needs root")) else {
        return;
    };
    let [one, other] = stage.pair(&["--quota", "on"]);
    stores::limit_quota(&stage, "1m");
    stage.sh(&one.dir, "fallocate -l 4M program; chmod 4755 program");
    let file = File::open(one.path("program")).unwrap();
    file.metadata().unwrap();
    assert!(fchown(&file, Some(stores::OWNER), None).is_err());
    let [here, there] =
        [file.metadata(), fs::metadata(other.path("program"))].map(|it| it.unwrap().mode());
    assert_eq!(here, there);
    drop(file);
    stage.finish([one, other]);
}
