//! Prepares reads and writes of file data for which no thread waits. The caller submits them to the kernel.

use std::io;
use std::sync::Arc;

use super::Volume;
use super::behind::{TakenRun, WriteBehind};
use crate::filesystem::store::{BarrierGuard, Pass, RawBuf, Store, Submission};

/// One transfer, with all that has to last until its end.
pub(crate) struct Transfer {
    pass: Pass,
    kind: Kind,
}

enum Kind {
    Read,
    Overwrite {
        queue: Arc<WriteBehind>,
        _inside: BarrierGuard,
    },
    Queued(TakenRun),
}

impl Volume {
    /// Prepares a read from byte `at` of the device. Like the next two, it returns `None` instead of waiting.
    pub(crate) fn try_read(&self, at: u64, buffer: RawBuf) -> Option<Transfer> {
        self.alive().ok()?;
        self.store.may_bypass(at, buffer.len, false).then_some(())?;
        self.try_transfer(at, buffer, Kind::Read)
    }

    pub(crate) fn try_overwrite(&self, at: u64, buffer: RawBuf) -> Option<Transfer> {
        let (queue, _inside) = (Arc::clone(&self.store), self.barriers.changes.try_enter()?);
        queue.may_bypass(at, buffer.len, true).then_some(())?;
        self.try_transfer(at, buffer, Kind::Overwrite { queue, _inside })
    }

    /// Prepares the write of bytes that are in the write-behind queue. They stay there if it fails.
    pub(crate) fn try_write_queued(&self, at: u64, len: usize) -> Option<Transfer> {
        let run = self.store.take_run(at, len)?;
        self.try_transfer(at, run.buffer, Kind::Queued(run))
    }

    fn try_transfer(&self, at: u64, buffer: RawBuf, kind: Kind) -> Option<Transfer> {
        let writes = !matches!(kind, Kind::Read);
        let pass = self.device.as_ref()?.try_pass(at, buffer, writes)?;
        Some(Transfer { pass, kind })
    }
}

impl Transfer {
    pub(crate) fn submission(&self) -> Submission {
        self.pass.submission()
    }

    /// See [`Pass::end`].
    pub(crate) fn end(self, result: &io::Result<usize>) -> bool {
        let counts = self.pass.end(result);
        match self.kind {
            Kind::Read => {}
            Kind::Overwrite { queue, .. } => queue.note_write(),
            Kind::Queued(mut run) => run.is_written = counts,
        }
        counts
    }
}
