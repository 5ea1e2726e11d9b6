//! Tests that a dead host's image opens on another at the first try, and bounds what the replay asks of a far disk.
//!
//! `tests/mount/failover` runs the first test at a real size, and shows its times.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::FileExt;
use std::time::Instant;
use std::{env, thread};

use glockwork_testing::servers::LONG_LEASE_MS;
use glockwork_testing::wait::until;
use rustix::fs::{FlockOperation, IFlags, fcntl_lock, flock, ioctl_setflags};
use rustix::io::Errno;

use crate::far::FarDisk;
use crate::stage::{Mounted, Plan, Stage, open_or_create, outcome, run};

const MIB: u64 = 1 << 20;

/// Takes a guest's image, which must not fail for a dead host's locks.
fn start_guest(mount: &Mounted) -> io::Result<File> {
    let image = open_or_create(mount.path("image")).unwrap();
    fcntl_lock(&image, FlockOperation::NonBlockingLockExclusive)?;
    image.write_all_at(&[1; 8192], 0)?;
    image.sync_all().map(|()| image)
}

/// Leaves about two blocks in the journal for each file. A node soon writes back above half of its share, so the second
/// half comes in one burst, as journaled data.
fn fill_journal(mount: &Mounted, files: u64) {
    for number in 0..files {
        let dir = mount.path((number / 200).to_string());
        if number % 200 == 0 {
            fs::create_dir(&dir).unwrap();
        }
        fs::write(dir.join(number.to_string()), [1; 4096]).unwrap();
    }
    let mut burst = open_or_create(mount.path("burst")).unwrap();
    ioctl_setflags(&burst, IFlags::JOURNALING).unwrap();
    burst.write_all(&vec![1; files as usize * 4096]).unwrap();
    burst.sync_all().unwrap();
}

#[test]
fn a_busy_hosts_image_opens_elsewhere_after_one_pass_over_its_journal() {
    let size = env::var("GLOCKWORK_VOLUME_SIZE").ok();
    // A measurement has the lease of `fs-node add`, and waits for its end.
    let (files, session_lease_ms) = match size {
        Some(_) => (15_500, 20_000),
        None => (1500, LONG_LEASE_MS),
    };
    let plan = Plan {
        session_lease_ms,
        server_flags: &["--fence-command", "true"],
        watchdog_seconds: 900,
        ..Plan::default()
    };
    let Some(mut stage) = Stage::with(plan) else {
        return;
    };
    let disk = match &size {
        // These are the journals of `fs-node add`.
        Some(size) => FarDisk::for_stage(&mut stage, size, &["-j5"]),
        None => FarDisk::for_stage(&mut stage, "4g", &["-j2", "-J128"]),
    };
    let [survivor, victim] = stage.pair_under(&["env", "RUST_LOG=fs_node=info"], &[]);
    assert!(disk.counts().read_bytes < 64 * MIB, "{:?}", disk.counts());
    let guest = start_guest(&victim).unwrap();
    disk.while_near(|| fill_journal(&victim, files));

    let (before, cut, dir) = (disk.counts(), Instant::now(), victim.dir.clone());
    match size {
        Some(_) => victim.kill(),
        None => stage.kill_and_expire(victim),
    }
    let logged = |log: &str, words: &str| {
        until(words, || {
            fs::read_to_string(stage.path(log)).unwrap().contains(words)
        });
        cut.elapsed()
    };
    let cost = thread::scope(|scope| {
        let opening = scope.spawn(|| start_guest(&survivor).map(|_| cut.elapsed()));
        let (dead, fenced) = (
            logged("server1.log", "fencing"),
            logged("one.log", "is fenced"),
        );
        let (replayed, cost) = (
            logged("one.log", "replayed a journal"),
            disk.counts() - before,
        );
        let opened = opening.join().unwrap().expect("the first try");
        let (fence, replay, open) = (
            fenced - dead,
            replayed - fenced,
            opened.saturating_sub(replayed),
        );
        println!(
            "lease {dead:.1?}, fence {fence:.1?}, replay {replay:.1?}, first open {open:.1?}; {cost:?}"
        );
        cost
    });
    // The survivor has begun its search for removed files when the counts are taken.
    let bytes_max = 2 * files * 4096 + 24 * MIB;
    assert!(
        cost.read_bytes.max(cost.written_bytes) < bytes_max && cost.requests < 2 * files,
        "{cost:?}"
    );
    drop(guest);
    stage.detach(&dir);
    disk.while_near(|| {
        assert_eq!(
            fs::read(survivor.path("burst")).unwrap().len() as u64,
            files * 4096
        );
        survivor.unmount();
        // `fsck.gfs2` takes minutes on terabytes.
        size.is_none().then(|| stage.fsck());
    });
}

/// Returns whether `F_OFD_GETLK` finds the first byte free, as QEMU asks.
fn is_free(file: &File) -> bool {
    let mut lock = libc::flock {
        l_type: libc::F_WRLCK as _,
        l_whence: 0,
        l_start: 0,
        l_len: 1,
        l_pid: 0,
    };
    // SAFETY: the kernel reads and writes only that structure.
    let result = unsafe { libc::fcntl(file.as_raw_fd(), libc::F_OFD_GETLK, &raw mut lock) };
    assert_eq!(result, 0);
    lock.l_type == libc::F_UNLCK as libc::c_short
}

/// Makes each kind of try on a file of its own, all at once.
fn try_all(files: &[File; 3]) -> [bool; 3] {
    let is_granted = |result: Result<(), Errno>| {
        result
            .inspect_err(|&errno| assert_eq!(errno, Errno::AGAIN))
            .is_ok()
    };
    thread::scope(|scope| {
        [
            scope.spawn(|| is_granted(flock(&files[0], FlockOperation::NonBlockingLockExclusive))),
            scope.spawn(|| {
                is_granted(fcntl_lock(
                    &files[1],
                    FlockOperation::NonBlockingLockExclusive,
                ))
            }),
            scope.spawn(|| is_free(&files[2])),
        ]
        .map(|it| it.join().unwrap())
    })
}

#[test]
fn a_try_waits_for_the_fate_of_a_silent_holder_but_not_for_an_operator() {
    for (flags, is_granted) in [(&[][..], true), (&["--fenced"], false)] {
        let Some(stage) = Stage::small() else {
            return;
        };
        let [holder, other] = stage.pair(flags);
        let [held, wanted] = [&holder, &other]
            .map(|mount| ["a", "b", "c"].map(|name| open_or_create(mount.path(name)).unwrap()));
        assert_eq!(try_all(&held), [true; 3]);
        fcntl_lock(&held[2], FlockOperation::LockExclusive).unwrap();
        assert_eq!(try_all(&wanted), [false; 3]);
        let dir = holder.dir.clone();
        stage.kill_and_expire(holder);
        until("the holder is silent", || {
            outcome(&mut stage.dlm(&["status"])).1.contains("is silent")
        });
        assert_eq!(try_all(&wanted), [is_granted; 3]);
        if !is_granted {
            run(&mut stage.dlm(&["fence", "confirm", "one"]));
            assert_eq!(try_all(&wanted), [true; 3]);
        }
        drop((held, wanted));
        stage.detach(&dir);
        stage.finish([other]);
    }
}

#[test]
fn the_status_shows_the_progress_of_a_replay() {
    let Some(stage) = Stage::small() else {
        return;
    };
    let [victim, survivor] = stage.pair(&["--allow-faults"]);
    fill_journal(&victim, 10);
    run(&mut stage.dlm(&["node", "store", "other", "slow", "--delay", "200ms"]));
    let dir = victim.dir.clone();
    stage.bury(victim);
    until("the status has the progress", || {
        outcome(&mut stage.dlm(&["status"]))
            .1
            .contains("the replay of the journal of one")
    });
    run(&mut stage.dlm(&["node", "store", "other", "works"]));
    assert!(survivor.path("burst").exists());
    stage.detach(&dir);
    stage.finish([survivor]);
}
