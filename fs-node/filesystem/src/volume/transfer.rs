//! The transfers of direct I/O. The functions whose names begin with `try` prepare an asynchronous transfer, which the
//! caller submits to the kernel. `holder` keeps the file's glock (cluster lock), under which the caller has looked up
//! the blocks.

use std::io;

use dlm_locks::State;
use dlm_locks::glocks::Holder;

use super::Volume;
use super::behind::{Claim, TakenRun};
use super::buffer::Buffer;
use super::data::{Segment, parts, parts_to_read};
use crate::store::{BarrierGuard, Direction, IoPermit, Part, RawBuf, Submission};

/// One transfer, with everything that must stay alive until the transfer has ended.
pub struct Transfer {
    permit: IoPermit,
    kind: Kind,
}

enum Kind {
    Read {
        _claim: Claim,
        _holder: Option<Holder>,
    },
    Overwrite {
        claim: Claim,
        _holder: Option<Holder>,
        _inside: BarrierGuard,
    },
    Queued(TakenRun),
}

/// Drops the holder of a transfer that has a claim in the write-behind queue, if the claim is enough protection. Only a
/// demotion from EX waits for claims, so a shared holder is kept.
fn keep_if_shared(holder: Holder) -> Option<Holder> {
    (holder.cached_state() != State::Ex).then_some(holder)
}

impl Volume {
    /// Reads consecutive segments that fill `to`.
    pub(crate) fn read_direct(
        &self,
        holder: Holder,
        segments: &[Segment],
        to: &mut Buffer,
    ) -> io::Result<()> {
        self.alive()?;
        self.transfer_direct(holder, &parts_to_read(segments, to), Direction::Read)
    }

    /// Overwrites consecutive segments that are as long as `data`.
    pub(crate) fn write_direct(
        &self,
        holder: Holder,
        segments: &[Segment],
        data: &Buffer,
    ) -> io::Result<()> {
        let _inside = self.barriers.changes.enter();
        self.transfer_direct(holder, &parts(segments, data.raw().addr), Direction::Write)
    }

    fn transfer_direct(
        &self,
        holder: Holder,
        parts: &[Part],
        direction: Direction,
    ) -> io::Result<()> {
        let claim = self.store.claim(holder.name(), parts)?;
        let _holder = keep_if_shared(holder);
        claim.transfer(parts, direction)
    }

    /// Prepares a read from byte `at` of the device. Like the next two functions, it returns `None` instead of waiting.
    pub(crate) fn try_read(&self, holder: Holder, at: u64, buffer: RawBuf) -> Option<Transfer> {
        self.alive().ok()?;
        let claim = self.store.try_claim(holder.name(), &[(at, buffer)])?;
        if !claim.may_bypass((at, buffer), false) {
            return None;
        }
        self.try_transfer(
            at,
            buffer,
            Kind::Read {
                _claim: claim,
                _holder: keep_if_shared(holder),
            },
        )
    }

    pub(crate) fn try_overwrite(
        &self,
        holder: Holder,
        at: u64,
        buffer: RawBuf,
    ) -> Option<Transfer> {
        let _inside = self.barriers.changes.try_enter()?;
        let claim = self.store.try_claim(holder.name(), &[(at, buffer)])?;
        if !claim.may_bypass((at, buffer), true) {
            return None;
        }
        self.try_transfer(
            at,
            buffer,
            Kind::Overwrite {
                claim,
                _holder: keep_if_shared(holder),
                _inside,
            },
        )
    }

    /// Prepares the write of bytes that are in the write-behind queue. They stay there if it fails.
    pub(crate) fn try_write_queued(&self, at: u64, len: usize) -> Option<Transfer> {
        let run = self.store.take_run(at, len)?;
        self.try_transfer(at, run.buffer, Kind::Queued(run))
    }

    fn try_transfer(&self, at: u64, buffer: RawBuf, kind: Kind) -> Option<Transfer> {
        let writes = !matches!(kind, Kind::Read { .. });
        let permit = self.device.as_ref()?.try_permit(at, buffer, writes)?;
        Some(Transfer { permit, kind })
    }
}

impl Transfer {
    pub fn submission(&self) -> Submission {
        self.permit.submission()
    }

    /// See [`IoPermit::end`].
    pub fn end(self, result: &io::Result<usize>) -> bool {
        let counts = self.permit.end(result);
        match self.kind {
            Kind::Read { .. } => {}
            Kind::Overwrite { claim, .. } => claim.queue.note_write(),
            Kind::Queued(mut run) => run.is_written = counts,
        }
        counts
    }
}
