//! Handles a client session's operations on single locks, from the caller's request to the master's reply.
//!
//! A master can fail or hand over its slot before it replies. So the session keeps each operation until the reply has
//! arrived, and records the result in its own table of locks, the *lock book*. If a master fails, `reassert.rs` uses
//! both to report the session's locks to the new master.

use alloc::boxed::Box;
use alloc::vec::Vec;

use dlm_core::{LockId, Mode, OpId, Owner, Refusal, RequestFlags, SlotId};
use dlm_core::{Status, StatusFlags, Token, ValueBlock};

use super::event::{Action, Completion, LockNotice, Outcome, Tag};
use super::link::{Done, OperationKind, ToServer};
use super::locks::{LOCKS_MAX, Lock, Pending};
use super::state::{Op, SessionMachine, is_cancel, report_gone};
use crate::numbered::fit;

impl<T: Tag> SessionMachine<T> {
    /// Returns the number of pending unlocks.
    #[must_use]
    pub const fn unlocks(&self) -> usize {
        self.op_counts.unlocks
    }

    /// Returns whether a cancel of this lock is pending.
    #[must_use]
    pub fn is_cancelling(&self, lock: LockId) -> bool {
        let has_cancel = |lock: &Lock| {
            let unlock = lock.pending.unlock.and_then(|op| self.ops.get(&op));
            lock.pending.cancel.is_some() || unlock.is_some_and(|op| is_cancel(&op.kind))
        };
        self.op_counts.cancels > 0 && self.book.get(lock).is_some_and(has_cancel)
    }

    /// Returns whether a lock has had a blocking callback.
    #[must_use]
    pub fn is_wanted(&self, lock: LockId) -> bool {
        self.book.get(lock).is_some_and(|lock| lock.wanted)
    }

    /// Starts an operation: records it, and sends it now or once its slot's master is ready. If the session refuses the
    /// operation, it replies at once.
    pub(super) fn operate(&mut self, tag: T, mut kind: OperationKind, out: &mut Vec<Action<T>>) {
        // An unlock with `CANCEL` is a cancel. If its flags are invalid, it stays an unlock, which the master refuses.
        if let OperationKind::Unlock { lock, flags, .. } = kind
            && flags.contains(RequestFlags::CANCEL)
            && flags.fit_unlock()
        {
            kind = OperationKind::Cancel { lock };
        }
        let op = OpId(self.next_op);
        let slot = match self.record(op, &mut kind) {
            Ok(slot) => slot,
            Err(refusal) => {
                let completion = Completion {
                    lock: kind.lock(),
                    status: Status::Refused(refusal),
                    mode: self.book.get(kind.lock()).and_then(|lock| lock.granted),
                    token: Token(0),
                    flags: StatusFlags::empty(),
                    value: None,
                };
                let answer = Outcome::Lock(completion);
                out.push(Action::Answer { tag, answer });
                return;
            }
        };
        self.next_op += 1;
        self.op_counts.add(&kind, 1);
        let mut entry = Op {
            tag,
            kind,
            slot,
            sent: false,
            send_count: 0,
            number: 0,
            serial: None,
            moved: false,
            blocking: None,
        };
        self.by_slot.add(slot, op);
        if self.unsent.is_empty() && !self.owes_claims(slot) {
            self.transmit(op, &mut entry, out);
        }
        let waits = !entry.sent;
        self.ops.insert(op, entry);
        if waits {
            self.unsent.insert((slot, op));
            self.send_slot(slot, out);
        }
    }

    /// Records an operation in the lock book. Refuses impossible or conflicting operations as the master would, so that
    /// a lock's claim is always unambiguous and valid.
    fn record(&mut self, op: OpId, kind: &mut OperationKind) -> Result<SlotId, Refusal> {
        let is_full = self.book.len() >= LOCKS_MAX;
        let id = kind.lock();
        let known = self.book.get_mut(id);
        if let OperationKind::Request {
            lockspace,
            name,
            owner,
            ..
        } = kind
        {
            if known.is_some() {
                return Err(Refusal::LockIdInUse);
            }
            let space = self.spaces.get(lockspace);
            if space.is_none_or(|space| space.leaving) {
                return Err(Refusal::NoSuchLockspace);
            }
            if is_full {
                return Err(Refusal::LocksPerSession);
            }
            let bytes = self.book.name(name.as_bytes());
            let slot = SlotId::of(*lockspace, name);
            let lock = new_lock(op, *lockspace, bytes, slot, *owner);
            self.book.insert(id, lock);
            return Ok(slot);
        }
        let lock = known.ok_or(Refusal::NoSuchLock)?;
        // Pad the value as the master does, so that a claim has the same bytes that others have read.
        if let Some(value) = value_of(kind) {
            let length = self.spaces.get(&lock.lockspace);
            let fitted = length.and_then(|space| value.clone().fitted(space.value_length));
            *value = fitted.ok_or(Refusal::ValueLength)?;
        }
        // As in fs/dlm, invalid flags take precedence over `Busy`.
        let has_valid_flags = match kind {
            OperationKind::Convert { flags, .. } => flags.fit_conversion(),
            OperationKind::Unlock { flags, .. } => flags.fit_unlock(),
            _ => true,
        };
        let pending = &mut lock.pending;
        if !has_valid_flags && pending.any() {
            return Err(Refusal::Flags);
        }
        let field = match kind {
            OperationKind::Convert { .. } if pending.any() => return Err(Refusal::Busy),
            OperationKind::Cancel { .. } if pending.unlock.is_some() => return Err(Refusal::Busy),
            OperationKind::Convert { .. } => &mut pending.main,
            OperationKind::Cancel { .. } => &mut pending.cancel,
            _ => &mut pending.unlock,
        };
        if field.is_some() {
            return Err(Refusal::Busy);
        }
        *field = Some(op);
        Ok(lock.slot)
    }

    /// Queues a slot's pending operations for its new master.
    pub(super) fn send_again(&mut self, slot: SlotId) {
        for op in self.ops_in(slot) {
            self.unsent.insert((slot, op));
            if let Some(op) = self.ops.get_mut(&op) {
                op.moved |= op.sent;
            }
        }
    }

    pub(super) fn ops_in(&self, slot: SlotId) -> Vec<OpId> {
        let listed = self.by_slot.of(slot);
        listed.filter(|op| self.ops.contains_key(op)).collect()
    }

    /// Sends the unsent operations of all slots whose masters are reachable.
    pub(super) fn send_unsent(&mut self, out: &mut Vec<Action<T>>) {
        let mut next = self.unsent.first().map(|&(slot, _)| slot);
        while let Some(slot) = next {
            self.send_slot(slot, out);
            let after = (slot, OpId(u64::MAX));
            next = self.unsent.range(after..).next().map(|&(slot, _)| slot);
        }
    }

    /// Sends a slot's unsent operations in order, but not before its claims.
    fn send_slot(&mut self, slot: SlotId, out: &mut Vec<Action<T>>) {
        if self.owes_claims(slot) || self.stream_of(slot).is_none() {
            return;
        }
        let waiting = self.unsent.range((slot, OpId(0))..=(slot, OpId(u64::MAX)));
        let waiting: Vec<(SlotId, OpId)> = waiting.copied().collect();
        for (_, op) in waiting {
            self.unsent.remove(&(slot, op));
            if let Some(mut entry) = self.ops.remove(&op) {
                self.transmit(op, &mut entry, out);
                self.ops.insert(op, entry);
            }
        }
    }

    /// Sends an operation if its slot's master is reachable.
    fn transmit(&mut self, op: OpId, entry: &mut Op<T>, out: &mut Vec<Action<T>>) {
        let slot = entry.slot;
        let epoch = self.map.slot(slot).epoch;
        if let Some(stream) = self.stream_of(slot) {
            entry.sent = true;
            entry.send_count = entry.send_count.saturating_add(1);
            let kind = entry.kind.clone();
            let message = |number| ToServer::Operation {
                number,
                op,
                slot,
                epoch,
                kind,
            };
            stream.send(message, out);
            entry.number = stream.number;
        }
    }

    /// Applies a master's reply and passes it to the caller. Ignores it if the previous master has already replied.
    pub(super) fn done(&mut self, done: Done, out: &mut Vec<Action<T>>) {
        let Some(op) = self.ops.remove(&done.op) else {
            return;
        };
        fit(&mut self.ops);
        self.op_counts.add(&op.kind, -1);
        let ops = &self.ops;
        self.by_slot
            .note_removal(op.slot, |op| ops.contains_key(&op));
        self.unsent.remove(&(op.slot, done.op));
        let lock = op.kind.lock();
        let mut mode = None;
        if done.status == Status::Adopted {
            mode = self.adopted(&op, &done);
        } else if let Some(entry) = self.book.entry(lock) {
            entry.lock.pending.ended(done.op);
            entry.lock.done(&op.kind, &done);
            mode = entry.lock.granted;
            if entry.lock.is_gone() {
                self.book.remove(lock);
            } else if mode.is_none() {
                entry.listener = None;
            } else if matches!(op.kind, OperationKind::Request { .. }) {
                entry.listener = op.tag.listener().map(|listener| (done.op, listener));
            }
        }
        let completion = Completion {
            lock: done.lock,
            status: done.status,
            mode,
            token: done.token,
            flags: done.flags,
            value: done.value.map(|(_, value)| value),
        };
        let answer = Outcome::Lock(completion);
        let tag = op.tag;
        out.push(Action::Answer { tag, answer });
        if let (Some(mode), true) = (op.blocking, mode.is_some()) {
            self.notify(lock, LockNotice::Blocking(mode), out);
        }
    }

    /// Gives an orphan to its adopter and returns its mode. The orphan keeps its id, and the request's own entry is
    /// removed.
    fn adopted(&mut self, op: &Op<T>, done: &Done) -> Option<Mode> {
        let mode = self.book.entry(done.lock).and_then(|orphan| {
            orphan.lock.orphan = false;
            orphan.lock.done(&op.kind, done);
            orphan.listener = op.tag.listener().map(|listener| (done.op, listener));
            orphan.lock.granted
        });
        if let Some(request) = self.book.get_mut(op.kind.lock()) {
            request.pending.ended(done.op);
        }
        self.forget_if_gone(op.kind.lock());
        mode
    }

    pub(super) fn notify(&mut self, lock: LockId, notice: LockNotice, out: &mut Vec<Action<T>>) {
        let listener = self.book.entry(lock).and_then(|entry| match notice {
            LockNotice::Orphaned(_) => entry.take_listener(),
            LockNotice::Blocking(_) | LockNotice::Weakened(_) => entry.listener(),
        });
        out.push(Action::Notify {
            listener,
            lock,
            notice,
        });
    }

    pub(super) fn forget_if_gone(&mut self, lock: LockId) {
        if self.book.get(lock).is_some_and(Lock::is_gone) {
            self.book.remove(lock);
        }
    }

    pub(super) fn queued(&mut self, op: OpId, serial: u64) {
        if let Some(op) = self.ops.get_mut(&op) {
            op.serial = Some(serial);
        }
    }

    /// Passes a blocking callback on. If the lock's operation has moved to a new master, `done` repeats the callback.
    pub(super) fn blocking(&mut self, lock: LockId, mode: Mode, out: &mut Vec<Action<T>>) {
        let Some(entry) = self.book.get_mut(lock) else {
            return;
        };
        entry.wanted = true;
        if let Some(op) = entry.pending.main.and_then(|op| self.ops.get_mut(&op))
            && op.moved
        {
            op.blocking = op.blocking.max(Some(mode));
        }
        self.notify(lock, LockNotice::Blocking(mode), out);
    }

    pub(super) fn orphaned(&mut self, lock: LockId, owner: Owner, out: &mut Vec<Action<T>>) {
        if let Some(entry) = self.book.get_mut(lock) {
            entry.orphan = true;
            entry.owner = owner;
            self.notify(lock, LockNotice::Orphaned(owner), out);
        }
    }

    /// Stops claiming a purged orphan. Its pending operations get their own replies. The previous master's `Orphaned`
    /// event may still arrive later.
    pub(super) fn orphan_purged(&mut self, lock: LockId, out: &mut Vec<Action<T>>) {
        if let Some(entry) = self.book.entry(lock) {
            (entry.lock.granted, entry.lock.answered_mode) = (None, None);
            report_gone(entry.take_listener(), out);
            self.forget_if_gone(lock);
        }
    }
}

const fn value_of(kind: &mut OperationKind) -> Option<&mut ValueBlock> {
    match kind {
        OperationKind::Convert { value, .. } | OperationKind::Unlock { value, .. } => {
            value.as_mut()
        }
        _ => None,
    }
}

#[inline]
fn new_lock(
    op: OpId,
    lockspace: dlm_core::LockspaceId,
    name: Box<[u8]>,
    slot: SlotId,
    owner: Owner,
) -> Lock {
    Lock {
        lockspace,
        name,
        slot,
        owner,
        flags: RequestFlags::empty(),
        granted: None,
        answered_mode: None,
        token: Token(0),
        orphan: false,
        wanted: false,
        uses_values: false,
        asked_values: false,
        value_sequence: 0,
        value: None,
        first: op,
        pending: Pending {
            main: Some(op),
            ..Pending::default()
        },
    }
}
