//! Tests gfs2's block allocator through files: where it puts them, how fragmented they become, and what happens when
//! the volume runs out of space.

use std::collections::BTreeSet;

use fs_core::gfs2::disk::DinodeFlags;
use fs_core::gfs2::{Error, file, inode, namespace};

use crate::volume::{BLOCK_SIZES, DIRECTORY, Volume};

/// Counts a file's data extents.
fn count_extents(volume: &Volume, number: u64) -> usize {
    let inode = volume.inode(number);
    let extents = file::extents(&volume.image, &inode, 0..1 << 20);
    let extents = extents.map(|extent| extent.expect("a sound tree"));
    extents.filter(|extent| extent.address.is_some()).count()
}

#[test]
fn a_large_file_gets_one_extent() {
    let mut volume = Volume::make(4096);
    let number = volume.create_file("large", false);
    volume.allocate(number, 0..4000);
    assert_eq!(count_extents(&volume, number), 1);
    volume.check();
}

#[test]
fn a_growing_file_gets_long_extents() {
    let mut volume = Volume::make(1024);
    let number = volume.create_file("growing", false);
    for at in (0..8000).step_by(16) {
        volume.allocate(number, at..at + 16);
    }
    // Each new indirect block ends an extent, and there is one per 125 data blocks.
    let count = count_extents(&volume, number);
    assert!(count <= 8000 / 125 + 2, "{count} pieces");
    volume.check();
}

/// If free space is fragmented, a large allocation takes the long runs first.
#[test]
fn a_large_allocation_prefers_long_free_runs() {
    let mut volume = Volume::make_of(4096, 16);
    let number = volume.create_file("sieve", false);
    let mut end = 0;
    loop {
        match volume.allocate_some(number, &(end..end + 64)) {
            Err(Error::NoSpace) => break,
            allocated => end = allocated.expect("blocks"),
        }
    }
    // Single free blocks everywhere, and two long runs.
    for at in (0..end).step_by(2).chain(200..300).chain(500..700) {
        volume.punch(number, &(at..at + 1));
    }
    let large = volume.create_file("large", false);
    volume.allocate(large, 0..250);
    let count = count_extents(&volume, large);
    assert!(count <= 4, "{count} pieces");
    volume.check();
}

/// The kernel does the same for a directory marked with `chattr +T`.
#[test]
fn subdirectories_of_a_top_directory_are_spread_over_the_volume() {
    let mut volume = Volume::make_of(4096, 160);
    let root = volume.root();
    for flags in [DinodeFlags::empty(), DinodeFlags::TOP_DIRECTORY] {
        let mut used = BTreeSet::new();
        for nth in 0..20 {
            let name = format!("{flags:?}{nth}");
            let made = volume.run(|tx| {
                let mut parent = inode(tx, root)?;
                parent.flags |= flags;
                tx.put_inode(&parent)?;
                namespace::create(tx, root, name.as_bytes(), &DIRECTORY)
            });
            let number = made.expect("a directory").inum.address;
            used.insert(volume.image.index.group_of(number));
        }
        assert_eq!(used.len() > 1, !flags.is_empty(), "{used:?}");
    }
    volume.check();
}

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
                match volume.run_on_inode(number, |tx, inode| file::write(tx, inode, *end, &bytes))
                {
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
