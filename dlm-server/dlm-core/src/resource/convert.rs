//! Converts a granted lock to another mode, and handles conversion deadlocks.
//!
//! Two locks that both hold PR and both convert to EX wait for each other: a converting lock goes on holding its
//! old mode. As in fs/dlm (`conversion_deadlock_detect`, `do_convert`), the second conversion
//!
//! - is refused by default, and the lock keeps its mode;
//! - falls back to NL and queues, with `CONVDEADLK`;
//! - just queues, with `NODLCKWT`. Its owner has to release something.

use super::grant::Admission;
use super::lock::{Lock, LockFlags, LockKey};
use super::{Resource, Step};
use crate::deadlock::{LockView, Queue};
use crate::flags::{RequestFlags, StatusFlags};
use crate::ids::{OpId, Owner};
use crate::mode::Mode;
use crate::outputs::{Change, HeldSince, Trace};
use crate::status::{Refusal, Status};
use crate::value::ValueBlock;

/// A conversion of a granted lock.
#[derive(Clone, Debug)]
pub(crate) struct Conversion {
    pub(crate) op: OpId,
    pub(crate) owner: Owner,
    pub(crate) mode: Mode,
    pub(crate) flags: RequestFlags,
    pub(crate) value: Option<ValueBlock>,
    /// Flags that the reply carries in any case.
    pub(crate) status: StatusFlags,
    /// The previous mode and the time of its grant, for the trace. `None` in a recovery, which lacks the time.
    pub(crate) from: Option<HeldSince>,
}

impl Resource {
    /// Converts a granted lock, queues the conversion, or replies that the conversion failed.
    ///
    /// # Errors
    /// [`Refusal::QueueLength`] if it must wait and the queue is full.
    pub(crate) fn convert(
        &mut self,
        step: &mut Step<'_>,
        key: LockKey,
        conversion: Conversion,
    ) -> Result<(), Refusal> {
        let Conversion {
            op,
            owner,
            mode,
            flags,
            value,
            status,
            from,
        } = conversion;
        let own = step.locks[key].granted;
        let mut decision = self.can_grant(mode, own, flags, step.queue_length_max);
        if decision == Admission::Full {
            return Err(Refusal::QueueLength);
        }
        let lock = &mut step.locks[key];
        let holder = core::mem::replace(&mut lock.owner, owner);
        lock.accept(flags);
        lock.status = status;
        if decision == Admission::Demote {
            self.demote(step, key);
            self.grant_converting(step);
            decision = self
                .offer_on_arrival(mode, Some(Mode::Nl), flags)
                .map_or(Admission::Queue, Admission::Grant);
        }
        match decision {
            Admission::Grant(offer) => {
                self.dequeue(step, key);
                step.locks[key].op = op;
                self.grant(step, key, offer, value, from);
                self.settle(step);
            }
            Admission::TryFailed | Admission::Deadlock => {
                let tried = decision == Admission::TryFailed;
                let status = if tried {
                    Status::TryFailed
                } else {
                    Status::Deadlock
                };
                let view = LockView {
                    owner: holder,
                    requested: Some(mode),
                    ..step.locks[key].view()
                };
                step.out
                    .trace(|| Trace::Lock(view, Change::Failed { op, status }));
                step.answer(key, op, status, self.value_sequence());
                if tried && flags.contains(RequestFlags::NOQUEUEBAST) {
                    self.notify_all(step, mode, Some(key));
                }
            }
            Admission::Queue | Admission::Demote | Admission::Full => {
                step.keep_value(key, value);
                self.dequeue(step, key);
                let lock = &mut step.locks[key];
                lock.op = op;
                lock.requested = Some(mode);
                lock.queue = Queue::Converting;
                self.enqueue(step, key);
                step.report_queued(key, from);
                self.notify_holders(step, mode, key);
            }
        }
        Ok(())
    }

    /// Returns whether a lock that holds `own` blocks a queued conversion, so that queueing behind it would deadlock.
    pub(crate) fn would_deadlock(&self, own: Mode) -> bool {
        !self.converting().wanted.admit(own)
    }

    /// Lowers a lock's granted mode to NL, in any queue.
    pub(super) fn demote(&mut self, step: &mut Step<'_>, key: LockKey) {
        let is_granted = step.locks[key].queue == Queue::Granted;
        let mut was_indexed = false;
        if let (true, Some(holder_index)) = (is_granted, self.holder_index_mut()) {
            holder_index.remove(step.locks, key);
            was_indexed = true;
        }
        step.locks[key].status |= StatusFlags::DEMOTED;
        if let Some(mode) = step.locks[key].granted.replace(Mode::Nl) {
            self.uncount_holder(mode);
            self.count_holder(step.locks, Mode::Nl);
        }
        if let (true, Some(holder_index)) = (was_indexed, self.holder_index_mut()) {
            holder_index.insert(step.locks, key);
        }
    }
}

impl Lock {
    /// Records that a conversion used `VALBLK`, even if it is then refused.
    pub(crate) fn note_value(&mut self, flags: RequestFlags) {
        if flags.contains(RequestFlags::VALBLK) {
            self.marks |= LockFlags::VALUE_SEEN;
        }
    }
}
