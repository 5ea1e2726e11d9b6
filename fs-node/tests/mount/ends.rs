//! Compares every way to read and write, on every kind of handle, before, across and behind a file's end, with a local
//! filesystem. `checker/guest.rs` does so on another kernel too.

mod ways;

use std::fs::{self, File};
use std::io::{Seek, SeekFrom};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::fs::{Mode, OFlags, fcntl_setfl, open};

use self::ways::{Tools, Way};
use crate::sizes::letters;
use crate::stage::{Stage, is_linux_before};

/// More than fits into one request of the kernel.
const SIZE: u64 = (1 << 20) + 5000;

pub(crate) const MODES: [OFlags; 3] = [OFlags::RDWR, OFlags::RDONLY, OFlags::WRONLY];

/// The flags of `open` beside the access mode, and those that `fcntl` sets afterwards.
const HANDLES: [(OFlags, Option<OFlags>); 8] = [
    (OFlags::empty(), None),
    (OFlags::APPEND.union(OFlags::NONBLOCK), None),
    (OFlags::APPEND, None),
    (OFlags::DIRECT, None),
    (OFlags::APPEND.union(OFlags::DIRECT), None),
    (OFlags::DSYNC, None),
    (OFlags::empty(), Some(OFlags::APPEND)),
    (OFlags::APPEND, Some(OFlags::empty())),
];

/// Offsets from the end, and lengths.
const PLACES: [(i64, usize); 6] = [
    (-300, 100),
    (-7, 64),
    LOOKALIKE,
    (-4500, 9000),
    (0, 64),
    (100, 64),
];
/// This read looks like io_uring's repetition of the one before it.
const LOOKALIKE: (i64, usize) = (-7, 57);
/// Reads that the kernel splits.
const LONG_PLACES: [(i64, usize); 2] = [(-7, 1_200_000), (-1_050_000, 1_200_000)];

/// A file on the mount or on the local filesystem.
struct Subject {
    file: File,
    plain: File,
    tools: Tools,
}

#[derive(Debug, PartialEq)]
struct Outcome {
    result: Result<usize, Option<i32>>,
    position: u64,
    size: u64,
}

impl Subject {
    fn new(dir: &Path, flags: OFlags, later: Option<OFlags>) -> Self {
        let path = dir.join("ends");
        let _ = fs::remove_file(&path);
        let plain = File::create_new(&path).unwrap();
        plain
            .write_all_at(letters(9000).as_bytes(), SIZE - 9000)
            .unwrap();
        let file = File::from(open(&path, flags | OFlags::CLOEXEC, Mode::empty()).unwrap());
        later.inspect(|&flags| fcntl_setfl(&file, flags).unwrap());
        let tools = Tools::new(dir);
        Self { file, plain, tools }
    }

    /// Makes one call. Returns also the bytes that it has read, or those around a write.
    fn call(&mut self, way: Way, writes: bool, at: u64, len: usize) -> (Outcome, Vec<u8>) {
        let mut bytes = vec![b'A' + way as u8; len];
        bytes[..8].copy_from_slice(&at.to_le_bytes());
        self.file.seek(SeekFrom::Start(at)).unwrap();
        let result = self.tools.call(way, writes, &self.file, at, &mut bytes);
        let mut count = *result.as_ref().unwrap_or(&0);
        if writes {
            bytes = vec![0; 20_000];
            count = self.plain.read_at(&mut bytes, at - 200).unwrap();
        }
        bytes.truncate(count);
        let outcome = Outcome {
            result: result.map_err(|error| error.raw_os_error()),
            position: self.file.stream_position().unwrap(),
            size: self.file.metadata().unwrap().len(),
        };
        (outcome, bytes)
    }
}

/// Compares the directory `dir` of a mount with a local one. `witness` is the same directory on another node.
pub(crate) fn compare(dir: &Path, witness: &Path, modes: &[OFlags]) {
    let (local, mut differences) = (tempfile::tempdir().unwrap(), Vec::new());
    let advances = advances_offsets(dir);
    for &mode in modes {
        for (flags, later) in HANDLES {
            let flags = flags | mode;
            println!("{flags:?}, then {later:?}");
            // Local filesystems differ in the alignment that direct I/O needs. A mount needs none.
            let model = Subject::new(local.path(), flags - OFlags::DIRECT - OFlags::DSYNC, later);
            let mut found =
                compare_handle([model, Subject::new(dir, flags, later)], flags, advances);
            let [wanted, seen] =
                [local.path(), witness].map(|it| fs::read(it.join("ends")).unwrap());
            found.extend((seen != wanted).then(|| "the files differ".into()));
            differences.extend(
                found
                    .iter()
                    .map(|it| format!("{flags:?}, then {later:?}: {it}")),
            );
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

/// Returns whether the kernel advances the offset of io_uring's calls that bypass its cache. Its version does not tell.
fn advances_offsets(dir: &Path) -> bool {
    let mut subject = Subject::new(dir, OFlags::RDWR | OFlags::APPEND | OFlags::DIRECT, None);
    let way = Way::available().find(|&it| it == Way::RingAtPosition);
    way.is_some_and(|way| subject.call(way, false, 0, 100).0.position == 100)
}

fn compare_handle(mut subjects: [Subject; 2], flags: OFlags, advances: bool) -> Vec<String> {
    let (mut size, mut differences) = (SIZE, Vec::new());
    for (way, writes) in Way::available().flat_map(|it| [(it, false), (it, true)]) {
        let long = LONG_PLACES
            .iter()
            .filter(|_| !writes && way.reads_any_length());
        for &(from_end, len) in PLACES.iter().chain(long) {
            let at = size.saturating_add_signed(from_end);
            let [(wanted, right), (mut found, mut bytes)] =
                subjects.each_mut().map(|it| it.call(way, writes, at, len));
            size = wanted.size;
            // The manual names these three exceptions.
            let is_lookalike = way >= Way::Ring && !writes && (from_end, len) == LOOKALIKE;
            if advances && is_lookalike && found.result == Err(Some(libc::EINTR)) {
                (found, bytes) = subjects[1].call(way, writes, at, len);
            }
            if !advances
                && way == Way::RingAtPosition
                && flags.intersects(OFlags::APPEND | OFlags::DIRECT)
            {
                found.position = wanted.position;
            }
            if way == Way::Mapping
                && found.result == Err(Some(libc::ENODEV))
                && is_linux_before(6, 6)
            {
                subjects[1]
                    .plain
                    .write_all_at(&right[..usize::from(writes) * right.len()], at - 200)
                    .unwrap();
            } else if found != wanted || bytes != right {
                differences.push(format!(
                    "{way:?} (writes: {writes}) of {len} at {from_end}: {found:?}, not {wanted:?}; same bytes: {}",
                    bytes == right
                ));
            }
            // The handle does not allow this call at any place.
            if wanted.result.is_err() {
                break;
            }
        }
    }
    differences
}

fn compare_with(flags: &[&str]) {
    let Some(stage) = Stage::new() else { return };
    let mounts = stage.pair(flags);
    compare(&mounts[0].dir, &mounts[1].dir, &MODES);
    stage.finish(mounts);
}

#[test]
fn every_read_and_write_around_the_end_is_like_a_local_one() {
    compare_with(&[]);
}

#[test]
fn every_read_and_write_around_the_end_is_like_a_local_one_with_async_direct_io() {
    compare_with(&["--async-direct-io"]);
}
