//! The `direct` scenario of `fs-node bench`. It compares a node's direct I/O with direct I/O on a plain file next to
//! the volume's image, to show the node's overhead. A trial is one timed measurement of both.

use std::rc::Rc;
use std::time::Duration;

use fs_node_filesystem::store::{DeviceFile, RawBuf, Store};
use fs_node_filesystem::{AlignedBuf, Task, UserBuf};

use super::BenchError;
use super::fixture::Fixture;
use super::tally::{Case, Tally, Trial};

const FILE_BYTES: usize = 8 << 20;
/// The sizes of one operation, in bytes.
const SIZES: [usize; 2] = [4 << 10, 1 << 20];
/// The maximum number of bytes in a batch. Batches alternate between the file next to the volume and the node.
const BATCH_BYTES: usize = 2 << 20;
/// The maximum number of operations in a batch.
const BATCH_MAX: usize = 16;

pub(super) fn cases(fixture: &Fixture) -> Result<Vec<Case>, BenchError> {
    let inode = fixture.file("direct", FILE_BYTES)?;
    let path = fixture.directory().join("beside");
    // Write the whole file, so that it is fully allocated like the volume.
    let made = std::fs::write(&path, vec![0; FILE_BYTES]);
    made.map_err(BenchError::system("making a file next to the volume"))?;
    let plain_file = Rc::new(DeviceFile::open(&path)?);
    let case = |(writes, bytes): (bool, usize)| {
        let direction = if writes { "write" } else { "read" };
        let what = match bytes >> 20 {
            0 => format!("{direction} {} KiB", bytes >> 10),
            mib => format!("{direction} {mib} MiB"),
        };
        let (task, plain_file) = (fixture.first().task("direct"), Rc::clone(&plain_file));
        let buffer = AlignedBuf::new(bytes);
        let trial =
            Box::new(move |duration| trial(duration, writes, (&task, inode), &plain_file, &buffer));
        Case { what, trial }
    };
    let all = [false, true].into_iter();
    let all = all.flat_map(|writes| SIZES.map(|bytes| (writes, bytes)));
    Ok(all.map(case).collect())
}

fn trial(
    duration: Duration,
    writes: bool,
    (task, inode): (&Task, u64),
    plain_file: &DeviceFile,
    buffer: &AlignedBuf,
) -> Result<Trial, BenchError> {
    let (addr, bytes) = (buffer.addr(), buffer.len());
    let batch = (BATCH_BYTES / bytes).min(BATCH_MAX);
    let offset = |number: usize| (number * bytes % FILE_BYTES) as u64;
    let baseline = |tally: &mut Tally| {
        tally.time(batch, |number| {
            let raw = [RawBuf { addr, len: bytes }];
            let done = match writes {
                true => plain_file.write(offset(number), &raw),
                false => plain_file.read(offset(number), &raw),
            };
            let done = done.map_err(BenchError::system("a file next to the volume"))?;
            assert_eq!(done, bytes, "a short read or write");
            Ok(())
        })
    };
    let node = |tally: &mut Tally| {
        tally.time(batch, |number| {
            let user_buffer = [UserBuf { addr, len: bytes }];
            let done = match writes {
                true => task.direct_write(inode, offset(number), &user_buffer)?,
                false => task.direct_read(inode, offset(number), &user_buffer)?,
            };
            assert_eq!(done.bytes, bytes, "a short read or write");
            Ok(())
        })
    };
    Trial::with_baseline(duration, baseline, node)
}
