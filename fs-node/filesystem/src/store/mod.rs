//! The lowest layer of the filesystem: uncached access to the device that all nodes share ([`Store`]), and the checks
//! that stop a node from writing once it is no longer allowed to.
//!
//! - `guarded_device` checks each write against a freeze of the volume (`freeze_barrier`), the session's lease
//!   (`lease_timer`), the disk's persistent reservations (`reservations`), and volume ownership. It also stops a node
//!   whose storage has lost writes.
//! - `ownership` uses a disk heartbeat to keep a second cluster off the volume. `takeover` decides whether a volume
//!   whose heartbeat has stopped is really free.
//! - `exclusion` keeps nodes from mounting during `mkfs`, and `lone_session` marks the journal of an `--alone` node.
//! - `shutdown_record` records on the disk that a leaving node has stopped writing, so that the node needs no fence.
//! - `unconfirmed` counts the writes that may still reach the disk, and `local` recognizes storage on which no write
//!   can arrive late.
//! - `aio` runs asynchronous transfers, and `batch` runs many transfers at once while the calling thread waits.
//! - `duties` detects background threads that hang, and `temporary` retries after temporary device errors.

pub(crate) mod aio;
mod aligned;
mod batch;
mod duties;
mod error;
pub(crate) mod exclusion;
mod fault_injection;
mod file;
mod freeze_barrier;
mod guarded_device;
pub(crate) mod lease_timer;
mod local;
pub(crate) mod lone_session;
mod overlay;
pub(crate) mod ownership;
#[doc(hidden)]
pub mod reservations;
pub(crate) mod shutdown_record;
pub(crate) mod takeover;
mod temporary;
mod unconfirmed;

pub(crate) use aio::{Aio, Submission};
pub use aligned::AlignedBuf;
pub(crate) use aligned::{Sectors, read_block, write_blocks};
pub(crate) use batch::{Direction, Part, transfer_all};
pub(crate) use duties::Duties;
pub use error::VolumeError;
pub use exclusion::writer_name;
pub use fault_injection::{FaultyStore, StoreFault};
pub use file::DeviceFile;
pub(crate) use freeze_barrier::{BarrierGuard, FreezeBarriers};
pub(crate) use guarded_device::{Counter, GuardedDevice, IoPermit};
pub(crate) use lease_timer::has_time_for_a_write;
pub use lease_timer::{LeaseTimer, Permit};
pub use lone_session::is_lone_session;
pub(crate) use overlay::Overlay;
pub use ownership::{is_copy, live_owner, live_owner_asking};
pub use takeover::{Silence, process_name};
pub use temporary::is_temporary;
pub(crate) use unconfirmed::UnconfirmedWrites;

use std::io;
use std::ops::Range;

/// A buffer for a system call. The kernel checks the address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RawBuf {
    /// The address in this process.
    pub addr: usize,
    /// The length in bytes.
    pub len: usize,
}

/// A file or block device.
pub trait Store: Send + Sync + std::fmt::Debug {
    /// Returns the size in bytes.
    fn size(&self) -> u64;

    /// Reads from byte `offset` into `bufs`, in order, and returns the byte count. The count is short only at an
    /// unmapped address or the end of the device.
    ///
    /// # Errors
    /// EFAULT if the very first address is unmapped, or the device's error.
    fn read(&self, offset: u64, bufs: &[RawBuf]) -> io::Result<usize>;

    /// Writes `bufs` at byte `offset`. Short counts and errors are as for [`Self::read`].
    fn write(&self, offset: u64, bufs: &[RawBuf]) -> io::Result<usize>;

    /// Makes completed writes survive a loss of power.
    fn flush(&self) -> io::Result<()>;

    /// Returns the required alignment of offsets, lengths and addresses.
    fn alignment(&self) -> usize;

    /// Lets the device forget `len` bytes at `offset`. Their content is undefined afterwards.
    ///
    /// # Errors
    /// EOPNOTSUPP if the device cannot do that.
    fn discard(&self, _offset: u64, _len: u64) -> io::Result<()> {
        Err(io::Error::from_raw_os_error(libc::EOPNOTSUPP))
    }

    /// Makes the device write `len` zeros at `offset`, if possible without transferring them. They are as durable as a
    /// write.
    ///
    /// # Errors
    /// EOPNOTSUPP if the caller has to write the zeros.
    fn zero(&self, _offset: u64, _len: u64) -> io::Result<()> {
        Err(io::Error::from_raw_os_error(libc::EOPNOTSUPP))
    }

    /// Returns whether the node may currently bypass all wrappers, and make this transfer directly on the underlying
    /// device.
    #[doc(hidden)]
    fn may_bypass(&self, _offset: u64, _len: usize, _writes: bool) -> bool {
        false
    }

    /// Returns whether every write fails, so that no change may begin.
    fn is_read_only(&self) -> bool {
        false
    }
}

/// Returns the bytes `range` of the concatenation of `bufs`.
pub(crate) fn part_of(bufs: &[RawBuf], range: Range<usize>) -> Vec<RawBuf> {
    let mut parts = Vec::new();
    let mut at = 0;
    for buf in bufs {
        let from = range.start.clamp(at, at + buf.len);
        let to = range.end.clamp(at, at + buf.len);
        if from < to {
            parts.push(RawBuf {
                addr: buf.addr + (from - at),
                len: to - from,
            });
        }
        at += buf.len;
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_of_buffers_is_cut_at_both_ends() {
        let bufs = [RawBuf { addr: 100, len: 10 }, RawBuf { addr: 300, len: 20 }];
        assert_eq!(part_of(&bufs, 0..30), bufs);
        assert_eq!(
            part_of(&bufs, 8..12),
            [RawBuf { addr: 108, len: 2 }, RawBuf { addr: 300, len: 2 }]
        );
        assert_eq!(part_of(&bufs, 10..11), [RawBuf { addr: 300, len: 1 }]);
        assert!(part_of(&bufs, 30..40).is_empty());
        assert_eq!(part_of(&bufs, 10..30), bufs[1..]);
        assert_eq!(part_of(&bufs, 15..30), [RawBuf { addr: 305, len: 15 }]);
        assert!(part_of(&bufs, 30..30).is_empty());
    }
}
