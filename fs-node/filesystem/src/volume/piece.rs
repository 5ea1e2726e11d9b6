//! Adapts the size of a request that zeroes blocks to the speed of the device.

use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const PIECE_BYTES: Range<u64> = 1 << 20..64 << 20;

/// The next piece is twice as long after a call that was faster than this range, and half as long after a call that was
/// slower.
const PIECE_TIME: Range<Duration> = Duration::from_millis(10)..Duration::from_millis(40);

/// The length of the next piece.
#[derive(Debug)]
pub(super) struct Piece(pub(super) AtomicU64);

impl Default for Piece {
    fn default() -> Self {
        Self(PIECE_BYTES.start.into())
    }
}

impl Piece {
    pub(super) fn adapt(&self, bytes: u64, took: Duration) {
        let piece = self.0.load(Ordering::Relaxed);
        let next = match took {
            _ if took > PIECE_TIME.end => piece / 2,
            _ if took < PIECE_TIME.start && bytes > piece / 2 => piece * 2,
            _ => piece,
        };
        let next = next.clamp(PIECE_BYTES.start, PIECE_BYTES.end);
        self.0.store(next, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_grow_on_a_fast_device_and_shrink_on_a_slow_one() {
        let piece = Piece::default();
        let settle = |bytes_per_ms: u64| {
            for _ in 0..10 {
                let bytes = piece.0.load(Ordering::Relaxed);
                piece.adapt(bytes, Duration::from_millis(bytes / bytes_per_ms));
            }
            piece.0.load(Ordering::Relaxed) >> 20
        };
        assert_eq!([1 << 30, 200_000, 10_000].map(settle), [64, 4, 1]);
    }
}
