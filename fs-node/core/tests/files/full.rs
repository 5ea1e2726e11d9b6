//! Tests writes and allocations that run out of space on a gfs2 volume.

use fs_core::gfs2::{Error, file};

use super::BLOCK_SIZES;
use crate::volume::Volume;

#[test]
fn a_full_volume_refuses_and_changes_nothing() {
    for size in BLOCK_SIZES {
        let mut volume = Volume::make_of(size, 16);
        let free = volume.free();
        let files = [
            volume.create_file("plain", false),
            volume.create_file("journaled", true),
        ];
        let mut ends = [0_u64; 2];
        // Use different lengths, so that space runs out in the middle of some writes.
        let mut chunks = [2_000_000, 70_001, 513].into_iter();
        let mut chunk: usize = 3_000_000;
        loop {
            let mut is_full = true;
            for (&number, end) in files.iter().zip(&mut ends) {
                let bytes = vec![number as u8 | 1; chunk];
                match volume.go(number, |tx, inode| file::write(tx, inode, *end, &bytes)) {
                    Ok(written) => {
                        *end += written as u64;
                        is_full = false;
                    }
                    Err(error) => assert_eq!(error, Error::NoSpace),
                }
                assert_eq!(volume.inode(number).size, *end);
            }
            if is_full {
                let Some(next) = chunks.next() else {
                    break;
                };
                chunk = next;
            }
        }
        assert!(volume.free() < 4, "{} blocks are left", volume.free());
        volume.check();
        for (&number, end) in files.iter().zip(ends) {
            let mut bytes = [0; 3];
            let inode = volume.inode(number);
            assert_eq!(
                file::read(&volume.image, &inode, end - 2, &mut bytes),
                Ok(2)
            );
            assert_eq!(bytes, [number as u8 | 1, number as u8 | 1, 0]);
            volume.release(number);
        }
        assert_eq!(volume.free(), free - 2);
        volume.check();
    }
}

/// A request that does not fit is allocated in part.
#[test]
fn an_oversized_allocation_fills_the_volume() {
    for size in BLOCK_SIZES {
        let mut volume = Volume::make_of(size, 16);
        let number = volume.create_file("large", false);
        let mut at = 0;
        loop {
            match volume.allocate_some(number, &(at..at + 1_000_000)) {
                Ok(end) => at = end,
                Err(error) => {
                    assert_eq!(error, Error::NoSpace);
                    break;
                }
            }
        }
        assert!(volume.free() < 4, "{} blocks are left", volume.free());
        volume.check();
        volume.truncate(number, 0);
        volume.check();
    }
}
