//! Bounds how often everyday works wait for a far disk (`far.rs`). Each starts on a new mount, with the files of those
//! before it.
//!
//! `tests/mount/far` shows the counts beside those of the kernel's gfs2, which runs the same works in a guest.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, symlink};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::time::Duration;
use std::{env, iter};

use glockwork_testing::needs::has_program;
use rustix::fs::{Advice, FallocateFlags, SeekFrom, fadvise, fallocate, seek};

use crate::far::FarDisk;
use crate::stage::{Stage, open_or_create, run};

const MIB: u64 = 1 << 20;

/// A work's name, and a bound that leaves room for a debug build on a busy machine.
type Work = (&'static str, u64, fn(&Path));

const WORKS: &[Work] = &[
    ("make 1,000 small files", 180, |dir| {
        (0..1000).for_each(|nth| fs::write(dir.join(nth.to_string()), [1; 10_000]).unwrap());
        open(dir, "999").sync_all().unwrap();
    }),
    ("write 64 MiB", 150, |dir| {
        append(&[open(dir, "large")], 64 * MIB, 128 << 10)
    }),
    ("1,000 random overwrites, and `fsync`", 150, |dir| {
        let file = open(dir, "large");
        scattered(64 * MIB)
            .take(1000)
            .for_each(|at| file.write_all_at(&[2; 4096], at).unwrap());
        file.sync_all().unwrap();
    }),
    ("two files grow together to 8 MiB", 150, |dir| {
        append(&[open(dir, "a"), open(dir, "b")], 8 * MIB, 4096)
    }),
    ("read one of them", 100, |dir| {
        drop(fs::read(dir.join("a")).unwrap())
    }),
    ("preallocate 2 GiB", 2500, |dir| {
        let file = open(dir, "image");
        fallocate(&file, FallocateFlags::empty(), 0, 2048 * MIB).unwrap();
        file.sync_all().unwrap();
    }),
    ("200 cold random reads there", 330, |dir| {
        let file = open(dir, "image");
        fadvise(&file, 0, None, Advice::Random).unwrap();
        scattered(2048 * MIB)
            .take(200)
            .for_each(|at| file.read_exact_at(&mut [0; 4096], at).unwrap());
    }),
    ("`SEEK_HOLE` there", 150, |dir| {
        assert_eq!(seek(open(dir, "image"), SeekFrom::Hole(0)), Ok(2048 * MIB))
    }),
    ("truncate it", 200, |dir| {
        File::create(dir.join("image")).unwrap().sync_all().unwrap()
    }),
];

fn open(dir: &Path, name: &str) -> File {
    open_or_create(dir.join(name)).unwrap()
}

fn append(files: &[File], size: u64, each: usize) {
    for at in (0..size).step_by(each) {
        files
            .iter()
            .for_each(|file| file.write_all_at(&vec![1; each], at).unwrap());
    }
    files.iter().for_each(|file| file.sync_all().unwrap());
}

/// Returns the offsets of pages all over a file.
fn scattered(size: u64) -> impl Iterator<Item = u64> {
    iter::successors(Some(0), move |at| Some((at + 324_031 * 4096) % size))
}

fn far_stage() -> Option<(FarDisk, Stage)> {
    FarDisk::with_stage("8g", &["-j1", "-J128"])
}

/// Counts the waits of each work in a guest, which runs this program with the work's number.
fn waits_of_the_kernel() -> Option<Vec<u64>> {
    let machine = env::var("GLOCKWORK_GUEST_MACHINE").ok()?;
    let (disk, stage) = far_stage()?;
    let guest = stage.path("guest");
    fs::create_dir_all(guest.join("host")).unwrap();
    fs::copy(env::current_exe().unwrap(), guest.join("host/tests")).unwrap();
    symlink(&stage.volume, guest.join("shared")).unwrap();
    let order = |verb: &str, script: &str| {
        fs::write(stage.path("script"), script).unwrap();
        run(stage
            .command(&machine)
            .arg(verb)
            .arg(&guest)
            .stdin(File::open(stage.path("script")).unwrap()));
    };
    disk.while_near(|| order("start", ""));
    order(
        "run",
        "cp /host/tests /run/tests; mount -o remount,exec /run",
    );
    let measure = |nth| {
        disk.while_near(|| {
            order(
                "run",
                "mount -t gfs2 -o noatime,lockproto=lock_nolock /dev/shared /mnt",
            )
        });
        let cost = disk.cost(|| {
            order(
                "run",
                &format!("GLOCKWORK_WORK={nth} /run/tests waits::everyday"),
            )
        });
        disk.while_near(|| order("run", "umount /mnt"));
        cost.waits
    };
    let waits = catch_unwind(AssertUnwindSafe(|| (0..WORKS.len()).map(measure).collect()));
    order("cut", "");
    Some(waits.expect("the guest runs all works"))
}

#[test]
fn everyday_works_seldom_wait_for_the_disk() {
    if let Ok(nth) = env::var("GLOCKWORK_WORK") {
        return WORKS[nth.parse::<usize>().unwrap()].2(Path::new("/mnt"));
    }
    let kernel = waits_of_the_kernel();
    let Some((disk, stage)) = far_stage() else {
        return;
    };
    let mut exceeded = Vec::new();
    for (nth, &(name, bound, work)) in WORKS.iter().enumerate() {
        let mount = disk.while_near(|| stage.mount("one", &["-o", "noatime"]));
        // The periodic commits and the write counter cause I/O in proportion to the elapsed time, which depends on the
        // host's load. So they count only in the comparison with the kernel, to which the bounds do not apply.
        let points = ["before-commit", "counters-checked"];
        let points = points.iter().filter(|_| kernel.is_none());
        let held = Vec::from_iter(points.map(|point| stage.stop_at(&mount, &[point])));
        disk.while_near(|| held.iter().for_each(|stop| stop.await_arrival()));
        let cost = disk.cost(|| work(&mount.dir));
        drop(held);
        disk.while_near(|| mount.unmount());
        let kernel = kernel
            .as_ref()
            .map(|all| all[nth].to_string())
            .unwrap_or_default();
        println!("| {name} | {kernel} | {} |", cost.waits);
        // Reading the pieces at once would hide that the files have taken turns block by block.
        let count = if name.starts_with("read") {
            cost.requests
        } else {
            cost.waits
        };
        exceeded.extend((count > bound).then_some((name, cost)));
    }
    assert!(exceeded.is_empty() || kernel.is_some(), "{exceeded:?}");
    disk.while_near(|| stage.fsck());
}

#[test]
fn a_half_allocated_image_keeps_its_queue_depth() {
    let Some((disk, stage)) = far_stage().filter(|_| has_program("fio", "fio --version")) else {
        return;
    };
    let mount = stage.mount("one", &["--async-direct-io"]);
    stage.sh(
        &mount.dir,
        "fallocate -l 32m image; truncate -s 64m image; sync image",
    );
    let fio = "fio --name=j --filename=image --rw=randrw --bs=4k --direct=1 --ioengine=libaio --iodepth=32 \
               --number_ios=1000 --fallocate=none";
    let before = disk.counts();
    disk.with_delay(Duration::from_millis(40), || stage.sh(&mount.dir, fio));
    let cost = disk.counts() - before;
    assert!(cost.requests > 10 * cost.waits, "{cost:?}");
    disk.while_near(|| stage.finish([mount]));
}
