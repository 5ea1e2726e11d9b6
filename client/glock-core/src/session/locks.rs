//! The *lock book*, a client session's table of its locks. An entry has the data for the lock's *claim*, which reports
//! it to a new master after a failure, and the *listener*, the caller's own data for callbacks.
//!
//! A lock takes 120 bytes, plus its listener, name, value and index entries. Entries are boxed, so growing the table
//! moves only pointers and does not stall a session with a million locks.

use alloc::boxed::Box;
use alloc::vec::Vec;

use dlm_core::{LockId, LockspaceId, Mode, OpId, Owner, RequestFlags, ResourceName, SlotId};
use dlm_core::{Refusal, Status, StatusFlags, Token};

use super::by_slot::BySlot;
use super::link::{Done, OperationKind};
use crate::numbered::{IdMap, fit};
use dlm_core::recovery::KnownValue;

/// The maximum number of locks of a session, held or requested. It equals a lock table's default limit per session, so
/// that a single server can hold them all.
pub const LOCKS_MAX: usize = dlm_core::limits::LOCKS_PER_SESSION_MAX_DEFAULT;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Lock {
    pub(super) lockspace: LockspaceId,
    pub(super) name: Box<[u8]>,
    pub(super) slot: SlotId,
    pub(super) owner: Owner,
    /// The flags of the last request or conversion that got a reply.
    pub(super) flags: RequestFlags,
    pub(super) granted: Option<Mode>,
    /// The mode in the last reply. A claim may have weakened `granted` since.
    pub(super) answered_mode: Option<Mode>,
    /// Whether a blocking callback has arrived.
    pub(super) wanted: bool,
    pub(super) token: Token,
    pub(super) orphan: bool,
    /// A request or conversion that was accepted came with `VALBLK`: the lock can store values.
    pub(super) uses_values: bool,
    /// A conversion with `VALBLK` was refused: values can be stored from the next accepted conversion on, as in fs/dlm.
    pub(super) asked_values: bool,
    pub(super) value_sequence: u64,
    pub(super) value: Option<Box<KnownValue>>,
    /// The request that created the lock. Claims are sent in this order.
    pub(super) first: OpId,
    pub(super) pending: Pending,
}

/// The operations in progress on a lock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Pending {
    /// The request or conversion.
    pub(super) main: Option<OpId>,
    pub(super) cancel: Option<OpId>,
    pub(super) unlock: Option<OpId>,
}

impl Pending {
    pub(super) const fn any(self) -> bool {
        self.main.is_some() || self.cancel.is_some() || self.unlock.is_some()
    }

    #[inline]
    pub(super) fn ended(&mut self, op: OpId) {
        for pending in [&mut self.main, &mut self.cancel, &mut self.unlock] {
            if *pending == Some(op) {
                *pending = None;
            }
        }
    }
}

impl Lock {
    /// Returns whether the lock is not held and has no pending operation.
    pub(super) const fn is_gone(&self) -> bool {
        self.granted.is_none() && !self.pending.any()
    }

    pub(super) fn resource(&self) -> ResourceName {
        match ResourceName::new(&self.name) {
            Ok(name) => name,
            Err(_) => unreachable!("the bytes are those of a name"),
        }
    }

    /// Applies the reply to an operation on this lock.
    #[inline]
    pub(super) fn done(&mut self, kind: &OperationKind, done: &Done) {
        match *kind {
            OperationKind::Request { flags, owner, .. } => {
                (self.granted, self.answered_mode) = (done.mode, done.mode);
                self.accepted(flags, owner, done);
            }
            OperationKind::Convert { flags, owner, .. } => {
                let from = self.granted;
                if matches!(done.status, Status::Refused(_)) {
                    self.asked_values |= flags.contains(RequestFlags::VALBLK);
                    return;
                }
                self.accepted(flags, owner, done);
                match done.status {
                    Status::Unlocked => self.granted = None,
                    // During recovery, a master replies to a trylock without looking at the lock.
                    _ => {
                        self.granted = done.mode.or(self.granted);
                        self.answered_mode = done.mode.or(self.answered_mode);
                    }
                }
                if done.status == Status::Granted {
                    self.remember_stored(kind, from, done);
                }
            }
            OperationKind::Unlock { .. } => {
                // A resumed session may repeat an unlock that the master has applied.
                if let Status::Unlocked | Status::Refused(Refusal::NoSuchLock) = done.status {
                    self.granted = None;
                }
            }
            OperationKind::Cancel { .. } => {
                // The master remembers the cancel until the next conversion. A claim passes it on to a new master.
                if !matches!(done.status, Status::Refused(_)) {
                    self.flags |= RequestFlags::CANCEL;
                }
            }
        }
    }

    #[inline]
    fn accepted(&mut self, flags: RequestFlags, owner: Owner, done: &Done) {
        self.flags = flags;
        self.owner = owner;
        self.uses_values |= self.asked_values || flags.contains(RequestFlags::VALBLK);
        if done.mode.is_some() && done.token != Token(0) {
            self.token = done.token;
        }
        self.value_sequence = self.value_sequence.max(done.value_sequence);
        if let Some((sequence, bytes)) = &done.value {
            self.value_sequence = self.value_sequence.max(*sequence);
            self.value = Some(Box::new(KnownValue {
                sequence: *sequence,
                bytes: bytes.clone(),
                valid: !done.flags.contains(StatusFlags::VALNOTVALID),
            }));
        }
    }

    /// Remembers the value that a granted conversion from `from` has stored.
    fn remember_stored(&mut self, kind: &OperationKind, from: Option<Mode>, done: &Done) {
        if let Some(ValueEffect::Value(bytes)) = conversion_effect(kind, from, done.mode) {
            self.value = Some(Box::new(KnownValue {
                sequence: done.value_sequence,
                bytes,
                valid: true,
            }));
        }
    }
}

/// An operation's effect on the resource's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ValueEffect {
    Value(dlm_core::ValueBlock),
    Invalid,
}

/// Returns the effect of a conversion from `from` to `to` on the value. Only the conversion's own flags count.
pub(super) fn conversion_effect(
    kind: &OperationKind,
    from: Option<Mode>,
    to: Option<Mode>,
) -> Option<ValueEffect> {
    use dlm_core::value::Transfer;
    let OperationKind::Convert { flags, value, .. } = kind else {
        return None;
    };
    let writes = Transfer::of(Some(from?), to?) == Transfer::Write;
    writes.then(|| effect_of(*flags, value.as_ref())).flatten()
}

/// Returns the effect of an unlock from `from` on the value. As in fs/dlm, the flags of the last accepted request or
/// conversion (`before`) count too, and a value is stored only if the lock has ever used `VALBLK` (`uses_values`).
pub(super) fn unlock_effect(
    kind: &OperationKind,
    from: Option<Mode>,
    before: RequestFlags,
    uses_values: bool,
) -> Option<ValueEffect> {
    let OperationKind::Unlock { flags, value, .. } = kind else {
        return None;
    };
    if !matches!(from, Some(Mode::Pw | Mode::Ex)) {
        return None;
    }
    effect_of(*flags | before, value.as_ref().filter(|_| uses_values))
}

fn effect_of(flags: RequestFlags, value: Option<&dlm_core::ValueBlock>) -> Option<ValueEffect> {
    if flags.contains(RequestFlags::IVVALBLK) {
        return Some(ValueEffect::Invalid);
    }
    let value = value.filter(|_| flags.contains(RequestFlags::VALBLK))?;
    Some(ValueEffect::Value(value.clone()))
}

#[derive(Clone, Debug)]
pub(super) struct Entry<L> {
    pub(super) lock: Lock,
    /// The caller's listener, with the request that created or adopted the lock.
    pub(super) listener: Option<(OpId, L)>,
}

impl<L: Clone> Entry<L> {
    pub(super) fn listener(&self) -> Option<L> {
        self.listener.as_ref().map(|(_, listener)| listener.clone())
    }

    pub(super) fn take_listener(&mut self) -> Option<L> {
        self.listener.take().map(|(_, listener)| listener)
    }
}

type Locks<L> = IdMap<LockId, Box<Entry<L>>>;

/// Returns whether the lock that request `first` created still exists. Its id may have been reused.
fn is_live<L>(locks: &Locks<L>, (first, id): (OpId, LockId)) -> bool {
    locks
        .get(&id)
        .is_some_and(|entry| entry.lock.first == first)
}

/// The maximum number of boxed entries kept for reuse.
const SPARE_MAX: usize = 1 << 10;

#[derive(Clone, Debug)]
pub(super) struct Book<L> {
    locks: Locks<L>,
    by_slot: BySlot<(OpId, LockId)>,
    /// Boxes of removed locks. Allocating would take longer than everything else here.
    #[allow(clippy::vec_box, reason = "a box goes from the table into it and back")]
    spare: Vec<Box<Entry<L>>>,
}

impl<L> Default for Book<L> {
    fn default() -> Self {
        Self {
            locks: Locks::default(),
            by_slot: BySlot::default(),
            spare: Vec::new(),
        }
    }
}

impl<L: Clone> Book<L> {
    pub(super) fn len(&self) -> usize {
        self.locks.len()
    }

    pub(super) fn get(&self, lock: LockId) -> Option<&Lock> {
        self.locks.get(&lock).map(|entry| &entry.lock)
    }

    pub(super) fn get_mut(&mut self, lock: LockId) -> Option<&mut Lock> {
        self.locks.get_mut(&lock).map(|entry| &mut entry.lock)
    }

    pub(super) fn entry(&mut self, lock: LockId) -> Option<&mut Entry<L>> {
        self.locks.get_mut(&lock).map(|entry| &mut **entry)
    }

    /// Takes the listeners that `is_gone` selects by their lock and their request.
    pub(super) fn take_listeners(&mut self, is_gone: impl Fn(&Lock, OpId) -> bool) -> Vec<L> {
        let taken = self.locks.values_mut().filter_map(|entry| {
            let Entry { lock, listener } = &mut **entry;
            listener.take_if(|(since, _)| is_gone(lock, *since))
        });
        taken.map(|(_, listener)| listener).collect()
    }

    /// Iterates in no particular order.
    pub(super) fn iter(&self) -> impl Iterator<Item = (LockId, &Lock)> {
        self.locks.iter().map(|(&id, entry)| (id, &entry.lock))
    }

    /// Copies the name for the next lock, into a spare allocation if one fits.
    pub(super) fn name(&mut self, name: &[u8]) -> Box<[u8]> {
        let spare = self.spare.last_mut();
        match spare.map(|entry| core::mem::take(&mut entry.lock.name)) {
            Some(mut boxed) if boxed.len() == name.len() => {
                boxed.copy_from_slice(name);
                boxed
            }
            _ => name.into(),
        }
    }

    pub(super) fn insert(&mut self, id: LockId, lock: Lock) {
        self.by_slot.add(lock.slot, (lock.first, id));
        let boxed = match self.spare.pop() {
            Some(mut boxed) => {
                boxed.lock = lock;
                boxed
            }
            None => Box::new(Entry {
                lock,
                listener: None,
            }),
        };
        self.locks.insert(id, boxed);
    }

    /// Removes a lock and returns its listener.
    pub(super) fn remove(&mut self, id: LockId) -> Option<L> {
        let mut entry = self.locks.remove(&id)?;
        fit(&mut self.locks);
        let locks = &self.locks;
        self.by_slot
            .note_removal(entry.lock.slot, |key| is_live(locks, key));
        let listener = entry.take_listener();
        if self.spare.len() < SPARE_MAX {
            entry.lock.value = None;
            self.spare.push(entry);
        }
        listener
    }

    /// Returns a slot's locks in the order of their requests.
    pub(super) fn in_slot(&self, slot: SlotId) -> impl Iterator<Item = LockId> {
        let listed = self.by_slot.of(slot);
        let listed = listed.filter(|&key| is_live(&self.locks, key));
        listed.map(|(_, lock)| lock)
    }

    /// Returns whether the table and the index by slot agree.
    pub(super) fn is_indexed(&self) -> bool {
        let is_listed = |(id, lock): (LockId, &Lock)| {
            let mut listed = self.by_slot.of(lock.slot);
            listed.any(|key| key == (lock.first, id))
        };
        self.by_slot.len() == self.locks.len() && self.iter().all(is_listed)
    }
}

// The header of this file states this size.
const _: () = assert!(size_of::<Lock>() <= 120);
