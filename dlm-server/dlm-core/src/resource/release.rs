//! Ends a lock or its wait on one resource: by a cancel, by an unlock, or because its owner (a task) or session ended.

use super::lock::{Lock, LockFlags, LockKey};
use super::{Resource, Step};
use crate::deadlock::Queue;
use crate::flags::{RequestFlags, StatusFlags};
use crate::ids::{OpId, Token};
use crate::outputs::Change;
use crate::status::{Refusal, Status};
use crate::value::ValueBlock;

impl Lock {
    /// Checks that the lock can be unlocked with these flags.
    ///
    /// fs/dlm refuses a second `FORCEUNLOCK`, and counts that flag on the request or conversion as the first.
    pub(crate) fn check_unlock(&self, flags: RequestFlags) -> Result<(), Refusal> {
        let forced = flags & self.flags & RequestFlags::FORCEUNLOCK;
        if flags.fit_unlock() && forced.is_empty() {
            Ok(())
        } else {
            Err(Refusal::Flags)
        }
    }

    /// Checks that the lock can be cancelled. fs/dlm remembers a cancel until the next conversion, and refuses a second
    /// one even if there is nothing to cancel.
    pub(crate) fn check_cancel(&self, flags: RequestFlags) -> Result<(), Refusal> {
        if !flags.fit_unlock() {
            Err(Refusal::Flags)
        } else if self.flags.contains(RequestFlags::CANCEL) {
            Err(Refusal::AlreadyCancelled)
        } else {
            Ok(())
        }
    }
}

impl Resource {
    /// Cancels the lock's wait on behalf of `op`. Returns whether the lock is gone. A lock that was never granted is
    /// removed, whereas a converting lock keeps its mode.
    pub(crate) fn cancel(
        &mut self,
        step: &mut Step<'_>,
        key: LockKey,
        op: OpId,
        flags: RequestFlags,
    ) -> bool {
        let lock = &mut step.locks[key];
        lock.flags |= flags | RequestFlags::CANCEL;
        lock.status = StatusFlags::empty();
        let gone = self.stop_waiting(step, key, Status::Cancelled);
        step.answer(key, op, Status::CancelDone, self.value_sequence());
        self.finish_wait(step, key, gone);
        gone
    }

    /// Ends the lock's wait with `status`. Returns whether the lock is gone.
    pub(crate) fn end_wait(&mut self, step: &mut Step<'_>, key: LockKey, status: Status) -> bool {
        step.locks[key].status = StatusFlags::empty();
        let gone = self.stop_waiting(step, key, status);
        self.finish_wait(step, key, gone);
        gone
    }

    /// Dequeues the lock and replies to its operation. Returns whether the lock is gone.
    fn stop_waiting(&mut self, step: &mut Step<'_>, key: LockKey, status: Status) -> bool {
        let lock = &step.locks[key];
        let (op, gone) = (lock.op, lock.granted.is_none());
        // If the waiter is removed because its owner ended, the caller has already written the trace record.
        if !(gone && lock.marks.contains(LockFlags::ORPHAN)) {
            step.trace(key, Change::Failed { op, status });
        }
        step.take_value(key);
        self.clear_request(step, key);
        step.answer(key, op, status, self.value_sequence());
        gone
    }

    /// Puts a lock that still holds a mode back into the granted queue, and grants other waiters.
    fn finish_wait(&mut self, step: &mut Step<'_>, key: LockKey, gone: bool) {
        if !gone {
            self.enqueue(step, key);
        }
        self.settle(step);
    }

    /// Releases a lock and ends its waiting operation, if any. The caller then frees the lock.
    pub(crate) fn unlock(
        &mut self,
        step: &mut Step<'_>,
        key: LockKey,
        op: OpId,
        flags: RequestFlags,
        value: Option<ValueBlock>,
    ) {
        let lock = &step.locks[key];
        if lock.queue != Queue::Granted {
            step.trace(key, Change::Unlocked { op: lock.op });
        }
        step.trace(key, Change::Unlocked { op });
        let lock = &mut step.locks[key];
        lock.flags |= flags;
        lock.status = StatusFlags::empty();
        self.remove(step, key, value);
        step.answer(key, op, Status::Unlocked, self.value_sequence());
        self.settle(step);
    }

    /// Removes a lock whose owner or session has ended. If `dirty`, it may have been writing the value block.
    pub(crate) fn purge(&mut self, step: &mut Step<'_>, key: LockKey, dirty: bool) {
        let lock = &mut step.locks[key];
        lock.flags.set(RequestFlags::IVVALBLK, dirty);
        lock.status = StatusFlags::empty();
        self.remove(step, key, None);
    }

    /// Marks a lock as an orphan, which outlives its owner, and cancels its wait.
    pub(crate) fn orphan(&mut self, step: &mut Step<'_>, key: LockKey) {
        let lock = &mut step.locks[key];
        lock.marks |= LockFlags::ORPHAN;
        if lock.queue != Queue::Granted {
            self.end_wait(step, key, Status::Cancelled);
        }
    }

    /// Dequeues the lock, clears its mode and replies to its waiting operation, if any.
    fn remove(&mut self, step: &mut Step<'_>, key: LockKey, value: Option<ValueBlock>) {
        let waits = step.locks[key].queue != Queue::Granted;
        self.release_value(&step.locks[key], value);
        step.take_value(key);
        self.clear_request(step, key);
        let lock = &mut step.locks[key];
        lock.granted = None;
        lock.token = Token::default();
        let op = lock.op;
        if waits {
            step.answer(key, op, Status::Unlocked, 0);
        }
    }

    /// Dequeues the lock and clears its request.
    fn clear_request(&mut self, step: &mut Step<'_>, key: LockKey) {
        self.dequeue(step, key);
        let lock = &mut step.locks[key];
        lock.requested = None;
        lock.queue = Queue::Granted;
    }
}
