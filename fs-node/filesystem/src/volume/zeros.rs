//! Zeroes data blocks, with the device's zeroing command if it has one, and otherwise with ordinary writes.
//!
//! The lease is checked before each call to the device, but the kernel may continue to send zeros until the call
//! returns. So each call is limited to a *piece*, which is as many bytes as the device has recently zeroed in a few
//! milliseconds.

use std::io;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::time::Instant;

use dlm_locks::GlockName;

use super::Volume;
use super::buffer::BUFFER_BYTES;
use crate::store::Store;

/// A shorter range is zeroed through the write-behind queue, because the caller then need not wait for the device.
pub(crate) const ZEROED_BYTES_MIN: u64 = 128 << 10;

impl Volume {
    /// Returns how many bytes [`Self::zero`] is likely to zero in a short time. It is a power of two.
    pub(crate) fn piece_bytes(&self) -> u64 {
        self.piece.0.load(Ordering::Relaxed)
    }

    /// Zeroes blocks of the volume, durably before the next commit. The caller holds `under` in EX.
    pub(crate) fn zero(&self, under: GlockName, blocks: Range<u64>) -> io::Result<()> {
        let shift = self.superblock.geometry.block_shift();
        let (mut at, end) = (blocks.start << shift, blocks.end << shift);
        let _inside = self.barriers.changes.enter();
        while at < end {
            let (len, since) = (self.piece_bytes().min(end - at), Instant::now());
            match (len >= ZEROED_BYTES_MIN).then(|| self.store.zero(at, len)) {
                Some(Ok(())) => {}
                Some(Err(error)) if error.raw_os_error() != Some(libc::EOPNOTSUPP) => {
                    return Err(error);
                }
                _ => self.queue_zeros(under, at..at + len)?,
            }
            self.piece.adapt(len, since.elapsed());
            at += len;
        }
        Ok(())
    }

    fn queue_zeros(&self, under: GlockName, bytes: Range<u64>) -> io::Result<()> {
        let rest = |at: u64| BUFFER_BYTES.min((bytes.end - at) as usize);
        let zeros = vec![0; rest(bytes.start)];
        let mut starts = bytes.clone().step_by(BUFFER_BYTES);
        starts.try_for_each(|at| self.store.put(under, at, &zeros[..rest(at)]))
    }
}
