//! Creates gfs2 images for tests of filesystem nodes. A volume with files is built without a node, so that the files'
//! inode numbers are known in advance. An empty volume comes from `mkfs.gfs2`. `fsck.gfs2` checks both kinds.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;

use fs_core::gfs2::disk::{Dinode, Geometry, Group, StatfsChange, Time};
use fs_core::gfs2::format::{Options, lay_out};
use fs_core::gfs2::namespace::{Content, New, create};
use fs_core::gfs2::{Block, Blocks, Error, Image, System, Transaction, file as data, inode};
use glock_core::GlockName;
pub use glockwork_testing::gfs2_utils::check;
use glockwork_testing::gfs2_utils::mkfs;

/// How many nodes can mount the volume at once.
const JOURNALS: u32 = 6;
/// The volume's size. The journals take at most half of it.
const MIB: u64 = 128;
/// The inode number before the first file's. The system files come first, and are always the same.
const BEFORE: u64 = 13_910;

/// Returns the inode number of file `number`, counted from 1.
#[must_use]
pub const fn file(number: u64) -> u64 {
    BEFORE + number
}

/// Creates a volume with `files` fully allocated files of `bytes` zeros each.
///
/// # Panics
/// If that fails, or the inode numbers differ from those of [`file()`].
pub fn make(path: &Path, files: u64, bytes: u64) {
    let geometry = Geometry::new(4096).expect("a block size");
    let options = Options {
        lock_protocol: "lock_dlm".into(),
        lock_table: "test:test".into(),
        journals: JOURNALS,
        journal_mib: Some(8),
        ..Options::new(geometry, MIB << 8, Time::default())
    };
    let layout = lay_out(&options).expect("a volume");
    let mut image = layout.image();
    let root = layout.superblock().root.address;
    for number in 1..=files {
        let new = New {
            content: Content::Regular,
            permissions: 0o644,
            uid: 0,
            gid: 0,
        };
        let name = format!("file{number}");
        let made = image.run(Time::default(), |tx| {
            create(tx, root, name.as_bytes(), &new)
        });
        let made = made.expect("a file").inum.address;
        assert_eq!(made, file(number), "the first free inode has moved");
    }
    for number in 1..=files {
        let placed = image.run(Time::default(), |tx| fill(tx, file(number), bytes));
        placed.expect("the file's blocks are allocated");
    }
    count(&mut image, layout.superblock());
    write(path, &image);
}

/// Creates an empty volume with `mkfs.gfs2`. Each node that mounts it needs a journal.
pub fn make_empty(path: &Path, mib: u64, journals: u32) {
    let options = format!("-p lock_dlm -t test:test -J 8 -j {journals}");
    mkfs(path, mib, &options);
}

fn fill(tx: &mut Transaction<'_>, number: u64, bytes: u64) -> Result<(), Error> {
    let mut dinode = inode(tx, number)?;
    let blocks = bytes.div_ceil(tx.geometry().block_bytes() as u64);
    let placed = data::allocate(tx, &mut dinode, 0..blocks)?;
    assert_eq!(placed.end, blocks, "the file fits one transaction");
    dinode.size = bytes;
    tx.put_inode(&dinode)
}

/// Writes the totals of the resource groups to the statfs file.
fn count(image: &mut Image, superblock: &fs_core::gfs2::disk::Superblock) {
    let system = System::find(image, superblock).expect("the system's files");
    let mut numbers = StatfsChange::default();
    for group in image.index.groups() {
        let block = image.read(group.address, GlockName::inode(0));
        let header = Group::decode(&block.expect("a block"), group.address).expect("a group");
        numbers.total += i64::from(group.data_blocks);
        numbers.free += i64::from(header.free);
        numbers.dinodes += i64::from(header.dinodes);
    }
    numbers.encode(image.edit(system.statfs), Dinode::BYTES);
}

fn write(path: &Path, image: &Image) {
    let file = File::create(path).expect("a file");
    let bytes = image.geometry().block_bytes() as u64;
    file.set_len(image.length() * bytes).expect("a size");
    // Write up to a megabyte at a time, because a volume has ten thousand blocks.
    let mut piece: Vec<u8> = Vec::with_capacity(1 << 20);
    let mut first = 0;
    let mut blocks: Vec<(u64, &Block)> = image.written().collect();
    blocks.sort_by_key(|&(number, _)| number);
    for (number, block) in blocks {
        let follows = first + piece.len() as u64 / bytes == number;
        if !follows || piece.len() >= 1 << 20 {
            file.write_all_at(&piece, first * bytes).expect("written");
            piece.clear();
            first = number;
        }
        piece.extend_from_slice(block);
    }
    file.write_all_at(&piece, first * bytes).expect("written");
}
