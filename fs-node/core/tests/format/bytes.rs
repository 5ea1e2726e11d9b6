//! Compares the volumes that our mkfs makes with those of `mkfs.gfs2`, block for block.

use fs_core::gfs2::Block;
use fs_core::gfs2::disk::{BlockHeader, Dinode, IndexEntry, LogHeader};
use fs_core::gfs2::format::lay_out;
use glockwork_testing::effort::is_long;
use glockwork_testing::needs::has_gfs2_utils;

use super::theirs::Theirs;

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
            without_reserved(&mut block[Dinode::BYTES..], 0);
        }
    } else if BlockHeader::decode(theirs).is_none() && theirs.iter().any(|&byte| byte != 0) {
        // The resource group index is the only file with data blocks that lack a metadata header.
        without_reserved(&mut block, *index);
        *index += block.len();
    }
    block.into()
}

/// Zeroes the reserved fields of index entries, which `mkfs.gfs2` 3.5 leaves uninitialized.
fn without_reserved(bytes: &mut [u8], start: usize) {
    for (at, byte) in bytes.iter_mut().enumerate() {
        if matches!((start + at) % IndexEntry::BYTES, 12..16 | 32..) {
            *byte = 0;
        }
    }
}

fn compare(mib: u64, arguments: &str) {
    let theirs = Theirs::make(mib, arguments);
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
