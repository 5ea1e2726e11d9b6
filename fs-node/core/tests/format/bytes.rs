//! Block for block what `mkfs.gfs2` writes.

use fs_core::gfs2::Block;
use fs_core::gfs2::disk::{BlockHeader, Dinode, IndexEntry, LogHeader};
use fs_core::gfs2::format::lay_out;
use glockwork_testing::effort::is_long;
use glockwork_testing::needs::has_gfs2_utils;

use super::theirs::Theirs;

/// Of each: MiB, and what `mkfs.gfs2` is told. The directories of all of them lie in their inodes.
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

/// Theirs as ours would have to be, but for what `mkfs.gfs2` draws by chance. `index` counts the bytes of the index of
/// resource groups that were seen, where it does not lie in its inode.
fn expected(index: &mut usize, number: u64, ours: &Block, theirs: &Block) -> Block {
    let length = theirs.len();
    // A journal begins with any number.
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
        // Of all files only the index has data outside of its inode that are no metadata.
        without_reserved(&mut block, *index);
        *index += block.len();
    }
    block.into()
}

/// Zeros for the reserved fields of the index's entries, where version 3.5 leaves what happened to be in memory.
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
fn every_block_is_that_of_mkfs_gfs2() {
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
