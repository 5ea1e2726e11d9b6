//! Compares reads and writes through the node's page cache with the same through the kernel's.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::rc::Rc;
use std::time::Duration;

use fs_node::{Task, UserBuf};

use super::BenchError;
use super::stage::Stage;
use super::tally::{Case, Tally, Turn};

/// The file's size. The whole file is cached.
const FILE_BYTES: usize = 1 << 20;
/// The sizes of one operation, in bytes.
const SIZES: [usize; 2] = [4 << 10, 64 << 10];
/// The number of operations in a batch. The kernel and the node run batches alternately.
const PIECE: usize = 32;
/// Linux's directory for in-memory files.
const IN_MEMORY: &str = "/dev/shm";

struct Cached {
    writes: bool,
    bytes: usize,
    task: Task,
    inode: u64,
    buffer: Vec<u8>,
    kernels: Rc<File>,
}

pub(super) fn reads(stage: &Stage) -> Result<Vec<Box<dyn Case>>, BenchError> {
    cases(stage, false)
}

pub(super) fn writes(stage: &Stage) -> Result<Vec<Box<dyn Case>>, BenchError> {
    cases(stage, true)
}

fn cases(stage: &Stage, writes: bool) -> Result<Vec<Box<dyn Case>>, BenchError> {
    let name = if writes { "writes" } else { "reads" };
    let inode = stage.file(name, FILE_BYTES)?;
    // The file has no name, so nothing is left behind.
    let file = tempfile::tempfile_in(IN_MEMORY).or_else(|_| tempfile::tempfile());
    let file = file.and_then(|file| file.write_all_at(&vec![0; FILE_BYTES], 0).map(|()| file));
    let kernels = Rc::new(file.map_err(BenchError::system("making a file in memory"))?);
    let case = |bytes| {
        let mut case = Cached {
            writes,
            bytes,
            task: stage.first().task(name),
            inode,
            buffer: vec![1; bytes],
            kernels: Rc::clone(&kernels),
        };
        // A warm-up turn caches the pages and takes the lock.
        case.turn(Duration::ZERO)?;
        Ok(Box::new(case) as Box<dyn Case>)
    };
    SIZES.into_iter().map(case).collect()
}

impl Case for Cached {
    fn what(&self) -> String {
        format!("{} KiB", self.bytes >> 10)
    }

    fn turn(&mut self, lasts: Duration) -> Result<Turn, BenchError> {
        let (writes, bytes, inode) = (self.writes, self.bytes, self.inode);
        let (task, file) = (&self.task, &self.kernels);
        let at = |number: usize| (number * bytes % FILE_BYTES) as u64;
        let mut buffer = vec![0; bytes];
        let kernel = |tally: &mut Tally| {
            tally.time(PIECE, |number| {
                let done = match writes {
                    true => file.write_all_at(&buffer, at(number)),
                    false => file.read_exact_at(&mut buffer, at(number)),
                };
                done.map_err(BenchError::system("a file in memory"))
            })
        };
        let node = |tally: &mut Tally| {
            let own = [UserBuf::of(&mut self.buffer)];
            tally.time(PIECE, |number| {
                let done = match writes {
                    true => task.write(inode, at(number), &own)?,
                    false => task.read(inode, at(number), &own)?,
                };
                assert_eq!(done.bytes, bytes, "there is no end in between");
                Ok(())
            })
        };
        Turn::beside(lasts, kernel, node)
    }
}
