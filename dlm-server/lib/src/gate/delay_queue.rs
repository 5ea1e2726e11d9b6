//! A queue for the bytes that an injected network fault delays on a connection. Each chunk has a due time, and chunks
//! stay in order.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::table::Passage;

/// The most bytes in flight in one direction of a connection: a few times a kernel's socket buffer. Beyond that the
/// sender blocks, as on a full socket.
pub(super) const IN_FLIGHT_BYTES_MAX: usize = 4 << 20;

/// The delayed chunks, oldest first.
#[derive(Debug, Default)]
pub(super) struct DelayQueue {
    chunks: VecDeque<Chunk>,
    bytes: usize,
}

#[derive(Debug)]
struct Chunk {
    due: Instant,
    bytes: Vec<u8>,
    /// How many of the bytes were already consumed.
    done: usize,
}

impl DelayQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    /// Returns how many more bytes fit.
    pub(super) fn room(&self) -> usize {
        IN_FLIGHT_BYTES_MAX - self.bytes
    }

    /// Appends as many bytes as fit, and returns their number.
    pub(super) fn push(&mut self, bytes: &[u8], passage: Passage) -> usize {
        let bytes = &bytes[..bytes.len().min(self.room())];
        let delay = match passage {
            Passage::Late { us } => Duration::from_micros(us),
            _ => Duration::ZERO,
        };
        let now = Instant::now();
        let last = self.chunks.back().map_or(now, |chunk| chunk.due);
        let due = last.max(now + delay);
        if !bytes.is_empty() {
            self.bytes += bytes.len();
            self.chunks.push_back(Chunk {
                due,
                bytes: bytes.into(),
                done: 0,
            });
        }
        bytes.len()
    }

    /// Returns the first chunk's due time and remaining bytes.
    pub(super) fn front(&self) -> Option<(Instant, &[u8])> {
        let chunk = self.chunks.front()?;
        Some((chunk.due, &chunk.bytes[chunk.done..]))
    }

    /// Consumes `count` bytes of the first chunk.
    pub(super) fn advance(&mut self, count: usize) {
        let Some(chunk) = self.chunks.front_mut() else {
            return;
        };
        chunk.done += count;
        self.bytes -= count;
        if chunk.done == chunk.bytes.len() {
            self.chunks.pop_front();
        }
    }

    /// Drops all bytes, and returns whether there were any.
    pub(super) fn discard(&mut self) -> bool {
        let any = !self.is_empty();
        *self = Self::default();
        any
    }
}
