//! A crash can leave a lost append's bytes on the disk past a file's end. These tests plant such bytes in files of
//! several layouts (*shapes*), extend each file in every *way*, and check that the new part reads as zeros.

use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::process::Child;

use fs_node::gfs2::disk::Dinode;
use fs_node::gfs2::{Blocks, file, inode};
use fs_node::node::{Cancel, Sharing};
use fs_node::{AlignedBuf, Node, Task, UserBuf};
use glockwork_testing::needs::has_strace;
use glockwork_testing::wait::until;
use glockwork_volume::{Access, Device};
use rustix::fs::{self as sys, FallocateFlags, IFlags};

use crate::stage::{Mounted, Stage, open_to_write, run};

const ALONE: [&str; 2] = ["--alone", "--no-cluster-check"];

/// A file's name, its size, the bytes that are allocated ahead, and whether its data are journaled.
type Shape = (&'static str, usize, u64, bool);

const SHAPES: [Shape; 6] = [
    ("stuffed", 100, 0, false),
    ("plain", 5000, 0, false),
    ("ahead", 5000, 400_000, false),
    ("ahead and empty", 0, 20_000, false),
    ("journaled", 5000, 0, true),
    ("journaled and ahead", 5000, 400_000, true),
];

/// The offset of a write past the end, its bytes, and the size to which every way extends the file.
const FAR: u64 = 300_032;
const RECORD: [u8; 512] = [b'r'; 512];
const END: u64 = FAR + RECORD.len() as u64;

/// A way's name, whether it ends the file with [`RECORD`], and its calls.
type Way<F> = (&'static str, bool, F);
type OnAMount = fn(&File, &Path);
type InTheLibrary = fn(&Task, u64);

fn allocate(file: &File, flags: FallocateFlags, from: u64) {
    sys::fallocate(file, flags, from, END - from).unwrap();
}

const ON_A_MOUNT: [Way<OnAMount>; 9] = [
    ("truncate", false, |file, _| file.set_len(END).unwrap()),
    ("truncate in steps", false, |file, _| {
        let size = file.metadata().unwrap().len();
        for size in [size + 1, size + 200, 8192, 9000, END] {
            file.set_len(size).unwrap();
        }
    }),
    ("fallocate", false, |file, _| {
        allocate(file, FallocateFlags::empty(), 0)
    }),
    ("fallocate far", false, |file, _| {
        allocate(file, FallocateFlags::empty(), FAR)
    }),
    ("keep the size", false, |file, _| {
        allocate(file, FallocateFlags::KEEP_SIZE, 0);
        file.set_len(END).unwrap();
    }),
    ("punch", false, |file, _| {
        allocate(
            file,
            FallocateFlags::KEEP_SIZE | FallocateFlags::PUNCH_HOLE,
            10_000,
        );
        file.set_len(END).unwrap();
    }),
    ("write", true, |file, _| {
        file.write_all_at(&[0], file.metadata().unwrap().len() + 100)
            .unwrap();
        file.write_all_at(&RECORD, FAR).unwrap();
    }),
    ("direct write", true, |_, path| {
        let file = File::options()
            .write(true)
            .custom_flags(libc::O_DIRECT)
            .open(path);
        file.unwrap().write_all_at(&RECORD, FAR).unwrap();
    }),
    ("copy_file_range", true, |file, path| {
        let from = File::open(path.with_file_name("record")).unwrap();
        let copied = sys::copy_file_range(from, None, file, Some(&mut { FAR }), RECORD.len());
        assert_eq!(copied, Ok(RECORD.len()));
    }),
];

const IN_THE_LIBRARY: [Way<InTheLibrary>; 5] = [
    ("truncate", false, |task, file| {
        task.truncate(file, END).unwrap()
    }),
    ("read and truncate", false, |task, file| {
        task.read(file, 0, &[UserBuf::of(&mut [0; 8192])]).unwrap();
        task.truncate(file, END).unwrap();
    }),
    ("allocate", false, |task, file| {
        task.allocate(file, FAR..END, false).unwrap()
    }),
    ("write", true, |task, file| {
        let size = task.attributes(file).unwrap().size;
        task.write(file, size + 1100, &[UserBuf::of(&mut [0])])
            .unwrap();
        task.write(file, FAR, &[UserBuf::of(&mut { RECORD })])
            .unwrap();
    }),
    ("direct write", true, |task, file| {
        let record = &mut AlignedBuf::new(RECORD.len())[..RECORD.len()];
        record.copy_from_slice(&RECORD);
        task.direct_write(file, FAR, &[UserBuf::of(record)])
            .unwrap();
    }),
];

/// Pairs each way with each shape, under a file name.
fn cases<F>(ways: &[Way<F>]) -> impl Iterator<Item = (String, &Way<F>, Shape)> {
    ways.iter()
        .flat_map(|way| SHAPES.map(|shape| (format!("{}, {}", way.0, shape.0), way, shape)))
}

/// Makes the files on a new volume, and fills their allocated space past the end with garbage.
fn prepare<F>(stage: &Stage, block_bytes: &str, ways: &[Way<F>]) {
    fs::remove_file(&stage.volume).unwrap();
    let mut mkfs = stage.fs_node(&["mkfs", "-q", "-j1", "-J8", "-b", block_bytes]);
    run(mkfs.arg(&stage.volume).arg("64m"));
    let mount = stage.mount("one", &ALONE);
    fs::write(mount.path("record"), RECORD).unwrap();
    let numbers = Vec::from_iter(
        cases(ways).map(|(name, _, (_, size, ahead, is_journaled))| {
            let file = File::create(mount.path(name)).unwrap();
            if is_journaled {
                sys::ioctl_setflags(&file, IFlags::JOURNALING).unwrap();
            }
            file.write_all_at(&vec![b'.'; size], 0).unwrap();
            if ahead > 0 {
                sys::fallocate(&file, FallocateFlags::KEEP_SIZE, 0, ahead).unwrap();
            }
            file.metadata().unwrap().ino()
        }),
    );
    mount.unmount();
    plant_garbage(stage, &numbers);
}

/// Fills the allocated space past the end of these inodes, whose current blocks must be on the volume.
fn plant_garbage(stage: &Stage, numbers: &[u64]) {
    let device = Device::find(&stage.volume, Access::Read).unwrap();
    let volume = open_to_write(&stage.volume);
    let fill = |from: u64, to: u64| {
        let lost = vec![b'!'; to.saturating_sub(from) as usize];
        volume.write_all_at(&lost, from).unwrap();
    };
    let shift = device.geometry().block_shift();
    for &number in numbers {
        let dinode = inode(&device, number).unwrap();
        if dinode.is_stuffed() {
            fill(
                (number << shift) + Dinode::BYTES as u64 + dinode.size,
                (number + 1) << shift,
            );
        }
        for extent in file::extents(&device, &dinode, 0..1 << 20).map(Result::unwrap) {
            let kept = dinode.size.saturating_sub(extent.blocks.start << shift);
            if let Some(first) = extent.address {
                fill((first << shift) + kept, (first + extent.length()) << shift);
            }
        }
    }
    volume.sync_all().unwrap();
}

fn check<F>(stage: &Stage, ways: &[Way<F>]) {
    let mount = stage.mount("one", &ALONE);
    let wrong = cases(ways).filter(|(name, (_, has_record, _), (_, size, ..))| {
        let mut expected = vec![b'.'; *size];
        expected.resize(FAR as usize, 0);
        expected.extend(if *has_record {
            RECORD
        } else {
            [0; RECORD.len()]
        });
        fs::read(mount.path(name)).unwrap() != expected
    });
    let wrong = Vec::from_iter(wrong.map(|(name, ..)| name));
    assert!(wrong.is_empty(), "{wrong:#?}");
    stage.finish([mount]);
}

#[test]
fn a_lost_append_stays_lost_however_a_mount_extends_the_file() {
    let Some(stage) = Stage::small() else { return };
    for block_bytes in ["4096", "1024"] {
        prepare(&stage, block_bytes, &ON_A_MOUNT);
        let mount = stage.mount("one", &ALONE);
        for (name, (.., extend), _) in cases(&ON_A_MOUNT) {
            let path = mount.path(name);
            let file = open_to_write(&path);
            extend(&file, &path);
            file.sync_all().unwrap();
        }
        mount.kill();
        check(&stage, &ON_A_MOUNT);
    }
}

#[test]
fn a_lost_append_stays_lost_however_the_library_extends_the_file() {
    let Some(stage) = Stage::small() else { return };
    for block_bytes in ["4096", "1024"] {
        prepare(&stage, block_bytes, &IN_THE_LIBRARY);
        let config = stage.node_config("library");
        let node = Node::start_for_mount(config, Sharing::Alone, &Cancel::default()).unwrap();
        let task = node.task("extends");
        for (name, (.., extend), _) in cases(&IN_THE_LIBRARY) {
            extend(&task, task.look_up(task.root(), name).unwrap());
        }
        drop(task);
        node.stop().unwrap();
        check(&stage, &IN_THE_LIBRARY);
    }
}

/// Commands that extend `one/image` to [`LONG_END`] with zeros, each with its mount's flags.
const LONG_WAYS: [(&str, &[&str]); 7] = [
    ("truncate -s 64m one/image", &[]),
    ("fallocate -l 64m one/image", &[]),
    ("fallocate -o 63m -l 1m one/image", &[]),
    ("dd bs=1 seek=67108863", &[]),
    ("dd bs=64k seek=1023", &[]),
    ("dd bs=4k seek=16383 oflag=direct", &[]),
    ("dd bs=4k seek=16383 oflag=direct", &["--async-direct-io"]),
];
const LONG_END: usize = 64 << 20;

/// Makes the file `image` anew, with one byte and with garbage in its preallocated blocks. Returns its inode's number.
fn preallocate(stage: &Stage, [one, other]: &[Mounted; 2]) -> u64 {
    stage.sh(&one.dir, "printf x >image; fallocate -n -l 64m image");
    // The node writes the inode's blocks to their final location when it gives up the glock.
    let number = fs::metadata(other.path("image")).unwrap().ino();
    plant_garbage(stage, &[number]);
    number
}

/// Starts an extension, and returns when the daemon has begun to zero. strace must be slowing the daemon down.
fn start_extension(stage: &Stage, one: &Mounted, way: &str) -> Child {
    let stop = stage.stop_at(one, &["before-zeroing"]);
    let line = way.replace(
        "dd ",
        "dd if=/dev/zero of=one/image count=1 conv=notrunc status=none ",
    );
    let program = stage.start(&format!("exec {line}"));
    stop.await_arrival();
    program
}

#[track_caller]
fn assert_extended(mounts: &[&Mounted], begins: &[u8], way: &str) {
    let mut expected = vec![0; LONG_END];
    expected[..begins.len()].copy_from_slice(begins);
    for mount in mounts {
        assert!(fs::read(mount.path("image")).unwrap() == expected, "{way}");
    }
}

#[test]
fn a_long_extension_lets_other_nodes_in_and_ends_with_its_program() {
    for (way, flags) in LONG_WAYS {
        let Some(stage) = Stage::new().filter(|_| has_strace()) else {
            return;
        };
        let mounts = stage.pair(flags);
        let [one, other] = &mounts;
        preallocate(&stage, &mounts);
        let strace = stage.inject(one.pid(), "fallocate", "delay_exit=500ms");
        let mut program = start_extension(&stage, one, way);
        assert_eq!(fs::metadata(other.path("image")).unwrap().len(), 1, "{way}");
        stage.sh(&other.dir, "printf y >>image");
        program.kill().unwrap();
        program.wait().unwrap();
        for mount in &mounts {
            assert!(fs::read(mount.path("image")).unwrap() == b"xy", "{way}");
        }

        let mut program = start_extension(&stage, one, way);
        stage.sh(&other.dir, "printf z >>image");
        drop(strace);
        assert!(program.wait().unwrap().success());
        assert_extended(&[one, other], b"xyz", way);
        stage.finish(mounts);
    }
}

#[test]
fn an_append_that_is_lost_during_a_long_extension_stays_lost() {
    let Some(stage) = Stage::new().filter(|_| has_strace()) else {
        return;
    };
    let mounts = stage.pair(&[]);
    let (number, way) = (preallocate(&stage, &mounts), LONG_WAYS[0].0);
    let [one, other] = mounts;
    let strace = stage.inject(one.pid(), "fallocate", "delay_exit=500ms");
    let mut program = start_extension(&stage, &one, way);

    // The other node takes the glock in EX between two steps, and dies after its data has reached the disk.
    let stop = stage.stop_at(&other, &["before-zeroing"]);
    let mut holder = stage.command("fallocate");
    let mut holder = holder
        .args(["-n", "-o64m", "-l1m", "other/image"])
        .spawn()
        .unwrap();
    stop.await_arrival();
    plant_garbage(&stage, &[number]);
    stage.bury(other);
    until("the dead node's program ends", || {
        holder.try_wait().unwrap().is_some()
    });
    drop((stop, strace));
    assert!(program.wait().unwrap().success());
    assert_extended(&[&one], b"x", way);
    stage.finish([one]);
}
