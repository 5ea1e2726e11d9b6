//! Tests gfs2 truncations that take several transactions, and the state that a crash between two of them would leave.

use std::collections::BTreeSet;

use fs_core::gfs2::disk::DinodeFlags;
use fs_core::gfs2::limits::TRANSACTION_BLOCKS_MAX;
use fs_core::gfs2::{Error, Need, Progress, file};

use crate::volume::Volume;

/// Creates a file of 512-byte blocks that is too large to truncate in one transaction.
fn large_file(is_journaled: bool) -> (Volume, u64) {
    let mut volume = Volume::make(512);
    let number = volume.create_file("large", is_journaled);
    // Journaled blocks also need revokes, so fewer of them fill a transaction.
    let end = if is_journaled { 20_000 } else { 70_000 };
    let mut at = 0;
    while at < end {
        at = volume.allocate_some(number, &(at..end)).expect("room");
        assert!(volume.last_size <= TRANSACTION_BLOCKS_MAX + 16);
    }
    volume.truncate(number, end * 512);
    (volume, number)
}

#[test]
fn every_transaction_of_a_truncation_leaves_a_consistent_volume() {
    for is_journaled in [false, true] {
        let (mut volume, number) = large_file(is_journaled);
        let mut steps = 0;
        loop {
            let step = volume.run_on_inode(number, |tx, inode| file::truncate(tx, inode, 1000));
            let step = step.expect("a step");
            steps += 1;
            assert!(volume.last_size <= TRANSACTION_BLOCKS_MAX + 16);
            // Only the first step, which sets the new size, reports stale bytes.
            assert_eq!(step.stale.is_some(), steps == 1 && !is_journaled);
            let inode = volume.inode(number);
            assert_eq!(inode.size, 1000);
            let is_truncating = inode.flags.contains(DinodeFlags::TRUNCATING);
            assert_eq!(is_truncating, step.progress == Progress::More);
            if steps < 4 || !is_truncating {
                volume.check();
            }
            if !is_truncating {
                // Two data blocks remain, and one block on each level of the tree.
                assert_eq!(inode.blocks, 2 + u64::from(inode.height));
                break;
            }
            let written = volume.run_on_inode(number, |tx, inode| file::write(tx, inode, 0, b"x"));
            assert_eq!(written, Err(Error::Needs(Need::Truncation(number))));
        }
        assert!(steps > 1);
    }
}

/// Growing a file first finishes an interrupted truncation.
#[test]
fn truncated_data_does_not_reappear_when_the_file_grows() {
    let (mut volume, number) = large_file(false);
    let step = volume.run_on_inode(number, |tx, inode| file::truncate(tx, inode, 512));
    assert_eq!(step.expect("a step").progress, Progress::More);
    volume.truncate(number, 40 << 20);
    let inode = volume.inode(number);
    assert_eq!(inode.size, 40 << 20);
    assert_eq!(file::seek_data(&volume.image, &inode, 512), Ok(None));
    assert_eq!(file::seek_hole(&volume.image, &inode, 0), Ok(Some(512)));
    volume.check();
}

/// A step needs the glock of only one resource group, however many the file spans.
#[test]
fn a_file_in_several_groups_is_truncated_in_steps() {
    let mut volume = Volume::make_of(4096, 160);
    let free = volume.free();
    let number = volume.create_file("large", false);
    volume.allocate(number, 0..25_000);
    let inode = volume.inode(number);
    let groups: BTreeSet<Option<usize>> = file::extents(&volume.image, &inode, 0..25_000)
        .map(|extent| extent.expect("a sound tree").address.expect("no holes"))
        .map(|address| volume.image.index.group_of(address))
        .collect();
    assert!(groups.len() > 1, "{groups:?}");
    volume.check();
    volume.punch(number, &(1..20_000));
    volume.check();
    volume.truncate(number, 30_000 * 4096);
    assert!(volume.truncate(number, 1) >= groups.len() - 1);
    volume.release(number);
    volume.check();
    assert_eq!(volume.free(), free - 1);
}

/// Data that one transaction writes and then truncates never reaches the volume.
#[test]
fn truncation_zeroes_pending_data_of_its_own_transaction() {
    let mut volume = Volume::make(1024);
    let number = volume.create_file("short", false);
    let truncated = volume.run_on_inode(number, |tx, inode| {
        file::write(tx, inode, 0, &[7; 3000])?;
        file::truncate(tx, inode, 1500)
    });
    assert_eq!(truncated.expect("room").stale, None);
    volume.truncate(number, 2048);
    let inode = volume.inode(number);
    let data = file::read_all(&volume.image, &inode, 4096).expect("its data");
    assert_eq!(data, [[7; 1500].as_slice(), &[0; 548]].concat());
}
