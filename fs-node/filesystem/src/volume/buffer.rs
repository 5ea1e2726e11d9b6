//! Pools of aligned buffers for direct I/O. Faulting in a new buffer's pages would take longer than the transfer.

use std::ops::{Deref, DerefMut};
use std::sync::Mutex;

use crate::budget::BUDGET;
use crate::locked;
use crate::store::{AlignedBuf, RawBuf};

/// The size of a large buffer, and of the kernel's largest request to a FUSE mount.
pub(super) const BUFFER_BYTES: usize = 1 << 20;

pub(super) const SMALL_BUFFER_BYTES: usize = 64 << 10;

/// The unused buffers of one size.
struct Pool {
    bytes: usize,
    /// The pool keeps up to `factor` times as many buffers as the memory budget allows for large buffers.
    factor: usize,
    spare: Mutex<Vec<AlignedBuf>>,
}

static POOLS: [Pool; 2] = [Pool::new(SMALL_BUFFER_BYTES, 4), Pool::new(BUFFER_BYTES, 1)];

impl Pool {
    const fn new(bytes: usize, factor: usize) -> Self {
        Self {
            bytes,
            factor,
            spare: Mutex::new(Vec::new()),
        }
    }

    fn of(bytes: usize) -> Option<&'static Self> {
        POOLS.iter().find(|pool| bytes <= pool.bytes)
    }
}

/// Page-aligned memory with old contents, which its user must overwrite.
#[derive(Debug)]
pub struct Buffer {
    memory: Option<AlignedBuf>,
    len: usize,
}

impl Buffer {
    pub fn new(len: usize) -> Self {
        let pool = Pool::of(len);
        let spare = pool.and_then(|pool| locked(&pool.spare).pop());
        let memory = spare.or_else(|| Some(AlignedBuf::new(pool.map_or(len, |it| it.bytes))));
        Self { memory, len }
    }

    pub fn copy_of(bytes: &[u8]) -> Self {
        let mut buffer = Self::new(bytes.len());
        buffer.copy_from_slice(bytes);
        buffer
    }

    /// Returns the buffer's address and length, which do not change if the buffer is moved.
    pub(crate) fn raw(&self) -> RawBuf {
        RawBuf {
            addr: self.memory.as_ref().map_or(0, AlignedBuf::addr),
            len: self.len,
        }
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if let Some(pool) = Pool::of(self.len) {
            let mut spare = locked(&pool.spare);
            if spare.len() < pool.factor * BUDGET.buffers() {
                spare.extend(self.memory.take());
            }
        }
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory.as_deref().unwrap_or_default()[..self.len]
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory.as_deref_mut().unwrap_or_default()[..self.len]
    }
}
