//! Tests the errors that programs get on a mount of a damaged gfs2 volume, and that the damage does not spread.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use fs_node::gfs2::disk::{BlockState, Dinode, IndexEntry, name_hash};
use fs_node::gfs2::space::Bitmap;
use fs_node::gfs2::{Blocks, file, inode};
use glockwork_volume::{Access, Device};
use rustix::fs::{XattrFlags, getxattr, setxattr};

use crate::stage::{Mounted, Stage, assert_eio, open_to_write, run};

/// The volume's blocks, while nothing has it mounted.
struct Disk {
    file: File,
    device: Device,
    block_bytes: usize,
}

impl Disk {
    fn of(stage: &Stage) -> Self {
        let device = Device::open(&stage.volume, Access::Read).unwrap();
        Self {
            file: open_to_write(&stage.volume),
            block_bytes: device.geometry().block_bytes(),
            device,
        }
    }

    fn read(&self, number: u64) -> Vec<u8> {
        let under = self.device.index().glock(0);
        self.device.read(number, under).unwrap().to_vec()
    }

    fn write(&self, number: u64, at: usize, bytes: &[u8]) {
        let offset = number * self.block_bytes as u64 + at as u64;
        self.file.write_all_at(bytes, offset).unwrap();
    }

    fn pointer(&self, number: u64, at: usize) -> u64 {
        u64::from_be_bytes(*self.read(number)[at..].first_chunk().unwrap())
    }

    fn noise(&self) -> Vec<u8> {
        let byte = |at: usize| name_hash(&at.to_be_bytes()) as u8;
        (0..self.block_bytes).map(byte).collect()
    }

    fn group_of(&self, number: u64) -> IndexEntry {
        let index = self.device.index();
        index.groups()[index.group_of(number).unwrap()]
    }
}

/// Empties the daemon's log file, and mounts.
fn mount(stage: &Stage) -> Mounted {
    fs::write(stage.path("one.log"), "").unwrap();
    stage.mount("one", &[])
}

fn number(path: impl AsRef<Path>) -> u64 {
    fs::symlink_metadata(path).unwrap().ino()
}

#[track_caller]
fn assert_logged_once(mounted: &Mounted, block: u64, what: &str) {
    let log = mounted.log();
    let lines = log.matches(&format!("block {block}:")).count();
    assert_eq!(lines, 1, "{what}, block {block}:\n{log}");
}

/// The kinds of metadata that a file can have. Each is also the name of a file that has it.
const KINDS: [&str; 8] = [
    "file",
    "directory",
    "symlink",
    "leaf",
    "table",
    "indirect",
    "attributes",
    "value",
];

fn make_kinds(stage: &Stage, dir: &Path) {
    fs::create_dir(dir).unwrap();
    let script = "echo x >file; mkdir directory leaf table; ln -s file symlink
        touch attributes value; for n in $(seq 20); do ln file leaf/$(printf %0250d $n); done
        echo x >indirect; echo x | dd of=indirect bs=1M seek=4 conv=notrunc status=none";
    stage.sh(dir, script);
    // Names whose hashes begin alike make the table grow out of the inode.
    let names = (0..).map(|nth| format!("{nth:0250}"));
    let alike = names.filter(|name| name_hash(name.as_bytes()) >> 24 == 0);
    for name in alike.take(16) {
        File::create(dir.join("table").join(name)).unwrap();
    }
    for (name, bytes) in [("attributes", 10), ("value", 6000)] {
        let value = vec![7; bytes];
        setxattr(dir.join(name), "user.a", &value, XattrFlags::empty()).unwrap();
    }
}

/// Finds the block of this kind that belongs to the inode `number`.
fn block_of(disk: &Disk, kind: &str, number: u64) -> u64 {
    let attributes = inode(&disk.device, number).unwrap().attributes;
    match kind {
        "leaf" | "table" | "indirect" => disk.pointer(number, Dinode::BYTES),
        "attributes" => attributes,
        // After the block's header, the record's, and the name.
        "value" => disk.pointer(attributes, 24 + 16 + 8),
        _ => number,
    }
}

fn read_kind(dir: &Path, kind: &str) -> io::Result<()> {
    let path = dir.join(kind);
    match kind {
        "directory" | "leaf" | "table" => fs::read_dir(path)?.try_for_each(|name| name.map(drop)),
        "attributes" | "value" => Ok(getxattr(path, "user.a", &mut [0; 8000]).map(drop)?),
        _ => fs::read(path).map(drop),
    }
}

#[test]
fn every_kind_of_damaged_block_gives_eio_and_one_log_line() {
    const WAYS: [&str; 4] = ["zeros", "noise", "other-kind", "same-kind"];
    let Some(stage) = Stage::small() else { return };
    let one = mount(&stage);
    let [sound, damaged @ ..] = ["sound", WAYS[0], WAYS[1], WAYS[2], WAYS[3]].map(|name| {
        make_kinds(&stage, &one.path(name));
        KINDS.map(|kind| number(one.path(name).join(kind)))
    });
    one.unmount();
    let disk = Disk::of(&stage);
    let mut cases = Vec::new();
    for (way, inodes) in WAYS.into_iter().zip(damaged) {
        for (nth, kind) in KINDS.into_iter().enumerate() {
            let block = block_of(&disk, kind, inodes[nth]);
            let twin = block_of(&disk, kind, sound[nth]);
            let (bytes, named) = match (way, kind) {
                ("zeros", _) => (vec![0; 4096], block),
                ("noise", _) => (disk.noise(), block),
                ("other-kind", _) => (disk.read(disk.group_of(block).address), block),
                // These blocks do not record their owner, so another file's block cannot be detected.
                (_, "indirect" | "attributes" | "value") => continue,
                (_, "table") => (disk.read(twin), disk.pointer(twin, 24)),
                _ => (disk.read(twin), block),
            };
            disk.write(block, 0, &bytes);
            cases.push((way, kind, named));
        }
    }
    let one = mount(&stage);
    for &(way, kind, block) in cases.iter().chain(&cases) {
        let what = format!("{kind}: {way}");
        assert_eio(read_kind(&one.path(way), kind), &what);
        assert_logged_once(&one, block, &what);
    }
    let script = format!("rm -rf {} || true; seq 99999 >new", WAYS.join(" "));
    stage.sh(&one.dir, &script);
    one.unmount();
    let one = mount(&stage);
    for kind in KINDS {
        read_kind(&one.path("sound"), kind).expect(kind);
    }
    stage.sh(&one.dir, "seq 99999 | cmp - new; rm -r sound");
    one.unmount();
}

#[test]
fn a_field_that_contradicts_its_block_or_its_entry_gives_eio() {
    // The kind, an offset in its block, and the new bytes.
    const CASES: [(&str, usize, &[u8]); 10] = [
        ("file", 24, &[9]),           // no_formal_ino
        ("file", 42, &[0xa1]),        // di_mode: a link
        ("file", 52, &[0; 4]),        // di_nlink
        ("indirect", 138, &[0, 9]),   // di_height
        ("indirect", 24, &[1]),       // a pointer
        ("symlink", 56, &[0; 8]),     // di_size
        ("directory", 148, &[0; 4]),  // di_entries
        ("directory", 151, &[3]),     // di_entries
        ("directory", 280, &[0; 16]), // the second entry's inode
        ("leaf", 26, &[0, 99]),       // lf_entries
    ];
    let Some(stage) = Stage::small() else { return };
    let one = mount(&stage);
    make_kinds(&stage, &one.path("in"));
    let inodes = CASES.map(|(kind, ..)| number(one.path("in").join(kind)));
    one.unmount();
    let disk = Disk::of(&stage);
    for ((kind, at, bytes), inode) in CASES.into_iter().zip(inodes) {
        let block = match (kind, at) {
            ("indirect", 138) => inode,
            _ => block_of(&disk, kind, inode),
        };
        let (old, what) = (disk.read(block), format!("{kind}: byte {at}"));
        disk.write(block, at, bytes);
        let one = mount(&stage);
        assert_eio(read_kind(&one.path("in"), kind), &what);
        let log = one.log();
        let says = |word: &str| log.contains(word);
        assert!(
            says("damaged") && says(&format!("block {block}")),
            "{what}: {log}"
        );
        one.unmount();
        disk.write(block, 0, &old);
    }
}

#[test]
fn a_damaged_root_gives_eio() {
    let Some(stage) = Stage::small() else { return };
    let disk = Disk::of(&stage);
    let root = disk.device.superblock().root.address;
    disk.write(root, 0, &disk.noise());
    let one = mount(&stage);
    assert_eio(fs::read(one.path("file")), "reading");
    assert_eio(fs::write(one.path("file"), "x"), "writing");
    assert_logged_once(&one, root, "the root");
    run(&mut stage.fs_node(&["umount", "one"]));
    assert!(one.wait().success());
}

#[test]
fn an_open_file_whose_inode_is_damaged_gives_eio() {
    let Some(stage) = Stage::small() else { return };
    let [one, other] = stage.pair(&[]);
    fs::write(one.path("file"), "old").unwrap();
    let file = File::open(one.path("file")).unwrap();
    let block = number(one.path("file"));
    // This makes the first node forget the block.
    fs::write(other.path("file"), "new").unwrap();
    other.unmount();
    Disk::of(&stage).write(block, 0, &[0; 512]);
    assert_eio(file.metadata(), "fstat");
    assert_eio(file.read_at(&mut [0], 0), "read");
    assert_logged_once(&one, block, "the open file");
    drop(file);
    one.unmount();
}

#[test]
fn many_damaged_blocks_do_not_flood_the_log() {
    let Some(stage) = Stage::small() else { return };
    let one = mount(&stage);
    stage.sh(&one.dir, "seq 150 | xargs touch");
    let inodes: Vec<u64> = (1..=150).map(|n| number(one.path(n.to_string()))).collect();
    one.unmount();
    let disk = Disk::of(&stage);
    inodes.iter().for_each(|&n| disk.write(n, 0, &[0; 512]));
    let one = mount(&stage);
    for name in 1..=150 {
        assert_eio(fs::metadata(one.path(name.to_string())), "stat");
    }
    assert_eq!(one.log().matches("is damaged").count(), 100);
    assert!(one.log().contains("not logged"));
    one.unmount();
}

#[test]
fn no_block_is_allocated_from_a_damaged_group() {
    const OLD: &str = "yes old | head -c 13M";
    let Some(stage) = Stage::small() else { return };
    // With small blocks, a bitmap has several.
    let mut mkfs = stage.fs_node(&["mkfs", "-qO", "-b1024", "-J8", "-r32", "volume"]);
    run(&mut mkfs);
    let one = mount(&stage);
    stage.sh(&one.dir, &format!("{OLD} >old"));
    let old = number(one.path("old"));
    one.unmount();
    stage.sh(&stage.path(""), "cp volume sound");
    for way in ["sector", "zeros", "noise", "moved", "checksum"] {
        stage.sh(&stage.path(""), "cp sound volume");
        let disk = Disk::of(&stage);
        let dinode = inode(&disk.device, old).unwrap();
        let middle = file::extent(&disk.device, &dinode, 8 << 10, 1).unwrap();
        let middle = middle.address.unwrap();
        let group = disk.group_of(middle);
        let bitmap = Bitmap::new(group, disk.device.geometry());
        let part = bitmap.part_of((middle - group.data_start) as u32);
        let mut others = disk.device.index().groups().iter();
        let other = others.find(|&&other| other != group).unwrap();
        let (block, at, bytes) = match way {
            "sector" => (part.block, 512, vec![0; 512]),
            "zeros" => (group.address, 0, vec![0; 1024]),
            "noise" => (part.block, 0, disk.noise()),
            "moved" => (group.address, 0, disk.read(other.address)),
            _ => (group.address, 28, vec![1]),
        };
        disk.write(block, at, &bytes);
        let one = mount(&stage);
        // A preallocation of this size would fail before it reaches any group.
        let script = "fstrim . 2>&1 || true; dd if=/dev/zero of=new bs=1M count=60 2>&1 || true";
        let said = stage.sh(&one.dir, script);
        assert_eq!(said.matches("Input/output").count(), 2, "{way}: {said}");
        let named = if way == "noise" { block } else { group.address };
        assert_logged_once(&one, named, way);
        one.unmount();
        let one = mount(&stage);
        stage.sh(&one.dir, &format!("{OLD} | cmp - old"));
        one.unmount();
    }
}

#[test]
fn a_double_free_stops_allocation_only_in_its_resource_group() {
    let Some(stage) = Stage::new() else { return };
    let one = mount(&stage);
    stage.sh(&one.dir, "seq 9999 >first; seq 9999 >second");
    let [first, second] = ["first", "second"].map(|name| number(one.path(name)));
    one.unmount();
    let disk = Disk::of(&stage);
    let shared = disk.pointer(first, Dinode::BYTES);
    disk.write(second, Dinode::BYTES, &shared.to_be_bytes());
    let one = mount(&stage);
    fs::write(one.path("first"), "").unwrap();
    assert_eio(fs::write(one.path("second"), ""), "truncating");
    assert_logged_once(&one, shared, "the second free");
    stage.sh(&one.dir, "seq 9999 >new; sync new");
    assert_ne!(
        disk.group_of(number(one.path("new"))),
        disk.group_of(shared)
    );
    one.unmount();
}

#[test]
fn a_linked_file_is_not_freed_if_the_bitmap_marks_it_unlinked() {
    let Some(stage) = Stage::small() else { return };
    let one = mount(&stage);
    stage.sh(&one.dir, "seq 9999 >kept; sync kept .");
    let kept = number(one.path("kept"));
    one.unmount();
    let disk = Disk::of(&stage);
    let group = disk.group_of(kept);
    let offset = (kept - group.data_start) as u32;
    let part = Bitmap::new(group, disk.device.geometry()).part_of(offset);
    let mut bits = disk.read(part.block);
    part.set(&mut bits, offset, BlockState::Unlinked);
    disk.write(part.block, 0, &bits);
    // After a crash, the next node looks for files without a name.
    stage.mount("one", &["--alone"]).kill();
    let one = stage.mount("one", &["--alone"]);
    one.await_log(&format!("block {kept}:"), 1);
    stage.sh(&one.dir, "seq 9999 | cmp - kept");
    one.unmount();
}
