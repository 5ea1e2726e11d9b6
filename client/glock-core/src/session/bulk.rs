//! A client session's bulk operations, which remove many locks: the locks of an ended task, a lockspace's orphans, or
//! all locks in a lockspace. The protocol calls them `Everywhere`, because each goes to every master until all slots
//! (shards of the lock resources) have applied it.
//!
//! A server applies the operation to the slots that it masters at that moment. The session counts a slot as done if it
//! knew the server to be the slot's master before sending, and the slot's epoch is unchanged when the reply arrives. If
//! a slot has moved meanwhile, the session sends the operation to its new master.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dlm_core::cluster::CommandRefusal;
use dlm_core::{Epoch, LockId, OpId, Owner, RequestFlags, ServerId, SlotId, Tick};

use super::call::Call;
use super::calls::Job;
use super::event::{Action, Failure, Outcome, Tag};
use super::link::{BulkOperation, ToServer};
use super::locks::Lock;
use super::state::{BulkOp, SessionMachine, fail, report_gone};

impl<T> BulkOp<T> {
    /// Returns whether a master may already have removed this lock for the operation.
    pub(super) fn may_have_removed(
        &self,
        op: OpId,
        slot: SlotId,
        lock: &Lock,
        owner: Owner,
    ) -> bool {
        self.sent.contains(&slot) && removes(self.kind, op, lock, owner)
    }
}

/// Returns whether bulk operation `op` removes this lock. It never removes a lock that was requested after `op`.
fn removes(kind: BulkOperation, op: OpId, lock: &Lock, owner: Owner) -> bool {
    let matches = match kind {
        BulkOperation::OwnerEnded { owner: ended } => {
            owner == ended && !lock.orphan && !lock.flags.contains(RequestFlags::PERSISTENT)
        }
        BulkOperation::PurgeOrphans {
            lockspace,
            owner: of,
        } => lock.orphan && lock.lockspace == lockspace && of.is_none_or(|of| of == lock.owner),
        BulkOperation::LeaveLockspace { lockspace } => lock.lockspace == lockspace,
    };
    matches && lock.first < op
}

impl<T: Tag> SessionMachine<T> {
    pub(super) fn bulk(&mut self, tag: T, kind: BulkOperation, out: &mut Vec<Action<T>>) {
        if let BulkOperation::LeaveLockspace { lockspace } = kind {
            match self.spaces.get_mut(&lockspace) {
                Some(space) if !space.leaving => space.leaving = true,
                _ => {
                    let why = CommandRefusal::LockspaceNotOpen;
                    return fail(tag, Failure::Refused(why), out);
                }
            }
        }
        let op = OpId(self.next_op);
        self.next_op += 1;
        // Slots without locks have nothing to remove.
        let missing: BTreeSet<SlotId> = SlotId::all()
            .filter(|&slot| self.book.in_slot(slot).next().is_some())
            .collect();
        let bulk = BulkOp {
            tag,
            kind,
            missing,
            under_way: BTreeMap::new(),
            sent: BTreeSet::new(),
            locks: 0,
        };
        self.bulk.insert(op, bulk);
        self.retry_pending = true;
    }

    /// Sends each bulk operation to the masters of its missing slots, and ends those that have none left.
    pub(super) fn send_bulk(&mut self, now: Tick, out: &mut Vec<Action<T>>) {
        let ops: Vec<OpId> = self.bulk.keys().copied().collect();
        for op in ops {
            self.send_to_masters(op, out);
            let ended = |bulk: &BulkOp<T>| bulk.missing.is_empty();
            if self.bulk.get(&op).is_some_and(ended)
                && let Some(bulk) = self.bulk.remove(&op)
            {
                self.bulk_ended(now, op, bulk, out);
            }
        }
    }

    fn send_to_masters(&mut self, op: OpId, out: &mut Vec<Action<T>>) {
        let Some(bulk) = self.bulk.get(&op) else {
            return;
        };
        let (kind, missing) = (bulk.kind, bulk.missing.clone());
        let mut servers: BTreeMap<ServerId, Vec<(SlotId, Epoch)>> = BTreeMap::new();
        for slot in missing {
            let state = self.map.slot(slot);
            let (epoch, master) = (state.epoch, state.master.as_ref());
            let Some(server) = master.map(|master| master.server) else {
                continue;
            };
            // Earlier operations must be sent first.
            let waits = self.owes_claims(slot) || self.has_unsent(slot);
            if !waits && self.stream_of(slot).is_some() {
                servers.entry(server).or_default().push((slot, epoch));
            }
        }
        for (server, slots) in servers {
            let Some(bulk) = self.bulk.get_mut(&op) else {
                return;
            };
            if bulk.under_way.contains_key(&server) {
                continue;
            }
            bulk.sent.extend(slots.iter().map(|&(slot, _)| slot));
            bulk.under_way.insert(server, slots);
            if let Some(stream) = self.streams.get_mut(&server) {
                stream.send(|number| ToServer::Everywhere { number, op, kind }, out);
            }
        }
    }

    fn has_unsent(&self, slot: SlotId) -> bool {
        let range = (slot, OpId(0))..=(slot, OpId(u64::MAX));
        self.unsent.range(range).next().is_some()
    }

    /// Handles a restarted server, which knows nothing of the messages to its previous process.
    pub(super) fn forget_bulk_sent_to(&mut self, server: ServerId) {
        for bulk in self.bulk.values_mut() {
            bulk.under_way.remove(&server);
        }
    }

    /// Handles a server's reply to bulk operation `op`, for which it has removed `locks` locks.
    pub(super) fn purged(
        &mut self,
        server: ServerId,
        op: OpId,
        locks: u32,
        out: &mut Vec<Action<T>>,
    ) {
        let Some(bulk) = self.bulk.get_mut(&op) else {
            return;
        };
        let Some(slots) = bulk.under_way.remove(&server) else {
            return;
        };
        bulk.locks += u64::from(locks);
        let kind = bulk.kind;
        self.retry_pending = true;
        for (slot, epoch) in slots {
            if self.map.slot(slot).epoch != epoch {
                continue;
            }
            bulk.missing.remove(&slot);
            let gone = self.book.in_slot(slot).filter(|&id| {
                let is_removed =
                    |lock: &Lock| !lock.pending.any() && removes(kind, op, lock, lock.owner);
                self.book.get(id).is_some_and(is_removed)
            });
            let gone: Vec<LockId> = gone.collect();
            report_gone(gone.into_iter().filter_map(|id| self.book.remove(id)), out);
        }
    }

    fn bulk_ended(&mut self, now: Tick, op: OpId, bulk: BulkOp<T>, out: &mut Vec<Action<T>>) {
        // The session still has the locks with a pending operation, and persistent ones whose `Orphaned` event is
        // late.
        let gone = match bulk.kind {
            BulkOperation::OwnerEnded { owner } => self
                .book
                .take_listeners(|lock, since| lock.owner == owner && since < op),
            BulkOperation::LeaveLockspace { lockspace } => self
                .book
                .take_listeners(|lock, _| lock.lockspace == lockspace),
            BulkOperation::PurgeOrphans { .. } => Vec::new(),
        };
        report_gone(gone, out);
        let (tag, locks) = (bulk.tag, bulk.locks);
        if let BulkOperation::LeaveLockspace { lockspace } = bulk.kind {
            let call = Call::LeaveLockspace {
                session: self.id,
                nonce: self.config.nonce,
                lockspace,
            };
            self.call_for(now, tag, Job::Leave(op.0, lockspace, locks), call);
        } else {
            let answer = Outcome::Purged { locks };
            out.push(Action::Answer { tag, answer });
        }
    }
}
