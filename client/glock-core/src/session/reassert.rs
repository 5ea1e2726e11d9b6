//! The client's part of lock recovery.
//!
//! A master keeps its locks only in memory, so they are lost if it fails. As in the recovery of Linux's DLM, the new
//! master rebuilds the lock table from what the lock owners report. The session sends one *claim* for each lock that it
//! has in the affected slot.
//!
//! If an operation had no reply yet, the session cannot know whether the failed master applied it. For example, after a
//! conversion from EX to PR, the master may already have granted PR to another session. So the session claims only the
//! mode that it holds in both cases, here PR, and lowers its own record of the lock to that mode. The documentation of
//! [`Claim`] has the rules. A claim may include the id of the pending operation, and the new master then replies to
//! that operation. The session resends all other pending operations.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use dlm_core::{LockId, Mode, OpId, Owner, RequestFlags, SlotId};

use super::event::{Action, LockNotice, Tag};
use super::link::{OperationKind, ToServer};
use super::locks::{Lock, ValueEffect, conversion_effect, unlock_effect};
use super::state::Op;
use super::streams::Stream;
use super::{SessionMachine, report_gone};
use dlm_core::recovery::{Claim, ClaimedState, KnownValue, surely_held};

/// The maximum number of claims in a message. With the longest names and values, they take about 400 kilobytes.
pub const CLAIMS_PER_MESSAGE_MAX: usize = 1024;

/// The maximum number of slots whose claims are in flight to one server. A session with a million locks has four
/// thousand in each slot, and this limit keeps it from building all their claims in memory at once.
pub const CLAIMED_SLOTS_MAX: usize = 16;

/// One lock's claim and its consequences.
struct Reassertion {
    claim: Option<Claim>,
    /// The mode that the lock holds after the claim.
    held: Option<Mode>,
    /// The operations that the claim includes. The new master replies to them.
    named: Vec<OpId>,
    /// Whether the lock counts as removed by a pending *bulk* operation on many locks, such as leaving a lockspace.
    removed_by_bulk: bool,
}

impl<T: Tag> SessionMachine<T> {
    pub(super) fn owes_claims(&self, slot: SlotId) -> bool {
        self.map.slot(slot).owes_claims
    }

    /// Sends the outstanding claims to all reachable masters.
    pub(super) fn claim_all(&mut self, out: &mut Vec<Action<T>>) {
        let owed = Vec::from_iter(SlotId::all().filter(|&slot| self.owes_claims(slot)));
        for slot in owed {
            let has_room = |stream: &mut Stream| stream.claiming.len() < CLAIMED_SLOTS_MAX;
            if self.stream_of(slot).is_some_and(has_room) {
                self.claim_slot(slot, out);
            }
        }
    }

    fn claim_slot(&mut self, slot: SlotId, out: &mut Vec<Action<T>>) {
        let claims = self.claims_of(slot, out);
        let state = self.map.slot_mut(slot);
        state.owes_claims = false;
        state.floor = state.epoch;
        let epoch = state.epoch;
        let Some(stream) = self.stream_of(slot) else {
            return;
        };
        // An empty list of claims takes no memory, so it does not count towards `CLAIMED_SLOTS_MAX`.
        if !claims.is_empty() {
            stream.claiming.insert(slot);
        }
        let mut claims = claims.into_iter().peekable();
        loop {
            let batch: Vec<Claim> = claims.by_ref().take(CLAIMS_PER_MESSAGE_MAX).collect();
            let done = claims.peek().is_none();
            stream.send(
                |number| ToServer::Claims {
                    number,
                    slot,
                    epoch,
                    claims: batch,
                    done,
                },
                out,
            );
            if done {
                break;
            }
        }
    }

    /// Builds a slot's claims, and queues the operations that they do not name for resending.
    pub(super) fn claims_of(&mut self, slot: SlotId, out: &mut Vec<Action<T>>) -> Vec<Claim> {
        let locks: Vec<LockId> = self.book.in_slot(slot).collect();
        let mut named = BTreeSet::new();
        let mut claims = Vec::with_capacity(locks.len());
        for id in locks {
            let Some(lock) = self.book.get(id) else {
                continue;
            };
            let reassertion = self.reassert(id, slot, lock);
            named.extend(reassertion.named);
            let Some(lock) = self.book.get_mut(id) else {
                continue;
            };
            if let Some(claim) = &reassertion.claim
                && matches!(claim.stands, ClaimedState::Granted { .. })
            {
                // Keep the value that a down-conversion stored, to claim it again if this master is lost too.
                lock.value_sequence = claim.value_sequence;
                lock.value = claim.value.clone().map(Box::new);
            }
            claims.extend(reassertion.claim);
            if reassertion.removed_by_bulk {
                report_gone(self.book.remove(id), out);
                continue;
            }
            let before = core::mem::replace(&mut lock.granted, reassertion.held);
            // The holder expects a weaker mode only after a down-conversion.
            let main = lock.pending.main.and_then(|op| self.ops.get(&op));
            if before != reassertion.held
                && let (Some(mode), Some(before)) = (reassertion.held, before)
                && !main.is_some_and(|op| goes_down(&op.kind, before))
            {
                self.notify(id, LockNotice::Weakened(mode), out);
            }
        }
        for op in self.ops_in(slot) {
            let Some(entry) = self.ops.get_mut(&op) else {
                continue;
            };
            entry.sent = named.contains(&op);
            entry.moved = false;
            if entry.sent {
                self.unsent.remove(&(slot, op));
            } else {
                entry.serial = None;
                self.unsent.insert((slot, op));
            }
        }
        claims
    }

    /// Builds one lock's claim. Here and below, `main` is the lock's request or conversion that was sent but has no
    /// reply yet. A lock that a pending unlock or bulk operation may have removed is claimed as unlocked.
    fn reassert(&self, id: LockId, slot: SlotId, lock: &Lock) -> Reassertion {
        let sent = |op: Option<OpId>| {
            let op = op?;
            let entry = self.ops.get(&op)?;
            entry.sent.then_some((op, entry))
        };
        let (main, unlock) = (sent(lock.pending.main), sent(lock.pending.unlock));
        let owner = main.map_or(lock.owner, |(_, op)| {
            owner_of(&op.kind).unwrap_or(lock.owner)
        });
        let mut bulk_ops = self.bulk.iter();
        let remover = bulk_ops.find(|(op, bulk)| bulk.may_have_removed(**op, slot, lock, owner));
        let mut claim = base_claim(id, lock, main.map(|(_, op)| op), owner);
        let released_by = unlock
            .map(|(op, _)| op)
            .or_else(|| remover.map(|(&op, _)| op));
        if let Some(op) = released_by {
            let ends = main.map(|(op, _)| op);
            claim.stands = ClaimedState::Unlocked { op, ends };
            // A down-conversion before the unlock counts as done.
            let main = main.map(|(_, op)| &op.kind);
            let down = main.filter(|kind| lock.granted.is_some_and(|from| goes_down(kind, from)));
            let wanted = down.and_then(wanted_of);
            let converted = down.and_then(|kind| conversion_effect(kind, lock.granted, wanted));
            apply_effect(&mut claim, converted);
            let from = wanted.or(lock.granted);
            let (before, uses_values) = (claim.flags, claim.uses_values);
            let stored = unlock.map(|(_, op)| unlock_effect(&op.kind, from, before, uses_values));
            let invalid = matches!(from, Some(Mode::Pw | Mode::Ex)).then_some(ValueEffect::Invalid);
            apply_effect(&mut claim, stored.unwrap_or(invalid));
            if let Some((_, op)) = unlock
                && let OperationKind::Unlock { flags, .. } = &op.kind
            {
                claim.flags |= *flags;
            }
            return Reassertion {
                claim: Some(claim),
                held: lock.granted,
                named: ends.into_iter().chain([op]).collect(),
                removed_by_bulk: remover.is_some() && unlock.is_none(),
            };
        }
        reassert_kept(claim, lock, main)
    }
}

/// Builds the claim of a lock that is not being released.
fn reassert_kept<T>(mut claim: Claim, lock: &Lock, main: Option<(OpId, &Op<T>)>) -> Reassertion {
    match (lock.granted, main) {
        (Some(mode), None) => {
            claim.stands = ClaimedState::Granted {
                mode,
                unanswered: None,
            };
            reassertion(Some(claim), Some(mode), None)
        }
        (Some(from), Some((op, entry))) => reassert_conversion(claim, lock, from, op, entry),
        (None, Some((op, entry))) => match entry.kind {
            OperationKind::Request { mode, flags, .. }
                if !flags.intersects(RequestFlags::NOQUEUE | RequestFlags::ORPHAN) =>
            {
                claim.stands = ClaimedState::Waiting {
                    wanted: mode,
                    op,
                    serial: entry.serial,
                };
                reassertion(Some(claim), None, Some(op))
            }
            _ => reassertion(None, None, None),
        },
        (None, None) => reassertion(None, None, None),
    }
}

/// Builds the claim of a lock whose conversion `op` from mode `from` has no reply yet.
fn reassert_conversion<T>(
    mut claim: Claim,
    lock: &Lock,
    from: Mode,
    op: OpId,
    entry: &Op<T>,
) -> Reassertion {
    let OperationKind::Convert {
        mode: wanted,
        flags,
        value,
        ..
    } = &entry.kind
    else {
        return reassertion(None, Some(from), None);
    };
    let wanted = *wanted;
    if from.is_down_to(wanted) {
        claim.stands = ClaimedState::Granted {
            mode: wanted,
            unanswered: Some(op),
        };
        let stored = conversion_effect(&entry.kind, Some(from), Some(wanted));
        apply_effect(&mut claim, stored);
        return reassertion(Some(claim), Some(wanted), Some(op));
    }
    let held = surely_held(from, wanted, *flags);
    if flags.contains(RequestFlags::NOQUEUE) {
        claim.flags = lock.flags;
        claim.stands = ClaimedState::Granted {
            mode: held,
            unanswered: None,
        };
        return reassertion(Some(claim), Some(held), None);
    }
    let given = value.clone();
    claim.stands = ClaimedState::Converting {
        held,
        wanted,
        op,
        serial: entry.serial,
        given: given.filter(|_| matches!(from, Mode::Pw | Mode::Ex)),
    };
    reassertion(Some(claim), Some(held), Some(op))
}

fn reassertion(claim: Option<Claim>, held: Option<Mode>, named: Option<OpId>) -> Reassertion {
    Reassertion {
        claim,
        held,
        named: named.into_iter().collect(),
        removed_by_bulk: false,
    }
}

/// Builds the common part of a claim. The caller must still set the field `stands`.
fn base_claim<T>(id: LockId, lock: &Lock, main: Option<&Op<T>>, owner: Owner) -> Claim {
    let flags = main.and_then(|op| flags_of(&op.kind)).unwrap_or(lock.flags);
    Claim {
        lock: id,
        lockspace: lock.lockspace,
        name: lock.resource(),
        owner,
        flags,
        stands: ClaimedState::Granted {
            mode: Mode::Nl,
            unanswered: None,
        },
        granted: lock.answered_mode,
        token: lock.token,
        orphan: lock.orphan,
        uses_values: lock.uses_values
            || flags.contains(RequestFlags::VALBLK)
            || (lock.asked_values && main.is_some()),
        value_sequence: lock.value_sequence,
        value: lock.value.as_deref().cloned(),
    }
}

/// Applies a pending operation's change of the value block to the claim, with the value's next sequence number.
fn apply_effect(claim: &mut Claim, stored: Option<ValueEffect>) {
    let Some(stored) = stored else {
        return;
    };
    let sequence = claim.value_sequence + 1;
    claim.value_sequence = sequence;
    if let ValueEffect::Value(bytes) = stored {
        claim.value = Some(KnownValue {
            sequence,
            bytes,
            valid: true,
        });
    }
}

fn goes_down(kind: &OperationKind, from: Mode) -> bool {
    matches!(kind, OperationKind::Convert { mode, .. } if from.is_down_to(*mode))
}

const fn wanted_of(kind: &OperationKind) -> Option<Mode> {
    match *kind {
        OperationKind::Request { mode, .. } | OperationKind::Convert { mode, .. } => Some(mode),
        _ => None,
    }
}

const fn owner_of(kind: &OperationKind) -> Option<Owner> {
    match *kind {
        OperationKind::Request { owner, .. } | OperationKind::Convert { owner, .. } => Some(owner),
        _ => None,
    }
}

const fn flags_of(kind: &OperationKind) -> Option<RequestFlags> {
    match *kind {
        OperationKind::Request { flags, .. } | OperationKind::Convert { flags, .. } => Some(flags),
        _ => None,
    }
}
