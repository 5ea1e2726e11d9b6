//! The `read` and `write` scenarios of `fs-node bench`. They compare cached I/O through a node's user-space page cache
//! with the same I/O through the kernel's page cache. A trial is one timed measurement of both.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::rc::Rc;
use std::time::Duration;

use fs_node_filesystem::{Task, UserBuf};

use super::BenchError;
use super::fixture::Fixture;
use super::tally::{Case, Tally, Trial};

/// The file's size. The whole file is cached.
const FILE_BYTES: usize = 1 << 20;
/// The sizes of one operation, in bytes.
const SIZES: [usize; 2] = [4 << 10, 64 << 10];
/// The number of operations in a batch. The kernel and the node run batches alternately.
const BATCH: usize = 32;
/// Linux's directory for in-memory files.
const IN_MEMORY: &str = "/dev/shm";

pub(super) fn cases(fixture: &Fixture, writes: bool) -> Result<Vec<Case>, BenchError> {
    let name = if writes { "writes" } else { "reads" };
    let inode = fixture.file(name, FILE_BYTES)?;
    // The file has no name, so nothing is left behind.
    let file = tempfile::tempfile_in(IN_MEMORY).or_else(|_| tempfile::tempfile());
    let file = file.and_then(|file| file.write_all_at(&vec![0; FILE_BYTES], 0).map(|()| file));
    let kernel_file = Rc::new(file.map_err(BenchError::system("making a file in memory"))?);
    let case = |bytes: usize| {
        let (task, file) = (fixture.first().task(name), Rc::clone(&kernel_file));
        let mut node_buffer = vec![1; bytes];
        let trial = Box::new(move |duration| {
            trial(duration, writes, (&task, inode), &file, &mut node_buffer)
        });
        let what = format!("{} KiB", bytes >> 10);
        Case { what, trial }.warmed_up()
    };
    SIZES.into_iter().map(case).collect()
}

fn trial(
    duration: Duration,
    writes: bool,
    (task, inode): (&Task, u64),
    file: &File,
    node_buffer: &mut [u8],
) -> Result<Trial, BenchError> {
    let bytes = node_buffer.len();
    let offset = |number: usize| (number * bytes % FILE_BYTES) as u64;
    let mut buffer = vec![0; bytes];
    let kernel = |tally: &mut Tally| {
        tally.time(BATCH, |number| {
            let done = match writes {
                true => file.write_all_at(&buffer, offset(number)),
                false => file.read_exact_at(&mut buffer, offset(number)),
            };
            done.map_err(BenchError::system("a file in memory"))
        })
    };
    let node = |tally: &mut Tally| {
        let node_buffer = [UserBuf::of(node_buffer)];
        tally.time(BATCH, |number| {
            let done = match writes {
                true => task.write(inode, offset(number), &node_buffer)?,
                false => task.read(inode, offset(number), &node_buffer)?,
            };
            assert_eq!(done.bytes, bytes, "a short read or write");
            Ok(())
        })
    };
    Trial::with_baseline(duration, kernel, node)
}
