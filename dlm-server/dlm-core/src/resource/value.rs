//! Reads and stores a resource's lock value block (its *value*): on a grant, where the old and new modes decide the
//! direction ([`Transfer`](crate::value::Transfer)), and on the release of a PW or EX lock.
//!
//! The rules are those of fs/dlm (`set_lvb_lock`, `set_lvb_unlock`). An invalid value stays invalid until the next
//! store. A grant reports an invalid value with `VALNOTVALID` if it reads a value, or if its modes transfer nothing.

use super::{Resource, ResourceFlags, Step};
use crate::flags::{RequestFlags, StatusFlags};
use crate::mode::Mode;
use crate::value::{Transfer, ValueBlock, ValueLength};

use alloc::boxed::Box;

use super::lock::{Lock, LockFlags, LockKey};
use super::queue::Stored;

impl Lock {
    /// Returns whether the lock's operation may read or store a value: it has `VALBLK`, and the lock has a value block.
    const fn carries_value(&self) -> bool {
        self.flags.contains(RequestFlags::VALBLK) && self.marks.contains(LockFlags::VALUE_ATTACHED)
    }

    /// Records an accepted operation's flags, and clears the status flags of the previous one.
    pub(super) fn accept(&mut self, flags: RequestFlags) {
        self.flags = flags;
        self.status = StatusFlags::empty();
        let seen = self.marks.contains(LockFlags::VALUE_SEEN);
        self.marks.set(LockFlags::VALUE_ATTACHED, seen);
    }
}

impl Resource {
    pub(crate) fn value(&self) -> Option<&Stored> {
        self.queues.as_ref()?.value.as_deref()
    }

    pub(crate) fn set_value(&mut self, stored: Stored) {
        self.queues.get_or_insert_default().value = Some(Box::new(stored));
    }

    /// Reads or stores the value for a grant of `to`, and returns any value read. `given` is the operation's value.
    pub(super) fn transfer_value(
        &mut self,
        lock: &mut Lock,
        to: Mode,
        given: Option<ValueBlock>,
    ) -> Option<ValueBlock> {
        let mut read = None;
        match Transfer::of(lock.granted, to) {
            Transfer::Nothing => {}
            Transfer::Read if lock.carries_value() => {
                read = Some(self.value()?.value.clone());
            }
            Transfer::Read => return None,
            Transfer::Write if lock.flags.contains(RequestFlags::IVVALBLK) => {
                self.invalidate();
                return None;
            }
            Transfer::Write if lock.carries_value() => self.store(given?),
            Transfer::Write => return None,
        }
        if self.value_invalid() {
            lock.status |= StatusFlags::VALNOTVALID;
        }
        read
    }

    /// Stores or invalidates the value when a PW or EX lock is released. `given` is the unlock's value.
    pub(super) fn release_value(&mut self, lock: &Lock, given: Option<ValueBlock>) {
        if lock.granted < Some(Mode::Pw) {
            return;
        }
        if lock.flags.contains(RequestFlags::IVVALBLK) {
            self.invalidate();
        } else if let (true, Some(value)) = (lock.carries_value(), given) {
            self.store(value);
        }
    }

    fn store(&mut self, value: ValueBlock) {
        let sequence = self.value_sequence().saturating_add(1);
        self.set_value(Stored { sequence, value });
        self.flags.remove(ResourceFlags::VALUE_INVALID);
    }

    fn invalidate(&mut self) {
        self.flags.insert(ResourceFlags::VALUE_INVALID);
        if let Some(stored) = self.queues.as_mut().and_then(|it| it.value.as_mut()) {
            stored.sequence = stored.sequence.saturating_add(1);
        }
    }

    /// Replaces a value that may have been lost with zeros, marked invalid.
    pub(crate) fn lose_value(&mut self, length: ValueLength) {
        let value = ValueBlock::zeros(length);
        self.set_value(Stored { sequence: 1, value });
        self.flags.insert(ResourceFlags::VALUE_INVALID);
    }

    /// Returns the value's sequence number, or zero if none was stored.
    pub(crate) fn value_sequence(&self) -> u64 {
        self.value().map_or(0, |stored| stored.sequence)
    }
}

impl Step<'_> {
    /// Keeps the value that came with a queued conversion from PW or EX, because the later grant may store it. Such a
    /// conversion waits only for a stronger mode, but may be granted a weaker mode through `ALTPR` or `ALTCW`.
    pub(super) fn keep_value(&mut self, key: LockKey, given: Option<ValueBlock>) {
        if let (true, Some(value)) = (self.locks[key].granted >= Some(Mode::Pw), given) {
            self.unstored.insert(key, value);
        }
    }

    /// Takes the value kept for a lock that leaves the queue.
    pub(super) fn take_value(&mut self, key: LockKey) -> Option<ValueBlock> {
        self.unstored.remove(&key)
    }
}
