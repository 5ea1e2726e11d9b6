//! Tests that the data of one appending call stays in one piece, although the kernel splits it into several requests.

use std::fs::File;
use std::io::IoSlice;

use rustix::fs::{OFlags, fcntl_setfl};
use rustix::io::{ReadWriteFlags, pwritev2};

use crate::page::PAGE_BYTES;
use crate::site::{NO_HOLD, Site, on_two_mounts_with, together};

const RECORDS: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    /// Opens with `O_APPEND`, and so bypasses the page cache.
    Open,
    Fcntl,
    Flag,
}

/// Lets both nodes append records of `pieces` buffers, each of `bytes`.
fn records_stay_whole(site: &Site<'_>, way: Way, (pieces, bytes): (usize, usize)) {
    let name = format!("{pieces} pieces of {bytes} bytes by {way:?}");
    together::<2, _>(|side, _| {
        let mut options = File::options();
        options.create(true).write(true).append(way == Way::Open);
        let file = options.open(site.path(side, &name)).unwrap();
        if way == Way::Fcntl {
            fcntl_setfl(&file, OFlags::APPEND).unwrap();
        }
        let mut flags = ReadWriteFlags::empty();
        flags.set(ReadWriteFlags::APPEND, way == Way::Flag);
        for number in 0..RECORDS {
            let memory = vec![(1 + 2 * number + side) as u8; bytes + PAGE_BYTES];
            // A piece that begins in the last byte of a page touches the most pages.
            let start = PAGE_BYTES - 1 - memory.as_ptr().addr() % PAGE_BYTES;
            let record = vec![IoSlice::new(&memory[start..][..bytes]); pieces];
            assert_eq!(
                pwritev2(&file, &record, 0, flags),
                Ok(pieces * bytes),
                "{name}"
            );
        }
    });
    let found = site.read(&name);
    assert_eq!(found.len(), 2 * RECORDS * pieces * bytes, "{name}");
    let is_whole = |record: &[u8]| record[0] != 0 && record[1..] == record[..record.len() - 1];
    assert!(found.chunks(pieces * bytes).all(is_whole), "{name}");
    std::fs::remove_file(site.path(0, &name)).unwrap();
}

/// The kernel puts up to 256 pages of memory into one request, and counts the pages of each buffer separately.
#[test]
fn a_record_of_any_shape_stays_whole() {
    on_two_mounts_with(NO_HOLD, |site| {
        for way in [Way::Open, Way::Fcntl, Way::Flag] {
            for shape in [
                (256, 1),
                (1024, 1),
                (1000, 37),
                (300, PAGE_BYTES),
                (1, 2_500_001),
            ] {
                records_stay_whole(site, way, shape);
            }
        }
    });
}
