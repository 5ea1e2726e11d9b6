//! Compares the volumes that our mkfs makes with reference volumes that `mkfs.gfs2` makes from the same arguments.
//!
//! Most volumes are compared block for block. Those with hashed directories are compared file by file: `mkfs.gfs2` adds
//! names one at a time, while we write each directory at once. So block addresses differ, but nothing else may.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::fs::FileExt;

use fs_core::gfs2::disk::{
    BlockHeader, Dinode, Geometry, IndexEntry, Inum, LogHeader, SUPERBLOCK_OFFSET, Superblock, Time,
};
use fs_core::gfs2::format::{Options, Stripe, lay_out};
use fs_core::gfs2::{Block, Blocks, directory, file, inode};
use glockwork_testing::effort::is_long;
use glockwork_testing::gfs2_utils;
use glockwork_testing::needs::has_gfs2_utils;

use crate::volume::{Volume, scratch_file};

/// A volume in a temporary file, which is deleted on drop.
struct Reference {
    file: File,
    scratch: tempfile::NamedTempFile,
    superblock: Superblock,
}

impl Reference {
    /// Runs `mkfs.gfs2` with `arguments` on a file of `mib` MiB.
    fn make(mib: u64, arguments: &str) -> Self {
        let scratch = scratch_file();
        gfs2_utils::mkfs(scratch.path(), mib, arguments);
        let file = File::open(scratch.path()).expect("a volume");
        let mut head = [0; Superblock::BYTES];
        file.read_exact_at(&mut head, SUPERBLOCK_OFFSET)
            .expect("a superblock");
        Self {
            file,
            scratch,
            superblock: Superblock::decode(&head).expect("a superblock"),
        }
    }

    fn read(&self, number: u64) -> Block {
        let geometry = self.superblock.geometry;
        let mut block = vec![0; geometry.block_bytes()];
        let offset = number << geometry.block_shift();
        let read = self.file.read_exact_at(&mut block, offset);
        read.expect("a block of the volume");
        block.into()
    }

    /// Returns the volume's creation time.
    fn created(&self) -> Time {
        let number = self.superblock.master.address;
        let master = Dinode::decode(&self.read(number), number);
        master.expect("a directory").changed
    }

    /// Translates `arguments` into our options, with the UUID and the creation time taken from this volume.
    fn options(&self, mib: u64, arguments: &str) -> Options {
        let mut options = Options::new(Geometry::new(4096).expect("a size"), 0, self.created());
        options.uuid = self.superblock.uuid;
        let words: Vec<&str> = arguments.split_whitespace().collect();
        for pair in words.chunks(2) {
            let number = || pair[1].parse::<u32>().expect("a number");
            match pair[0] {
                "-b" => options.geometry = Geometry::new(number()).expect("a size"),
                "-c" => options.quota_change_mib = number(),
                "-j" => options.journals = number(),
                "-J" => options.journal_mib = Some(number()),
                "-p" => options.lock_protocol = pair[1].into(),
                "-r" => options.group_mib = number(),
                "-t" => options.lock_table = pair[1].into(),
                "-o" => extended(&mut options, pair[1]),
                other => panic!("{other}"),
            }
        }
        options.blocks = mib << (20 - options.geometry.block_shift());
        options
    }
}

fn extended(options: &mut Options, list: &str) {
    let mut stripe = Stripe { unit: 0, width: 0 };
    for (key, value) in list.split(',').filter_map(|pair| pair.split_once('=')) {
        let number: u32 = value.parse().expect("a number");
        match key {
            "format" => options.format = number,
            "root_inherit_jdata" => options.journaled_data = number == 1,
            "sunit" => stripe.unit = number >> options.geometry.block_shift(),
            "swidth" => stripe.width = number >> options.geometry.block_shift(),
            other => panic!("{other}"),
        }
    }
    options.stripe = Some(stripe).filter(|stripe| stripe.unit > 0);
}

/// Each volume's size in MiB, and the arguments for `mkfs.gfs2`. All directories on these volumes fit into their
/// inodes.
const VOLUMES: [(u64, &str); 10] = [
    (16, "-p lock_nolock"),
    (64, "-p lock_nolock -j 2 -J 8"),
    (70, "-p lock_nolock -b 1024 -j 1 -c 2 -o format=1801"),
    (67, "-p lock_dlm -t cluster:volume -b 2048 -j 2 -J 9"),
    (1000, "-p lock_nolock -r 32"),
    (1001, "-p lock_nolock -r 100 -J 17 -o root_inherit_jdata=1"),
    (2100, "-p lock_nolock -j 3"),
    (900, "-p lock_nolock -o sunit=65536,swidth=393216"),
    (
        1024,
        "-p lock_nolock -r 33 -b 2048 -o sunit=4194304,swidth=8388608",
    ),
    (777, "-p lock_nolock -J 8 -o sunit=16384,swidth=16384"),
];

const LARGE: [(u64, &str); 3] = [
    (700 << 10, "-p lock_nolock -J 8"),
    (1 << 20, "-p lock_nolock -b 1024 -J 8 -r 32"),
    (6 << 20, "-p lock_nolock -J 8 -r 256"),
];

/// Returns the block that we must write: that of `mkfs.gfs2`, with its arbitrary values normalized. `index` counts the
/// bytes of the resource group index seen so far, if the index is not stuffed.
fn expected(index: &mut usize, number: u64, ours: &Block, theirs: &Block) -> Block {
    let length = theirs.len();
    // A journal's first sequence number is arbitrary.
    if let (Some(ours), Some(theirs)) = (LogHeader::decode(ours), LogHeader::decode(theirs)) {
        let mut block = vec![0; length];
        let header = LogHeader {
            session: 0,
            sequence: ours.sequence,
            ..theirs
        };
        header.encode(&mut block);
        return block.into();
    }
    let mut block = theirs.to_vec();
    if let Ok(inode) = Dinode::decode(theirs, number) {
        if inode.payload == 1100 && inode.is_stuffed() {
            zero_reserved(&mut block[Dinode::BYTES..], 0);
        }
    } else if BlockHeader::decode(theirs).is_none() && theirs.iter().any(|&byte| byte != 0) {
        // The resource group index is the only file with data blocks that lack a metadata header.
        zero_reserved(&mut block, *index);
        *index += block.len();
    }
    block.into()
}

/// Zeroes the reserved fields of index entries, which `mkfs.gfs2` 3.5 leaves uninitialized.
fn zero_reserved(bytes: &mut [u8], start: usize) {
    for (at, byte) in bytes.iter_mut().enumerate() {
        if matches!((start + at) % IndexEntry::BYTES, 12..16 | 32..) {
            *byte = 0;
        }
    }
}

fn compare(mib: u64, arguments: &str) {
    let theirs = Reference::make(mib, arguments);
    let layout = lay_out(&theirs.options(mib, arguments)).expect("a volume");
    assert_eq!(layout.superblock(), &theirs.superblock, "{arguments}");
    let mut index = 0;
    for (number, ours) in layout.blocks() {
        let expected = expected(&mut index, number, &ours, &theirs.read(number));
        assert!(ours == expected, "block {number} of {mib} MiB, {arguments}");
    }
}

#[test]
fn every_block_matches_mkfs_gfs2() {
    if !has_gfs2_utils() {
        return;
    }
    for (mib, arguments) in VOLUMES {
        compare(mib, arguments);
    }
    if is_long() {
        for (mib, arguments) in LARGE {
            compare(mib, arguments);
        }
    }
}

/// By path, each file's inode (without its number and allocation goals) and data.
type Files = BTreeMap<String, (Dinode, Vec<u8>)>;

/// Collects all files below a directory, by path. Omits the data of `rindex` and of large files, such as journals.
fn walk(blocks: &dyn Blocks, number: u64, path: &str, files: &mut Files) {
    let mut dinode = inode(blocks, number).expect("an inode");
    let mut data = Vec::new();
    if dinode.is_directory() {
        for listed in directory::list(blocks, &dinode).expect("names") {
            let name = String::from_utf8(listed.name).expect("a UTF-8 name");
            if !matches!(name.as_str(), "." | "..") {
                let number = listed.found.inum.address;
                walk(blocks, number, &format!("{path}/{name}"), files);
            }
        }
    } else if dinode.size < 1 << 20 && !path.ends_with("rindex") {
        data = file::read_all(blocks, &dinode, 1 << 20).expect("data");
    }
    dinode.inum = Inum::default();
    (dinode.goal_metadata, dinode.goal_data) = (0, 0);
    files.insert(path.into(), (dinode, data));
}

fn files(volume: &Volume) -> Files {
    let (mut files, master) = (BTreeMap::new(), volume.superblock.master.address);
    walk(&volume.image, master, "master", &mut files);
    walk(&volume.image, volume.root(), "root", &mut files);
    files
}

#[test]
fn every_file_matches_mkfs_gfs2() {
    if !has_gfs2_utils() {
        return;
    }
    for (mib, arguments) in [
        (40, "-p lock_nolock -b 512"),
        (40, "-p lock_nolock -b 512 -j 2"),
        (100, "-p lock_nolock -b 1024 -j 5 -J 8"),
        (150, "-p lock_nolock -b 512 -j 8 -J 8"),
    ] {
        let theirs = Reference::make(mib, arguments);
        let layout = lay_out(&theirs.options(mib, arguments)).expect("a volume");
        let ours = Volume::new(layout.image(), layout.superblock().clone());
        ours.check();
        let theirs = Volume::load(theirs.scratch.path());
        assert_eq!(ours.image.index, theirs.image.index, "{arguments}");
        let (ours, theirs) = (files(&ours), files(&theirs));
        for ((path, ours), (theirs_path, theirs)) in ours.iter().zip(&theirs) {
            assert_eq!(path, theirs_path, "{arguments}");
            assert_eq!(ours, theirs, "{path} of {arguments}");
        }
        assert_eq!(ours.len(), theirs.len());
    }
}
