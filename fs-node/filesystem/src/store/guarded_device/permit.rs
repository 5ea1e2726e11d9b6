//! The checks of a [`GuardedDevice`] for an asynchronous transfer.
//!
//! An ordinary read or write may wait in its checks, for example for the renewal of the lease, and it may be retried.
//! An asynchronous transfer has no thread that could wait. So this file makes the same checks, but never waits or
//! retries. If a check would have to, the caller falls back to the device's ordinary blocking calls.

use std::io;
use std::os::fd::AsRawFd;
use std::sync::Arc;

use super::GuardedDevice;
use crate::store::RawBuf;
use crate::store::aio::Submission;
use crate::store::freeze_barrier::BarrierGuard;
use crate::store::lease_timer::Permit;
use crate::store::reservations::KeyGuard;
use crate::store::temporary::Request;
use crate::store::unconfirmed::may_arrive;

/// Permission for one transfer in the area after the superblock. The caller must keep it until the transfer has ended.
pub(crate) struct IoPermit {
    device: Arc<GuardedDevice>,
    offset: u64,
    buffer: RawBuf,
    write: Option<Write>,
    _request: Request,
}

struct Write {
    /// `None` without a cluster.
    permit: Option<Permit>,
    _inside: BarrierGuard,
    _key: Option<KeyGuard>,
    /// Whether the write has failed, and stays unconfirmed.
    may_arrive: bool,
}

impl GuardedDevice {
    /// Returns a permit for a transfer between `buffer` and byte `offset`, unless that would have to wait.
    pub(crate) fn try_permit(
        self: &Arc<Self>,
        offset: u64,
        buffer: RawBuf,
        writes: bool,
    ) -> Option<IoPermit> {
        let write = if writes {
            Some(self.try_write()?)
        } else {
            None
        };
        Some(IoPermit {
            device: Arc::clone(self),
            offset,
            buffer,
            write,
            _request: self.requests.begin(if writes { "write" } else { "read" }),
        })
    }

    fn try_write(&self) -> Option<Write> {
        let _inside = self.barrier.try_enter()?;
        let mut permit = None;
        if self.is_shared {
            permit = Some(self.lease.get()?.try_permit().ok()??);
            if !self.has_recent_heartbeat() {
                return None;
            }
        }
        if self.is_check_due() {
            return None;
        }
        self.check_open().ok()?;
        let _key = match self.registration() {
            Some(registration) => Some(registration.try_write()?),
            None => None,
        };
        self.unconfirmed.iter().for_each(|it| it.begin());
        Some(Write {
            permit,
            _inside,
            _key,
            may_arrive: false,
        })
    }
}

impl IoPermit {
    pub(crate) fn submission(&self) -> Submission {
        let writes = self.write.is_some();
        Submission {
            descriptor: self.device.device.descriptor(writes).as_raw_fd(),
            writes,
            offset: self.offset,
            buffer: self.buffer,
        }
    }

    /// Takes the transfer's result, and returns whether the result is valid. If not, the caller repeats the transfer
    /// with an ordinary call, which waits for the lease, retries, or fails. The caller still holds the glock during
    /// this call.
    pub(crate) fn end(mut self, result: &io::Result<usize>) -> bool {
        let device = &self.device;
        if let (Some(write), Err(error)) = (&mut self.write, result)
            && device.unconfirmed.is_some()
            && may_arrive(error)
        {
            write.may_arrive = true;
            if !device.may_repeat(error) {
                device.give_up(error);
            }
        }
        if self.write.is_some() {
            device.note_write();
        }
        let permit = self.write.as_ref().and_then(|it| it.permit.as_ref());
        !permit.is_some_and(Permit::was_revoked)
            && result.as_ref().is_ok_and(|&bytes| bytes == self.buffer.len)
            && device.lease.get().is_none_or(|lease| lease.is_valid())
    }
}

impl Drop for IoPermit {
    fn drop(&mut self) {
        if self.write.as_ref().is_some_and(|it| !it.may_arrive) {
            self.device.unconfirmed.iter().for_each(|it| it.confirm());
        }
    }
}
