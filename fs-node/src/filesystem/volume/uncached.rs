//! Volume access without caches or glocks, for replaying other nodes' journals before their locks are released.

use std::cell::RefCell;
use std::{io, thread};

use dlm_locks::GlockName;
use fs_core::gfs2::disk::Geometry;
use fs_core::gfs2::journal::Store;
use fs_core::gfs2::{Block, Blocks, Corrupt, Error};

use super::Volume;
use crate::filesystem::store::{AlignedBuf, RawBuf, VolumeError, write_blocks};

/// The read-ahead for sequential reads. A journal has many thousands of blocks, and other nodes wait for its replay.
const AHEAD_BYTES: usize = 1 << 20;

/// How many threads write a batch. On a far disk, each write is mostly a wait.
const WRITERS: usize = 16;

pub(crate) struct Uncached<'a> {
    volume: &'a Volume,
    ahead: RefCell<Ahead>,
}

/// The run of consecutive blocks that was read last.
#[derive(Default)]
struct Ahead {
    first: u64,
    count: u64,
    /// Reused, because faulting in new pages takes longer than the read.
    buf: Option<AlignedBuf>,
    /// The block after the one that was asked for last.
    next: u64,
}

impl<'a> Uncached<'a> {
    pub(crate) fn new(volume: &'a Volume) -> Self {
        Self {
            volume,
            ahead: RefCell::default(),
        }
    }

    /// Reads `count` blocks into `buf`, or fewer at the end of the device. Returns how many.
    fn read_run(&self, first: u64, count: usize, buf: &mut AlignedBuf) -> io::Result<u64> {
        let bytes = self.geometry().block_bytes();
        let left = self.volume.length().saturating_sub(first);
        let raw = RawBuf {
            addr: buf.addr(),
            len: left.min(count as u64) as usize * bytes,
        };
        let done = self.volume.store().read(first * bytes as u64, &[raw])?;
        Ok((done.min(raw.len) / bytes) as u64)
    }
}

impl Blocks for Uncached<'_> {
    fn geometry(&self) -> Geometry {
        self.volume.geometry()
    }

    fn contains(&self, number: u64) -> bool {
        self.volume.contains(number)
    }

    fn read(&self, number: u64, _under: GlockName) -> Result<Block, Error> {
        if !self.volume.reaches(number) {
            return Err(Corrupt::pointer(number, number).into());
        }
        let (ahead, bytes) = (&mut *self.ahead.borrow_mut(), self.geometry().block_bytes());
        let is_next = std::mem::replace(&mut ahead.next, number + 1) == number;
        let buf = ahead
            .buf
            .get_or_insert_with(|| AlignedBuf::new(AHEAD_BYTES));
        if !(ahead.first..ahead.first + ahead.count).contains(&number) {
            let count = if is_next { AHEAD_BYTES / bytes } else { 1 };
            ahead.first = number;
            ahead.count = self.read_run(number, count, buf).unwrap_or(0);
        }
        let start = (number - ahead.first) as usize * bytes;
        let block = (ahead.count > 0).then(|| Block::from(&buf[start..start + bytes]));
        block.ok_or(Error::Io { block: number })
    }
}

impl Store for Uncached<'_> {
    type Error = VolumeError;

    fn error(&self, source: Error) -> VolumeError {
        source.into()
    }

    fn write(&self, number: u64, block: Block) -> Result<(), VolumeError> {
        // The read-ahead buffer may contain this block.
        self.ahead.borrow_mut().count = 0;
        let bytes = self.geometry().block_bytes();
        let written = write_blocks(self.volume.store(), bytes, [(number, &block)]);
        written.map_err(VolumeError::Write)
    }

    fn write_batch(&self, blocks: &[(u64, Block)]) -> Result<(), VolumeError> {
        self.ahead.borrow_mut().count = 0;
        let (store, bytes) = (self.volume.store(), self.geometry().block_bytes());
        let write = |part: &[(u64, Block)]| {
            write_blocks(
                store,
                bytes,
                part.iter().map(|(number, block)| (*number, block)),
            )
        };
        let written = thread::scope(|scope| {
            let start = |part| {
                (
                    part,
                    thread::Builder::new().spawn_scoped(scope, move || write(part)),
                )
            };
            let parts = blocks.chunks(blocks.len().div_ceil(WRITERS).max(1));
            Vec::from_iter(parts.map(start))
                .into_iter()
                .try_for_each(|started| match started {
                    (_, Ok(writer)) => writer.join().expect("a write does not panic"),
                    // A lack of threads must not fail a replay.
                    (part, Err(_)) => write(part),
                })
        });
        written.map_err(VolumeError::Write)
    }

    fn flush(&self) -> Result<(), VolumeError> {
        self.volume.store().flush().map_err(VolumeError::Write)
    }
}
