//! Tests the calls of io_uring that a daemon cannot inspect: appends with `RWF_APPEND`, and reads that the kernel
//! splits. Each must either be right or fail with `EINTR`. A *site* is one directory seen through two mounts.

use std::fs::{self, File};
use std::io::{self, ErrorKind, IoSlice};
use std::os::unix::fs::{FileExt, OpenOptionsExt};

use io_uring::squeue;
use rustix::fs::{FlockOperation, flock};
use rustix::io::{ReadWriteFlags, pwritev2};

use crate::caller::{Caller, append_by_ring, read_segments_by_ring};
use crate::page::PAGE_BYTES;
use crate::site::{Site, on_two_mounts, on_two_mounts_with};
use crate::sizes::letters;
use crate::stage::{Stage, has_root};

fn has_rings() -> bool {
    Caller::available().contains(&Caller::Ring)
}

fn once_more(call: impl Fn() -> io::Result<usize>) -> usize {
    match call() {
        Err(error) if error.kind() == ErrorKind::Interrupted => call().unwrap(),
        result => result.unwrap(),
    }
}

/// Lets the nodes take turns to append, so that each append begins with a stale size.
fn take_turns(site: &Site<'_>, flags: i32, append: fn(&File, &[u8]) -> io::Result<usize>) {
    let name = format!("log {flags}");
    fs::write(site.path(0, &name), "").unwrap();
    let options = File::options().write(true).custom_flags(flags).clone();
    let logs = [0, 1].map(|side| options.open(site.path(side, &name)).unwrap());
    let records = [b"000000\n", b"111111\n"];
    for side in (0..40).map(|turn| turn % 2) {
        assert_eq!(once_more(|| append(&logs[side], records[side])), 7);
    }
    let found = String::from_utf8(site.read(&name)).unwrap();
    assert_eq!(found, "000000\n111111\n".repeat(20));
}

#[test]
fn appends_by_io_uring_overwrite_no_record_of_the_other_node() {
    for flags in [&[][..], &["--async-direct-io"]]
        .into_iter()
        .filter(|_| has_rings())
    {
        on_two_mounts_with(flags, |site| {
            take_turns(site, 0, append_by_ring);
            take_turns(site, libc::O_DIRECT, append_by_ring);
        });
    }
}

#[test]
fn unseen_appends_overwrite_no_record_of_the_other_node() {
    let Some(stage) = Stage::small().filter(|_| has_root("a PID namespace needs root")) else {
        return;
    };
    let mounts = stage.unseeing_pair(&[]);
    take_turns(&Site::new(&stage, &mounts, "site"), 0, |file, bytes| {
        let (pieces, flags) = ([IoSlice::new(bytes)], ReadWriteFlags::APPEND);
        Ok(pwritev2(file, &pieces, 0, flags)?)
    });
    stage.finish(mounts);
}

#[test]
fn a_write_at_the_former_end_succeeds_at_once_if_it_cannot_be_a_harmful_append() {
    on_two_mounts(|site| {
        for &caller in Caller::available() {
            for (is_locked, is_hole) in [(true, false), (false, true), (false, false)] {
                let own = File::create(site.path(0, "file")).unwrap();
                let mut wanted = vec![b'h'; PAGE_BYTES];
                own.write_all_at(&wanted, 0).unwrap();
                let other = File::options().write(true).open(site.path(1, "file"));
                wanted.resize(PAGE_BYTES * (1 + usize::from(is_hole)), 0);
                (other.unwrap().write_all_at(b"tail", wanted.len() as u64)).unwrap();
                wanted.extend(b"tail");
                if is_locked {
                    flock(&own, FlockOperation::LockExclusive).unwrap();
                }
                let write = || caller.write_at(&own, b"XY", PAGE_BYTES as u64);
                let count = match caller == Caller::Ring && !is_locked && !is_hole {
                    true => once_more(write),
                    false => write().unwrap(),
                };
                wanted[PAGE_BYTES..][..2].copy_from_slice(b"XY");
                assert!(count == 2 && site.read("file") == wanted, "{caller:?}");
            }
        }
    });
}

#[test]
fn a_split_read_by_io_uring_returns_no_byte_twice() {
    on_two_mounts(|site| {
        // The kernel splits a read after 256 segments, or after 256 pages.
        let shapes = [
            (300, 16, 4096),
            (300, 16, 4100),
            (1, 3 << 19, (1 << 20) + 5000),
        ];
        for (segments, bytes, size) in shapes.into_iter().filter(|_| has_rings()) {
            for flags in [squeue::Flags::empty(), squeue::Flags::ASYNC] {
                let wanted = letters(size);
                fs::write(site.path(0, "log"), &wanted).unwrap();
                let options = File::options().read(true).append(true).clone();
                let file = options.open(site.path(1, "log")).unwrap();
                let mut found = vec![0_u8; segments * bytes];
                let count = read_segments_by_ring(&file, &mut found, bytes, flags).unwrap();
                assert!(
                    found[..count] == *wanted.as_bytes(),
                    "{count} of {size} bytes, {flags:?}"
                );
            }
        }
    });
}
